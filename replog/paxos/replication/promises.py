"""Collects the phase 1b replies of one ballot, and derives what the new leader must propose.

An acceptor counts only once all parts of its Promise have arrived (P3). For each slot, the reported value with the
highest ballot wins (P4), up to the first membership change that may have been chosen (M4).
"""

from typing import NamedTuple

import attrs

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot, Promise
from replog.paxos.values import decode_membership


@attrs.define(eq=False)
class _Reported:
    """The parts of one acceptor's Promise that have arrived so far."""

    piece_count: int
    chosen_through: Slot
    pieces: set[int]
    accepted: list[AcceptedSlot]

    @property
    def is_complete(self) -> bool:
        return len(self.pieces) == self.piece_count


class RecoveredValues(NamedTuple):
    """The values that a new leader must propose first (P4, M4).

    Attributes:
        values: The reported value for each consecutive slot, or None for a no-op.
        change: The membership change that the last value holds, if any. Nothing may be proposed above it.
        found_count: The number of slots for which a value was reported.
    """

    values: list[AcceptedSlot | None]
    change: Membership | None
    found_count: int


class Promises:
    """The replies to one Prepare."""

    def __init__(self) -> None:
        self._reported: dict[NodeId, _Reported] = {}

    def on_promise(self, sender: NodeId, message: Promise) -> None:
        """Add one part of a Promise. A part of a different reply from the same sender discards the earlier parts."""
        reported = self._reported.get(sender)
        if (
            reported is None
            or reported.piece_count != message.piece_count
            or reported.chosen_through != message.chosen_through
        ):
            reported = _Reported(message.piece_count, message.chosen_through, set(), [])
            self._reported[sender] = reported
        if message.piece not in reported.pieces:
            reported.pieces.add(message.piece)
            reported.accepted.extend(message.accepted)
        assert len(reported.pieces) <= reported.piece_count, (sender, reported.pieces, reported.piece_count)

    def is_complete_from(self, node: NodeId) -> bool:
        reported = self._reported.get(node)
        return reported is not None and reported.is_complete

    @property
    def complete(self) -> set[NodeId]:
        """The nodes whose Promise has arrived completely."""
        return {node for node, reported in self._reported.items() if reported.is_complete}

    def chosen_through(self, nodes: set[NodeId]) -> Slot:
        """Return the highest commit position that any of ``nodes`` reported."""
        return max(self._reported[node].chosen_through for node in nodes)

    def highest(self, *, above: Slot) -> dict[Slot, AcceptedSlot]:
        """Return each slot's reported value with the highest ballot (Paxos Made Simple, section 2.2, phase 2a)."""
        found: dict[Slot, AcceptedSlot] = {}
        for reported in self._reported.values():
            if not reported.is_complete:
                continue
            for record in reported.accepted:
                held = found.get(record.slot)
                if record.slot > above and (held is None or record.ballot > held.ballot):
                    found[record.slot] = record
        return found

    def recovered_values(self, membership: Membership, *, above: Slot) -> RecoveredValues:
        """Return the values that a leader under ``membership`` must propose in the slots after ``above``.

        A reported membership change is void if a later slot is reported at a higher ballot: had the change been chosen,
        that ballot's leader would have found it and proposed nothing above it. A no-op replaces a void change, and the
        later values stay (Lamport, Malkhi, Zhou, "Stoppable Paxos", MSR-TR-2008-192). A valid change ends the plan,
        because no value above it can have been chosen.
        """
        found = self.highest(above=above)
        values: list[AcceptedSlot | None] = []
        for number in range(above + 1, max(found, default=above) + 1):
            record = found.get(Slot(number))
            if record is not None and (change := decode_membership(record.value)) and change.follows(membership):
                if all(later.ballot <= record.ballot for slot, later in found.items() if slot > number):
                    return RecoveredValues([*values, record], change, len(found))
                record = None
            values.append(record)
        return RecoveredValues(values, None, len(found))
