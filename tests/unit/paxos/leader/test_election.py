"""Choosing a candidate from heartbeats."""

import random

import msgspec
import pytest
from msgspec.structs import replace

from replog.paxos.ballot import BALLOT_ZERO, Ballot, NodeId, Slot
from replog.paxos.leader.election import Election
from replog.paxos.membership import Membership
from replog.paxos.messages import Heartbeat, HeartbeatReply
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox
from tests.unit.paxos.build import FIVE, N1, N2, N3, N4, N5, THREE, ballot, members, sent


def election(membership: Membership = THREE, options: PaxosOptions | None = None) -> Election:
    return Election(options or PaxosOptions(), Outbox(N1), *members(membership), random.Random(1), 0.0)


def reply(
    role: Election,
    *,
    promise: Ballot = BALLOT_ZERO,
    leading: bool = False,
    happy: bool = False,
    voting: bool = True,
    accepted: int = 0,
    chosen: int = 0,
    full: bool = False,
    led: bool = False,
) -> HeartbeatReply:
    return HeartbeatReply(
        role.round,
        promise,
        leading,
        happy,
        voting,
        Slot(chosen),
        Slot(accepted),
        Slot(0),
        Slot(0),
        is_unfit=full,
        is_led=led,
    )


def round_with(role: Election, replies: dict[NodeId, dict[str, object]], *, leading: Ballot | None = None) -> None:
    """Run one heartbeat round in which the nodes in ``replies`` answer, and evaluate it."""
    role.begin_round(leading or BALLOT_ZERO, Slot(0), 0.0)
    for node, says in replies.items():
        role.on_reply(role._peers[node], reply(role, **says))  # type: ignore[arg-type]
    role.judge(leading or ballot(1, 2), is_leading=leading is not None)


def close_link(role: Election, node: NodeId, now_s: float) -> None:
    role._peers[node].close_link()
    role.on_node_lost(node, now_s)


def wants_to_take_over(role: Election, accepted: int = 0) -> bool:
    role.consider(Slot(accepted), Slot(accepted), 0.0)
    return role.take_over_at_s is not None


def test_a_heartbeat_round_goes_to_every_other_member() -> None:
    """A heartbeat goes to voters and learners, not to oneself."""
    turn = Outbox(N1)
    role = Election(PaxosOptions(), turn, *members(Membership(1, (N1, N2), (N3,))), random.Random(1), 0.0)
    role.begin_round(ballot(3), Slot(9), 0.0)
    assert [outbound.target for outbound in turn.sends] == [N2, N3]
    assert sent(turn)[0] == Heartbeat(1, ballot(3), Slot(9))


def test_a_node_campaigns_only_after_the_election_timeout() -> None:
    """A node that reaches a quorum campaigns only after ``election_rounds`` rounds without a live leader."""
    role = election()
    for _ in range(2):
        round_with(role, {N3: {}})
        assert not wants_to_take_over(role)
    round_with(role, {N3: {}})
    assert wants_to_take_over(role)


def test_a_node_that_reaches_no_quorum_never_campaigns() -> None:
    """Pitfall 21: a node that reaches no quorum never campaigns, however long the leader is silent."""
    role = election(FIVE)
    for _ in range(9):
        round_with(role, {N3: {}})
    assert not wants_to_take_over(role)


def test_a_node_does_not_campaign_while_a_neighbour_has_a_live_leader() -> None:
    """In a chain, a node that cannot reach the leader does not campaign while a neighbour has a live leader."""
    role = election()
    for _ in range(9):
        round_with(role, {N2: {"happy": True, "promise": ballot(4, 3)}})
    assert not role.is_happy
    assert not wants_to_take_over(role)


def test_replies_from_before_its_election_do_not_count_against_a_new_leader() -> None:
    """Replies from before a node became leader do not count against it.

    Otherwise its followers would count one more round without a live leader, and one of them might campaign.
    """
    role = election()
    role.begin_round(BALLOT_ZERO, Slot(0), 0.0)
    role.on_reply(role._peers[N2], reply(role, promise=ballot(1, 2)))
    role.on_leading()
    role.judge(ballot(3), is_leading=True)
    assert role.is_happy
    round_with(role, {N2: {"promise": ballot(1, 2)}}, leading=ballot(3))
    assert not role.is_happy


