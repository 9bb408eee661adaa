"""The failure detector tells a silent peer from one whose long message is still arriving."""

import random

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, Slot
from replog.paxos.leader.election import Election
from replog.paxos.leader.failure_detector import QUARTERS, FailureDetector
from replog.paxos.messages import HeartbeatReply
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers
from tests.unit.paxos.build import FIVE, N1, N2, N3, N4, THREE, ballot, members

LED = ballot(4, 2)
"""The ballot of n2, which this node follows."""


def failure_detector() -> tuple[FailureDetector, Peers]:
    local_state, peers = members(FIVE)
    return FailureDetector(PaxosOptions(), Outbox(N1), local_state, peers), peers


def follower() -> Election:
    """Return the election role of a node that follows n2."""
    role = Election(PaxosOptions(), Outbox(N1), *members(THREE), random.Random(1), 0.0)
    role.on_leader_heard(N2)
    role.is_happy = True
    return role


def answer(promise: Ballot, *, is_voting: bool = True) -> HeartbeatReply:
    """Return the heartbeat reply of a node that has no live leader."""
    return HeartbeatReply(1, promise, False, False, is_voting, BEFORE_LOG, BEFORE_LOG, BEFORE_LOG, BEFORE_LOG)


def pass_rounds(role: Election, rounds: int, *, promise: Ballot = LED, accepts: bool = False) -> bool:
    """Run rounds without replies, and return whether the node is still within its election timeout."""
    for _ in range(rounds):
        role.begin_round(BALLOT_ZERO, BEFORE_LOG, 0.0)
        role.judge(promise, Slot(role.round if accepts else 0), is_leading=False)
    return not role.should_step_down(3)


def test_a_leader_stays_live_while_its_large_message_arrives() -> None:
    """The leader's heartbeats queue behind a large message, and TCP may pause. So a follower waits about a second."""
    role = follower()
    role.failure_detector.on_arriving(N2)
    assert pass_rounds(role, 9)
    assert (role.is_happy, role.leader) == (True, N2)
    assert not pass_rounds(role, 4)
    assert not role.is_happy


def test_a_stream_of_accepts_keeps_the_leader_live() -> None:
    """A stream of small Accepts keeps the leader live, because its heartbeat replies may be queued behind them."""
    role = follower()
    assert pass_rounds(role, 50, accepts=True)
    assert not pass_rounds(role, 4)


def test_an_incomplete_message_keeps_a_leader_live_for_a_bounded_time() -> None:
    """Arriving bytes without a complete message keep a leader live for only 600 rounds, which is a minute."""
    role = follower()
    calm = 0
    while calm < 1000:
        role.failure_detector.on_arriving(N2)
        if not pass_rounds(role, 1):
            break
        calm += 1
    assert 600 <= calm < 610


def test_a_leaders_heartbeats_keep_it_live_when_its_replies_are_late() -> None:
    """A leader's heartbeats name its ballot while a quorum follows it, and that keeps it live without replies.

    This node's own heartbeats may be queued behind client traffic at the leader.
    """
    role = follower()
    for _ in range(50):
        role.begin_round(BALLOT_ZERO, BEFORE_LOG, 0.0)
        role.failure_detector.on_asked(role._peers[N2], LED, role.round)
        role.judge(LED, is_leading=False)
        assert role.is_happy
    assert pass_rounds(role, 2)
    assert not pass_rounds(role, 2)
    role.failure_detector.on_asked(role._peers[N3], LED, role.round)  # n3 follows this ballot but does not lead it
    assert not role.failure_detector.has_supported_leader(LED, role.round)


def test_the_wait_for_promises_doubles_after_each_failed_ballot() -> None:
    """The wait for promises doubles after each failed ballot, because a new ballot costs every voter a write.

    The factor is at most 16, and a quorum of promises resets it.
    """
    role = Election(PaxosOptions(), Outbox(N1), *members(THREE), random.Random(1), 0.0)
    waited = []
    for _ in range(8):
        waited.append(role.failure_detector.promise_backoff)
        role.on_abandoned()
    assert waited == [1, 2, 4, 8, 16, 16, 16, 16]
    role.on_quorum_promised()
    assert role.failure_detector.promise_backoff == 1


def test_a_followers_heartbeats_name_the_ballot_of_its_live_leader() -> None:
    """A follower's heartbeats name the ballot of its leader, until that leader is silent.

    The leader needs this when its own heartbeats are queued behind its values.
    """
    role = follower()
    role.failure_detector.on_arriving(N2)
    pass_rounds(role, 5)
    assert role._outbox.sends[-1].message.follows == LED  # type: ignore[union-attr]
    pass_rounds(role, 10)
    assert role._outbox.sends[-1].message.follows == BALLOT_ZERO  # type: ignore[union-attr]


