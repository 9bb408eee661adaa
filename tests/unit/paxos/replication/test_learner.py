"""The learner releases chosen slots in order."""

import random

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.catch_up.requester import CatchUpRequester
from replog.paxos.messages import AcceptedSlot, Learn, Message, SnapshotChunk
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replication.learner import Learner
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers
from tests.unit.paxos.build import N1, N2, ballot, checksum, local_state, record, recovered, sent


class LearnerHarness:
    """A node's learner and catch-up roles. The helper updates their ``LocalState`` as the replica would."""

    def __init__(self, start: RecoveredState | None = None, options: PaxosOptions | None = None) -> None:
        start, options = start or recovered(), options or PaxosOptions()
        self.turn = Outbox(N1)
        self.local_state, self.peers = local_state(start), Peers(N1, start.membership)
        self.learner = Learner(options, start, self.turn, self.local_state, checksum)
        self.catch_up = CatchUpRequester(
            options, self.turn, self.local_state, self.peers, checksum, random.Random(1), max
        )

    def advance(self) -> list[int]:
        """Advance the learner, and return all slots released so far."""
        self.local_state.on_chosen(self.learner.advance())
        return [record.slot for record in self.turn.release]

    def learn(self, sender: NodeId, *records: AcceptedSlot, chosen_through: int) -> None:
        message = Learn(Slot(chosen_through), records)
        self.local_state.on_received(self.learner.on_learn(message))
        self.catch_up.on_learn(self.peers[sender], message)

    def say(self, peer: NodeId, chosen_through: int, compacted_through: int) -> None:
        """Record the positions that a peer reports."""
        self.catch_up.on_position(self.peers[peer], Slot(chosen_through), Slot(compacted_through))

    def ask(self, now_s: float, *, holds_next: bool = False) -> list[Message]:
        """Let the catch-up role send its requests, and return all messages sent so far."""
        self.catch_up.ask(now_s, holds_next=holds_next)
        self.catch_up.check_invariants()
        return sent(self.turn)

    def take_piece(
        self, sender: NodeId, position: int, *, snapshot: bytes = b"i", slot: int = 50, now_s: float = 0.0
    ) -> list[tuple[bytes, int]]:
        """Deliver a snapshot chunk, and return the snapshot name and position of every chunk accepted so far."""
        piece = SnapshotChunk(snapshot, Slot(slot), position, checksum(b"data"), False, b"data")
        self.catch_up.on_snapshot_chunk(self.peers[sender], piece, now_s)
        return [(one.snapshot, one.position) for one in self.turn.chunks_received]

    def install(self, slot: int) -> None:
        self.local_state.on_installed(Slot(slot))
        self.learner.on_installed()
        self.catch_up.end_transfer()


def test_the_leaders_chosen_through_covers_only_values_of_its_ballot() -> None:
    """P6, pitfall 13: an older acceptance at or below chosen_through is not taken for the chosen value."""
    role = LearnerHarness()
    role.learner.on_durable([record(1, ballot(1)), record(2, ballot(2, 2)), record(3, ballot(2, 2))])
    role.learner.on_hint(ballot(2, 2), Slot(3))
    assert role.advance() == []
    role.learner.on_durable([record(1, ballot(2, 2))])
    assert role.advance() == [1, 2, 3]


def test_only_the_highest_ballots_chosen_through_is_kept() -> None:
    """P6: only the highest ballot's chosen_through is kept."""
    role = LearnerHarness()
    role.learner.on_hint(ballot(3, 3), Slot(0))
    role.learner.on_hint(ballot(1), Slot(5))
    role.learner.on_durable([record(1, ballot(1))])
    assert role.advance() == []


def test_a_chosen_slot_is_released_only_once_it_is_locally_durable() -> None:
    """A slot known chosen waits for this node's own disk."""
    role = LearnerHarness()
    role.learner.on_hint(ballot(1), Slot(2))
    role.learner.on_durable([record(2, ballot(1))])
    assert role.advance() == []
    role.learner.on_durable([record(1, ballot(1))])
    assert role.advance() == [1, 2]
    assert (role.local_state.chosen_through, role.turn.chosen_through) == (2, 2)


def test_learned_values_are_stored_only_in_slot_order() -> None:
    """P7, P8, pitfall 14: a Learn that leaves a gap is discarded. Consecutive slots are stored, then released."""
    role = LearnerHarness()
    role.learn(N2, record(2, ballot(1)), chosen_through=9)
    assert role.turn.records == []
    role.learn(N2, record(1, ballot(1)), record(2, ballot(1)), chosen_through=9)
    assert role.advance() == []
    role.learner.on_durable(role.turn.records)
    assert role.advance() == [1, 2]
    assert role.turn.chosen_through == 2


def test_a_learned_value_replaces_an_unchosen_one() -> None:
    """P8 and P5: a learned value replaces a value that this node accepted at a ballot that lost."""
    role = LearnerHarness(recovered(promise=ballot(5), accepted=(record(1, ballot(1), b"lost"),)))
    role.learn(N2, record(1, ballot(2), b"chosen"), chosen_through=1)
    role.learner.on_durable(role.turn.records)
    role.learner.on_durable([record(1, ballot(4), b"chosen")])
    role.advance()
    assert [one.value for one in role.turn.release] == [b"chosen"]


def test_a_learned_value_with_a_wrong_checksum_is_dropped() -> None:
    """P10: a learned value with a wrong checksum is dropped."""
    role = LearnerHarness()
    good = record(1, ballot(1))
    role.learn(N2, type(good)(good.slot, good.ballot, good.crc, b"evil"), chosen_through=1)
    assert role.turn.records == []
