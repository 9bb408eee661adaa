"""The proposer's ballot, from Prepare to chosen."""

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.effects import Refusal
from replog.paxos.membership import Membership
from replog.paxos.messages import Accept, Accepted, AcceptedSlot, Nack, Prepare, Promise
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.batcher import Batcher
from replog.paxos.replication.proposer import Proposer, Role
from replog.paxos.shared.outbox import Outbox
from replog.paxos.values import NO_OP, Batch, decode_value, encode_value
from tests.unit.paxos.build import (
    FIVE,
    N1,
    N2,
    N3,
    N4,
    THREE,
    ballot,
    checksum,
    members,
    record,
    sent,
    sent_after_write,
)


def proposer(
    options: PaxosOptions | None = None, membership: Membership = THREE, waiting: Batcher | None = None
) -> tuple[Proposer, Outbox]:
    turn, options = Outbox(N1), options or PaxosOptions()
    waiting = Batcher(options) if waiting is None else waiting
    return Proposer(options, turn, *members(membership), waiting, checksum), turn


def promise(*accepted: AcceptedSlot, chosen_through: int = 0, piece: int = 0, pieces: int = 1, at: int = 1) -> Promise:
    return Promise(ballot(at), Slot(chosen_through), Slot(0), piece, pieces, accepted)


def leading(
    options: PaxosOptions | None = None, membership: Membership = THREE, waiting: Batcher | None = None
) -> tuple[Proposer, Outbox]:
    role, turn = proposer(options, membership, waiting)
    role.begin(ballot(1), Slot(1), 0.0)
    for node in membership.voters[: membership.quorum_count]:
        role.on_promise(node, promise())
    role.lead(Slot(0))
    role.on_accepted(N1, Accepted(ballot(1), Slot(1), Slot(1)))
    turn.clear()
    turn.local.clear()
    return role, turn


def proposed(turn: Outbox) -> list[Accept]:
    """Return the Accepts that the node sent to its own acceptor."""
    return [message for message in turn.local if isinstance(message, Accept)]


def mark_dropped(role: Proposer) -> None:
    """Mark everything sent so far as dropped, as the peers' replies to later heartbeats would."""
    for peer in role._peers.values():
        peer.dropped_before = peer.asked_round + 1


def test_a_prepare_is_sent_only_after_the_local_promise_is_durable() -> None:
    """P1, pitfall 8: no Prepare leaves before the own acceptor's promise of that ballot is durable."""
    role, turn = proposer()
    role.begin(ballot(1), Slot(4), 0.0)
    assert list(turn.local) == [Prepare(ballot(1), Slot(4))]
    assert sent(turn) == []
    assert sent_after_write(turn) == [Prepare(ballot(1), Slot(4))] * 2


def test_the_highest_ballot_reported_for_a_slot_is_proposed_again() -> None:
    """P4, pitfalls 9 and 10: the value of the highest ballot wins, whoever reported it first."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(record(1, ballot(3), b"new"), at=9))
    role.on_promise(N2, promise(record(1, ballot(2), b"old"), at=9))
    turn.local.clear()
    role.lead(Slot(0))
    assert [(accept.slot, accept.value) for accept in proposed(turn)] == [(1, b"new"), (2, encode_value(THREE))]


def test_gaps_are_filled_with_no_ops() -> None:
    """P4, pitfall 11: below a reported slot every unreported one gets a no-op."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(at=9))
    role.on_promise(N3, promise(record(3, ballot(2), b"x"), at=9))
    turn.local.clear()
    role.lead(Slot(0))
    assert [accept.value for accept in proposed(turn)] == [NO_OP, NO_OP, b"x", encode_value(THREE)]


def with_pending_barrier() -> tuple[Proposer, Outbox]:
    """Return a leader whose barrier in slot 3 is pending, although its own votes and N2's chose the adopted slots."""
    role, turn = proposer(PaxosOptions(window_slots=1, accept_ahead_slots_max=1))
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(at=9))
    role.on_promise(N2, promise(record(1, ballot(2)), record(2, ballot(2)), at=9))
    role.lead(Slot(0))
    for node in (N1, N2):
        role.on_accepted(node, Accepted(ballot(9), Slot(1), Slot(2)))
    assert [accept.slot for accept in proposed(turn)] == [1, 2]
    turn.local.clear()
    return role, turn


def test_no_batch_takes_the_slot_of_a_pending_barrier() -> None:
    """P4: the barrier is the leader's first value of its own, also if it waits for the adopted slots."""
    role, turn = with_pending_barrier()
    assert (role.can_propose(), role.can_change_members) == (False, False)
    role._local_state.on_chosen(Slot(1))
    role.propose_pending_barrier()
    assert [(accept.slot, accept.value) for accept in proposed(turn)] == [(3, encode_value(THREE))]


