"""Requesting missing slots: which peer is asked, and what happens if no peer has them."""

from itertools import pairwise

import msgspec
import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.catch_up.requester import EMPTY_LOG_LAG_SLOTS_MAX
from replog.paxos.catch_up.responder import CatchUpResponder
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import BelowFloor, FetchSnapshot, HeartbeatReply, Learn, LearnRequest, SnapshotChunk
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import N1, N2, N3, ballot, checksum, members, record, recovered, sent, unnumbered
from tests.unit.paxos.replication.test_learner import LearnerHarness

SLOW = PaxosOptions(resend_interval_s=1.0)


def test_missing_slots_are_requested_from_one_peer_at_a_time() -> None:
    """The node asks one peer that has the slots, waits for the resend interval, and then asks another."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 8, 0)
    role.say(N3, 8, 0)
    assert role.ask(0.0) == role.ask(0.5) == [LearnRequest(Slot(1), Slot(8))]
    role.ask(1.0)
    assert {outbound.target for outbound in role.turn.sends} == {N2, N3}


def test_a_new_node_replays_a_short_log_and_fetches_a_snapshot_of_a_long_one() -> None:
    """An empty node that is far behind fetches a snapshot, even if a peer has the whole log.

    A snapshot's size depends on the state, while the log grows with the cluster's age.
    """
    short, long = LearnerHarness(options=SLOW), LearnerHarness(options=SLOW)
    short.say(N2, EMPTY_LOG_LAG_SLOTS_MAX, 0)
    long.say(N2, EMPTY_LOG_LAG_SLOTS_MAX + 1, 0)
    assert short.ask(0.0) == [LearnRequest(Slot(1), Slot(EMPTY_LOG_LAG_SLOTS_MAX))]
    assert long.catch_up.fetched_bytes is None
    assert long.ask(0.0) == [FetchSnapshot(b"", 0)]
    assert long.catch_up.fetched_bytes == 0


def test_a_slot_accepted_at_the_leaders_ballot_is_requested_after_a_delay() -> None:
    """In the normal case the leader's next message says that it is chosen."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 1, 0)
    assert role.ask(0.0, holds_next=True) == []
    assert role.ask(1.0, holds_next=True) == [LearnRequest(Slot(1), Slot(1))]