def test_a_leader_that_reports_quorum_loss_is_replaced() -> None:
    """Quorum loss: the old leader still answers, but it reaches no quorum itself."""
    role = election(FIVE)
    others = {N3: {"promise": ballot(4, 2)}, N4: {}, N5: {}}
    for _ in range(3):
        round_with(role, {N2: {"leading": True, "promise": ballot(4, 2)}, **others})
    assert wants_to_take_over(role)


def test_a_leader_needs_a_quorum_that_follows_it() -> None:
    """Pitfall 22: replies from nodes that promised another ballot, or do not vote, are no part of a leader's quorum."""
    role = election(FIVE)
    mine = ballot(6)
    round_with(role, {N2: {"promise": mine}, N3: {"promise": mine}}, leading=mine)
    assert role.is_happy
    for _ in range(3):
        round_with(
            role,
            {N2: {"promise": mine}, N3: {"promise": ballot(7, 3)}, N4: {"promise": mine, "voting": False}},
            leading=mine,
        )
    assert not role.is_happy
    assert role.should_step_down(3)


def test_a_leader_raises_its_ballot_over_one_voters_higher_promise() -> None:
    """Pitfall 23: a leader that sees one voter's higher promise for two rounds raises its ballot and keeps leading."""
    role = election()
    mine = ballot(6)
    for _ in range(2):
        round_with(role, {N2: {"promise": mine}, N3: {"promise": ballot(99, 3)}}, leading=mine)
    assert role.is_happy
    assert role.should_raise_ballot()
    assert role.highest_seen == ballot(99, 3)


@pytest.mark.parametrize("is_backed", [False, True])
@pytest.mark.parametrize("extra_wait_s", [0.0, 2.0])
def test_only_a_leader_without_a_quorum_expects_a_paused_successor(extra_wait_s: float, is_backed: bool) -> None:
    role, mine, higher = election(), ballot(6), ballot(7, 2)
    role.pauses.extra_wait_s = extra_wait_s
    for _ in range(2):
        round_with(role, {N2: {"promise": mine if is_backed else higher}, N3: {"promise": higher}}, leading=mine)
    assert role.should_raise_ballot()
    assert role.may_have_paused_successor == ((extra_wait_s, is_backed) == (2.0, False))


def test_a_leader_does_not_outbid_a_voter_that_follows_a_higher_leader() -> None:
    """Pitfall 21: a leader does not raise its ballot over a voter that hears a leader at a higher ballot.

    Otherwise the two leaders would keep outbidding each other.
    """
    role = election()
    mine = ballot(6)
    for _ in range(9):
        round_with(role, {N2: {"promise": mine}, N3: {"promise": ballot(7, 3), "led": True}}, leading=mine)
    assert not role.should_raise_ballot()


def test_is_led_holds_while_the_promised_leader_was_recently_heard() -> None:
    """``is_led`` holds in the round in which the leader was heard and in the next. Promising another ballot ends it."""
    role = election()
    assert not role.is_led
    round_with(role, {})
    role.on_leader_heard(N2)
    assert role.is_led
    round_with(role, {})
    assert role.is_led
    round_with(role, {})
    assert not role.is_led
    role.on_leader_heard(N2)
    role.on_promised(ballot(9, 3), 0.0)
    assert not role.is_led


def test_losing_the_leader_connection_starts_a_heartbeat_round_immediately() -> None:
    """A closed connection to the leader starts a round immediately, which ends once the other peers have replied."""
    role = election()
    round_with(role, {N2: {"leading": True, "happy": True, "promise": ballot(1, 2)}, N3: {}})
    assert (role.leader, role.is_happy) == (N2, True)
    close_link(role, N2, 5.0)
    assert (role.round_at_s, role.is_happy) == (5.0, False)
    role.begin_round(BALLOT_ZERO, Slot(0), 5.0)
    assert not role.can_end_round_early
    role.on_reply(role._peers[N3], reply(role))
    assert role.can_end_round_early
    role.judge(ballot(1, 2), is_leading=False)
    assert wants_to_take_over(role, accepted=3)


