"""The acceptor keeps its promises in any message order."""

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.messages import Accepted, Confirm, Confirmed, Nack, Prepare, Promise
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import (
    N1,
    N2,
    N3,
    accept,
    acceptor,
    ballot,
    local_state,
    record,
    recovered,
    sent,
    sent_after_write,
)


@pytest.fixture
def new_outbox() -> Outbox:
    return Outbox(N1)


def test_a_promise_is_written_and_answered_only_after_the_write(new_outbox: Outbox) -> None:
    """P1: the Promise is queued behind the write, and no message is sent before it."""
    acceptor(new_outbox).on_prepare(N2, Prepare(ballot(1, 2), Slot(1)))
    assert new_outbox.promise == ballot(1, 2)
    assert sent(new_outbox) == []
    assert [type(message) for message in sent_after_write(new_outbox)] == [Promise]


def test_a_ballot_below_the_promise_is_refused(new_outbox: Outbox) -> None:
    """P2, pitfall 1: below the promise neither Prepare, Accept nor Confirm is granted."""
    role = acceptor(new_outbox, recovered(promise=ballot(5)))
    role.on_prepare(N2, Prepare(ballot(4, 2), Slot(1)))
    role.on_accept(N2, accept(1, ballot(4, 2)))
    role.on_confirm(N2, Confirm(ballot(4, 2), 1))
    role.send_acks()
    assert sent(new_outbox) == [Nack(ballot(4, 2), ballot(5))] * 3
    assert not new_outbox.needs_write
    assert role.accepted == {}


def test_an_accept_without_a_prepare_is_accepted_and_raises_the_promise(new_outbox: Outbox) -> None:
    """P2, SEED 4: an acceptor that missed the Prepare accepts, and promises what it accepted."""
    role = acceptor(new_outbox, recovered(promise=ballot(1)))
    role.on_accept(N3, accept(7, ballot(2, 3)))
    assert (new_outbox.promise, role.promise) == (ballot(2, 3), ballot(2, 3))
    assert new_outbox.records == [record(7, ballot(2, 3))]
    role.on_prepare(N2, Prepare(ballot(1), Slot(1)))
    assert sent(new_outbox) == [Nack(ballot(1), ballot(2, 3))]


def test_accepted_is_sent_after_the_write_once_per_slot_range(new_outbox: Outbox) -> None:
    """P1: the acceptor sends one Accepted for each range of consecutive slots, after the write."""
    role = acceptor(new_outbox)
    for slot in (3, 4, 5, 9):
        role.on_accept(N2, accept(slot, ballot(1, 2)))
    role.send_acks()
    assert sent(new_outbox) == []
    assert sent_after_write(new_outbox) == [
        Accepted(ballot(1, 2), Slot(3), Slot(5)),
        Accepted(ballot(1, 2), Slot(9), Slot(9)),
    ]


def test_a_repeated_accept_is_answered_again_and_written_once(new_outbox: Outbox) -> None:
    """A resent Accept costs no second record."""
    role = acceptor(new_outbox)
    role.on_accept(N2, accept(1, ballot(1, 2)))
    role.on_accept(N2, accept(1, ballot(1, 2)))
    role.send_acks()
    assert len(new_outbox.records) == 1
    assert sent_after_write(new_outbox) == [Accepted(ballot(1, 2), Slot(1), Slot(1))]


def test_an_accept_for_a_slot_covered_by_an_installing_snapshot_is_ignored(new_outbox: Outbox) -> None:
    """P7: the acceptor ignores an Accept for a slot that the snapshot being installed covers.

    Storing the value would write below the compaction point. Without a write, there is no reply either (P1).
    """
    role = acceptor(new_outbox, recovered(promise=ballot(1, 2)))
    role._local_state.on_installing(Slot(9))
    for slot in (9, 10):
        role.on_accept(N2, accept(slot, ballot(1, 2)))
    role.send_acks()
    assert new_outbox.records == [record(10, ballot(1, 2))]
    assert sent_after_write(new_outbox) == [Accepted(ballot(1, 2), Slot(10), Slot(10))]


def test_a_slot_known_chosen_is_answered_without_a_write(new_outbox: Outbox) -> None:
    """P5: its value can't differ, so the vote needs no new record."""
    role = acceptor(new_outbox, recovered(promise=ballot(1, 2), chosen_through=5))
    role.on_accept(N2, accept(4, ballot(1, 2)))
    role.send_acks()
    assert not new_outbox.needs_write
    assert sent_after_write(new_outbox) == [Accepted(ballot(1, 2), Slot(4), Slot(4))]


