"""The shared confirmation round."""

import math
from random import Random

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import Confirm, Confirmed
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.read_index import RACE_INTERVAL, WIDEN_AFTER_S, ReadIndex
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


def asked(role: ReadIndex, turn: Outbox, now_s: float, *, read: int | None = None) -> list[NodeId]:
    """Run ``begin_round``, and return the peers that it asks."""
    turn.sends.clear()
    if read is not None:
        role.read(read)
    role.begin_round(Slot(7), now_s)
    return [outbound.target for outbound in turn.sends]


def confirm(role: ReadIndex, number: int, *voters: NodeId) -> None:
    for voter in voters:
        role.on_confirmed(voter, Confirmed(ballot(1), number))


def test_a_round_asks_the_last_quorum_and_the_others_only_if_it_is_late() -> None:
    role, turn = reads()
    assert asked(role, turn, 0.0, read=1) == [N2, N3]
    confirm(role, 1, N1, N3, N2)
    assert asked(role, turn, 1.0, read=2) == [N3]
    confirm(role, 2, N1)
    assert role.due_s == 1.0 + WIDEN_AFTER_S
    assert asked(role, turn, role.due_s) == [N2]
    assert role.due_s == math.inf
    confirm(role, 2, N2)
    assert turn.reads[-1] == ReadReady(Slot(7), (2,))
    assert asked(role, turn, 2.0, read=3) == [N2]
    confirm(role, 3, N1, N2)
    assert role.due_s == math.inf


def test_later_rounds_do_not_postpone_the_question_to_the_other_voters() -> None:
    role, turn = reads()
    asked(role, turn, 0.0, read=1)
    confirm(role, 1, N1, N3)
    asked(role, turn, 1.0, read=2)
    assert asked(role, turn, 1.004, read=3) == [N3]
    assert asked(role, turn, 1.0 + WIDEN_AFTER_S) == [N2]
    confirm(role, 3, N1, N2)
    assert turn.reads == [ReadReady(Slot(7), (read,)) for read in (1, 2, 3)]


def test_some_rounds_ask_all_voters_and_find_a_quicker_quorum() -> None:
    role, turn = reads()
    for number in range(1, RACE_INTERVAL):
        asked(role, turn, float(number), read=number)
        confirm(role, number, N1, N3)
    assert asked(role, turn, 100.0, read=100) == [N2, N3]
    confirm(role, RACE_INTERVAL, N1, N2, N3)
    assert asked(role, turn, 101.0, read=101) == [N2]


def test_all_voters_hear_of_a_watch() -> None:
    turn, state = Outbox(N1), local_state()
    role = ReadIndex(PaxosOptions(), turn, state)
    role.begin_ballot(ballot(1))
    asked(role, turn, 0.0, read=1)
    confirm(role, 1, N1, N3)
    state.is_watched = True
    assert asked(role, turn, 1.0, read=2) == [N2, N3]
