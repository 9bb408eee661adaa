"""The driver's I/O interfaces (ports) to the log and the state store, on simulated disks with fault injection.

Like the production ports, they report completion later, through events. A crash can interrupt them between any two
steps.
"""

import contextlib
import math
from collections.abc import Callable
from random import Random

from replog.errors import Damaged, StorageError, StorageFull
from replog.node.interface.events import (
    Event,
    FloorInstalled,
    LogTrimmed,
    SlotDamaged,
    SlotsRead,
    StateJobDone,
    Written,
)
from replog.node.interface.state_store_jobs import BeginInstall, CompactState, Flush, Job, PrepareInstall, StoreChunk
from replog.node.settings import inline_commit_limit_s
from replog.paxos.ballot import Slot, node_name
from replog.paxos.effects import LogWrite, ReadSlots
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.log.group_commit import (
    SPACE_RETRY_S,
    Abstention,
    Checkpoint,
    CompactionStep,
    GroupCommit,
    InstallFloor,
    Shutdown,
    Submitted,
    Wakeup,
    Work,
)
from replog.storage.log.group_commit import Job as LogJob
from replog.storage.log.journal.store import JournaledLogStore
from tests.simulator.message_formatting import describe_write

from .context import HostContext

JOB_S = 0.0005
"""The duration of a disk job for which ``HostOptions`` has no setting."""
COMPACT_SLOTS_MAX = 40
CHECKPOINT_WRITES = 3
"""The duration of a journal checkpoint, as a multiple of the duration of one write."""


class Killed(Exception):
    """Raised to abort the current driver iteration when the simulated process crashes in the middle of it."""