def test_an_empty_learn_reply_switches_peers_and_then_backs_off() -> None:
    """After an empty Learn the node pauses, so a peer that cannot read its log is not asked in a tight loop."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 8, 0)
    for _ in range(5):
        role.ask(0.0)
        role.learn(N2, chosen_through=8)
    assert len(role.turn.sends) == 1


def test_memory_for_unwritten_learned_slots_is_bounded() -> None:
    """The node requests no more slots while a full piece of learned slots is waiting to be written."""
    role = LearnerHarness(options=PaxosOptions(piece_slots_max=2))
    role.say(N2, 8, 0)
    role.ask(0.0)
    role.learn(N2, record(1, ballot(1)), record(2, ballot(1)), chosen_through=8)
    role.turn.sends.clear()
    assert role.ask(0.0) == []
    role.learner.on_durable(role.turn.records)
    role.advance()
    assert role.ask(0.0) == [LearnRequest(Slot(3), Slot(8))]


def test_a_corrupt_chosen_slot_is_repaired_from_a_peer() -> None:
    """P10: the node requests a corrupt chosen slot from a peer that has not compacted it, and stores it again."""
    role = LearnerHarness(recovered(chosen_through=9, damaged_chosen=(Slot(4),)))
    role.local_state.on_applied(Slot(9))
    role.say(N2, 9, 5)
    assert role.ask(0.0) == []
    role.say(N3, 9, 3)
    role.ask(10.0)
    assert role.turn.sends[0].target == N3
    role.learn(N3, record(4, ballot(1)), chosen_through=9)
    assert role.turn.records == [record(4, ballot(1))]


def test_nearby_corrupt_slots_are_repaired_with_one_request() -> None:
    """One bad disk block can corrupt hundreds of slots. Repairing two slots a second would take minutes."""
    damaged = tuple(Slot(slot) for slot in (*range(2, 400, 2), 1_500))
    role = LearnerHarness(recovered(chosen_through=2_000, damaged_chosen=damaged), SLOW)
    role.local_state.on_applied(Slot(2_000))
    role.say(N2, 2_000, 0)
    assert role.ask(0.0) == [LearnRequest(Slot(2), Slot(398))]
    role.learn(N2, *(record(slot, ballot(1)) for slot in range(2, 399)), chosen_through=2_000)
    assert [stored.slot for stored in role.turn.records] == list(damaged[:-1])
    role.local_state.on_stored(role.turn.records)
    assert role.ask(2.0)[1:] == [LearnRequest(Slot(1_500), Slot(1_500))]


def test_the_search_for_a_repairable_slot_runs_only_periodically() -> None:
    """The node searches for a repairable slot only periodically, because the whole log may be corrupt."""
    role = LearnerHarness(recovered(chosen_through=9, damaged_chosen=(Slot(4),)), SLOW)
    role.local_state.on_applied(Slot(9))
    role.say(N2, 9, 5)
    role.ask(0.0)
    role.say(N3, 9, 3)
    assert role.ask(1.9) == []
    assert role.ask(2.0) == [LearnRequest(Slot(4), Slot(4))]


def test_an_unanswered_repair_does_not_block_catch_up() -> None:
    """Only one request is in flight. While a repair gets no answer, every second request is for new slots."""
    role = LearnerHarness(recovered(chosen_through=7, damaged_chosen=(Slot(4),)), SLOW)
    role.local_state.on_applied(Slot(7))
    role.say(N2, 9, 0)
    for now_s in range(4):
        asked = role.ask(float(now_s))
    assert [message.from_slot for message in asked if isinstance(message, LearnRequest)] == [4, 8, 4, 8]


def test_a_corrupt_slot_that_no_peer_has_is_replaced_by_a_snapshot() -> None:
    """If no peer can supply a corrupt slot, the node installs a snapshot that covers that slot."""
    role = LearnerHarness(recovered(chosen_through=7, damaged_chosen=(Slot(4),)), SLOW)
    role.say(N2, 7, 0)
    role.ask(0.0)
    role.learn(N2, chosen_through=7)
    assert role.ask(2.0) == [LearnRequest(Slot(4), Slot(4)), FetchSnapshot(b"", 0)]
    assert role.take_piece(N2, 0, slot=3) == []
    role.ask(9.0)
    role.learn(N2, chosen_through=7)
    role.ask(12.0)
    assert role.take_piece(N2, 0, slot=6) == [(b"i", 0)]
    role.install(6)
    own = role.local_state
    assert (own.damaged, own.chosen_through, own.compacted_through) == (set(), 7, 6)


def test_an_already_applied_corrupt_slot_triggers_no_snapshot_fetch() -> None:
    """The node fetches no snapshot for a corrupt slot that it has already applied.

    It keeps asking a peer that stays silent, but not a peer that has answered without the slot.
    """
    role = LearnerHarness(recovered(chosen_through=7, damaged_chosen=(Slot(4),)), SLOW)
    role.local_state.on_applied(Slot(7))
    role.say(N2, 7, 0)
    role.say(N3, 7, 0)
    for now_s in range(20):
        role.ask(float(now_s))
        role.learn(N2, chosen_through=7)
    assert {type(outbound.message) for outbound in role.turn.sends} == {LearnRequest}
    assert [outbound.target for outbound in role.turn.sends].count(N2) == 1
    assert [outbound.target for outbound in role.turn.sends].count(N3) > 3


def test_a_node_behind_all_compaction_points_fetches_a_snapshot_in_chunks() -> None:
    """The core tracks the byte position, and requests the next chunk after the previous one is stored."""
    role = LearnerHarness()
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0)
    assert role.take_piece(N2, 0) == [(b"i", 0)]
    role.catch_up.on_chunk_stored(b"i", 4, 0.0)
    role.take_piece(N2, 4)
    role.install(50)
    assert role.ask(0.0)[:2] == [FetchSnapshot(b"", 0), FetchSnapshot(b"i", 4)]
    assert (role.local_state.chosen_through, role.local_state.compacted_through) == (50, 50)


def test_a_new_snapshot_from_position_zero_replaces_a_partial_one() -> None:
    """Another snapshot from position 0 replaces the half-received one; any other position is ignored."""
    role = LearnerHarness()
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0)
    role.catch_up.on_chunk_stored(b"i", 4, 0.0)
    role.take_piece(N2, 4, snapshot=b"j")
    assert role.take_piece(N2, 0, snapshot=b"j", slot=55) == [(b"i", 0), (b"j", 0)]


@pytest.mark.parametrize(("full", "source"), [({N3}, N2), ({N2, N3}, N3), (set(), N3)])
def test_a_full_sender_that_starts_over_is_left_for_a_peer_with_space(full, source) -> None:
    """A node with a full disk closes its snapshot at each flush, so a long transfer from it would never finish."""
    role = LearnerHarness()
    for node in (N2, N3):
        role.say(node, 60, 40)
    role.ask(0.0)
    for node in (N2, N3):
        positions = Slot(60), Slot(60), Slot(60), Slot(40)
        role.peers[node].reply = HeartbeatReply(1, ballot(1), False, True, True, *positions, is_unfit=node in full)
    for snapshot in (b"i", b"j"):
        assert role.turn.sends[-1].target == N3
        role.take_piece(N3, 0, snapshot=snapshot)
        role.catch_up.on_chunk_stored(snapshot, 4, 0.0)
    assert role.turn.sends[-1].target == source
    assert sent(role.turn)[-1] == (FetchSnapshot(b"j", 4) if source == N3 else FetchSnapshot(b"", 0))


def test_a_snapshot_below_chosen_through_is_rejected() -> None:
    """The node rejects a snapshot whose slot is below its own ``chosen_through``."""
    role = LearnerHarness(recovered(chosen_through=45))
    role.say(N2, 60, 50)
    role.ask(0.0)
    assert role.take_piece(N2, 0, slot=44) == []


def test_a_below_floor_reply_leads_to_a_snapshot_request() -> None:
    """``BelowFloor`` updates the peer's known compaction point, so the next request is for a snapshot."""
    role = LearnerHarness()
    role.say(N2, 60, 0)
    role.ask(0.0)
    role.catch_up.on_below_floor(role.peers[N2], BelowFloor(Slot(40), Slot(60)))
    assert role.ask(10.0) == [LearnRequest(Slot(1), Slot(60)), FetchSnapshot(b"", 0)]