def test_losing_a_follower_connection_does_not_make_the_leader_suspect() -> None:
    """Only a closed connection to the leader makes a node suspect the leader."""
    role = election()
    round_with(role, {N2: {"leading": True, "happy": True, "promise": ballot(1, 2)}, N3: {}})
    close_link(role, N3, 5.0)
    assert role.is_happy
    assert role.round_at_s < 5.0


def test_the_candidate_with_the_longest_log_campaigns_first() -> None:
    """Of two candidates that see each other the one with more accepted does not wait; the other does."""
    first, second = election(), election()
    for _ in range(3):
        round_with(first, {N3: {"accepted": 7}})
        round_with(second, {N3: {"accepted": 9}})
    first.consider(Slot(8), Slot(8), 0.0)
    second.consider(Slot(8), Slot(8), 0.0)
    assert first.take_over_at_s == 0.0
    assert second.take_over_at_s is not None
    assert 0.0 < second.take_over_at_s <= PaxosOptions().patience_max_s


def test_a_candidate_with_a_skewed_clock_defers_to_one_with_a_correct_clock() -> None:
    """A node with a skewed clock defers to a candidate with a correct clock, even if its own log is longer."""
    role = election()
    role.astray = frozenset({N1})
    for _ in range(3):
        round_with(role, {N3: {"accepted": 7}})
    role.consider(Slot(8), Slot(8), 0.0)
    assert role.take_over_at_s is not None
    assert 0.0 < role.take_over_at_s <= PaxosOptions().patience_max_s
    role.take_over_at_s = None
    role.astray = frozenset({N1, N3})
    role.consider(Slot(8), Slot(8), 0.0)
    assert role.take_over_at_s == 0.0


def test_a_slow_disk_voter_can_be_successor_unless_a_fast_disk_is_required() -> None:
    """A voter with a slow disk can be the successor, unless the caller asks for a fast one.

    A full leader transfers to any voter with free space. A leader with a stalled disk needs a voter with a fast one.
    """
    role = election()
    round_with(role, {N2: {"accepted": 3}, N3: {"accepted": 9}}, leading=ballot(1, 1))
    role._peers[N3].reply = replace(role._peers[N3].reply, is_slow=True)  # type: ignore[type-var]
    assert (role.best_successor(), role.best_successor(is_fast=True)) == (N3, N2)


def test_a_successor_with_a_correct_clock_is_preferred() -> None:
    """The leader prefers a successor with a correct clock. If there is none, it picks the longest log."""
    role = election()
    round_with(role, {N2: {"accepted": 3}, N3: {"accepted": 9}}, leading=ballot(1, 1))
    assert role.best_successor() == N3
    role.astray = frozenset({N3})
    assert role.best_successor() == N2
    role.astray = frozenset({N2, N3})
    assert role.best_successor() == N3


def test_a_node_that_is_far_behind_does_not_campaign() -> None:
    """P4: a node that is far behind does not campaign, because it could not lead until it had caught up."""
    role = election()
    for _ in range(3):
        round_with(role, {N3: {"chosen": 10_000}})
    assert not wants_to_take_over(role)


def test_a_node_does_not_campaign_right_after_promising_another_candidate() -> None:
    """A node that has just promised another candidate's ballot does not campaign against it."""
    role = election()
    for _ in range(3):
        round_with(role, {N3: {}})
    role.on_promised(ballot(5, 3), 0.0)
    assert not wants_to_take_over(role)
    assert role.highest_seen == ballot(5, 3)


def test_the_successor_is_the_eligible_voter_with_the_longest_log() -> None:
    """A leadership transfer skips nodes that do not vote, have a full disk or are disconnected."""
    role = election(FIVE)
    round_with(
        role,
        {
            N2: {"accepted": 9, "voting": False},
            N3: {"accepted": 8, "full": True},
            N4: {"accepted": 7},
            N5: {"accepted": 6},
        },
    )
    assert role.best_successor() == N4
    assert role.is_reachable(N5)
    close_link(role, N4, 0.0)
    assert role.best_successor() == N5


