"""Merge log writes and apply them in one LMDB transaction, with few LMDB calls because each releases the GIL."""

from bisect import bisect_left, bisect_right
from typing import Any, Final

import lmdb
import msgspec

from replog.paxos.ballot import BEFORE_LOG, Ballot, Slot
from replog.paxos.effects import LogWrite
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot

from .records import (
    MEMBERSHIP_KEY,
    POSITION_KEY,
    PROMISE_KEY,
    Position,
    Promised,
    encode_membership,
    encode_position,
    encode_promise,
    slot_key,
    slot_of_key,
)

_DROP_BYTES: Final = 4 * 2**20


class LogTransaction(msgspec.Struct, frozen=True, kw_only=True, gc=False):
    """The changes that one LMDB transaction makes to the log.

    Attributes:
        position: How far the log is then written and chosen, without the transaction number and the effect of deleted
            slots.
        slots: The slots to write, ascending.
        pairs: The keys and bytes of their chunks.
        append_above: The highest slot that ever had a record.
        promised: The promise record to store, or None.
        membership: The membership to store, or None.
        drop_through: Delete slots up to this one, lowest first.
        drop_slots_max: The most slots to delete. Deletion also stops after about 4 MiB.
    """

    position: Position
    slots: list[Slot] = []
    pairs: list[tuple[bytes, bytes]] = []
    append_above: Slot = BEFORE_LOG
    promised: Promised | None = None
    membership: Membership | None = None
    drop_through: Slot = BEFORE_LOG
    drop_slots_max: int = 0

    def apply(self, transaction: lmdb.Transaction, tree: Any) -> TransactionResult:
        """Apply these changes in ``transaction``. ``tree`` is the sub-database of slots."""
        if self.pairs:
            self._put_slots(transaction.cursor(tree))
        compacted_through = self.position.compacted_through
        is_left = None
        if self.drop_slots_max:
            floor, is_left = self._drop_slots(transaction.cursor(tree))
            compacted_through = max(compacted_through, floor)
        if self.promised is not None:
            transaction.put(PROMISE_KEY, encode_promise(self.promised))
        if self.membership is not None:
            transaction.put(MEMBERSHIP_KEY, encode_membership(self.membership))
        before = self.position
        position = Position(
            transaction.id(),
            before.chosen_through,
            compacted_through,
            before.last_slot,
            before.unchosen_count,
            before.unchosen_sum,
            before.journal,
        )
        transaction.put(POSITION_KEY, encode_position(position))
        return TransactionResult(position, is_left)

    def _put_slots(self, cursor: Any) -> None:
        """Store the slots, using LMDB's append mode for new ones so that pages are filled completely.

        An overwritten slot is deleted first, because its old record may have had more chunks.
        """
        new_from = bisect_left(self.pairs, (slot_key(self.append_above + 1),))
        replacing = self.pairs[:new_from]
        appended = self.pairs[new_from:]
        if replacing:
            for slot in self.slots[: bisect_right(self.slots, self.append_above)]:
                _delete_slot(cursor, slot)
            cursor.putmulti(replacing)
        if appended:
            cursor.putmulti(appended, append=True)

    def _drop_slots(self, cursor: Any) -> tuple[Slot, bool]:
        """Delete a bounded number of the lowest slots. Return the new compaction point and whether more remain."""
        cursor.first()
        dropped_bytes = 0
        for _count in range(self.drop_slots_max):
            if not cursor.key() or (slot := slot_of_key(cursor.key())) > self.drop_through:
                break
            dropped_bytes += _delete_slot(cursor, slot)
            if dropped_bytes >= _DROP_BYTES:
                break
        first = slot_of_key(cursor.key()) if cursor.key() else None
        if first is not None and first <= self.drop_through:
            return Slot(first - 1), True
        return self.drop_through, False


class TransactionResult(msgspec.Struct, frozen=True, gc=False):
    """The log's position after a transaction, and whether slots remain to be deleted (None if not checked)."""

    position: Position
    is_left_below_floor: bool | None


def _delete_slot(cursor: Any, slot: Slot) -> int:
    """Delete all chunks of a slot and return their total size. The cursor ends up on the next slot."""
    size = 0
    is_there = cursor.set_range(slot_key(slot))
    while is_there and slot_of_key(cursor.key()) == slot:
        size += len(cursor.value())
        cursor.delete()
        is_there = bool(cursor.key())
    return size


class MergedWrites(msgspec.Struct, frozen=True, gc=False):
    """Several log writes merged into one, with the latest value of each field.

    Attributes:
        records: The last record of each slot, in slot order.
    """

    records: list[AcceptedSlot]
    promise: Ballot | None
    chosen_through: Slot
    membership: Membership | None


def join_writes(writes: list[LogWrite], *, floor: Slot) -> MergedWrites:
    """Merge ``writes`` in order, omitting records at or below the compaction point ``floor``."""
    promise: Ballot | None = None
    membership: Membership | None = None
    chosen_through = BEFORE_LOG
    for write in writes:
        if write.promise is not None:
            promise = write.promise
        if write.chosen_through is not None and write.chosen_through > chosen_through:
            chosen_through = write.chosen_through
        if write.membership is not None and (membership is None or write.membership.version > membership.version):
            membership = write.membership
    return MergedWrites(_newest_above(floor, writes), promise, chosen_through, membership)


def _newest_above(floor: Slot, writes: list[LogWrite]) -> list[AcceptedSlot]:
    """Return the last record of each slot above ``floor``, in slot order. Already ordered input is the fast path."""
    records = [*write.slots for write in writes]
    if len(records) == 1 and records[0].slot > floor:
        return records
    slots = [record.slot for record in records]
    ascending = sorted(set(slots))
    if slots == ascending and (not slots or slots[0] > floor):
        return records
    newest = dict(zip(slots, records, strict=True))
    return [newest[slot] for slot in ascending[bisect_right(ascending, floor) :]]