def test_a_pending_barrier_is_not_proposed_in_a_learned_slot() -> None:
    """P8: a later leader has chosen the slot that this one reserved."""
    role, turn = with_pending_barrier()
    role._local_state.on_chosen(Slot(3))
    role.propose_pending_barrier()
    assert proposed(turn) == []


def test_a_lagging_candidate_learns_chosen_slots_before_it_leads() -> None:
    """P4, pitfall 12: slots an acceptor knows chosen are not proposed; they are learned first."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(at=9))
    role.on_promise(N2, promise(record(6, ballot(2), b"six"), chosen_through=5, at=9))
    assert (role.role, role.catch_up_through) == (Role.CATCHING_UP, 5)
    turn.local.clear()
    with pytest.raises(AssertionError):
        role.lead(Slot(4))
    role.lead(Slot(5))
    assert [(accept.slot, accept.value) for accept in proposed(turn)] == [(6, b"six"), (7, encode_value(THREE))]


def test_a_promise_counts_only_when_all_its_pieces_have_arrived() -> None:
    """P3: an acceptor counts only when all its pieces have come, in any order and any number of times."""
    role, _ = proposer()
    role.begin(ballot(1), Slot(1), 0.0)
    role.on_promise(N1, promise())
    role.on_promise(N2, promise(piece=1, pieces=2))
    role.on_promise(N2, promise(piece=1, pieces=2))
    assert role.role is Role.PREPARING
    role.on_promise(N2, promise(piece=0, pieces=2))
    assert role.role is Role.CATCHING_UP


def test_pieces_of_two_promise_replies_are_not_combined() -> None:
    """P3: pieces of two replies are not combined, because the second omits slots that were chosen in between."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(at=9))
    first = [promise(record(slot, ballot(2), b"%d" % slot), piece=slot - 1, pieces=2, at=9) for slot in (1, 2)]
    second = [
        promise(record(slot, ballot(2), b"%d" % slot), chosen_through=1, piece=slot - 2, pieces=2, at=9)
        for slot in (2, 3)
    ]
    role.on_promise(N2, first[0])
    role.on_promise(N2, second[1])
    assert role.role is Role.PREPARING
    role.on_promise(N2, second[0])
    role.lead(Slot(1))
    assert [(one.slot, one.value) for one in proposed(turn)][:-1] == [(2, b"2"), (3, b"3")]


def test_a_promise_with_a_corrupt_value_is_requested_again() -> None:
    """P10: the piece counts as lost, so nothing damaged is adopted and the candidate doesn't wait for ever."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N1, promise(at=9))
    good = record(1, ballot(2), b"good")
    role.on_promise(N2, promise(AcceptedSlot(good.slot, good.ballot, good.crc, b"evil"), at=9))
    assert (role.role, role.damaged_received_count) == (Role.PREPARING, 1)
    turn.clear()
    role.resend()
    assert sent_after_write(turn) == []
    mark_dropped(role)
    role.resend()
    assert {outbound.target for outbound in turn.after_write} == {N2, N3}
    role.on_promise(N2, promise(good, at=9))
    role.lead(Slot(0))
    assert proposed(turn)[0].value == b"good"


def test_promises_for_another_ballot_do_not_count() -> None:
    """A late answer to an earlier ballot of this node is ignored."""
    role, _ = proposer()
    role.begin(ballot(2), Slot(1), 0.0)
    role.on_promise(N1, promise(at=2))
    role.on_promise(N2, promise(at=1))
    assert role.role is Role.PREPARING


def test_each_vote_counts_once() -> None:
    """P5, pitfall 3: one node's repeated Accepted never makes a quorum."""
    role, _ = leading(membership=FIVE)
    role._waiting.submit(b"x")
    role.fill_window(0)
    before = role.inflight.chosen_through
    for _ in range(5):
        role.on_accepted(N2, Accepted(ballot(1), Slot(1), Slot(2)))
    assert role.inflight.chosen_through == before
    role.on_accepted(N1, Accepted(ballot(1), Slot(1), Slot(2)))
    role.on_accepted(N4, Accepted(ballot(1), Slot(1), Slot(2)))
    assert role.inflight.chosen_through == 2


def test_votes_for_another_ballot_or_from_a_non_voter_do_not_count() -> None:
    """P5, pitfall 4: an Accepted counts only if it is from a voter and for the leader's ballot."""
    role, _ = leading()
    role.on_accepted(N2, Accepted(ballot(7, 2), Slot(1), Slot(1)))
    role.on_accepted(N4, Accepted(ballot(1), Slot(1), Slot(1)))
    assert role.inflight.chosen_through == 0


