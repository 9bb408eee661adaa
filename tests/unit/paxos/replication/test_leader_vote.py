"""A follower counts the leader's announced vote with its own (P12)."""

from __future__ import annotations

import random

import pytest

from replog.paxos.ballot import BEFORE_LOG, Ballot, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import Progress
from replog.paxos.options import PaxosOptions
from replog.paxos.replica import Replica
from tests.unit.paxos.build import FIVE, N1, N2, THREE, accept, ballot, checksum, recovered
from tests.unit.paxos.test_replica import ThreeReplicas


@pytest.mark.parametrize(
    ("membership", "announced_at", "chosen_through"),
    [(THREE, ballot(2), 1), (FIVE, ballot(2), 0), (THREE, ballot(1), 0), (THREE, ballot(3), 0)],
)
def test_two_votes_choose_a_slot_only_at_one_ballot_and_as_a_quorum(
    membership: Membership, announced_at: Ballot, chosen_through: int
) -> None:
    start = recovered(membership=membership)
    follower = Replica(
        node=N2, options=PaxosOptions(), recovered=start, random=random.Random(0), checksum=checksum, now_s=0, time_ms=0
    )
    follower.on_message(N1, accept(1, ballot(2)))
    ticket = follower.take_effects().ticket
    follower.on_message(N1, Progress(announced_at, BEFORE_LOG, Slot(1)))
    assert follower.chosen_through == 0  # its own vote is not durable yet
    follower.on_written(ticket)
    assert follower.chosen_through == chosen_through


def proposing(*, is_stalled: bool) -> tuple[ThreeReplicas, Replica]:
    """Return a cluster whose leader has proposed a command, and has heard no vote for it."""
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    if is_stalled:
        trio.stalled.add(leader.node)
    leader.submit(b"command")
    trio.take(leader.node)
    return trio, leader


@pytest.mark.parametrize("is_stalled", [False, True])
def test_a_leader_announces_only_a_durable_vote(is_stalled: bool) -> None:
    _, leader = proposing(is_stalled=is_stalled)
    assert leader.announce_vote() == leader.chosen_through + (not is_stalled)


def test_a_read_includes_a_slot_that_a_follower_may_have_applied_first() -> None:
    trio, leader = proposing(is_stalled=False)
    voted_through = leader.announce_vote()
    trio.under_way.clear()
    leader.read(1)
    trio.take(leader.node)
    trio.deliver()
    assert leader.chosen_through < voted_through
    assert [ready.slot for _, effects in trio.effects for ready in effects.reads] == [voted_through]


def test_a_leader_announces_no_vote_for_a_change_of_members() -> None:
    trio = ThreeReplicas()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    other = next(node for node in THREE.voters if node != leader.node)
    assert leader.change_members([leader.node, other]) is None
    trio.take(leader.node)
    assert leader.accepted_through > leader.chosen_through
    assert leader.announce_vote() == BEFORE_LOG
