"""Wrappers that report the inputs and outputs of the consensus core and the ``Applier`` to the checkers."""

from collections import deque
from collections.abc import Callable
from operator import sub
from random import Random
from typing import Any

from replog.apply.ahead.run_ahead import Proposal, RunAhead
from replog.apply.applier import Applier
from replog.apply.buffer_meter import BufferMeter
from replog.apply.checks.detector import Detector
from replog.apply.execution.command_loop import Outcome
from replog.apply.execution.time_slice import never
from replog.apply.executor import Executor
from replog.apply.machine_hooks import deterministic_name
from replog.node.driver.driver import Driver
from replog.node.driver.fences import fence_of
from replog.paxos.ballot import Ballot, NodeId, Slot, node_name
from replog.paxos.effects import Effects, Notice, NoticeKind, Refusal
from replog.paxos.membership import Membership
from replog.paxos.messages import Confirmed, Message
from replog.paxos.replica import Replica
from replog.paxos.shared.outbox import Size
from replog.paxos.values import Batch, BatchName
from replog.sim.report import Findings
from replog.state_machine import StateMachine
from tests.simulator.checkers.judge import replay_machine
from tests.simulator.checkers.local_reads import ReadIndexChecker
from tests.simulator.checkers.protocol import Violation, ViolationFound
from tests.simulator.checkers.runs import RecordingMachine, Run, hash_of_rows
from tests.simulator.checkers.violations import violation
from tests.simulator.code_versions import Code
from tests.simulator.message_formatting import describe_notice
from tests.simulator.registers import SharedRegister
from tests.simulator.workload import FlakyMemoryMachine

from .context import HostContext

STACK_DEPTH_MAX = 60
"""The most extra stack frames below ``apply``. Results must not depend on the caller's stack depth."""
QUERY_SLICE_S = 0.004
"""The simulated time that a query takes before it is interrupted or suspended."""
SPINS_MAX = 100
"""The most consecutive turns that may end with an expired deadline and no work, before it counts as a busy loop."""
FLUSHES_LATE_MAX = 10
"""The most flush intervals for which applied state may stay unflushed while the disk is healthy."""
_NOTICES = {kind.value: kind for kind in NoticeKind}
_EVENTS = frozenset(
    {"code_refused", "slot_void", "slots_dropped", "state_refuted"}
    | {"versions_activated", "activation_aborted", "migration_paused", "migration_finished", "state_outdated"}
)
_COUNTED = {
    NoticeKind.DAMAGE_REPAIRED: "damage_repaired",
    NoticeKind.STATE_TRANSFER_BEGAN: "state_transfer",
    NoticeKind.MEMBERSHIP_CHANGED: "members_changed",
    NoticeKind.PRIORITY_TRANSFER: "priority_transfer",
    NoticeKind.ELECTION_TIMEOUT_GREW: "election_timeout_grew",
}


def _from_deeper(levels: int, call: Callable[..., Any], *arguments: Any) -> Any:
    return _from_deeper(levels - 1, call, *arguments) if levels else call(*arguments)


class WatchedReplica(Replica):
    """A ``Replica`` that reports its submissions, reads and chosen slots to the checkers."""

    def __init__(self, host: HostContext, **arguments: Any) -> None:
        super().__init__(**arguments)
        self._host = host
        self._read_indexes = ReadIndexChecker(node_name(self.node))

    def submit(self, submission: bytes, *, frees_space: bool = False) -> Refusal | None:
        refusal = super().submit(submission, frees_space=frees_space)
        self._host.spent_s += self._host.options.submit_s
        if refusal is None:
            self._host.checker.taken[submission] += 1
        return refusal

    def read(self, read_id: int) -> Refusal | None:
        self._host.checker.reads.on_read(self.node, read_id, self.membership)
        return super().read(read_id)

    def read_on_follower(self, read_id: int) -> Refusal | None:
        self._read_indexes.on_read(read_id, self._host.checker.chosen_through)
        return super().read_on_follower(read_id)

    def on_message(self, sender: NodeId, message: Message) -> None:
        if type(message) is Confirmed:
            self._host.checker.reads.on_confirmed(self.node, sender, message)
        Replica.on_message(self, sender, message)
        self._host.spent_s += self._host.options.hear_s

    def take_effects(self) -> Effects:
        """Return the consensus core's outputs, reporting chosen slots to the checker before any message about them."""
        effects = Replica.take_effects(self)
        host = self._host
        for record in effects.release:
            host.checker.on_released(host.node, record, host.disk)
            host.checker.on_stamped(record, host.scheduler.true_ms())
        for ready in effects.reads:
            if self._read_indexes.on_ready(ready):
                host.count["follower_read"] += 1
            else:
                host.checker.reads.on_ready(host.node, ready)
        return effects