def test_a_snapshot_transfer_switches_peers_after_repeated_timeouts() -> None:
    """After repeated timeouts, the node requests the snapshot from another peer."""
    role = LearnerHarness(options=PaxosOptions(resend_interval_s=1.0, election_rounds=2))
    role.say(N2, 60, 40)
    role.say(N3, 60, 40)
    for now_s in range(9):
        role.ask(float(now_s))
    assert {outbound.target for outbound in role.turn.sends} == {N2, N3}


def test_the_chunk_timeout_grows_after_each_retry() -> None:
    """The timeout for a chunk grows after each retry, and then follows the measured response time.

    On a slow connection, every retry puts another copy of the chunk in flight.
    """
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 40)
    for now_s in range(6):
        role.ask(float(now_s))
    assert sent(role.turn) == [FetchSnapshot(b"", 0)] * 3
    assert role.take_piece(N2, 0, now_s=6.0) == [(b"i", 0)]
    role.catch_up.on_chunk_stored(b"i", 4, 6.0)
    for now_s in range(6, 18):
        role.ask(float(now_s))
    assert sent(role.turn)[3:] == [FetchSnapshot(b"i", 4)]
    role.take_piece(N2, 4, now_s=18.0)
    role.catch_up.on_chunk_stored(b"i", 8, 18.0)
    role.take_piece(N2, 8, now_s=18.1)
    role.catch_up.on_chunk_stored(b"i", 12, 18.1)
    assert role.ask(19.1)[4:] == [FetchSnapshot(b"i", 8), *[FetchSnapshot(b"i", 12)] * 2]