def test_a_heartbeat_that_names_the_leaders_ballot_counts_as_a_reply() -> None:
    """A heartbeat that names the leader's ballot counts like a reply, but only for that round."""
    role = Election(PaxosOptions(), Outbox(N1), *members(THREE), random.Random(1), 0.0)
    mine = ballot(4)
    role.begin_round(mine, BEFORE_LOG, 0.0)
    role.failure_detector.on_asked(role._peers[N3], mine, role.round)
    role.judge(mine, is_leading=True)
    assert role.is_happy
    role.begin_round(mine, BEFORE_LOG, 0.0)
    role.failure_detector.on_asked(role._peers[N3], BALLOT_ZERO, role.round)
    role.judge(mine, is_leading=True)
    assert not role.is_happy


def test_a_peer_counts_as_heard_while_a_large_message_delays_its_replies() -> None:
    """A peer counts as heard if its heartbeat or part of a large message arrives, even without a reply.

    Otherwise ``replog status`` would report a lost quorum or connection while a large command or a snapshot delays this
    node's heartbeats.
    """
    role, peers = failure_detector()
    peer = peers[N2]
    assert not peer.is_heard(since=0)
    role.on_asked(peer, BALLOT_ZERO, 5)
    assert peer.is_heard(since=5)
    assert not peer.is_heard(since=6)
    peer.arriving_rounds = 1
    assert peer.is_heard(since=6)
    peer.close_link()
    assert not peer.is_heard(since=0)


def test_a_candidate_waits_while_a_quorum_of_promises_is_arriving() -> None:
    """Promises carry values and can be slow. A candidate waits only if complete and arriving ones make a quorum."""
    role, peers = failure_detector()
    mine = ballot(5)
    role.on_arriving(N2)
    assert not role.is_awaited(mine, BEFORE_LOG, 1, is_candidate=True)
    peers[N3].promised = mine
    assert role.is_awaited(mine, BEFORE_LOG, 1, is_candidate=True)
    peers[N2].close_link()
    peers[N4].promised = mine
    assert not role.is_awaited(mine, BEFORE_LOG, 1, is_candidate=True)


def test_a_candidate_waits_a_bounded_time_for_the_fsyncs_of_live_voters() -> None:
    """A candidate keeps waiting, for a bounded time, while a quorum answers heartbeats and could still promise.

    The fsyncs may take longer than an election timeout, and a new ballot would add a write on every voter. The wait is
    bounded because another candidate may reach voters that this one cannot.
    """
    role, peers = failure_detector()
    mine = ballot(5)
    for node, promise, is_voting in [(N2, mine, True), (N3, ballot(4, 3), False), (N4, ballot(6, 4), True)]:
        peers[node].reply, peers[node].heard_round = answer(promise, is_voting=is_voting), 1
    assert not role.is_awaited(mine, BEFORE_LOG, 1, is_candidate=True)
    peers[N3].reply = answer(ballot(4, 3))
    waited = 0
    while role.is_awaited(mine, BEFORE_LOG, 1, is_candidate=True):
        waited += 1
    assert waited == 2 * PaxosOptions().leader_patience_rounds
    assert not role.is_awaited(mine, BEFORE_LOG, 3, is_candidate=True)  # the replies from round 1 are stale now


def test_a_message_counts_as_dropped_only_after_two_later_heartbeat_replies() -> None:
    """A message counts as dropped only after replies to two later heartbeats, a resend interval apart.

    A connection is ordered, so the first reply proves that the message arrived. The vote may still wait for an fsync.
    """
    role, peers = failure_detector()
    peer = peers[N2]
    role.on_answered(peer, 7, 9)
    assert (peer.taken_before, peer.dropped_before) == (7, 0)
    role.on_answered(peer, 10, 10)  # too soon after the previous reply
    assert peer.dropped_before == 0
    role.on_answered(peer, 11, 11)
    assert (peer.taken_before, peer.dropped_before) == (11, 7)
    role.on_answered(peer, 99, 12)  # a reply to an earlier process of this node
    assert peer.taken_before == 11


def test_silence_counts_a_quarter_during_a_large_message() -> None:
    """Silence counts a quarter as much during a large message, because reconnecting would restart the message."""
    role, peers = failure_detector()
    role.on_arriving(N2)
    for _ in range(8):
        role.count_silence(QUARTERS)
    assert (peers[N2].silent_quarters, peers[N3].silent_quarters) == (8, 32)
    role.on_activity(peers[N2])
    role.count_silence(QUARTERS)
    assert peers[N2].silent_quarters == 4
