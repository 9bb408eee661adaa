"""The log store in LMDB: each write is one fsynced transaction, and each read verifies checksums.

It stores the promise, the accepted values, the position, the membership and the identity. Data is durable when
``write`` returns (P1). A corrupt record is never reported as absent, and corruption outside the chosen slots makes the
node stop voting (P10).

Small records are in the main tree and slots in a sub-database, so a transaction touches two leaves and the free list.
Every transaction writes its own number into the position record, which lets ``storage.lmdb.page_check`` tell an old
tree from the newest.

After a failed transaction the store refuses all writes. A failed fsync must never be retried
(``storage.files.fail_stop``).
"""

import os
import threading
from bisect import bisect_right
from collections import deque
from collections.abc import Callable
from pathlib import Path
from typing import Final

import lmdb
import msgspec

from replog.errors import Damaged, Refused, StorageFull
from replog.paxos.ballot import BALLOT_ZERO, Ballot, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot
from replog.paxos.recovered_state import RecoveredState
from replog.process.operating_system import free_disk_bytes
from replog.storage.files.atomic import fsync_directory
from replog.storage.files.fail_stop import Failure
from replog.storage.files.preallocation import format_mib, is_disk_full_error
from replog.storage.lmdb.environment import DATA_FILE, begin_reading, replace_data_file
from replog.storage.lmdb.long_readers import LongReader
from replog.support.cleanup import on_error

from .environment import LogEnvironment, open_log_environment
from .file_defragmentation import COPY_BYTES_MAX, discard_copy, write_copy
from .interface import Identity
from .records import (
    MEMBERSHIP_KEY,
    POSITION_KEY,
    PROMISE_KEY,
    REPAIR,
    JournalMark,
    Position,
    Promised,
    decode_membership,
    decode_position,
    decode_promise,
    seal_slots,
    slot_checksum,
)
from .scan import LogScan, VerifiedSlots, read_slots, verify_slots
from .space import MIB, LogLimits, LogSpace
from .write_batch import LogTransaction, MergedWrites, join_writes


class UnchosenSum:
    """The count and the checksum sum of the log slots that are accepted but not yet known to be chosen.

    Every transaction stores both, so recovery detects a record that has vanished or reverted to an older valid version
    (P10). Slots arrive and become chosen in ascending order, so they are tracked in sorted batches. Only a slot that is
    accepted again needs individual handling.
    """

    def __init__(self) -> None:
        self.count = 0
        self.sum = 0
        self._runs: deque[tuple[list[Slot], list[int]]] = deque()
        """The slots and their checksums, in ascending runs. ``count`` and ``sum`` are the totals of these runs."""

    def store(self, slots: list[Slot], checksums: list[int]) -> None:
        """Add ``slots``, which must ascend, to the checksum sum of unchosen slots, replacing their older checksums."""
        if not slots:
            return
        if self._runs and slots[0] <= self._runs[-1][0][-1]:
            slots, checksums = self._joined_with(slots, checksums)
        self._runs.append((slots, checksums))
        self.count += len(slots)
        self.sum += sum(checksums)

    def release(self, through: Slot) -> None:
        """Remove the slots up to ``through``, which are now chosen, from the checksum sum of unchosen slots."""
        while self._runs and self._runs[0][0][0] <= through:
            slots, checksums = self._runs.popleft()
            leaving = bisect_right(slots, through)
            self.count -= leaving
            self.sum -= sum(checksums[:leaving])
            if leaving < len(slots):
                self._runs.appendleft((slots[leaving:], checksums[leaving:]))

    def _joined_with(self, slots: list[Slot], checksums: list[int]) -> tuple[list[Slot], list[int]]:
        """Remove all tracked unchosen slots, and return them merged with ``slots``, as sorted slots and their
        checksums.

        This handles slots that are accepted again: the checksum in ``checksums`` replaces the tracked one.
        """
        newest: dict[Slot, int] = {}
        for run in (*self._runs, (slots, checksums)):
            newest.update(zip(*run, strict=True))
        self._runs.clear()
        self.count = self.sum = 0
        joined = sorted(newest)
        return joined, [newest[slot] for slot in joined]