def test_a_late_reply_does_not_restart_the_snapshot_transfer() -> None:
    """A late answer to a repeated first request does not restart the transfer, although it is of a newer snapshot.

    A further first chunk cannot be such an answer, so it does restart the transfer.
    """
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.ask(1.0)
    role.take_piece(N2, 0, now_s=1.5)
    role.catch_up.on_chunk_stored(b"i", 4, 1.5)
    assert role.take_piece(N2, 0, snapshot=b"j") == [(b"i", 0)]
    assert role.take_piece(N2, 0, snapshot=b"k") == [(b"i", 0), (b"k", 0)]


def test_a_dropped_request_is_resent_while_other_data_arrives() -> None:
    """While data arrives from the peer, the node repeats a request only once it is known to be dropped.

    A leader sends values in every round. Only its heartbeat replies show that an earlier request was lost.
    """
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 40)
    peer = role.peers[N2]
    peer.asked_round, peer.arriving_rounds = 7, 9
    for now_s in range(9):
        peer.dropped_before = 7
        assert role.ask(float(now_s)) == [FetchSnapshot(b"", 0)]
    peer.dropped_before = 8
    role.ask(9.0)
    assert role.ask(10.0) == [FetchSnapshot(b"", 0)] * 2


def test_a_snapshot_is_requested_from_the_peer_that_has_applied_more() -> None:
    """Of two peers with the same ``chosen_through``, the node asks the one that has applied more.

    The other may have a full disk, which would also keep it from serving a snapshot.
    """
    role = LearnerHarness(options=SLOW)
    for node, applied_through in [(N2, 60), (N3, 16)]:
        role.say(node, 60, 40)
        role.peers[node].applied_through = Slot(applied_through)
    role.ask(0.0)
    assert [outbound.target for outbound in role.turn.sends] == [N2]


def test_a_timed_out_transfer_resumes_at_its_position_with_the_same_peer() -> None:
    """A timed-out transfer resumes at its position if the same peer is asked again.

    Another peer starts at position 0, and gets the timeout that the first peer had reached.
    """
    role = LearnerHarness(options=PaxosOptions(resend_interval_s=1.0, election_rounds=1))
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0)
    role.catch_up.on_chunk_stored(b"i", 4, 0.0)
    for now_s in (1.0, 3.0, 7.0):
        role.ask(now_s)
    assert sent(role.turn)[1:] == [FetchSnapshot(b"i", 4)] * 3
    role.say(N3, 60, 40)
    for now_s in (11.0, 19.0, 19.1, 35.0):
        role.ask(now_s)
    assert [(one.target, unnumbered(one.message)) for one in role.turn.sends[4:]] == [
        (N2, FetchSnapshot(b"i", 4)),
        (N3, FetchSnapshot(b"", 0)),
    ]


def test_a_witness_retry_interval_stays_bounded() -> None:
    """A witness's retry interval stays bounded, because it counts as down until it gets an answer.

    A peer does not answer until it knows a slot at which the witness may resume (W1).
    """
    witness = Membership(1, (N1, N2, N3), described=(Member(N1, is_witness=True),))
    role = LearnerHarness(recovered(membership=witness), PaxosOptions(resend_interval_s=1.0, election_rounds=2))
    role.say(N2, 60, 40)
    asked_at = []
    for now_s in range(60):
        count = len(role.turn.sends)
        if len(role.ask(float(now_s))) > count:
            asked_at.append(now_s)
    assert max(after - before for before, after in pairwise(asked_at)) <= 5


def test_an_unresponsive_peer_with_the_slots_does_not_block_a_snapshot_fetch() -> None:
    """The only peer that has the slots does not answer. After one timeout, the node asks another for a snapshot."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 0)
    role.say(N3, 60, 40)
    role.ask(0.0)
    role.ask(1.0)
    assert [(outbound.target, type(outbound.message)) for outbound in role.turn.sends] == [
        (N2, LearnRequest),
        (N3, FetchSnapshot),
    ]


def test_a_disconnected_peer_gets_no_request() -> None:
    """The node ignores a disconnected peer's reported position until the peer reconnects."""
    role = LearnerHarness()
    role.say(N2, 60, 0)
    role.peers[N2].close_link()
    assert role.ask(0.0) == []
    role.peers[N2].is_link_closed = False
    assert role.ask(0.0) == [LearnRequest(Slot(1), Slot(60))]