def test_chosen_through_does_not_advance_past_a_gap() -> None:
    """P7: a later slot's quorum does not carry chosen_through past a gap."""
    role, _ = leading(PaxosOptions(undurable_slots_max=8))
    for payload in (b"a", b"b"):
        role._waiting.submit(payload)
        role.fill_window(0)
    for node in (N1, N2):
        role.on_accepted(node, Accepted(ballot(1), Slot(3), Slot(3)))
    assert role.inflight.chosen_through == 0
    for node in (N1, N2):
        role.on_accepted(node, Accepted(ballot(1), Slot(1), Slot(2)))
    assert role.inflight.chosen_through == 3


def test_submissions_during_the_leaders_write_form_the_next_batch() -> None:
    """The leader proposes one slot per write. Submissions that arrive during the write form the next batch."""
    role, turn = leading()
    role._waiting.submit(b"a")
    role.fill_window(5)
    role._waiting.submit(b"b")
    role._waiting.submit(b"c")
    role.fill_window(5)
    assert [decode_value(accept.value) for accept in proposed(turn)] == [Batch(5, [b"a"])]
    role.on_accepted(N1, Accepted(ballot(1), Slot(2), Slot(2)))
    role.fill_window(7)
    assert [decode_value(accept.value) for accept in proposed(turn)][1:] == [Batch(7, [b"b", b"c"])]


def test_a_leader_does_not_run_ahead_of_its_own_disk() -> None:
    """The leader waits for its own write even if the followers have chosen the slot, so its memory stays bounded."""
    role, turn = leading()
    role._waiting.submit(b"a")
    role.fill_window(0)
    for node in (N2, N3):
        role.on_accepted(node, Accepted(ballot(1), Slot(1), Slot(2)))
    assert role.inflight.chosen_through == 2
    role._waiting.submit(b"b")
    role.fill_window(0)
    assert len(proposed(turn)) == 1
    role.on_accepted(N1, Accepted(ballot(1), Slot(2), Slot(2)))
    role.fill_window(0)
    assert len(proposed(turn)) == 2


def test_window_and_batch_limits_hold() -> None:
    """Slots in flight, bytes in flight and bytes in a batch stay within their options."""
    options = PaxosOptions(window_slots=3, window_bytes=100, batch_bytes_max=20, undurable_slots_max=8)
    role, turn = leading(options)
    for _ in range(20):
        assert role._waiting.submit(b"x" * 9) is None
    role.fill_window(0)
    batches = [decode_value(accept.value) for accept in proposed(turn)]
    assert [len(batch.submissions) for batch in batches if isinstance(batch, Batch)] == [2, 2]
    assert len(role.inflight.values_in_flight) == 3


def test_refusals_name_their_reason() -> None:
    """A refusal names its cause, and means that the submission was definitely not queued."""
    options = PaxosOptions(queue_submissions_max=1, batch_bytes_max=10)
    following, _ = proposer(options)
    assert following._waiting.submit(b"x") is Refusal.NOT_LEADER
    role, _ = leading(options)
    assert role._waiting.submit(b"x" * 11) is Refusal.TOO_LARGE
    assert role._waiting.submit(b"x") is None
    assert role._waiting.submit(b"x") is Refusal.OVERLOADED
    role._waiting.is_full = True
    assert role._waiting.submit(b"x") is Refusal.STORAGE_FULL
    role._waiting.next_batch()
    assert role._waiting.submit(b"x", frees_space=True) is None


def test_bytes_in_flight_to_a_slow_peer_are_bounded() -> None:
    """The leader stops sending to a peer at ``peer_in_flight_bytes_max``, and continues with the other voters."""
    options = PaxosOptions(peer_in_flight_bytes_max=64, undurable_slots_max=99)
    role, turn = leading(options)
    for number in range(6):
        role._waiting.submit(b"x" * 30)
        role.fill_window(0)
        for node in (N1, N2):
            role.on_accepted(node, Accepted(ballot(1), Slot(2), Slot(number + 2)))
    to_slow = [outbound for outbound in turn.sends if outbound.target == N3]
    to_quick = [outbound for outbound in turn.sends if outbound.target == N2]
    assert (len(to_quick), len(to_slow)) == (6, 1)


