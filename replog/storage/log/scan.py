"""Read and verify the slots of a log through an LMDB cursor, and find the corrupt or missing ones.

A corrupt or missing slot at or below ``chosen_through`` can be fetched again from a peer. Above that point, an
unreadable record may have been this node's vote, so the node must stop voting (P10).

A slot's record is stored in chunks, which are joined here. One checksum covers all chunks in order, so it also detects
a missing or misplaced chunk.
"""

from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from replog.errors import Damaged
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import AcceptedSlot

from .records import SLOT_HEADER_BYTES, Position, check_slot, decode_slot, slot_checksum, slot_key, slot_of_key

type Record = bytes | memoryview
"""A slot's stored bytes. A single-chunk record is a view into LMDB, valid only during the cursor's transaction."""


class VerifiedSlots(NamedTuple):
    """The chosen slots that an earlier scan verified, and the corrupt ones among them. A later scan skips the rest."""

    through: Slot = BEFORE_LOG
    damaged: tuple[Slot, ...] = ()


class LogScan:
    """One verification pass over all slots above the compaction point, newest first.

    Args:
        position: The stored position record.
        chosen_bytes_max: How many bytes of chosen records to verify. Older ones are only checked for presence.
        before: The result of this process's previous scan. Of those slots, only the corrupt ones are checked again.
    """

    def __init__(self, position: Position, chosen_bytes_max: int, before: VerifiedSlots) -> None:
        self._before = before
        self._position = position
        self._bytes_left = chosen_bytes_max
        self.unchosen: list[AcceptedSlot] = []
        self.damaged_unchosen: list[Slot] = []
        self.damaged_chosen: list[Slot] = []
        self.has_slots_below_floor = False

    def run(self, cursor: Any) -> None:
        """Scan the log. ``cursor`` must be a new cursor over the slots, from a transaction with ``buffers=True``."""
        floor = self._position.compacted_through
        verified_through = max(floor, self._before.through)
        missing_below = self._position.chosen_through + 1
        for slot, data in slots_backwards(cursor):
            if slot <= verified_through:
                break
            if slot > self._position.chosen_through:
                self._verify_unchosen(slot, data)
                continue
            self._verify_chosen(slot, data, missing_below)
            missing_below = slot
            if self._bytes_left <= 0:
                self._check_presence(cursor, verified_through + 1, slot)
                missing_below = verified_through + 1
                break
        self._mark_missing(verified_through + 1, missing_below)
        self.damaged_chosen += [slot for slot in self._before.damaged if slot > floor and _is_damaged(cursor, slot)]
        self.has_slots_below_floor = cursor.first() and slot_of_key(cursor.key()) <= floor
        self.unchosen.reverse()
        self.damaged_unchosen.sort()
        self.damaged_chosen.sort()

    @property
    def judged(self) -> VerifiedSlots:
        """The slots that this scan verified and the corrupt ones among them, so the next scan can skip the rest."""
        return VerifiedSlots(self._position.chosen_through, tuple(self.damaged_chosen))

    def distrust(self) -> str:
        """Return the reason why the node must not vote, or ``""`` if it may."""
        if self.damaged_unchosen:
            return f"the accepted value of slot {self.damaged_unchosen[0]} is corrupt and not known to be chosen"
        unchosen_sum = sum(slot_checksum(record) for record in self.unchosen)
        if (len(self.unchosen), unchosen_sum) != (self._position.unchosen_count, self._position.unchosen_sum):
            return (
                f"the {len(self.unchosen)} accepted values above slot {self._position.chosen_through} are not the "
                f"{self._position.unchosen_count} that were stored last"
            )
        return ""

    def _verify_unchosen(self, slot: Slot, data: Record) -> None:
        try:
            self.unchosen.append(decode_slot(slot, data))
        except Damaged:
            self.damaged_unchosen.append(slot)

    def _verify_chosen(self, slot: Slot, data: Record, missing_below: int) -> None:
        if slot + 1 < missing_below:
            self._mark_missing(slot + 1, missing_below)
        self._bytes_left -= len(data)
        try:
            check_slot(slot, data)
        except Damaged:
            self.damaged_chosen.append(slot)

    def _check_presence(self, cursor: Any, first: int, below: int) -> None:
        """Mark the slots of ``first <= slot < below`` that have no record as corrupt, without reading values."""
        self.damaged_chosen.extend(Slot(slot) for slot in range(first, below) if not cursor.set_key(slot_key(slot)))

    def _mark_missing(self, first: int, below: int) -> None:
        self.damaged_chosen += _slot_range(first, below)


def read_slots(cursor: Any, first: Slot, last: Slot, bytes_max: int) -> list[AcceptedSlot]:
    """Return the records of ``first..last``, stopping at a gap, a corrupt record or ``bytes_max``.

    The first record may exceed ``bytes_max``. Raises ``Damaged`` if it is corrupt.
    """
    found: list[AcceptedSlot] = []
    expected = first
    size = 0
    for slot, data in slots_from(cursor, first):
        if slot != expected or slot > last:
            break
        size += len(data) - SLOT_HEADER_BYTES
        if found and size > bytes_max:
            break
        try:
            found.append(decode_slot(slot, data))
        except Damaged:
            if not found:
                raise
            break
        expected = Slot(expected + 1)
    return found


def verify_slots(cursor: Any, first: Slot, last: Slot, bytes_max: int) -> tuple[Slot, list[Slot]]:
    """Verify ``first..last``, up to the slot that reaches ``bytes_max``. Return the next one, and the damaged ones."""
    damaged: list[Slot] = []
    expected = first
    size = 0
    for slot, data in slots_from(cursor, first):
        if slot > last:
            break
        damaged += _slot_range(expected, slot)
        expected = Slot(slot + 1)
        try:
            check_slot(slot, data)
        except Damaged:
            damaged.append(slot)
        if (size := size + len(data)) >= bytes_max:
            return expected, damaged
    damaged += _slot_range(expected, last + 1)
    return Slot(last + 1), damaged


def _slot_range(first: int, below: int) -> Iterator[Slot]:
    return map(Slot, range(first, below))


def _is_damaged(cursor: Any, slot: Slot) -> bool:
    """Return whether a slot is missing or corrupt. Tests the key first, to avoid reading the next record for a gap."""
    return not cursor.set_key(slot_key(slot)) or bool(verify_slots(cursor, slot, slot, 0)[1])


# --- joining chunks into records ---


def slots_from(cursor: Any, first: int) -> Iterator[tuple[Slot, Record]]:
    """Yield each slot from ``first`` on with its stored bytes, in ascending order."""
    for slot, chunks in _chunks(cursor, cursor.set_range(slot_key(first)), cursor.next):
        yield slot, chunks[0] if len(chunks) == 1 else b"".join(chunks)


def slots_backwards(cursor: Any) -> Iterator[tuple[Slot, Record]]:
    """Yield each slot with its stored bytes, in descending order."""
    for slot, chunks in _chunks(cursor, cursor.last(), cursor.prev):
        yield slot, chunks[0] if len(chunks) == 1 else b"".join(reversed(chunks))


def _chunks(cursor: Any, is_there: bool, step: Callable[[], bool]) -> Iterator[tuple[Slot, list[memoryview]]]:
    """Yield each slot with the list of its chunks, in the direction in which ``step`` moves the cursor."""
    while is_there:
        slot = slot_of_key(cursor.key())
        chunks = [cursor.value()]
        while (is_there := step()) and slot_of_key(cursor.key()) == slot:
            chunks.append(cursor.value())
        yield slot, chunks