class WatchedApplier(Applier):
    """An ``Applier`` that runs at a random stack depth, injects ``MemoryError``s and interrupts slots and queries.

    It reports each batch that it runs ahead, and the digest of each slot that it commits.
    """

    def __init__(
        self, host: HostContext, code: Code, machine: StateMachine, findings: Findings, stack: Random, cuts: Random
    ) -> None:
        self._flaky_machine = FlakyMemoryMachine(machine, stack, host.options.memory_error_rate, findings)
        self._flaky_machine._replog_versions = host.release.machine_range
        self._recorder = RecordingMachine(self._flaky_machine, checks_invariants=host.checks_invariants)
        self._stack_random = stack
        self._cut_random = cuts
        self._host = host
        self._behaviour = code.behaviour
        self._detector = Detector(machine)
        self._uncommitted: deque[tuple[Slot, bytes]] = deque()
        options = host.options
        super().__init__(
            self._recorder,
            host.store,
            (options.sessions_later if host.run_number > 1 else None) or options.sessions,
            node_log=TraceLog(host),
            founding_version=options.founding_version,
            process=f"{host.node}.{host.run_number}",
            estimate_ms=self._estimate_ms,
        )
        # A subclass would load this class without the wrappers, whose frames decide which commands overflow the stack.
        self.code._deterministic_machines.setdefault(
            deterministic_name(SharedRegister), replay_machine(SharedRegister())
        )
        self.buffer = _HangingBuffer(host.store, self._loop, self._has_new_slots)
        self.buffer.host = host
        self.part_bytes = options.part_bytes
        self._time_slice.step_max = options.step_max
        self._query_clock_s = 0.0
        self._reads.clock = self._read_query_clock
        self._reads.reads_per_checkpoint = 1

    @property
    def _has_certificates(self) -> bool:
        return super()._has_certificates and not self._host.release.is_previous

    def _estimate_ms(self) -> int:
        driver = self._host.driver
        time_ms = max(self.log_time_ms, driver.replica.log_time_ms_at(driver.now_s))
        self._host.checker.query_times_ms.add(time_ms)
        return time_ms

    def _read_query_clock(self) -> float:
        """Return a time that sometimes jumps, so that even a query of a few rows becomes long and is suspended."""
        host = self._host
        if host.options.query_cut_rate and self._cut_random.random() < host.options.query_cut_rate:
            self._query_clock_s += 1.0
            host.spent_s += QUERY_SLICE_S
            host.count["query_suspended"] += bool(self._loop.snapshots.opened)
        return self._query_clock_s

    def begin(self, slot: Slot, value: bytes) -> None:
        super().begin(slot, value)
        self.on_begun(slot, is_watched=slot not in self._host.checker.digests)

    def store_own(self, *arguments: Any) -> None:
        self._check_release(self.next_slot)
        counts = self._counts()
        super().store_own(*arguments)
        self._count_since(counts)
        self._report_digests()

    def _counts(self) -> tuple[int, int, int]:
        return self.counters.commands_applied, self.counters.commands_failed, self.counters.timers_fired

    def _count_since(self, before: tuple[int, int, int]) -> None:
        applied, failed, fired = map(sub, self._counts(), before, strict=True)
        self._host.commands_applied += applied
        self._host.commands_failed += failed
        self._host.count["timer_fired"] += fired

    def _report_digests(self) -> None:
        while self._uncommitted and not self.is_in_doubt:
            self._host.checker.on_applied(self._host.node, *self._uncommitted.popleft())

    def run_ahead(self, ballot: Ballot) -> RunAhead:
        return _WatchedRunAhead(self, ballot, self._host, self._behaviour)

    def on_begun(self, slot: Slot, *, is_watched: bool) -> None:
        """Prepare a slot. Watching its calls is slow, so only the first replica that runs it does that."""
        self._check_release(slot)
        self._began_s = self._host.scheduler.now_s
        self._flaky_machine.detector = self._detector if is_watched and self._detector.is_enabled else None

    def _check_release(self, slot: Slot) -> None:
        """Check that the node's code may apply ``slot``: it has the versions in force."""
        release = self._host.release
        versions = self.applied_versions
        name = node_name(self._host.node)
        oldest, newest = release.machine_range
        is_in_range = oldest <= versions.oldest_machine and versions.newest_machine <= newest
        if self.log_time_ms and not self.is_stateless and not is_in_range:
            raise violation(
                "versions",
                f"{name} applies slot {slot}, which needs {versions}, "
                f"but its code supports only state machine versions {oldest} to {newest}",
            )

    def _end_slot(self, written_bytes: int = 0) -> None:
        super()._end_slot(written_bytes)
        if not self.is_stateless:
            self._uncommitted.append((self.applied_through, self.digest))

    def run(self, is_over: Callable[[], bool]) -> list[Outcome] | None:
        outcomes = self.watch(super().run, self.executor, is_over)
        self._report_digests()
        return outcomes

    def watch[T](
        self,
        run_slice: Callable[[Callable[[], bool]], T | None],
        executor: Executor,
        is_over: Callable[[], bool],
        run: Run | None = None,
        cut: Callable[[], None] = lambda: None,
    ) -> T | None:
        """Run one time slice of a chosen slot, or of the batch ``run``."""
        host = self._host
        may_pause = is_over is not never and not (run is not None and run.is_cut)
        if may_pause and host.scheduler.now_s < self._began_s + host.options.slot_s:
            host.spent_s += host.options.paxos.heartbeat_interval_s / 10
            return None
        counts = self._counts()
        ran_before = executor.loop.commands_applied
        depth = int(self._stack_random.random() * STACK_DEPTH_MAX)
        self._flaky_machine.is_applying_log = True
        self._recorder.steps = None if run is None else run.steps
        result: T | None = _from_deeper(depth, run_slice, self._cut(is_over, cut) if may_pause else is_over)
        self._recorder.steps = None
        self._flaky_machine.is_applying_log = False
        if self._flaky_machine.detector is not None and (found := self._detector.take()):
            raise violation("determinism", found[0].message)
        if misuse := self.misuse or executor.loop.state.misuse:
            raise ViolationFound(Violation("state machine", f"apply uses its state wrongly: {misuse}"))
        if self._flaky_machine.misuse:
            raise ViolationFound(Violation("state machine", f"apply {self._flaky_machine.misuse}"))
        host.count["memory_lack"] += self._flaky_machine.errors_injected
        self._flaky_machine.errors_injected = 0
        self._count_since(counts)
        work_s = host.options.work_s if executor.loop.commands_applied > ran_before else 0.0
        host.spent_s += host.options.apply_s + work_s
        return result

    def _cut(self, is_over: Callable[[], bool], cut: Callable[[], None]) -> Callable[[], bool]:
        """Wrap the time limit check ``is_over`` so that each replica sometimes pauses or cuts a slot."""
        host = self._host
        if not (host.options.cut_rate or host.options.batch_cut_rate):
            return is_over

        def is_cut() -> bool:
            if self._cut_random.random() < host.options.batch_cut_rate:
                cut()
            if self._cut_random.random() >= host.options.cut_rate:
                return is_over()
            host.count["slot_cut"] += 1
            return True

        return is_cut


