"""Run log I/O off the event loop: writes, catch-up reads for peers, scrubbing and free-space checks.

Results are delivered to the driver as events. The Paxos core decides which slots may be compacted and how to handle a
corrupt one.
"""

from collections import deque
from collections.abc import Callable

import trio

from replog.errors import Damaged
from replog.node.event_log import EventLog
from replog.node.interface.events import Event, FloorInstalled, LogFull, LogTrimmed, SlotDamaged, SlotsRead, Written
from replog.node.settings import ReplicaConfig, inline_commit_limit_s
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.effects import LogWrite, ReadSlots
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.storage.lmdb.long_readers import DETACHED_BYTES, LongReader
from replog.storage.log.interface import LogStore
from replog.storage.log.writer import LogWriter, WriterStatistics

from .threads import WorkerThread, worker_thread

SCRUB_SLOTS = 64
"""The most slots verified per scrub step. The store also limits a step's bytes, so it holds the GIL only briefly."""


class LogWorker:
    """Performs the driver's log I/O (``ports.LogWorker``) with a writer thread and trio tasks.

    Args:
        log: Receives warnings, from any thread. The callbacks below run on the event loop's thread.
        put: Queues an event for the driver's next iteration.
        put_and_run_turn: Queues an event and runs a driver iteration immediately.
        fail: Stops the node with an error.
        is_state_full: Returns whether the state store has run out of space.
        state_reader: Returns the reader that makes the state file grow, if any.
    """

    def __init__(
        self,
        store: LogStore,
        config: ReplicaConfig,
        log: EventLog,
        *,
        put: Callable[[Event], None],
        put_and_run_turn: Callable[[Event], None],
        fail: Callable[[BaseException], None],
        is_state_full: Callable[[], bool],
        state_reader: Callable[[], LongReader | None],
    ) -> None:
        self._store = store
        self._log = log
        self._options = options = config.node
        self._put = put
        self._put_at_once = put_and_run_turn
        self._fail = fail
        self._is_state_full = is_state_full
        self._state_reader = state_reader
        self._reported: dict[str, tuple[int, int]] = {}
        """The process and transaction of the last reader that was logged for each store."""
        self._was_bloated = False
        """Whether the last check found that another process's reader had made the log grow too much."""
        self._token: trio.lowlevel.TrioToken | None = None
        self._is_closed = False
        self._is_forked_off = False
        self._failure_at_end: BaseException | None = None
        """The writer thread's error. ``close`` reports it, because the event loop may no longer deliver it."""
        self._writer = LogWriter(
            store,
            on_durable=lambda ticket: self._on_loop(self._on_durable, Written(ticket)),
            on_failure=self._failed,
            on_compacted=lambda through: self._soon(LogTrimmed(through)),
            on_stalled=lambda seconds: self._log.warning("disk_stalled", seconds=seconds),
            stall_s=config.paxos.disk_stall_s,
            retained_slots=options.log_tail_slots,
            retained_bytes=options.log_tail_bytes,
        )
        self._slot_reads: deque[ReadSlots] = deque()
        self._has_slot_reads = trio.Event()

    # --- lifecycle ---

    def start(self) -> None:
        """Start the writer thread. Must be called from the event loop."""
        self._token = trio.lowlevel.current_trio_token()
        self._writer.start()

    def abandon(self) -> None:
        """Stop writing after a node failure. The write in flight is never reported as durable."""
        self._writer.abandon()

    def on_forked(self) -> None:
        """Disable writes in a forked child process, because the log belongs to the parent."""
        self._is_forked_off = True

    def close(self) -> None:
        """Finish the submitted writes and close the writer. Their completions are not delivered to the driver."""
        self._is_closed = True
        self._writer.close()
        if self._failure_at_end is not None:
            self._fail(self._failure_at_end)

    async def run(self) -> None:
        """Serve peer reads, scrub the log and check free space until cancelled."""
        with worker_thread() as thread:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(self._read_forever, thread)
                nursery.start_soon(self._scrub_forever, thread)
                nursery.start_soon(self._watch_space_forever)

    def _on_loop(self, act: Callable[[Event], None], event: Event) -> None:
        assert self._token is not None, "start() must be called first"
        self._token.run_sync_soon(act, event)

    def _soon(self, event: Event) -> None:
        """Queue an event for the driver's next iteration. Safe to call from any thread."""
        self._on_loop(self._put, event)

    # --- writing ---

    def write(self, ticket: int, write: LogWrite, *, may_wait: bool) -> bool:
        """Start a log write, and return whether it is already durable.

        A write to a fast disk runs on the calling thread, and raises ``StorageError`` if it fails.
        """
        if self._is_forked_off:
            return False
        if self._writer.write_inline(write, is_fast_below_s=inline_commit_limit_s(self._options, may_wait=may_wait)):
            return True
        self._writer.submit(ticket, write)
        return False

    def _on_durable(self, written: Event) -> None:
        """Report a durable write and run the driver at once, so that waiting messages need no task switch."""
        if not self._is_closed:
            self._put_at_once(written)

    def _failed(self, error: BaseException) -> None:
        self._failure_at_end = error
        if not self._is_closed:
            assert self._token is not None
            self._token.run_sync_soon(self._fail, error)

    def statistics(self) -> WriterStatistics:
        return self._writer.statistics()

    # --- space ---

    @property
    def is_full(self) -> bool:
        return self._writer.is_waiting_for_space or self._store.is_nearly_full()

    def is_short(self) -> bool:
        """Return whether the log is running short of space."""
        return self._writer.is_waiting_for_space or self._store.is_short()

    def compact(self, through: Slot) -> None:
        """Ask the writer thread to compact the log up to ``through``."""
        self._writer.request_compaction(through)

    def shrink(self, through: Slot, erase_through: Slot = BEFORE_LOG) -> None:
        """Ask the writer thread to delete most slots up to ``through``, and then to shrink or erase the log's files."""
        self._writer.request_shrink(through, erase_through)

    @property
    def erased_through(self) -> Slot:
        """The slot up to which this process has erased the log's files."""
        return self._writer.erased_through

    @property
    def shrinking(self) -> tuple[bool, int, str]:
        """Whether the file is being shrunk, how many such requests have ended, and why the last one failed."""
        return self._writer.shrinking

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Move the log's compaction point to the last slot of an installed snapshot.

        The completion event is delivered in order with those of ordinary compactions.
        """
        self._writer.request_floor(through, membership, lambda: self._soon(FloorInstalled(through)))

    def abstain(self, reason: str) -> None:
        """Durably record that this node must not vote again."""
        self._writer.request_abstention(reason)

    async def _watch_space_forever(self) -> None:
        """Report when the log becomes nearly full or has space again, so that commands are rejected in time.

        Also log long readers, and the loss of the journal.
        """
        reported = LogFull(False)
        lack = self._store.lack
        while True:
            await trio.sleep(self._options.storage_check_interval_s)
            is_full = self.is_full
            event = LogFull(is_full, is_full and (self._writer.is_waiting_for_space or self._store.is_exhausted()))
            if event != reported:
                self._put(reported := event)
            self._watch_readers()
            if self._store.lack != lack:
                lack = self._store.lack
                self._log.warning("journal_lost", reason=lack)
            if is_full or self._is_state_full():
                self.compact(BEFORE_LOG)  # drops the retained tail without advancing the compaction limit

    def _watch_readers(self) -> None:
        """Warn once about each long LMDB read transaction that prevents page reuse, and so makes a file grow.

        If another process's transaction has made the log grow too much, rewrite the log to a new file. That process
        keeps the old one.
        """
        log_reader = self._store.long_reader
        for store, reader in (("log", log_reader), ("state", self._state_reader())):
            # ``is_reported`` means that the growth deserves a warning. ``reader[:2]`` is the process and transaction.
            if reader is not None and reader.is_reported and self._reported.get(store) != reader[:2]:
                self._reported[store] = reader[:2]
                self._log.warning("long_reader", store=store, pid=reader.pid, reason=reader.describe(store))
        is_bloated = log_reader is not None and log_reader.is_other_process and log_reader.grown_bytes >= DETACHED_BYTES
        if is_bloated and not self._was_bloated:
            self.shrink(BEFORE_LOG)  # rewrites the file without advancing the compaction limit
        self._was_bloated = is_bloated

    # --- reading ---

    def read(self, first: Slot, last: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Read slots synchronously from the log store."""
        return self._store.read(first, last, slots_max=slots_max, bytes_max=bytes_max)

    def read_for_peer(self, request: ReadSlots) -> None:
        """Queue a catch-up read. The core has at most one outstanding read per peer."""
        self._slot_reads.append(request)
        self._has_slot_reads.set()

    async def _read_forever(self, thread: WorkerThread) -> None:
        """Serve catch-up reads in a thread, so that a page fault does not block the event loop."""
        while True:
            await self._has_slot_reads.wait()
            self._has_slot_reads = trio.Event()
            while self._slot_reads:
                request = self._slot_reads.popleft()
                slots = await thread.run(self._read, request)
                self._put(SlotsRead(request.target, slots))

    def _read(self, request: ReadSlots) -> list[AcceptedSlot]:
        try:
            return self._store.read(
                request.from_slot, request.through, slots_max=request.slots_max, bytes_max=request.bytes_max
            )
        except Damaged as error:
            self._log.warning("slot_damaged", slot=request.from_slot, reason=str(error))
            self._soon(SlotDamaged(request.from_slot))
            return []

    async def _scrub_forever(self, thread: WorkerThread) -> None:
        """Verify the chosen log in small steps, so that corruption is found while peers still have the slots."""
        next_slot = Slot(1)

        def scrub(first: Slot) -> tuple[Slot, list[Slot]]:
            """Verify a few slots from ``first`` on. Return the next slot to check and the corrupt slots."""
            return self._store.scrub(first, slots_max=SCRUB_SLOTS)

        while True:
            await trio.sleep(self._options.scrub_interval_s)
            next_slot, damaged = await thread.run(scrub, next_slot)
            for slot in damaged:
                self._log.warning("slot_damaged", slot=slot, reason="found by the scrub")
                self._put(SlotDamaged(slot))