def test_a_heartbeat_reply_counts_in_the_round_in_which_it_arrives() -> None:
    """A round trip may be longer than a round. The leader counts as live as long as replies keep arriving."""
    leader, follower = election(), election()
    mine, late = ballot(6), 2
    for _ in range(late):
        for role in (leader, follower):
            role.begin_round(mine, Slot(0), role.round * 0.1)
    for _ in range(9):
        for role, says in ((leader, {}), (follower, {"leading": True, "happy": True})):
            role.begin_round(mine, Slot(0), role.round * 0.1)
            message = msgspec.structs.replace(reply(role, promise=mine, **says), round=role.round - late)  # type: ignore[arg-type]
            assert role.on_reply(role._peers[N2], message)
            role.judge(mine, is_leading=role is leader)
            assert role.is_happy
        assert leader.best_successor() == N2


def test_a_stale_heartbeat_reply_is_ignored() -> None:
    """A reply is ignored if its heartbeat is older than an election timeout or was never sent.

    It is also ignored if it is not newer than the last reply, or if the connection has closed.
    """
    role = election(options=PaxosOptions(election_rounds=3))
    answers = []
    for number in range(6):
        role.begin_round(BALLOT_ZERO, Slot(0), number * 0.1001)
        answers.append(reply(role))
    peer = role._peers[N2]
    assert not role.on_reply(peer, answers[2])
    assert role.on_reply(peer, answers[4])
    assert not role.on_reply(peer, answers[4])
    assert not role.on_reply(peer, answers[3])
    assert not role.on_reply(peer, msgspec.structs.replace(answers[5], round=99))
    peer.close_link()
    assert not role.on_reply(peer, answers[5])


def test_replies_to_heartbeats_from_before_a_leader_disconnect_are_ignored() -> None:
    """A reply to a heartbeat from before the leader's connection closed is ignored, because its view is outdated."""
    role = election()
    round_with(role, {N2: {"leading": True, "happy": True, "promise": ballot(1, 2)}})
    before = reply(role, happy=True)
    close_link(role, N2, 0.05)
    role.begin_round(BALLOT_ZERO, Slot(0), 0.05)
    assert not role.on_reply(role._peers[N3], before)
    assert not role.can_end_round_early
    assert role.on_reply(role._peers[N3], reply(role))
    assert role.can_end_round_early


def test_becoming_leader_clears_the_leader_hint() -> None:
    """Otherwise the node would redirect clients to itself after it has stepped down."""
    role = election()
    role.on_leader_heard(N2)
    role.on_leading()
    assert role.leader is None
    with pytest.raises(AssertionError):
        role.on_leader_heard(N1)


def test_a_paused_node_extends_its_round_once_to_read_pending_replies() -> None:
    """A node that was paused extends its round briefly, once, to read the replies waiting in its sockets."""
    role = election()
    role.begin_round(BALLOT_ZERO, Slot(0), 0.0)
    assert not role.extend_round_if_paused(0.11)
    assert role.extend_round_if_paused(0.7)
    assert 0.7 < role.round_at_s < 0.72
    assert not role.extend_round_if_paused(0.75)


# --- silence ---


def reported_silent(role: Election) -> list[tuple[NodeId, int]]:
    """End a round, and return the peers reported as silent, each with its number of silent rounds."""
    role._outbox.notices.clear()
    role.count_silence()
    return [(notice.facts["peer"], notice.facts["rounds"]) for notice in role._outbox.notices]


def test_a_peer_not_heard_for_a_whole_round_is_reported_silent() -> None:
    """Silent rounds are counted per peer. The round in which the peer was last heard does not count."""
    role = election()
    assert reported_silent(role) == []
    assert reported_silent(role) == [(N2, 1), (N3, 1)]
    role.failure_detector.on_asked(role._peers[N2], BALLOT_ZERO, role.round)
    assert reported_silent(role) == [(N3, 2)]
    assert reported_silent(role) == [(N2, 1), (N3, 3)]