def test_a_request_moves_to_another_peer_when_its_connection_closes() -> None:
    """When the asked peer's connection closes, the next request goes to another peer."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 0)
    role.ask(0.0)
    role.say(N3, 60, 0)
    role.peers[N2].close_link()
    role.catch_up.on_link_closed(role.peers[N2], 0.0)
    role.ask(1.0)
    assert [outbound.target for outbound in role.turn.sends] == [N2, N3]


def test_a_snapshot_is_requested_again_when_the_senders_connection_closes() -> None:
    """When the sender's connection closes, the node requests a snapshot again without waiting for a timeout.

    With ``election_rounds=1``, the request goes to another peer. Another peer's closed connection has no effect.
    """
    role = LearnerHarness(options=PaxosOptions(resend_interval_s=1.0, election_rounds=1))
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0)
    role.catch_up.on_chunk_stored(b"i", 4, 0.0)
    role.say(N3, 60, 40)
    assert role.ask(0.5) == [FetchSnapshot(b"", 0), FetchSnapshot(b"i", 4)]
    role.catch_up.on_link_closed(role.peers[N3], 0.5)
    assert role.ask(0.5) == [FetchSnapshot(b"", 0), FetchSnapshot(b"i", 4)]
    role.catch_up.on_link_closed(role.peers[N2], 0.5)
    role.ask(0.5)
    role.ask(0.5)
    assert [(one.target, unnumbered(one.message)) for one in role.turn.sends[2:]] == [(N3, FetchSnapshot(b"", 0))]


def test_a_disconnected_senders_slowness_does_not_extend_the_timeout() -> None:
    """A request over a closed connection gets no answer, so the sender's past slowness does not extend the wait."""
    role = LearnerHarness(options=PaxosOptions(resend_interval_s=1.0, election_rounds=1))
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0, now_s=8.0)
    role.say(N3, 60, 40)
    role.peers[N2].close_link()
    role.catch_up.on_link_closed(role.peers[N2], 8.0)
    role.catch_up.on_chunk_stored(b"i", 4, 8.0)
    role.ask(9.0)
    role.ask(9.0)
    assert [outbound.target for outbound in role.turn.sends] == [N2, N2, N3]


def test_a_chunk_with_a_wrong_checksum_is_requested_again() -> None:
    """P10: a chunk with a wrong checksum is counted and requested again from the same position."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 40)
    role.ask(0.0)
    good = SnapshotChunk(b"i", Slot(50), 0, checksum(b"data"), False, b"data")
    role.catch_up.on_snapshot_chunk(role.peers[N2], msgspec.structs.replace(good, data=b"dAta"), 0.0)
    assert role.turn.chunks_received == []
    assert role.catch_up.damaged_received_count == 1
    assert role.ask(1.0) == [FetchSnapshot(b"", 0)] * 2
    assert role.take_piece(N2, 0) == [(b"i", 0)]


def test_a_chunk_stored_after_its_transfer_ended_triggers_no_request() -> None:
    """A chunk's write can finish late, when another transfer is running or none is."""
    role = LearnerHarness()
    role.say(N2, 60, 40)
    role.ask(0.0)
    role.take_piece(N2, 0)
    role.catch_up.on_chunk_stored(b"other", 4, 0.0)
    assert role.ask(0.0) == [FetchSnapshot(b"", 0)]
    role.catch_up.end_transfer()
    role.catch_up.on_chunk_stored(b"i", 4, 0.0)
    assert sent(role.turn) == [FetchSnapshot(b"", 0)]


def test_a_peer_that_sends_the_wrong_slots_is_skipped_in_the_next_request() -> None:
    """A peer that sends other slots than the missing ones is passed over in the next request."""
    role = LearnerHarness(options=SLOW)
    role.say(N2, 60, 0)
    role.ask(0.0)
    role.say(N3, 60, 0)
    role.learn(N2, record(7, ballot(1)), chosen_through=60)
    role.ask(1.0)
    assert [outbound.target for outbound in role.turn.sends] == [N2, N3]