class _WatchedRunAhead(RunAhead):
    """A ``RunAhead`` that reports each batch to the checkers."""

    def __init__(self, chosen: WatchedApplier, ballot: Ballot, host: HostContext, behaviour: Any) -> None:
        super().__init__(chosen, ballot)
        self._applier = chosen
        self._host = host
        self._behaviour = behaviour

    def begin(self, batch: Batch) -> None:
        self._report = Run(self._host.node, hash_of_rows(self._overlay), self._behaviour)
        self._host.checker.on_ran(BatchName(self.next_slot, self.ballot), self._report)
        super().begin(batch)
        self._applier.on_begun(self.next_slot, is_watched=True)

    def cut(self) -> None:
        super().cut()
        self._note_cut()

    def cut_timers(self) -> bool:
        if is_cut := super().cut_timers():
            self._note_cut()
        return is_cut

    def _note_cut(self) -> None:
        if self._run is not None and not self._report.is_cut:
            self._report.is_cut = True
            self._host.count["batch_cut"] += 1

    def run(self, is_over: Callable[[], bool]) -> Proposal | None:
        slot_run = self._run
        proposal = self._applier.watch(super().run, self.executor, is_over, self._report, self.cut)
        if proposal is not None:
            self._report.outcomes = self.unchosen[-1].outcomes
            self._report.is_cut |= slot_run is not None and slot_run.is_cut  # by its size
        return proposal


class _HangingBuffer(BufferMeter):
    """Reports a huge number of keys while a flush hangs, so that backpressure stops the node from applying."""

    host: HostContext

    @property
    def keys(self) -> int:
        return 2**30 if self.host.faults.is_state_hanging else super().keys


class TraceLog:
    """An ``EventLog`` that adds consensus notices to the trace and counts elections and repairs."""

    def __init__(self, host: HostContext) -> None:
        self._host = host

    def info(self, event: str, **facts: Any) -> None:
        kind = _NOTICES.get(event)
        host = self._host
        if event in _EVENTS:
            host.trace_line(lambda: " ".join([node_name(host.node), event, *(f"{k}={v}" for k, v in facts.items())]))
            host.count[event] += 1
        if kind is None:
            return
        host.trace_line(lambda: describe_notice(host.node, Notice(kind, facts)))
        host.elections += kind is NoticeKind.BECAME_LEADER
        if kind in _COUNTED:
            host.count[_COUNTED[kind]] += 1

    warning = info


