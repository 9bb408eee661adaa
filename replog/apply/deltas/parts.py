"""Splits a large delta over consecutive slots, so that no value is much larger than a batch, and joins it again (L6).

The first slot has the submissions, and the whole delta takes effect there. The other slots are no-ops. A replica
therefore applies the first slot only once all are chosen. If one of them holds anything else, because the leader was
deposed, all are void.
"""

from typing import NamedTuple

from replog.paxos.ballot import Ballot, Slot
from replog.paxos.values import Batch, BatchName, DeltaPart, SlotValue, encode_value

PART_BYTES = 2**20
"""The most bytes of a compressed delta in one slot."""


def split(batch: Batch, ballot: Ballot, base: BatchName, data: bytes, part_bytes: int = PART_BYTES) -> list[bytes]:
    """Return the values of the slots that hold ``batch`` and its compressed delta ``data``."""
    starts = range(0, len(data), part_bytes)
    values = []
    for number, start in enumerate(starts):
        part = DeltaPart(ballot, base, number, len(starts), data[start : start + part_bytes])
        submissions = [] if number else batch.submissions
        values.append(encode_value(Batch(batch.time_ms, submissions, part)))
    return values


class Joined(NamedTuple):
    """A batch with all parts of its delta. ``data`` is the compressed delta."""

    name: BatchName
    base: BatchName
    time_ms: int
    submissions: list[bytes]
    data: bytes
    slot_count: int


class Joiner:
    """Collects the parts of one delta from consecutive chosen slots.

    For each slot, call ``drop_if_broken``, and then ``add`` if the slot has a part.

    Attributes:
        held: The slots that wait for further parts. The caller has not applied them.
    """

    def __init__(self) -> None:
        self.held: list[Batch] = []

    def drop_if_broken(self, value: SlotValue) -> int:
        """Drop the held slots unless the next slot's ``value`` continues them. Return how many are void.

        Suppose that slots 7 and 8 hold parts 0 and 1 of three from ballot 2.n1. Only part 2 of that ballot continues
        them, because a ballot proposes one value for a slot. If slot 9 holds anything else, the result is 2.
        """
        if not self.held:
            return 0
        first = self.held[0].delta
        part = value.delta if isinstance(value, Batch) else None
        assert first is not None
        if part is not None and (part.ballot, part.number) == (first.ballot, len(self.held)):
            return 0
        count = len(self.held)
        self.held = []
        return count

    def add(self, slot: Slot, batch: Batch) -> Joined | None:
        """Add the part in ``slot``, and return the batch if it is complete.

        A part whose predecessors were not chosen is void, and is not held.
        """
        part = batch.delta
        assert part is not None
        if part.number != len(self.held):
            return None
        self.held.append(batch)
        if len(self.held) < part.part_count:
            return None
        held, self.held = self.held, []
        name = BatchName(Slot(slot - part.number), part.ballot)
        data = b"".join([one.delta.data for one in held if one.delta])
        return Joined(name, part.base, held[0].time_ms, held[0].submissions, data, len(held))