class SimLogPort:
    """The driver's interface to the log, on a disk that can stall, fail, fill up or lose power at any step.

    The production ``GroupCommit`` decides which work comes next. This ``LogPort`` decides only when that work
    completes.
    """

    def __init__(self, host: HostContext, log: JournaledLogStore, random: Random) -> None:
        self._host = host
        self._log = log
        self._random = random
        self._inline_random = host.scheduler.stream(f"durable here {host.node} {host.run_number}")
        self._journal_random = host.scheduler.stream(f"writer {host.node} {host.run_number}")
        """A separate random stream for journal checkpoints, multi-step work and torn writes."""
        self._events: list[Event] = []
        """Completion events to deliver to the driver. They are lost if the process crashes first."""
        self._group_commit = GroupCommit(
            self._log,
            on_durable=lambda ticket: self._events.append(Written(ticket)),
            on_compacted=lambda through: self._events.append(LogTrimmed(through)),
            compaction_slots_max=COMPACT_SLOTS_MAX,
            retained_slots=host.options.node.log_tail_slots,
            retained_bytes=2**40,
            clock=lambda: host.scheduler.now_s,
        )
        self._in_flight: Work | None = None
        self._is_asleep = False

    # --- LogPort ---

    def write(self, ticket: int, write: LogWrite, *, may_wait: bool) -> bool:
        host = self._host
        host.trace_line(lambda: describe_write(host.node, write))
        if self._may_write_here(may_wait) and self._run_checked(lambda: self._group_commit.write_inline(write)):
            self._advance()
            return True
        self._submit(Submitted(ticket, write))
        return False

    def _may_write_here(self, may_wait: bool) -> bool:
        limit_s = inline_commit_limit_s(self._host.options.node, may_wait=may_wait)
        is_idle = self._in_flight is None and self._group_commit.can_write_inline(limit_s)
        return is_idle and self._inline_random.random() < self._host.options.durable_here_rate

    def read(self, first: Slot, last: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        found: list[AcceptedSlot] = []
        try:
            found = self._log.read(first, last, slots_max=slots_max, bytes_max=bytes_max)
        finally:
            self._host.checker.on_read(self._host.node, self._host.disk, first, found)
        return found

    def read_for_peer(self, asked: ReadSlots) -> None:
        self._host.later(JOB_S, self._read, asked)

    def _read(self, asked: ReadSlots) -> None:
        try:
            slots = self.read(asked.from_slot, asked.through, slots_max=asked.slots_max, bytes_max=asked.bytes_max)
        except Damaged:
            self._host.put(SlotDamaged(asked.from_slot))
            slots = []
        self._host.put(SlotsRead(asked.target, slots))

    def compact(self, through: Slot) -> None:
        self._group_commit.request_compaction(through)
        self._advance()

    def shrink(self, through: Slot, erase_through: Slot) -> None:
        self._group_commit.request_shrink(through, erase_through)
        self._advance()

    def is_short(self) -> bool:
        return self._host.faults.is_full

    def install_floor(self, through: Slot, membership: Membership) -> None:
        host = self._host
        host.trace_line(lambda: f"-- {node_name(host.node)} installed the state at slot {through}")
        if host.install_crash_rate and self._random.random() < host.install_crash_rate:
            host.count["install_crash"] += 1
            host.crash("between state and floor")
            raise Killed
        self._submit(InstallFloor(through, membership, lambda: self._events.append(FloorInstalled(through))))

    def abstain(self, reason: str) -> None:
        self._host.count["reformat_detected"] += 1
        self._submit(Abstention(reason))

    # --- the writer ---

    def _submit(self, job: LogJob) -> None:
        self._group_commit.submit(job)
        self._advance()

    def _advance(self) -> None:
        """Start the next unit of work. If there is none, sleep until the next journal checkpoint is due."""
        group_commit = self._group_commit
        while self._in_flight is None:
            work = self._next()
            if work is None:
                self._sleep()
                return
            if isinstance(work, Wakeup):
                group_commit.perform(work)
            else:
                self._begin(work)

    def _next(self) -> Work | None:
        due = self._group_commit.after()
        if due is not None:
            return due
        job = self._group_commit.next_job(0.0)
        return None if job is None else self._group_commit.begin(job)

    def _sleep(self) -> None:
        wait_s = self._group_commit.checkpoint_in_s
        if wait_s < math.inf and not self._is_asleep:
            self._is_asleep = True
            self._host.later(max(wait_s, 1e-6), self._wake)

    def _wake(self) -> None:
        self._is_asleep = False
        self._advance()

    def _begin(self, work: Work) -> None:
        self._in_flight = work
        host = self._host
        faults = self._host.faults
        random = self._journal_random if isinstance(work, CompactionStep | Checkpoint) else self._random
        seconds = faults.write_s * (0.5 + random.random())
        if isinstance(work, Checkpoint):
            seconds *= CHECKPOINT_WRITES
        if faults.stall_rate and random.random() < faults.stall_rate:
            host.count["write_stalled"] += 1
            seconds += faults.stall_s * random.random()
        if faults.crash_before_rate and random.random() < faults.crash_before_rate:
            host.later(seconds * random.random(), self._aimed_crash, "between handled and durable")
        host.later(seconds, self._end)

    def _aimed_crash(self, where: str) -> None:
        if not self._host.faults.crash_before_rate:
            return  # the fault was cleared before the crash was due
        self._host.count["aimed_crash"] += 1
        self._host.crash(where)

    def _end(self) -> None:
        """Complete the work in flight, then deliver the events that depend on its durability."""
        host = self._host
        work = self._in_flight
        assert work is not None
        if host.is_paused:
            host.later(0.01, self._end)
            return
        self._in_flight = None
        was_waiting = self._group_commit.is_waiting_for_space
        try:
            is_done = self._perform(work)
            is_space_freed = not is_done and self._group_commit.make_space()
        except StorageError:
            host.disk.replace()
            host.count["write_failed"] += 1
            host.crash("a write failed")
            return
        if not is_done:
            host.count["space_awaited"] += not was_waiting
            self._in_flight = work
            host.later(host.faults.write_s if is_space_freed else SPACE_RETRY_S, self._end)
        elif host.faults.crash_after_rate and self._random.random() < host.faults.crash_after_rate:
            self._aimed_crash("between durable and answered")
            return
        if isinstance(work, Checkpoint):
            host.trace_line(lambda: f"-- {node_name(host.node)} brought its journal to the log")
        events, self._events = self._events, []
        for event in events:
            host.put(event)
        if host.is_up:
            self._advance()

    def _perform(self, work: Work) -> bool:
        return self._run_checked(lambda: self._group_commit.perform(work))

    def _run_checked(self, act: Callable[[], bool]) -> bool:
        """Run ``act``, then report the writes that it made durable to the checker, even if it raised."""
        disk = self._host.disk
        checker = self._host.checker
        node = self._host.node
        promise_before = disk.promise
        chosen_before = disk.chosen_through
        try:
            return act()
        finally:
            for write in disk.take_durable():
                checker.on_durable(node, promise_before, write, chosen_before)
                promise_before = max(promise_before, write.promise or promise_before)
                chosen_before = max(chosen_before, write.chosen_through or chosen_before)

    # --- process exit ---

    def cut(self) -> None:
        """Simulate a crash: the write in flight persists fully, partly or not at all, and is not acknowledged."""
        work = self._in_flight
        host = self._host
        disk = self._host.disk
        if work is None:
            return
        if self._random.random() < host.faults.unacknowledged_write_rate:
            host.count["write_unheard"] += 1
        elif self._journal_random.random() < host.faults.tear_rate:
            disk.cut_after(self._journal_random.randrange(2))
        else:
            return
        with contextlib.suppress(StorageError):
            self._perform(work)
        host.count["checkpoint_cut"] += isinstance(work, Checkpoint)
        disk.power_on()

    def close(self, steps: float) -> None:
        """Shut down cleanly: finish the work and a journal checkpoint, losing power after ``steps`` disk operations."""
        group_commit = self._group_commit
        disk = self._host.disk
        work = self._in_flight
        disk.cut_after(steps)
        group_commit.submit(Shutdown())
        with contextlib.suppress(StorageError):
            while work is None or (self._perform(work) and not isinstance(work, Shutdown)):
                work = self._next()
            self._log.finish()
        self._host.count["stop_cut"] += disk.has_failed
        disk.power_on()


class SimStatePort:
    """Runs the driver's state store jobs, such as flushes, in simulated time. Implements ``StatePort``.

    A job can hang, find the disk full or be interrupted by a crash.
    """

    def __init__(self, host: HostContext) -> None:
        self._host = host
        self._random = host.scheduler.stream(f"state disk {host.node} {host.run_number}")

    def perform(self, job: Job) -> None:
        options = self._host.options
        seconds = JOB_S
        if isinstance(job, Flush):
            seconds = options.flush_s
        elif isinstance(job, PrepareInstall):
            seconds = options.install_s
        elif isinstance(job, StoreChunk) and self._host.faults.store_chunk_s:
            self._host.count["slow_chunk"] += 1
            seconds += self._host.faults.store_chunk_s
        self._host.later(seconds, self._end, job)

    def _end(self, job: Job) -> None:
        host = self._host
        if host.is_paused or (isinstance(job, Flush) and host.faults.is_state_hanging):
            host.later(0.01, self._end, job)
            return
        name = type(job).__name__
        aimed = self._crash_point()
        if aimed in ("before", f"before {name}"):
            host.aimed_crash(f"before {name} was done")
            return
        try:
            if host.faults.is_state_full and isinstance(
                job, Flush | CompactState | BeginInstall | StoreChunk | PrepareInstall
            ):
                raise StorageFull("the simulated state's disk is full")  # as the store would
            done = StateJobDone(job, job.perform(host.store), None)
        except (StorageError, StorageFull) as error:
            done = StateJobDone(job, None, error)
        if aimed in ("after", f"after {name}"):
            host.aimed_crash(f"after {name} was done")
            return
        host.put(done)

    def _crash_point(self) -> str:
        """Decide whether to inject a crash around the next state store job, such as a flush.

        Return ``"before"``, ``"after"``, or ``""`` for no crash. The result may also name the type of job to crash at.
        """
        faults = self._host.faults
        if faults.job_crash_rate and self._random.random() < faults.job_crash_rate:
            return self._random.choice(("before", "after"))
        return faults.crash_at_job