_DROP_SLOTS_MAX: Final = 1024
_EXCESS_SLOTS_MAX: Final = 256
"""The log may exceed ``retained_slots`` by 1 %, up to this many slots. A compaction step delays writes by up to four
fsyncs however little it deletes, so it must not follow every flush.
"""
_SCRUB_STEP_BYTES: Final = MIB // 2
_FREE_BYTES_ENOUGH: Final = 16 * MIB
"""With this much reusable space in the file, slots beyond ``retained_slots`` are kept: deleting gains nothing."""
_RECORD_OVERHEAD_BYTES: Final = 4096 + 64
"""An upper bound for a record's last page and branch entries. Its other chunks waste at most 1/64 of their size."""
_APPENDED_OVERHEAD_BYTES: Final = 128
_READER_CHECK_COMMITS: Final = 4096


class LmdbLogStore:
    """A ``DurableLog`` in LMDB, normally used behind the write-ahead journal.

    Only one thread may call ``write``, ``compact`` and ``install_floor``. Any thread may call ``read``.
    """

    def __init__(self, path: Path, opened: LogEnvironment, limits: LogLimits) -> None:
        self.identity = opened.identity
        self.path = path
        self._env = opened.env
        self._slots = opened.slots
        self._limits = limits
        self._map_lock = threading.Lock()
        self._space = LogSpace(opened.env, opened.slots, path / DATA_FILE, limits, self._map_lock)
        self.position = opened.position
        """The position record of the last transaction. Safe to read from any thread."""
        self._promise = BALLOT_ZERO
        self._membership = opened.identity.membership
        self._unchosen = UnchosenSum()
        self._distrust = opened.distrust
        self._is_distrust_stored = not opened.distrust
        """False while a reason to stop voting is known but not yet on disk."""
        self._has_slots_below_floor = False
        """Whether slots up to the compaction point remain in the file, for ``compact`` to delete."""
        self._is_recovered = False
        self._judged = VerifiedSlots()
        self.failure = Failure()
        self._commits = 0
        self.before_replacing: Callable[[], None] = lambda: None
        """Called before ``shrink_file`` replaces the file. If it raises ``OSError``, the file stays."""

    @classmethod
    def open(cls, path: Path, expected: Identity | None, limits: LogLimits) -> LmdbLogStore:
        """Check and open the log in the directory ``path``. Raises ``StorageError``."""
        opened = open_log_environment(path, expected, map_step_bytes=limits.map_step_bytes)
        discard_copy(path)
        with on_error(opened.env.close):
            return cls(path, opened, limits)

    # --- recovery and reading ---

    def recover(self) -> RecoveredState:
        """Load and verify the stored Paxos state. May be called again after writes.

        Verifies every record above ``chosen_through`` and, once, the newest ``recover_bytes_max`` bytes of chosen
        records. Older records are verified when they are read or scrubbed.
        """
        with self._map_lock, begin_reading(self._env, buffers=True) as transaction:
            position = decode_position(transaction.get(POSITION_KEY))
            promise = self._recover_promise(transaction.get(PROMISE_KEY))
            self._membership = self._recover_membership(transaction.get(MEMBERSHIP_KEY))
            scan = LogScan(position, self._limits.recover_bytes_max, self._judged)
            scan.run(transaction.cursor(self._slots))
        self._judged = scan.judged
        self.distrust_if(scan.distrust())
        highest = max((record.ballot for record in scan.unchosen), default=BALLOT_ZERO)
        if highest > promise:
            self.distrust_if(f"a value accepted at ballot {highest} is above the promise {promise}")
        self._promise = max(promise, highest)
        self.position = position
        self._unchosen = UnchosenSum()
        self._unchosen.store(
            [record.slot for record in scan.unchosen], [slot_checksum(record) for record in scan.unchosen]
        )
        self._has_slots_below_floor = scan.has_slots_below_floor
        self._is_recovered = True
        return RecoveredState(
            self._promise,
            position.chosen_through,
            position.compacted_through,
            tuple(scan.unchosen),
            tuple(scan.damaged_chosen),
            self._distrust,
            self._membership,
        )

    def _recover_promise(self, data: memoryview | None) -> Ballot:
        try:
            promised = decode_promise(data)
        except Damaged as error:
            self.distrust_if(str(error))
            return BALLOT_ZERO
        self.distrust_if(promised.distrust, is_stored=True)
        return promised.ballot

    def _recover_membership(self, data: memoryview | None) -> Membership:
        try:
            return decode_membership(data)
        except Damaged as error:
            self.distrust_if(str(error))
            return self.identity.membership

    def distrust_if(self, reason: str, *, is_stored: bool = False) -> None:
        """Record why this node must stop voting, unless a reason exists. The next write makes it durable (P10)."""
        if reason and not self._distrust:
            self._distrust = reason
            self._is_distrust_stored = is_stored

    def read(self, from_slot: Slot, through: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Read a range of slots. Raises ``Damaged`` if the first slot is corrupt, or is chosen but missing (P10)."""
        if from_slot <= self.position.compacted_through:
            return []
        last = Slot(min(through, from_slot + slots_max - 1))
        with self._map_lock, begin_reading(self._env, buffers=True) as transaction:
            found = read_slots(transaction.cursor(self._slots), from_slot, last, bytes_max)
            position = decode_position(transaction.get(POSITION_KEY))
        if not found and position.compacted_through < from_slot <= min(through, position.chosen_through):
            raise Damaged(f"slot {from_slot}: its record is missing from the log although the slot is chosen; {REPAIR}")
        return found

    def scrub(self, from_slot: Slot, *, slots_max: int) -> tuple[Slot, list[Slot]]:
        """Verify a bounded number of chosen slots. Return the next slot to check and the corrupt slots."""
        with self._map_lock, begin_reading(self._env, buffers=True) as transaction:
            position = decode_position(transaction.get(POSITION_KEY))
            first = Slot(max(from_slot, position.compacted_through + 1))
            last = Slot(min(first + slots_max - 1, position.chosen_through))
            if first > last:
                return Slot(1), []
            return verify_slots(transaction.cursor(self._slots), first, last, _SCRUB_STEP_BYTES)

    # --- writing ---

    def write(self, writes: list[LogWrite]) -> None:
        """Apply ``writes`` in order, atomically and durably."""
        joined = join_writes(writes, floor=self.position.compacted_through)
        records = joined.records
        self._prepare(_need_bytes(records), is_essential=not records)
        self._store(joined, self.position.journal)

    def reserve(self, records: list[AcceptedSlot], *, append_above: Slot) -> bool:
        """Reserve space for ``records`` until the next ``commit``. Return False if there is not enough.

        ``append_above`` is the highest slot that has a record or a reservation. Raises ``StorageError``.
        """
        self.failure.refuse()
        need_bytes = _need_bytes(records)
        if records and records[0].slot > append_above:
            need_bytes = min(need_bytes, _appended_bytes(records))
        try:
            return self._space.reserve(need_bytes)
        except (lmdb.Error, OSError) as error:
            raise self.failure.of(self.path / DATA_FILE, error) from error

    def commit(self, writes: list[LogWrite], mark: JournalMark) -> None:
        """Durably store ``writes``, for which space was reserved, and the journal position ``mark`` in one transaction.

        Raises:
            StorageError: The outcome is unknown, and the store refuses further writes.
        """
        self.failure.refuse()
        self._store(join_writes(writes, floor=self.position.compacted_through), mark)
        self._space.release()

    def _store(self, joined: MergedWrites, mark: JournalMark) -> None:
        records = joined.records
        slots = [record.slot for record in records]
        checksums, pairs = seal_slots(records)
        chosen_through = max(self.position.chosen_through, joined.chosen_through)
        change = LogTransaction(
            position=msgspec.structs.replace(self._advance(slots, checksums, chosen_through), journal=mark),
            slots=slots,
            pairs=pairs,
            append_above=self.position.last_slot,
            promised=self._promised(joined.promise),
            membership=self._if_newer(joined.membership),
        )
        self._transact(change)

    def compaction_target(self, through: Slot, *, retained_slots: int, retained_bytes: int) -> Slot:
        """Return the slot to compact through now, given that compaction is allowed up to ``through``.

        If the log exceeds ``retained_bytes``, the oldest slots are deleted. Slots beyond ``retained_slots`` are deleted
        only while the file has few free pages, because the file keeps its size anyway. If disk space is short, each
        call gives up half of the retained slots.
        """
        before = self.position.compacted_through
        used_bytes, free_bytes = self._space.used_and_free_bytes()
        if used_bytes > retained_bytes:
            return max(before, through)
        beyond = Slot(through - retained_slots)
        if self._space.is_short():
            return max(before, beyond, Slot(through - (through - before) // 2))
        is_worth_a_step = beyond - before >= min(_EXCESS_SLOTS_MAX, retained_slots // 100)
        return beyond if is_worth_a_step and free_bytes < _FREE_BYTES_ENOUGH else before

    def compact(self, through: Slot, *, slots_max: int) -> Slot:
        """Delete old slots up to ``through``, and return the new ``compacted_through``.

        Only chosen slots may be compacted, so this also advances ``chosen_through``. One call deletes at most
        ``slots_max`` slots and about 4 MiB, so that it does not delay writes for long.

        Raises:
            StorageError: The outcome is unknown, and the store refuses further writes.
        """
        before = self.position.compacted_through
        target = Slot(max(before, min(through, before + slots_max)))
        if target == before and not self._has_slots_below_floor:
            return before
        self._prepare(slots_max * _RECORD_OVERHEAD_BYTES, is_essential=True)
        position = self._advance([], [], max(self.position.chosen_through, target))
        self._transact(
            LogTransaction(
                position=position, promised=self._promised(None), drop_through=target, drop_slots_max=slots_max
            )
        )
        return self.position.compacted_through

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Durably move the compaction point to ``through``, then delete the slots below it in bounded transactions.

        Raises:
            StorageError: The outcome is unknown, and the store refuses further writes.
        """
        self._prepare(0, is_essential=True)
        floor = max(through, self.position.compacted_through)
        position = self._advance([], [], max(self.position.chosen_through, floor))
        self._has_slots_below_floor = True
        self._transact(
            LogTransaction(
                position=msgspec.structs.replace(position, compacted_through=floor),
                promised=self._promised(None),
                membership=self._if_newer(membership),
            )
        )
        while self._has_slots_below_floor:
            self.compact(floor, slots_max=_DROP_SLOTS_MAX)

    def _advance(self, slots: list[Slot], checksums: list[int], chosen_through: Slot) -> Position:
        """Return the log's position record as it will be after a write.

        This also updates the sum of the unchosen slots' checksums, by which recovery detects a lost record.
        """
        self._unchosen.store(slots, checksums)
        self._unchosen.release(chosen_through)
        before = self.position
        last_slot = max(before.last_slot, slots[-1] if slots else chosen_through)
        unchosen = (self._unchosen.count, self._unchosen.sum)
        return Position(
            before.transaction, chosen_through, before.compacted_through, last_slot, *unchosen, before.journal
        )

    def _promised(self, promise: Ballot | None) -> Promised | None:
        """Return the promise record to store, or None if the promise and the reason to stop voting are unchanged."""
        if promise is None and self._is_distrust_stored:
            return None
        return Promised(self._promise if promise is None else promise, self._distrust)

    def _if_newer(self, membership: Membership | None) -> Membership | None:
        return membership if membership is not None and membership.version > self._membership.version else None

    def _prepare(self, need_bytes: int, *, is_essential: bool) -> None:
        self.failure.refuse()
        assert self._is_recovered, "recover() must be called first"
        try:
            self._space.prepare(need_bytes, is_essential=is_essential)
        except (lmdb.Error, OSError) as error:
            raise self.failure.of(self.path / DATA_FILE, error) from error

    def _transact(self, change: LogTransaction) -> None:
        """Commit ``change`` in one LMDB transaction, with fsync. Any error stops the store permanently.

        The exception is a full memory map: nothing was written, so the map is enlarged and the transaction retried.
        """
        while True:
            try:
                try:
                    with self._env.begin(write=True) as transaction:
                        result = change.apply(transaction, self._slots)
                    self._space.finish_commit()
                    break
                except lmdb.MapFullError:
                    self._space.grow_map_again()
            except BaseException as error:
                raise self.failure.of(self.path / DATA_FILE, error) from error
        self.position = result.position
        if result.is_left_below_floor is not None:
            self._has_slots_below_floor = result.is_left_below_floor
        if change.promised is not None:
            self._promise = change.promised.ballot
        if change.membership is not None:
            self._membership = change.membership
        self._is_distrust_stored = True
        self._commits += 1
        if self._commits % _READER_CHECK_COMMITS == 0:
            self._env.reader_check()

    # --- disk space and shutdown ---

    def shrink_file(self, *, is_erasing: bool = False) -> bool:
        """Replace the file with a dense copy, and return True. Unless ``is_erasing``, return False for a small gain.

        Raises:
            StorageFull, Refused: The copy is not made, and the log is unchanged.
            StorageError: The outcome is unknown, and the store refuses further writes.
        """
        self.failure.refuse()
        data_path = self.path / DATA_FILE
        live_bytes = self._space.used_and_free_bytes()[0]
        if not is_erasing and self.file_bytes - live_bytes < max(MIB, live_bytes // 4):
            return False
        if live_bytes > COPY_BYTES_MAX:
            raise Refused(
                f"{data_path} is not compacted, because it must keep {format_mib(live_bytes)} of slots, too much to "
                "copy. The state, the archive or a lagging member still needs these slots. Compact again when "
                "`replog status` shows that they have caught up."
            )
        try:
            copy_path = write_copy(self.path, self._env, self._slots, self.position)
            self.before_replacing()
        except (OSError, lmdb.Error) as error:
            discard_copy(self.path)
            raise self._copy_error(error, live_bytes + MIB) from error
        old_descriptor = self._space.descriptor
        try:
            with self._map_lock:
                self._env.close()
                replace_data_file(copy_path, data_path)
                fsync_directory(self.path)
                opened = open_log_environment(self.path, self.identity, map_step_bytes=self._limits.map_step_bytes)
                self._env = opened.env
                self._slots = opened.slots
                self.position = opened.position
                self._space.attach(opened.env, opened.slots)
            os.close(old_descriptor)  # frees the old file's blocks, which is slow, so readers are not locked out
        except BaseException as error:
            raise self.failure.of(data_path, error) from error
        discard_copy(self.path)
        return True

    def _copy_error(self, error: Exception, need_bytes: int) -> StorageFull | Refused:
        disk_bytes = free_disk_bytes(self.path)
        if not is_disk_full_error(error) and disk_bytes >= need_bytes:
            return Refused(f"{self.path}: the copy can't be written: {error}. The log is unchanged; check the disk.")
        return StorageFull(
            f"{self.path / DATA_FILE}: compaction needs {format_mib(need_bytes)} for a copy, and "
            f"{format_mib(disk_bytes)} are free. The log is unchanged. Free that much, then compact again."
        )

    def share_disk(self, state_spare_bytes: Callable[[], int]) -> None:
        """Count the reusable space inside a state file on the same disk when judging whether the disk is full."""
        self._space.state_spare_bytes = state_spare_bytes

    @property
    def long_reader(self) -> LongReader | None:
        """The open read transaction that makes the file grow, as of the last check for space; or None."""
        return self._space.readers.reader

    def is_exhausted(self) -> bool:
        """Return whether space is so low that even commands that free space should be refused."""
        return self._space.is_exhausted()

    def is_nearly_full(self) -> bool:
        """Return whether space is so low that new commands should be refused."""
        return self._space.is_nearly_full()

    def is_short(self) -> bool:
        """Return whether disk space is low enough to compact the slots kept only for lagging nodes and readers."""
        return self._space.is_short()

    @property
    def file_bytes(self) -> int:
        """The size of the log file, including preallocated space."""
        return self._space.file_bytes

    @property
    def free_bytes(self) -> int:
        """The bytes in the log file that are free for reuse."""
        return self._space.free_bytes()

    def close(self) -> None:
        """Close the LMDB environment. No other thread may be using the store."""
        self._space.close()
        self._env.close()


def _need_bytes(records: list[AcceptedSlot]) -> int:
    """Return an upper bound for the disk space that ``records`` need at any position in the log."""
    value_bytes = sum([len(record.value) for record in records])
    return value_bytes * 65 // 64 + len(records) * _RECORD_OVERHEAD_BYTES


def _appended_bytes(records: list[AcceptedSlot]) -> int:
    """Return an upper bound for the disk space of records appended to the log, whose pages are over half full."""
    value_bytes = sum([len(record.value) for record in records])
    return value_bytes * 33 // 16 + len(records) * _APPENDED_OVERHEAD_BYTES
