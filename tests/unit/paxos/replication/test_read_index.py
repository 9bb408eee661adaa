"""The shared confirmation round."""

from random import Random

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import Confirm, Confirmed
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.read_index import ReadIndex
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import N1, N2, N3, N4, ballot, local_state


def reads(options: PaxosOptions | None = None) -> tuple[ReadIndex, Outbox]:
    turn = Outbox(N1)
    role = ReadIndex(options or PaxosOptions(), turn, local_state())
    role.begin_ballot(ballot(1))
    return role, turn


def test_all_waiting_reads_share_one_round() -> None:
    """All waiting reads share one Confirm per voter. The read index is fixed before the round starts."""
    role, turn = reads()
    for number in (1, 2, 3):
        role.read(number)
    role.begin_round(Slot(7), 0.0)
    assert [outbound.message for outbound in turn.sends] == [Confirm(ballot(1), 1)] * 2
    role.on_confirmed(N1, Confirmed(ballot(1), 1))
    assert turn.reads == []
    role.on_confirmed(N2, Confirmed(ballot(1), 1))
    assert turn.reads == [ReadReady(Slot(7), (1, 2, 3))]


def test_a_read_that_came_later_needs_a_later_round() -> None:
    """Pitfall 18: a round confirms only the reads that waited when it began, and its number is never reused."""
    role, turn = reads()
    role.read(1)
    role.begin_round(Slot(7), 0.0)
    role.read(2)
    role.begin_round(Slot(8), 0.0)
    role.resend(10.0)
    assert {outbound.message for outbound in turn.sends} == {Confirm(ballot(1), 1)}
    role.on_confirmed(N1, Confirmed(ballot(1), 1))
    role.on_confirmed(N3, Confirmed(ballot(1), 1))
    role.begin_round(Slot(9), 0.0)
    role.on_confirmed(N1, Confirmed(ballot(1), 1))
    role.on_confirmed(N3, Confirmed(ballot(1), 1))
    assert turn.reads == [ReadReady(Slot(7), (1,))]
    role.on_confirmed(N1, Confirmed(ballot(1), 2))
    role.on_confirmed(N3, Confirmed(ballot(1), 2))
    assert turn.reads[1:] == [ReadReady(Slot(9), (2,))]


@pytest.mark.parametrize("seed", range(5))
def test_a_read_is_released_exactly_when_a_quorum_has_confirmed_its_round_or_a_later_one(seed: int) -> None:
    """Read number n is alone in round n. Confirmations are lost, repeated and reordered, or name a future round."""
    (role, turn), random = reads(), Random(seed)
    delivered = set()
    for newest in range(1, 40):
        role.read(newest)
        role.begin_round(Slot(newest), float(newest))
        voter, number = random.choice((N1, N2, N3)), random.randint(max(1, newest - 5), newest + 1)
        role.on_confirmed(voter, Confirmed(ballot(1), number))
        if number <= newest:
            delivered.add((voter, number))
        due = [read for read in range(1, newest + 1) if len({node for node, n in delivered if n >= read}) >= 2]
        assert turn.reads == [ReadReady(Slot(read), (read,)) for read in due]


def test_a_later_ballots_read_index_can_be_lower() -> None:
    """A later ballot's read index can be lower, because the earlier ballot's proposals may have reached no voter."""
    role, turn = reads()
    role.read(1)
    role.begin_round(Slot(7), 0.0)
    role.refuse_all()
    role.begin_ballot(ballot(2))
    role.read(2)
    role.begin_round(Slot(3), 0.0)
    for node in (N1, N2):
        role.on_confirmed(node, Confirmed(ballot(2), 1))
    assert turn.reads == [ReadReady(Slot(3), (2,))]


def test_duplicate_or_non_voter_confirmations_do_not_confirm_a_read() -> None:
    """P5 applies to reads: only voters' confirmations count, and each counts once."""
    role, turn = reads()
    role.read(1)
    role.begin_round(Slot(7), 0.0)
    for node in (N2, N2, N4):
        role.on_confirmed(node, Confirmed(ballot(1), 1))
    assert turn.reads == []


def test_lost_leadership_refuses_every_read() -> None:
    """Both the queued reads and those in a confirmation round are refused, so that none hangs."""
    role, turn = reads()
    role.read(1)
    role.begin_round(Slot(7), 0.0)
    role.read(2)
    role.refuse_all()
    assert turn.reads_refused == [1, 2]
    assert not role.is_waiting


def test_the_number_of_waiting_reads_is_limited() -> None:
    """Past the limit a read is refused as overload."""
    role, _ = reads(PaxosOptions(reads_waiting_max=1))
    assert role.read(1) is None
    assert role.read(2) is Refusal.OVERLOADED


def test_the_confirmations_of_an_earlier_ballot_count_for_no_later_round() -> None:
    role, turn = reads()
    role.read(1)
    role.begin_round(Slot(7), 0.0)
    role.on_confirmed(N2, Confirmed(ballot(1), 1))
    role.refuse_all()
    role.begin_ballot(ballot(2))
    role.read(2)
    role.begin_round(Slot(8), 1.0)
    role.on_confirmed(N1, Confirmed(ballot(2), 1))
    assert turn.reads == []
    role.on_confirmed(N2, Confirmed(ballot(2), 1))
    assert turn.reads == [ReadReady(Slot(8), (2,))]
