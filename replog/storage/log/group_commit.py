"""Group commit for the log, and the scheduling of compaction and journal checkpoints between groups.

Jobs run in submission order. All queued writes, up to the next job of another kind, form one group. One call of
``LogStore.write`` makes the group durable, normally with one synchronous write to the write-ahead journal
(``journal/file.py``). A write is reported durable only after that call returns, and nothing is started after a failure.

This module has no thread and is given its clock. ``LogWriter`` drives it from a thread. The simulator drives it step by
step and injects crashes.
"""

import math
import queue
from collections.abc import Callable
from typing import Final, assert_never

import msgspec

from replog.errors import Refused, StorageFull
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.support.histogram import Histogram, Quantiles

from .interface import LogStore

GROUP_BYTES_MAX: Final = 64 * 2**20
"""The size at which a group of writes is closed, which bounds the size of one transaction."""
SPACE_RETRY_S: Final = 0.25
"""Seconds to wait before retrying a write that found the disk full."""
_STEP_BYTES: Final = 4 * 2**20
"""A compaction step is also due after this many bytes are written, so that compaction keeps up with large slots."""
SHRUNK_TAIL_BYTES: Final = 4 * 2**20
"""How much of the log is retained when its file is shrunk, so that a peer that lags a little needs no snapshot."""


class WriterStatistics(msgspec.Struct, frozen=True):
    """Counters of the log writer since its creation.

    Attributes:
        commits: Batches of writes made durable, each by one call of the store.
        writes: Writes in those batches, one per event-loop iteration. The excess over ``commits`` is the gain of group
            commit.
        records: Accepted values stored.
        record_bytes: The total size of those values.
        compactions: Transactions that only deleted slots.
        checkpoints: Transactions that copied journaled writes into LMDB.
        waits_for_space: How often a batch had to wait because the disk was full.
        latencies_us: The histogram of commit latencies.
    """

    commits: int
    writes: int
    records: int
    record_bytes: int
    compactions: int
    checkpoints: int
    waits_for_space: int
    latencies_us: Quantiles


class Submitted(msgspec.Struct, frozen=True, gc=False):
    """A queued log write, with the ticket number by which it is reported durable."""

    ticket: int
    write: LogWrite


class InstallFloor(msgspec.Struct, frozen=True, gc=False):
    """A queued job that moves the log's compaction point after a snapshot install. It runs in order with the writes."""

    through: Slot
    membership: Membership
    on_installed: Callable[[], None]


class Abstention(msgspec.Struct, frozen=True, gc=False):
    """A queued job that durably records that this node must stop voting. It runs in order with the writes."""

    reason: str


class Wakeup(msgspec.Struct, frozen=True, gc=False):
    """A job that wakes an idle log writer, so that it checks whether a journal checkpoint or compaction is due.

    Attributes:
        shrink_through: Delete most of the retained slots up to this one, then shrink the file. None asks for neither.
        erase_through: With ``shrink_through``, delete every slot up to this one, and leave no byte of them in a file.
    """

    is_compaction_asked: bool = False
    shrink_through: Slot | None = None
    erase_through: Slot = BEFORE_LOG


class Shutdown(msgspec.Struct, frozen=True, gc=False):
    """The final job, which tells the log writer to shut down."""


class Group(msgspec.Struct, frozen=True, gc=False):
    """A batch of log writes that become durable together, by one call of the store (group commit)."""

    submitted: list[Submitted]

    @property
    def writes(self) -> list[LogWrite]:
        """The log writes of this group commit, in submission order."""
        return [submitted.write for submitted in self.submitted]


class CompactionStep(msgspec.Struct, frozen=True, gc=False):
    """One step of log compaction, which deletes a bounded number of slots."""


class Checkpoint(msgspec.Struct, frozen=True, gc=False):
    """A journal checkpoint, which copies the journaled writes into LMDB (``LogStore.checkpoint``)."""