def test_each_accepted_lets_the_leader_send_a_slow_peer_more_slots() -> None:
    """Each Accepted lets the leader send a slow peer more slots, within its byte limit and none twice.

    The leader skips slots that were chosen in the meantime. The peer learns those through catch-up.
    """
    options = PaxosOptions(peer_in_flight_bytes_max=100, undurable_slots_max=99)
    role, turn = leading(options)
    for _ in range(6):
        role._waiting.submit(b"x" * 30)
        role.fill_window(0)

    def slots_sent_to_the_slow_one() -> list[int]:
        messages = [outbound.message for outbound in turn.sends if outbound.target == N3]
        return [message.slot for message in messages if isinstance(message, Accept)]

    assert slots_sent_to_the_slow_one() == [2, 3]
    role.on_accepted(N3, Accepted(ballot(1), Slot(2), Slot(2)))
    assert slots_sent_to_the_slow_one() == [2, 3, 4]
    role.on_accepted(N1, Accepted(ballot(1), Slot(2), Slot(6)))
    role.on_accepted(N2, Accepted(ballot(1), Slot(1), Slot(6)))
    assert role.inflight.chosen_through == 6
    role.on_accepted(N3, Accepted(ballot(1), Slot(3), Slot(4)))
    assert slots_sent_to_the_slow_one() == [2, 3, 4, 7]
    turn.clear()
    role.on_accepted(N3, Accepted(ballot(1), Slot(7), Slot(7)))
    assert slots_sent_to_the_slow_one() == []


def test_values_of_an_incomplete_promise_are_not_adopted() -> None:
    """P4: a voter with an incomplete promise is not part of the quorum, so its values are not adopted."""
    role, turn = proposer()
    role.begin(ballot(9), Slot(1), 0.0)
    role.on_promise(N3, promise(record(1, ballot(3, 3), b"half"), pieces=2, at=9))
    role.on_promise(N1, promise(at=9))
    role.on_promise(N2, promise(record(1, ballot(2), b"whole"), at=9))
    turn.local.clear()
    role.lead(Slot(0))
    assert [accept.value for accept in proposed(turn)] == [b"whole", encode_value(THREE)]


def test_prepare_is_resent_on_reconnect_only_to_voters_without_a_promise() -> None:
    """A Prepare may be lost with its connection. The candidate resends it only to voters that have not promised."""
    role, turn = proposer(membership=Membership(1, (N1, N2, N3), (N4,)))
    role.begin(ballot(1), Slot(1), 0.0)
    role.on_promise(N2, promise())
    turn.clear()
    for peer in role._peers.values():
        role.on_link_opened(peer)
    asked = [outbound.target for outbound in turn.after_write if isinstance(outbound.message, Prepare)]
    assert asked == [N3]


def test_an_accept_is_resent_only_once_it_is_known_to_be_dropped() -> None:
    """An Accept is resent only once it is known to be dropped, because a copy would queue behind the original."""
    role, turn = leading()
    role._waiting.submit(b"x")
    role.fill_window(0)
    role.on_accepted(N3, Accepted(ballot(1), Slot(2), Slot(2)))
    turn.clear()
    role.resend()
    assert turn.sends == []
    mark_dropped(role)
    role.resend()
    assert {(o.target, o.message.slot) for o in turn.sends if isinstance(o.message, Accept)} == {
        (N2, 1), (N3, 1), (N2, 2),
    }  # fmt: skip


def test_dropped_accepts_free_the_peers_in_flight_window_for_open_slots() -> None:
    """Dropped Accepts free the peer's window for open slots. Slots that were chosen without the peer are not resent."""
    role, turn = leading(PaxosOptions(accept_ahead_slots_max=3, window_slots=3, undurable_slots_max=9))
    for _ in range(2):
        role._waiting.submit(b"x")
        role.fill_window(0)
    role.on_accepted(N1, Accepted(ballot(1), Slot(1), Slot(3)))
    role.on_accepted(N2, Accepted(ballot(1), Slot(1), Slot(3)))
    for _ in range(2):
        role._waiting.submit(b"x")
        role.fill_window(0)
    turn.clear()
    role.resend()
    assert turn.sends == []
    assert sorted(role._peers[N3].in_flight) == [1, 2, 3]
    role._peers[N3].dropped_before = 1
    role.resend()
    assert {(o.target, o.message.slot) for o in turn.sends if isinstance(o.message, Accept)} == {(N3, 4), (N3, 5)}


def test_one_nack_does_not_depose_a_leader() -> None:
    """Pitfall 23: one voter's Nack with a very high promise does not depose the leader. Nacks from two of three do."""
    role, _ = leading()
    role.on_nack(N3, Nack(ballot(1), ballot(99, 3)))
    assert role.is_leading
    role.on_nack(N2, Nack(ballot(1), ballot(99, 3)))
    assert role.role is Role.FOLLOWING