def test_a_state_behind_the_local_compaction_point_needs_a_snapshot() -> None:
    """A node whose state is behind its own compaction point needs a snapshot.

    The slots in between are compacted here. Learning them from a peer would fill the log but not advance the state.
    """
    role = LearnerHarness(recovered(chosen_through=60, compacted_through=40, damaged_chosen=(Slot(40),)))
    role.say(N2, 60, 0)
    assert role.catch_up.is_behind()
    assert role.ask(1.0) == [FetchSnapshot(b"", 0)]
    assert role.take_piece(N2, 0, slot=30) == []  # this snapshot is below the compaction point too
    role.ask(2.0)
    assert role.take_piece(N2, 0, slot=55) == [(b"i", 0)]
    role.install(55)
    assert not role.catch_up.is_behind()
    assert role.local_state.chosen_through == 60


def listening() -> LearnerHarness:
    """Return a non-voter that has heartbeat replies from the leader n2 and the follower n3."""
    role = LearnerHarness(recovered(membership=Membership(2, (N2, N3), (N1,))), options=SLOW)
    for node in (N2, N3):
        role.peers[node].reply = HeartbeatReply(
            1, ballot(1), node == N2, True, True, Slot(0), Slot(0), Slot(0), Slot(0)
        )  # fmt: skip
    return role


def test_a_non_voter_long_polls_a_follower_for_the_next_slot() -> None:
    """M14: a non-voter sends one long poll for the next slot, to a follower and not to the leader.

    If the poll does not deliver a chosen slot, the node sends an ordinary request after the resend interval.
    """
    role = listening()
    for _ in range(3):
        role.catch_up.listen()
    assert [(one.target, one.message) for one in role.turn.sends] == [(N3, LearnRequest(Slot(1), Slot(1024)))]
    role.turn.sends.clear()
    role.say(N2, 1, 0)
    assert role.ask(0.0) == []
    assert role.ask(1.0) == [LearnRequest(Slot(1), Slot(1))]


def test_a_long_poll_is_answered_as_soon_as_a_slot_is_chosen() -> None:
    """M14: a long poll is answered from memory, with at most one piece and only with the requested slots."""
    local_state, peers = members(Membership(2, (N1,), (N2, N3)))
    turn, records = Outbox(N1), [record(slot, ballot(1)) for slot in range(1, 6)]
    responder = CatchUpResponder(PaxosOptions(piece_slots_max=2), turn, local_state)
    responder.on_learn_request(peers[N2], LearnRequest(Slot(2), Slot(9)))
    responder.on_learn_request(peers[N2], LearnRequest(Slot(2), Slot(9)))
    responder.on_learn_request(peers[N3], LearnRequest(Slot(5), Slot(9)))
    local_state.on_chosen(Slot(1))
    responder.on_released(records[:1])
    assert sent(turn) == []
    local_state.on_chosen(Slot(4))
    responder.on_released(records[1:4])
    assert [(one.target, one.message) for one in turn.sends] == [(N2, Learn(Slot(4), tuple(records[1:3])))]
    peers[N3].close_link()
    local_state.on_chosen(Slot(5))
    responder.on_released(records[4:])
    assert len(turn.sends) == 1


def test_a_non_voter_stops_polling_while_its_write_buffer_is_full() -> None:
    """A non-voter stops polling while a full piece awaits its write. Otherwise a slow disk would fill its memory."""
    role = listening()
    role.local_state.on_received(Slot(role.catch_up._options.piece_slots_max))
    role.catch_up.listen()
    assert role.turn.sends == []


def test_a_voter_does_not_wait_for_a_long_poll_that_it_sent_before_it_could_vote() -> None:
    """The polled peer may not know that the slot is chosen. A candidate that waited would miss its election."""
    role = LearnerHarness(options=SLOW)
    role.peers[N2].reply = listening().peers[N2].reply
    role.catch_up.listen()
    role.say(N3, 1, 0)
    assert role.local_state.is_voting
    role.ask(0.0)
    assert [outbound.target for outbound in role.turn.sends] == [N2, N3]


