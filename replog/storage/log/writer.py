"""The thread that writes the log and reports which writes are durable.

The fsync happens in ``journal/file.py``, not here: ``Journal.append`` writes to the write-ahead journal through an
``O_DSYNC`` descriptor, which acts as a write plus fdatasync. Journal checkpoints, and writes that bypass the journal,
use the fsync of an LMDB commit instead.

While one group is being written, new writes queue up and form the next group (group commit). A slower disk thus gives
larger groups, without any artificial delay. ``group_commit`` decides what to do next; this module provides the thread
and the waiting. The thread also runs journal checkpoints, so one that hangs shows up as a stalled log.

Writes complete in submission order. The caller sends a message only after ``on_durable`` reports that the write behind
that message is durable (P1). A failure is reported once and stops all writing; an fsync is never retried. A full disk
is not a failure: the group waits for space, which looks like a slow disk to the replica.

On a fast disk, the caller may write on its own thread (``write_inline``). If such a write hangs, the caller cannot
report that. The idle log thread detects the stall instead.

The event loop writes inline while recent commits are fast, which saves two thread switches (``wait_for_commit_s_max``,
``leader_wait_for_commit_s_max``). Readers use short transactions and never wait for a commit.
"""

import math
import threading
import time
from collections.abc import Callable

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.process.thread_start import start_thread

from .group_commit import (
    SPACE_RETRY_S,
    Abstention,
    GroupCommit,
    InstallFloor,
    Job,
    Shutdown,
    Submitted,
    Work,
    WriterStatistics,
)
from .interface import LogStore

__all__ = ["LogWriter", "WriterStatistics"]


