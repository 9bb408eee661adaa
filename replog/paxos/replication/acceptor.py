"""The Paxos acceptor: handles Prepare and Accept, and holds this node's promise and its unchosen accepted values.

Invariants:

- A Promise or an Accepted is sent only after the log write is durable (P1).
- No value is accepted at a ballot below the promise (P2).
- A Promise reports every accepted value that is not known to be chosen (P3).
- The acceptor votes only in ballots of its current membership. Its promise is above all ballots of earlier ones,
  and it ignores ballots of a later membership until it has learned that membership (M3, M6).
"""

from collections.abc import Callable
from typing import Final

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot, floor_of_era
from replog.paxos.disk_rollback import Watermark
from replog.paxos.messages import (
    Accept,
    Accepted,
    AcceptedSlot,
    Confirm,
    Confirmed,
    Nack,
    Prepare,
    Promise,
    split_by_size,
)
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox, Size

_REFETCHED_BYTES_MAX: Final = 128 * 1024
"""The most bytes of already accepted slots that catch-up fetches again because they lie between two gaps.

One request then covers both gaps, which saves a round trip.
"""


class Acceptor:
    """Answers Prepare, Accept and Confirm messages, unless this node distrusts its disk and may not vote (P9, P10)."""

    def __init__(
        self,
        options: PaxosOptions,
        recovered: RecoveredState,
        outbox: Outbox,
        local_state: LocalState,
        checksum: Callable[[bytes], int],
    ) -> None:
        self._options = options
        self._outbox = outbox
        self._local_state = local_state
        self._checksum = checksum
        self.promise = max(recovered.promise, floor_of_era(local_state.membership.era))
        self.accepted: dict[Slot, AcceptedSlot] = {record.slot: record for record in recovered.accepted}
        self.accepted_through = max(self.accepted, default=recovered.chosen_through)
        self.damaged_received_count = 0
        self.time_ms = 0
        """This node's wall clock, which each Promise carries (P11)."""
        self.acks: dict[tuple[NodeId, Ballot], list[Slot]] = {}
        """The slots that ``send_acks`` has yet to acknowledge, by proposer and ballot."""
        for record in recovered.accepted:
            assert record.slot > local_state.chosen_through, (record.slot, local_state.chosen_through)
            assert record.ballot <= self.promise, (record.slot, record.ballot, self.promise)  # P2

    def sizes(self) -> list[Size]:
        return [Size("acceptances", len(self.accepted), self._options.open_slots_max)]

    @property
    def watermark(self) -> Watermark:
        """This node's highest slot and promise, including pending writes. Used to detect a disk rollback (P9)."""
        return Watermark(self.accepted_through, self.promise, self._local_state.incarnation)

    def holds(self, slot: Slot) -> bool:
        """Return whether this node accepted ``slot`` at the currently promised ballot."""
        held = self.accepted.get(slot)
        return held is not None and held.ballot == self.promise

    def gap_end(self, first: Slot, last: Slot) -> Slot:
        """Return the last slot that catch-up should request, out of the chosen slots ``first..last``.

        This node may already have accepted the later slots of that range. The request ends before them, so that their
        values do not cross the network twice.
        """
        if self.holds(first):
            return last  # no leader confirms what this node holds
        end = first
        held_bytes = 0
        for slot in map(Slot, range(first, min(last, self.accepted_through) + 1)):
            if not self.holds(slot):
                end = slot
                held_bytes = 0
            elif (held_bytes := held_bytes + len(self.accepted[slot].value)) > _REFETCHED_BYTES_MAX:
                return end
        return last if last > self.accepted_through else end

    def on_prepare(self, sender: NodeId, message: Prepare) -> None:
        """Promise the ballot and report accepted values, or reject it (Paxos Made Simple, section 2.2, phase 1b)."""
        if not self._may_answer(sender, message.ballot):
            return
        if message.ballot < self.promise:
            self._outbox.send(sender, Nack(message.ballot, self.promise))
            return
        self._raise_promise(message.ballot)
        for piece in self._promise_pieces(message):
            self._outbox.send_after_write(sender, piece)  # P1

    def on_accept(self, sender: NodeId, message: Accept) -> None:
        """Handle an Accept (phase 2b): store the value and queue a vote, or reject a ballot below the promise.

        A slot that is known to be chosen is acknowledged without a write. A ballot that can still choose proposes the
        same value there (P5). A different value comes from an obsolete ballot and must not overwrite the chosen one.
        """
        if not self._may_answer(sender, message.ballot):
            return
        if message.ballot < self.promise:  # P2
            self._outbox.send(sender, Nack(message.ballot, self.promise))
            return
        local_state = self._local_state
        is_own = sender == local_state.node
        if not is_own and message.slot > local_state.chosen_through + self._options.accept_ahead_slots_max:
            return  # bounds memory; the leader resends it, or this node catches up later
        if not is_own and self._checksum(message.value) != message.crc:
            self.damaged_received_count += 1
            return
        is_news = message.slot > local_state.received_through
        if is_news and not is_own and message.slot <= local_state.installing_through:
            return  # P7: a snapshot is about to compact this slot; a resent Accept is acknowledged as chosen
        self._raise_promise(message.ballot)
        if is_news:  # P8: never overwrite a value received by catch-up
            self._store(message)
        self.acks.setdefault((sender, message.ballot), []).append(message.slot)

    def on_confirm(self, sender: NodeId, message: Confirm) -> None:
        """Confirm to a ReadIndex check that no higher ballot is promised. No write is needed: it promises nothing."""
        if not self._may_answer(sender, message.ballot):
            return
        if message.ballot < self.promise:
            self._outbox.send(sender, Nack(message.ballot, self.promise))
        else:
            self._outbox.send(sender, Confirmed(message.ballot, message.round))

    def _may_answer(self, sender: NodeId, ballot: Ballot) -> bool:
        """Return whether this node may vote on ``ballot``, which must belong to its current membership.

        A node that does not vote still sends a Nack for a ballot of an earlier membership (M6).
        """
        local_state = self._local_state
        if local_state.is_voting:
            return ballot.round < local_state.rounds_end
        if ballot.round < local_state.rounds_begin:
            self._outbox.send(sender, Nack(ballot, self.promise))
        return False

    def on_membership(self) -> None:
        """Raise the promise above all ballots of earlier memberships, so that their leaders are rejected (M3).

        This needs no write, because a restart derives the same promise from the stored membership.
        """
        self.promise = max(self.promise, floor_of_era(self._local_state.membership.era))

    def forget_chosen(self, before: Slot) -> None:
        """Drop the accepted values of newly chosen slots from memory. A Promise reports only unchosen values.

        ``before`` is the previous commit position.
        """
        chosen_through = self._local_state.chosen_through
        if chosen_through == before + 1:
            self.accepted.pop(chosen_through, None)
        elif chosen_through - before <= len(self.accepted):
            for number in range(before + 1, chosen_through + 1):
                self.accepted.pop(Slot(number), None)
        else:
            self.accepted = {slot: record for slot, record in self.accepted.items() if slot > chosen_through}
        if chosen_through > self.accepted_through:
            self.accepted_through = chosen_through

    def send_acks(self) -> None:
        """Queue one Accepted for each run of consecutive slots just accepted, to be sent after the fsync (P1)."""
        for (sender, ballot), slots in self.acks.items():
            for first, last in _runs(slots):
                self._outbox.send_after_write(sender, Accepted(ballot, first, last))
        self.acks.clear()

    def check_invariants(self) -> None:
        """Assert that all accepted values are above the commit position and at or below the promise."""
        chosen_through = self._local_state.chosen_through
        accepted_through = self.accepted_through
        promise = self.promise
        assert accepted_through >= chosen_through, (accepted_through, chosen_through)
        for slot, record in self.accepted.items():
            assert chosen_through < slot <= accepted_through, (chosen_through, slot, accepted_through)  # P3
            assert record.ballot <= promise, (slot, record.ballot, promise)  # P2

    def _raise_promise(self, ballot: Ballot) -> None:
        assert ballot >= self.promise, (ballot, self.promise)  # P2
        if ballot > self.promise:
            self.promise = ballot
            self._outbox.store_promise(ballot)

    def _store(self, message: Accept) -> None:
        held = self.accepted.get(message.slot)
        if held is not None and held.ballot == message.ballot:
            assert held.crc == message.crc, (message.slot, message.ballot)  # P5: one value per slot and ballot
            return
        assert held is None or held.ballot < message.ballot, (held, message.ballot)
        assert message.ballot == self.promise, (message.ballot, self.promise)  # P2
        record = AcceptedSlot(message.slot, message.ballot, message.crc, message.value)
        self.accepted[message.slot] = record
        if message.slot > self.accepted_through:
            self.accepted_through = message.slot
        self._outbox.store(record)

    def _promise_pieces(self, message: Prepare) -> list[Promise]:
        """Return the Promise, split into bounded parts, with every unchosen value that the candidate needs (P3)."""
        local_state = self._local_state
        above = max(local_state.chosen_through, Slot(message.from_slot - 1), BEFORE_LOG)
        reported = [self.accepted[slot] for slot in sorted(self.accepted) if slot > above]
        pieces = split_by_size(
            reported, slots_max=self._options.piece_slots_max, bytes_max=self._options.piece_bytes_max
        )
        return [
            Promise(
                message.ballot,
                local_state.chosen_through,
                local_state.compacted_through,
                number,
                len(pieces),
                tuple(piece),
                self.time_ms,
            )
            for number, piece in enumerate(pieces)
        ]


def _runs(slots: list[Slot]) -> list[tuple[Slot, Slot]]:
    """Group ``slots`` into consecutive runs: [3, 4, 5, 9] -> [(3, 5), (9, 9)]."""
    if len(slots) == 1:
        return [(slots[0], slots[0])]
    runs: list[tuple[Slot, Slot]] = []
    for slot in sorted(set(slots)):
        if runs and runs[-1][1] == slot - 1:
            runs[-1] = (runs[-1][0], slot)
        else:
            runs.append((slot, slot))
    return runs