class ShrinkFile(msgspec.Struct, frozen=True, gc=False):
    """The replacement of the log's file with a dense copy (``LogStore.shrink_file``)."""


type Job = Submitted | InstallFloor | Abstention | Wakeup | Shutdown
type Work = Group | InstallFloor | Abstention | CompactionStep | Checkpoint | ShrinkFile | Wakeup | Shutdown


class GroupCommit:
    """The job queue of one log writer, which batches queued writes into groups.

    Only one thread at a time may perform work. ``submit`` and ``can_write_inline`` are called by the submitting thread.

    Args:
        on_durable: Called once per group with the last ticket. That write and all earlier ones are durable.
        on_compacted: Called with the new ``compacted_through``.
        compaction_slots_max: The most slots to delete in one transaction.
        retained_slots, retained_bytes: How much of the compactable log to keep (``LmdbLogStore.compaction_target``).
        clock: Returns seconds, for measuring commits and scheduling journal checkpoints.
    """

    def __init__(
        self,
        store: LogStore,
        *,
        on_durable: Callable[[int], None],
        on_compacted: Callable[[Slot], None],
        compaction_slots_max: int,
        retained_slots: int,
        retained_bytes: int,
        clock: Callable[[], float],
    ) -> None:
        self._store = store
        self._on_durable = on_durable
        self._on_compacted = on_compacted
        self._compaction_slots_max = compaction_slots_max
        self._retained_slots = retained_slots
        self._retained_bytes = retained_bytes
        self._clock = clock
        self.is_waiting_for_space = False
        """Whether a write is waiting because the disk is full."""
        self._jobs: queue.SimpleQueue[Job] = queue.SimpleQueue()
        self._held: Job | None = None
        """A job that was dequeued while collecting a group but is not a write. It runs next."""
        self._submitted = 0
        """The number of jobs that were ever submitted. The writer is idle if ``_finished`` equals it."""
        self._finished = 0
        self._recent_s = 0.0
        """The moving average of the commit latency, in seconds."""
        self._compactable_through = BEFORE_LOG
        self._compact_through = BEFORE_LOG
        self._compacted_through = BEFORE_LOG
        self._records_since_compaction = self._bytes_since_compaction = 0
        self._commits = self._writes = self._records = self._record_bytes = 0
        self._compactions = self._checkpoints = self._waits_for_space = 0
        self._latencies_us = Histogram()
        self._shrink_through: Slot | None = None
        """The slot through which a requested shrink compacts the log; None if no shrink is pending."""
        self._erase_through = BEFORE_LOG
        self.erased_through = BEFORE_LOG
        """No file holds a byte of the slots up to this one. It is known only after an erasure by this writer."""
        self.is_shrinking = False
        """Whether a request to shrink the file is unfinished."""
        self.shrinks_ended = 0
        self.shrink_problem = ""
        """Why the last request did not shrink the file; empty if it did, or if there was too little to gain."""

    # --- submitting ---

    def submit(self, job: Job) -> None:
        """Add a job to the end of the queue."""
        self._submitted += 1
        self._jobs.put(job)

    def request_compaction(self, through: Slot) -> None:
        """Allow compaction of the slots up to ``through``."""
        self._compactable_through = max(self._compactable_through, through)
        self.submit(Wakeup(is_compaction_asked=True))

    def request_shrink(self, through: Slot, erase_through: Slot = BEFORE_LOG) -> None:
        """Delete the slots up to ``through`` except for a short tail, then return the file's free pages to the disk.

        The tail begins after ``erase_through``, and no file keeps a byte of the slots up to that one.
        """
        self.is_shrinking = True
        self.submit(Wakeup(is_compaction_asked=True, shrink_through=through, erase_through=erase_through))

    def can_write_inline(self, is_fast_below_s: float) -> bool:
        """Return whether the caller's thread may write directly: no job is pending, and recent commits were fast."""
        return self._submitted == self._finished and self._recent_s < is_fast_below_s

    # --- scheduling ---

    def next_job(self, wait_s: float) -> Job | None:
        """Return the next job, or None if none arrives within ``wait_s`` seconds."""
        job, self._held = self._held, None
        if job is not None or (wait_s <= 0.0 and self._jobs.empty()):
            return job
        try:
            return self._jobs.get(timeout=None if wait_s == math.inf else max(wait_s, 0.0))
        except queue.Empty:
            return None

    def begin(self, job: Job) -> Work:
        """Return the log writer's next work: ``job`` itself, or if it is a write, a batch of all queued writes.

        The batch ends at the size limit or at a job of another kind (group commit).
        """
        return self._gather(job) if isinstance(job, Submitted) else job

    def _gather(self, first: Submitted) -> Group:
        """Group ``first`` with the following queued writes, up to the size limit or a job of another kind."""
        group = [first]
        size = 0
        while size < GROUP_BYTES_MAX and not self._jobs.empty():  # this is the only consumer
            size += sum([len(record.value) for record in group[-1].write.slots])
            job = self._jobs.get_nowait()
            if not isinstance(job, Submitted):
                self._held = job
                break
            group.append(job)
        return Group(group)

    def after(self) -> CompactionStep | Checkpoint | ShrinkFile | None:
        """Return the journal checkpoint or compaction step that is due before the next job, if any.

        Compaction runs when the queue is empty, and under load often enough to keep up with the writes.
        """
        if self._store.checkpoint_at_s <= self._clock():
            return Checkpoint()
        if not self._is_compaction_wanted:
            return None if self._shrink_through is None else ShrinkFile()
        is_idle = self._held is None and self._jobs.empty()
        return CompactionStep() if is_idle or self._has_written_a_step else None

    @property
    def checkpoint_in_s(self) -> float:
        """Seconds until the next journal checkpoint: negative if it is overdue, infinity if none is needed."""
        return self._store.checkpoint_at_s - self._clock()

    @property
    def _is_compaction_wanted(self) -> bool:
        return self._compact_through > self._compacted_through

    @property
    def _has_written_a_step(self) -> bool:
        """Whether the log has grown by as much as one compaction step deletes, since the last such step.

        If so, another step is due even under load, so that compaction keeps up with the writes.
        """
        return (
            self._records_since_compaction >= self._compaction_slots_max or self._bytes_since_compaction >= _STEP_BYTES
        )

    # --- performing ---

    def perform(self, work: Work) -> bool:
        """Perform ``work`` and report what became durable. Return False if the disk is full and nothing was written.

        After False, the caller must retry the same work before any other, once space has been freed (see
        ``make_space``).

        Raises:
            StorageError: The outcome is unknown. No more work may be performed.
        """
        match work:
            case Group() | InstallFloor() | Abstention():
                try:
                    self._make_durable(work)
                except StorageFull:
                    self._waits_for_space += not self.is_waiting_for_space
                    self.is_waiting_for_space = True
                    return False
                self.is_waiting_for_space = False
                self._report_durable(work)
            case ShrinkFile():
                self._shrink()
            case Wakeup():
                if work.shrink_through is not None:
                    self._shrink_through = work.shrink_through
                    self._erase_through = max(self._erase_through, work.erase_through)
                if work.is_compaction_asked:
                    self._update_compaction_target()
                self._finished += 1
            case Shutdown():
                self._finished += 1
            case CompactionStep():
                self._compact()
            case Checkpoint():
                self._store.checkpoint()
                self._checkpoints += 1
            case _:
                assert_never(work)
        return True

    def _make_durable(self, work: Group | InstallFloor | Abstention) -> None:
        match work:
            case Group():
                self._write(work.writes)
            case InstallFloor():
                self._store.install_floor(work.through, work.membership)
            case Abstention():
                self._store.abstain(work.reason)
            case _:
                assert_never(work)

    def _report_durable(self, work: Group | InstallFloor | Abstention) -> None:
        match work:
            case Group():
                self._on_durable(work.submitted[-1].ticket)
                self._finished += len(work.submitted)
            case InstallFloor():
                work.on_installed()
                self._finished += 1
            case Abstention():
                self._finished += 1
            case _:
                assert_never(work)

    def write_inline(self, write: LogWrite) -> bool:
        """Make ``write`` durable on the calling thread. Return False if the disk is full and nothing was written.

        Requires that ``can_write_inline`` returned True. It wakes the log thread if the write makes a journal
        checkpoint or a compaction step due. Raises ``StorageError``.
        """
        before_s = self._store.checkpoint_at_s
        try:
            self._write([write])
        except StorageFull:
            return False
        is_step_due = self._is_compaction_wanted and self._has_written_a_step
        if is_step_due or self._store.checkpoint_at_s < before_s:
            self.submit(Wakeup())
        return True

    def make_space(self) -> bool:
        """Run a compaction step early to free space, and return whether one ran. Raises ``StorageError``."""
        self._update_compaction_target()
        return self._is_compaction_wanted and self._compact()

    def _write(self, writes: list[LogWrite]) -> None:
        began_s = self._clock()
        self._store.write(writes)
        self._count(writes, self._clock() - began_s)

    def _update_compaction_target(self) -> None:
        self._compact_through = self._store.compaction_target(
            self._compactable_through, retained_slots=self._retained_slots, retained_bytes=self._retained_bytes
        )
        if self._shrink_through is not None:
            tail_bytes = min(self._retained_bytes, SHRUNK_TAIL_BYTES)
            target = self._store.compaction_target(
                self._shrink_through, retained_slots=self._retained_slots, retained_bytes=tail_bytes
            )
            self._compact_through = max(self._compact_through, target, self._erase_through)

    def _shrink(self) -> None:
        """Shrink or erase the log file as requested. A lack of space or a refusal goes into ``shrink_problem``."""
        erase_through, self._erase_through = self._erase_through, BEFORE_LOG
        self._shrink_through = None
        self.shrink_problem = ""
        try:
            if self._compacted_through < erase_through:  # ``_compact`` has given up
                raise StorageFull(
                    "the old slots can't be deleted, because the disk is full and another process reads the log. Free "
                    "some space, or wait for that process, then compact again."
                )
            self._store.shrink_file(is_erasing=erase_through > BEFORE_LOG)
            self.erased_through = max(self.erased_through, erase_through)
        except (StorageFull, Refused) as error:
            self.shrink_problem = str(error)
        self.shrinks_ended += 1
        self.is_shrinking = False

    def _compact(self) -> bool:
        """Delete one bounded batch of old log slots.

        Returns False if the disk is full and an open read transaction stops LMDB from reusing free pages. The next
        compaction request then tries again.
        """
        try:
            self._compacted_through = self._store.compact(self._compact_through, slots_max=self._compaction_slots_max)
        except StorageFull:
            self._compact_through = self._compacted_through
            return False
        self._update_compaction_target()
        self._records_since_compaction = self._bytes_since_compaction = 0
        self._compactions += 1
        self._on_compacted(self._compacted_through)
        return True

    def _count(self, writes: list[LogWrite], seconds: float) -> None:
        sizes = [len(record.value) for write in writes for record in write.slots]
        count = len(sizes)
        record_bytes = sum(sizes)
        self._commits += 1
        self._writes += len(writes)
        self._records += count
        self._records_since_compaction += count
        self._record_bytes += record_bytes
        self._bytes_since_compaction += record_bytes
        self._recent_s += (seconds - self._recent_s) / 8
        self._latencies_us.add(int(seconds * 1e6))

    def statistics(self) -> WriterStatistics:
        """Return the current counters. Safe to call from any thread."""
        return WriterStatistics(
            self._commits,
            self._writes,
            self._records,
            self._record_bytes,
            self._compactions,
            self._checkpoints,
            self._waits_for_space,
            self._latencies_us.quantiles(),
        )