def sizes_of(driver: Driver) -> list[Size]:
    """Return the current size and the limit of each in-memory collection of the core and the driver."""
    parts = (driver.peer_sender, driver.apply_queue, driver.jobs, driver.clients, driver.dispatcher, driver.watchers)
    return [*driver.replica.status().sizes, *(size for part in parts for size in part.sizes())]


class TurnWatch:
    """Checks log positions, membership, flush delay and busy loops after each driver iteration of one process."""

    def __init__(self, host: HostContext) -> None:
        self._host = host
        self._positions: tuple[Slot, ...] = ()
        self._followed: Membership | None = None
        self._read_at: object = None
        self._fence = 0
        self._spins = 0
        self._slow_chunk_s = 0.0
        self._flushes = 0
        self._turn_at_s = 0.0
        self._unflushed_s = 0.0

    def on_turn(self, driver: Driver, now_s: float) -> None:
        """Check the driver's state after one iteration of its loop. Raise ``ViolationFound`` if a check fails."""
        host = self._host
        local_state = driver.replica.local_state
        positions = (local_state.chosen_through, local_state.compacted_through, local_state.applied_through)
        if positions != self._positions:
            self._positions = positions
            is_next_corrupt = local_state.applied_through + 1 in host.disk.damaged
            host.checker.on_positions(host.node, host.run_number, positions, is_next_corrupt=is_next_corrupt)
        if local_state.membership is not self._followed:
            self._followed = local_state.membership
            host.checker.members.on_followed(host.node, local_state.membership)
        if driver.applier.is_stateless and local_state.is_voting and not local_state.is_witness:
            message_text = f"{node_name(host.node)} is a voter and not a witness, but has no application state"
            raise violation("a voter keeps the state", message_text)
        if not host.checker.is_chosen(driver.applier.applied_through):
            message_text = f"{node_name(host.node)} has applied slot {driver.applier.applied_through}"
            raise violation("applied is chosen", f"{message_text} before it was chosen (L5)")
        if (fence := fence_of(driver.replica.fence, driver.applier)) and fence != self._fence:
            self._fence = fence
            host.checker.fences.on_term(driver.replica.promise, fence)
        self._check_flushes(driver, now_s)
        if host.options.awaits_commits:
            self._read_locally(driver)
        if driver.deadline_s <= now_s and not driver.is_due:
            self._on_spin(driver)
        else:
            self._spins = 0

    def _read_locally(self, driver: Driver) -> None:
        """Read the state directly if an embedded replica would. It must be the chosen state of its slot (L5)."""
        applier = driver.applier
        position = (applier, applier.applied_through)
        if position != self._read_at and driver.clients.reads.may_answer_now(0) and not driver.jobs.is_installing:
            self._read_at = position
            self._host.count["embedded_read"] += 1
            self._host.checker.on_rows_read(self._host.node, applier.applied_through, hash_of_rows(self._host.store))

    def _check_flushes(self, driver: Driver, now_s: float) -> None:
        """Check that a busy node still flushes its state regularly, which bounds the work to replay after a crash.

        The time between two driver iterations adds at most one flush interval to the measured delay. A flush may also
        wait for one chunk of a snapshot that the simulator has made slow, but not for a series of them.
        """
        host = self._host
        jobs = driver.jobs
        interval_s = driver.options.flush_interval_s
        passed_s = now_s - self._turn_at_s
        self._turn_at_s = now_s
        self._slow_chunk_s = max(self._slow_chunk_s, host.faults.store_chunk_s)
        is_done = driver.applier.is_flushed or jobs.flushes != self._flushes or not driver.applier.may_flush
        if is_done or jobs.is_installing or jobs.is_full or host.faults.is_state_hanging:
            self._flushes = jobs.flushes
            self._unflushed_s = 0.0
            return
        self._unflushed_s += min(passed_s, interval_s)
        excused_s = host.options.flush_s + self._slow_chunk_s + jobs.recovery_pause_s
        if self._unflushed_s > FLUSHES_LATE_MAX * interval_s + excused_s:
            message_text = f"{node_name(host.node)} has not flushed its applied state"
            raise violation(
                "flushes in time", f"{message_text} for {self._unflushed_s:.3f} s, instead of every {interval_s} s"
            )

    def _on_spin(self, driver: Driver) -> None:
        """Detect a busy loop: count consecutive idle driver iterations whose next wake-up time is already in the past.

        In production, such a loop would use a whole core.
        """
        self._spins += 1
        if self._spins > SPINS_MAX:
            message_text = f"{node_name(self._host.node)} is in a busy loop with nothing to do"
            raise violation("no spinning", f"{message_text}; its deadline expired at {driver.deadline_s:.6f} s")