def hear(role: LearnerHarness, node: NodeId, applied: int, distance_s: float = 0.001, **flags: bool) -> None:
    """Let a peer with a compacted log answer a heartbeat. N3 leads."""
    role.say(node, 1000, 500)
    positions = Slot(1000), Slot(1000), Slot(applied), Slot(500)
    reply = msgspec.structs.replace(HeartbeatReply(1, ballot(1), node == N3, True, True, *positions), **flags)
    role.peers[node].hear(reply, 1, asked_at_s=0.0)
    role.peers[node].link.on_reply(reply, 1, distance_s)


@pytest.mark.parametrize("flaw", [{}, {"applied": 600}, {"distance_s": 0.1}, {"is_unfit": True}, {"is_slow": True}])
def test_a_follower_sends_the_snapshot_unless_it_is_behind_distant_or_unhealthy(flaw) -> None:
    role = LearnerHarness()
    hear(role, N3, 1000)
    hear(role, N2, **{"applied": 990} | flaw)
    role.ask(0.0)
    assert role.turn.sends[-1].target == (N3 if flaw else N2)


def test_the_leader_sends_the_snapshot_if_a_healthy_follower_does_not() -> None:
    role = LearnerHarness()
    hear(role, N3, 1000)
    hear(role, N2, 990)
    for now_s in range(100):
        role.ask(now_s)
    assert list(dict.fromkeys(outbound.target for outbound in role.turn.sends)) == [N2, N3]


@pytest.mark.parametrize("does_connect", [False, True])
def test_a_new_member_waits_briefly_for_a_follower_to_connect(does_connect: bool) -> None:
    role = LearnerHarness()
    role.local_state.is_voting = False
    hear(role, N3, 1000)
    assert role.ask(7.0) == role.ask(7.1) == []
    if does_connect:
        hear(role, N2, 990)
    role.ask(7.2 if does_connect else 7.5)
    assert role.turn.sends[-1].target == (N2 if does_connect else N3)


@pytest.mark.parametrize(("flaw", "joined"), [({}, b"bcde"), ({"crc": 0}, b"bc"), ({"position": 9}, b"bc")])
def test_waiting_chunks_are_stored_together_up_to_a_corrupt_or_missing_one(flaw, joined: bytes) -> None:
    role = LearnerHarness()
    role.say(N2, 60, 50)
    role.ask(0.0)
    for position, data in enumerate(b"a b c d e f".split()):
        chunk = SnapshotChunk(b"i", Slot(50), position, checksum(data), False, data)
        chunk = msgspec.structs.replace(chunk, **flaw) if data == b"d" else chunk
        role.catch_up.on_snapshot_chunk(role.peers[N2], chunk, 0.0)
    role.catch_up.on_chunk_stored(b"i", 1, 0.0)
    assert [(one.position, one.data) for one in role.turn.chunks_received] == [(0, b"a"), (1, joined)]


def test_a_repair_does_not_wait_for_a_follower_to_connect() -> None:
    """The wait counts from when a new slot was first wanted, so it would never end for a complete log."""
    role = LearnerHarness(recovered(chosen_through=1000, compacted_through=40, damaged_chosen=(Slot(40),)))
    role.local_state.is_voting = False
    hear(role, N3, 1000)
    assert [type(message) for message in role.ask(7.0)] == [FetchSnapshot]


def test_joined_chunks_end_the_snapshot_if_the_last_of_them_does() -> None:
    role = LearnerHarness()
    role.say(N2, 60, 50)
    role.ask(0.0)
    for position, data in enumerate([b"a", b"b", b"c"]):
        chunk = SnapshotChunk(b"i", Slot(50), position, checksum(data), data == b"c", data)
        role.catch_up.on_snapshot_chunk(role.peers[N2], chunk, 0.0)
    role.catch_up.on_chunk_stored(b"i", 1, 0.0)
    assert [(one.data, one.is_last) for one in role.turn.chunks_received] == [(b"a", False), (b"bc", True)]