def test_even_a_stale_reply_resets_the_silence_counter() -> None:
    """A reply that is too late for the election still proves that the connection works."""
    role = election()
    for _ in range(5):
        reported_silent(role)
    role.begin_round(BALLOT_ZERO, Slot(0), 100.0)
    late = msgspec.structs.replace(reply(role), round=-7)
    assert not role.on_reply(role._peers[N2], late)
    assert reported_silent(role) == [(N3, 5)]


def test_short_rounds_after_a_leader_disconnect_count_a_quarter_as_silence() -> None:
    """Otherwise the short rounds after a leader's death would make the other connections time out too early."""
    role = election()
    role.leader = N2
    close_link(role, N2, 0.0)
    counted = [reported_silent(role) for _ in range(12)]
    assert [len(one) for one in counted] == [0] * 7 + [1] * 5
    assert counted[-1] == [(N3, 2)]


def test_closing_a_connection_resets_the_silence_counter() -> None:
    """Closing a connection resets the peer's silence counter, and the peer is not reported as silent."""
    role = election()
    for _ in range(5):
        reported_silent(role)
    close_link(role, N2, 0.0)
    assert reported_silent(role) == [(N3, 5)]
    assert role._peers[N2].silent_quarters == 0


@pytest.mark.parametrize(
    ("answer", "is_witness", "campaigns"),
    [
        ({"chosen": 1}, False, False),
        ({"chosen": 0, "accepted": 1}, False, True),
        ({"chosen": 1, "voting": False}, False, True),
        ({"chosen": 1}, True, True),
    ],
)
def test_a_fetching_voter_gives_way_only_to_a_voter_that_is_ahead_and_may_lead(
    answer: dict[str, object], is_witness: bool, campaigns: bool
) -> None:
    """Otherwise a cluster whose voters all wait for a snapshot would have no candidate."""
    role = election()
    role._local_state.is_fetching, role._peers[N2].is_witness = True, is_witness
    round_with(role, {N2: answer, N3: {}})
    assert role.can_take_over(Slot(0)) == campaigns
    close_link(role, N2, 0.0)
    assert role.can_take_over(Slot(0))


@pytest.mark.parametrize("is_compacted", [False, True])
def test_a_voter_is_a_successor_once_it_is_no_longer_far_behind(is_compacted: bool) -> None:
    role, near = election(), 10
    role._local_state.chosen_through = Slot(near if is_compacted else near + PaxosOptions().accept_ahead_slots_max)
    role._local_state.compacted_through = Slot(near if is_compacted else 0)
    for chosen, successor in ((near - 1, None), (near, N2)):
        round_with(role, {N2: {"chosen": chosen}}, leading=ballot(1, 1))
        assert role.best_successor() == successor


def follower_of_a_leader_without_a_quorum() -> Election:
    """Return a follower whose timeout has grown, and whose leader has reported quorum loss for three rounds."""
    role = election()
    role.pauses.extra_wait_s = 2.0
    for is_happy in (True, False, False, False):
        round_with(role, {N2: {"leading": True, "happy": is_happy, "promise": ballot(1, 2)}, N3: {}})
    return role


def test_a_leader_that_reports_quorum_loss_gets_no_extra_wait() -> None:
    assert wants_to_take_over(follower_of_a_leader_without_a_quorum())


@pytest.mark.parametrize("still_leads", [False, True])
def test_an_unhappy_reply_restarts_the_extra_wait_only_if_its_sender_still_leads(still_leads: bool) -> None:
    role = election()
    role.pauses.extra_wait_s = 2.0
    for now_s, says in ((0.0, {"leading": True, "happy": True}), (2.0, {"leading": still_leads}), (3.0, None)):
        role.tick(now_s)
        role.begin_round(BALLOT_ZERO, Slot(0), now_s)
        if says is not None:
            role.on_reply(role._peers[N2], reply(role, promise=ballot(1, 2), **says))
        role.judge(ballot(1, 2), is_leading=False)
    assert role.is_happy == still_leads


def test_a_node_that_begins_the_extra_wait_withdraws_its_candidacy() -> None:
    role = follower_of_a_leader_without_a_quorum()
    assert wants_to_take_over(role)
    round_with(role, {N3: {}})
    role.check_invariants(is_leading=False)