class LogWriter:
    """Performs all writes to one log store, normally on a thread of its own.

    Args:
        on_durable: Called on the log thread once per group commit, with the last write's ticket number. That write and
            all earlier ones are durable.
        on_failure: Called once on the log thread. Unreported writes have an unknown outcome, and the process must exit.
        on_compacted: Called on the log thread with the new ``compacted_through``.
        on_stalled: Called once on the log thread with ``stall_s``, if a write on the caller's thread takes longer.
        stall_s: The time limit for such a write. A stall is detected within twice this time.
        compaction_slots_max: The most slots to delete in one transaction.
        retained_slots, retained_bytes: How much of the compactable log to keep (``LmdbLogStore.compaction_target``).
        space_retry_s: How long to wait before retrying a write that found the disk full.
    """

    def __init__(
        self,
        store: LogStore,
        *,
        on_durable: Callable[[int], None],
        on_failure: Callable[[BaseException], None],
        on_compacted: Callable[[Slot], None] = lambda _through: None,
        on_stalled: Callable[[float], None] = lambda _seconds: None,
        stall_s: float = math.inf,
        compaction_slots_max: int = 256,
        retained_slots: int = 0,
        retained_bytes: int = 2**63,
        space_retry_s: float = SPACE_RETRY_S,
    ) -> None:
        self._store = store
        self._group_commit = GroupCommit(
            store,
            on_durable=on_durable,
            on_compacted=on_compacted,
            compaction_slots_max=compaction_slots_max,
            retained_slots=retained_slots,
            retained_bytes=retained_bytes,
            clock=time.perf_counter,
        )
        self._on_failure = on_failure
        self._on_stalled = on_stalled
        self._stall_s = min(stall_s, threading.TIMEOUT_MAX)
        self._space_retry_s = space_retry_s
        self._thread: threading.Thread | None = None
        self._write_lock = threading.Lock()
        """The lock that any thread holds while it writes to the store."""
        self._closing = threading.Event()
        self._has_failed = False

    # --- from the event loop ---

    def start(self) -> None:
        """Start the thread."""
        self._thread = start_thread("replog-log", self._run)

    def submit(self, ticket: int, write: LogWrite) -> None:
        """Queue ``write`` to become durable after all earlier writes. Never blocks.

        ``ticket`` is the number by which the write is later reported durable. These numbers must ascend.
        """
        self._group_commit.submit(Submitted(ticket, write))

    def write_inline(self, write: LogWrite, *, is_fast_below_s: float) -> bool:
        """Make ``write`` durable on the caller's thread, if the log thread is idle and recent commits were fast.

        This saves two thread switches, which cost half as much as a commit on a fast disk. Returns False if nothing was
        written; the caller must then use ``submit``.

        Raises:
            StorageError: The commit failed, and the process must exit.
        """
        group_commit = self._group_commit
        if not group_commit.can_write_inline(is_fast_below_s):
            return False
        if not self._write_lock.acquire(blocking=False):
            return False  # a journal checkpoint is under way
        try:
            return group_commit.write_inline(write)
        finally:
            self._write_lock.release()

    def request_compaction(self, through: Slot) -> None:
        """Allow compaction up to ``through``. Slots beyond the retention limits are deleted in steps between writes."""
        self._group_commit.request_compaction(through)

    def request_shrink(self, through: Slot, erase_through: Slot = BEFORE_LOG) -> None:
        """Delete most slots up to ``through``, erase all up to ``erase_through``, and shrink the file."""
        self._group_commit.request_shrink(through, erase_through)

    @property
    def erased_through(self) -> Slot:
        """The last slot of the newest erasure that this writer has finished."""
        return self._group_commit.erased_through

    @property
    def shrinking(self) -> tuple[bool, int, str]:
        """Whether the file is being shrunk, how many such requests have ended, and why the last one failed."""
        group_commit = self._group_commit
        return group_commit.is_shrinking, group_commit.shrinks_ended, group_commit.shrink_problem

    def request_floor(self, through: Slot, membership: Membership, on_installed: Callable[[], None]) -> None:
        """Queue a job that moves the log's compaction point to ``through`` after a snapshot install.

        ``on_installed`` is called on the log thread when that is done. No compaction that reaches ``through`` is
        reported before that callback.
        """
        self._group_commit.submit(InstallFloor(through, membership, on_installed))

    def request_abstention(self, reason: str) -> None:
        """Queue a job, behind the submitted writes, that durably records that this node must stop voting."""
        self._group_commit.submit(Abstention(reason))

    def abandon(self) -> None:
        """Stop after the transaction in flight, dropping all queued and future writes."""
        self._has_failed = True
        self._closing.set()

    def close(self) -> None:
        """Complete the queued writes, checkpoint the journal, and stop the thread.

        A batch of writes that is waiting for disk space is dropped; none of it was written.
        """
        self._closing.set()
        if self._thread is None:  # it was never started
            self._guarded(self._store.finish)
        elif self._thread.is_alive():
            self._group_commit.submit(Shutdown())
            self._thread.join()

    @property
    def is_waiting_for_space(self) -> bool:
        """Whether a batch of log writes is waiting because the disk is full."""
        return self._group_commit.is_waiting_for_space

    def statistics(self) -> WriterStatistics:
        """Return the current counters. Safe to call from any thread."""
        return self._group_commit.statistics()

    # --- on the writer's thread ---

    def _run(self) -> None:
        self._guarded(self._loop)

    def _guarded(self, work: Callable[[], object]) -> None:
        """Run ``work`` and pass any exception to ``on_failure``, because a node must not run without its log."""
        if self._has_failed:
            return
        try:
            work()
        except BaseException as error:
            self._has_failed = True
            self._on_failure(error)

    def _loop(self) -> None:
        is_last = False
        while not is_last:
            job = self._group_commit.next_job(min(self._group_commit.checkpoint_in_s, self._stall_s))
            self._acquire_write_lock()
            try:
                is_last = self._has_failed or self._step(job)
            finally:
                self._write_lock.release()
        if not self._has_failed:
            self._store.finish()

    def _acquire_write_lock(self) -> None:
        """Acquire the write lock, and report a stall if the caller's thread holds it for more than ``stall_s``."""
        if not self._write_lock.acquire(timeout=self._stall_s):
            self._on_stalled(self._stall_s)
            self._write_lock.acquire()

    def _step(self, job: Job | None) -> bool:
        """Perform ``job``, batched with any writes queued behind it, then any checkpoint or compaction that is due.

        Returns True if the thread must stop.
        """
        group_commit = self._group_commit
        self._store.check_journal()  # a node that writes nothing must notice the loss too
        if job is not None and not self._perform(group_commit.begin(job)):
            return True
        while not self._has_failed and (due := group_commit.after()) is not None:
            group_commit.perform(due)
        return isinstance(job, Shutdown)

    def _perform(self, work: Work) -> bool:
        """Perform ``work``, retrying while the disk is full. Return False if the writer was closed while waiting.

        No later job may be written after that.
        """
        while not self._group_commit.perform(work):
            if self._has_failed or not (self._group_commit.make_space() or not self._closing.wait(self._space_retry_s)):
                return False
        return True