def test_everything_accepted_is_reported_in_bounded_pieces(new_outbox: Outbox) -> None:
    """P3: every acceptance above chosen_through is in exactly one piece, within the limits."""
    tail = tuple(record(slot, ballot(1), b"x" * 100) for slot in range(3, 10))
    options = PaxosOptions(piece_slots_max=3, piece_bytes_max=250)
    role = acceptor(
        new_outbox, recovered(promise=ballot(1), chosen_through=2, compacted_through=1, accepted=tail), options
    )
    role.on_prepare(N2, Prepare(ballot(2, 2), Slot(1)))
    pieces = [message for message in sent_after_write(new_outbox) if isinstance(message, Promise)]
    assert [piece.piece for piece in pieces] == list(range(pieces[0].piece_count))
    assert tuple(one for piece in pieces for one in piece.accepted) == tail
    assert all(len(piece.accepted) <= 2 for piece in pieces)
    assert {(piece.chosen_through, piece.compacted_through) for piece in pieces} == {(2, 1)}


def test_a_promise_omits_the_slots_that_the_candidate_already_knows(new_outbox: Outbox) -> None:
    """Phase 1 covers the slots from the candidate's first unknown one on (P3)."""
    tail = tuple(record(slot, ballot(1)) for slot in (3, 4, 5))
    role = acceptor(new_outbox, recovered(promise=ballot(1), chosen_through=2, accepted=tail))
    role.on_prepare(N2, Prepare(ballot(2, 2), Slot(5)))
    (promise,) = sent_after_write(new_outbox)
    assert isinstance(promise, Promise)
    assert promise.accepted == (tail[2],)


def test_a_value_with_a_wrong_checksum_is_not_accepted(new_outbox: Outbox) -> None:
    """P10: a receiver checks the leader's checksum before it stores anything."""
    role = acceptor(new_outbox)
    good = accept(1, ballot(1, 2), b"good")
    role.on_accept(N2, type(good)(good.ballot, good.slot, good.crc, b"evil", good.chosen_through))
    role.send_acks()
    assert (role.damaged_received_count, new_outbox.records, sent_after_write(new_outbox)) == (1, [], [])


def test_an_accept_too_far_above_chosen_through_is_ignored(new_outbox: Outbox) -> None:
    """What an acceptor holds above its chosen_through is bounded."""
    role = acceptor(new_outbox, options=PaxosOptions(window_slots=4, accept_ahead_slots_max=4))
    role.on_accept(N2, accept(5, ballot(1, 2)))
    assert (role.accepted, new_outbox.records) == ({}, [])


@pytest.mark.parametrize("reason", ["the promise record is damaged"])
def test_an_abstaining_acceptor_is_silent(new_outbox: Outbox, reason: str) -> None:
    """P9, P10: an abstaining node does not promise, accept, confirm or send a Nack."""
    start = recovered(damaged_reason=reason)
    role = acceptor(new_outbox, start)
    role.on_prepare(N2, Prepare(ballot(1, 2), Slot(1)))
    role.on_accept(N2, accept(1, ballot(1, 2)))
    role.on_confirm(N2, Confirm(ballot(1, 2), 1))
    role.send_acks()
    assert (sent(new_outbox), sent_after_write(new_outbox), new_outbox.needs_write) == ([], [], False)
    assert local_state(start).abstain_reason == reason


def test_confirmed_means_nothing_higher_was_promised(new_outbox: Outbox) -> None:
    """A read's confirmation is granted at or above the promise, without a write."""
    role = acceptor(new_outbox, recovered(promise=ballot(3, 2)))
    role.on_confirm(N2, Confirm(ballot(3, 2), 9))
    assert sent(new_outbox) == [Confirmed(ballot(3, 2), 9)]
    assert not new_outbox.needs_write


def test_two_values_for_one_slot_and_ballot_fail_an_assertion(new_outbox: Outbox) -> None:
    """P5: an assertion fails if a proposer sends two values for one slot and ballot.

    A node that continued with either value might apply one that was never chosen.
    """
    role = acceptor(new_outbox)
    role.on_accept(N2, accept(1, ballot(1, 2), b"a"))
    with pytest.raises(AssertionError):
        role.on_accept(N2, accept(1, ballot(1, 2), b"b"))
