"""Witnesses (W1, W2): which nodes may be one, which slots it retains, and where it resumes."""

import msgspec
import pytest

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot
from replog.paxos.catch_up.witness_retention import floor_for, spared_through
from replog.paxos.effects import NoChange, NoChangeCode
from replog.paxos.membership import Member, Membership
from replog.paxos.messages import HeartbeatReply
from replog.paxos.options import PaxosOptions
from replog.paxos.reconfiguration.preflight import Preflight
from replog.paxos.replication.batcher import Batcher
from replog.paxos.replication.proposer import Proposer
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers
from tests.unit.paxos.build import N1, N2, N3, N4, N5, checksum, local_state, recovered

from .test_change import ClosedCluster, cluster_with_leader

WITNESSED = Membership(1, (N1, N2, N3), described=(Member(N3, is_witness=True),))
LEARNING = Membership(2, (N1, N2), (N3,), N4, (Member(N3, is_witness=True),))


def known(
    node: NodeId, *, own: int, floor: int = 0, membership: Membership = WITNESSED, **held: int
) -> tuple[LocalState, Peers]:
    """Return the local state and peers of a node at slot ``own``. ``held`` has each peer's last reported slot."""
    begun = recovered(membership=membership, chosen_through=own, compacted_through=floor)
    peers = Peers(node, membership)
    for name, through in held.items():
        at = Slot(through)
        reply = HeartbeatReply(1, BALLOT_ZERO, False, True, True, at, at, at, Slot(0))
        peers[NodeId(int(name.removeprefix("n")))].hear(reply, 1, asked_at_s=0.0)
    return local_state(begun, node=node), peers


def membership_checks(local_state: LocalState, peers: Peers, *, barrier: int) -> Preflight:
    """Return the membership checks of a leader whose barrier is in slot ``barrier``."""
    options, outbox = PaxosOptions(), Outbox(N1)
    proposer = Proposer(options, outbox, local_state, peers, Batcher(options), checksum)
    proposer.barrier_slot = Slot(barrier)
    return Preflight(options, local_state, peers, proposer, None)  # type: ignore[arg-type]  # the election is not asked


def test_a_witness_keeps_the_slots_that_any_full_voter_lacks() -> None:
    """W1: a witness keeps the slots that any full voter lacks. It keeps all slots if it has not heard from one."""
    assert spared_through(*known(N3, own=90, n1=95, n2=40)) == 40
    assert spared_through(*known(N3, own=90, n1=95)) == 0
    assert spared_through(*known(N3, own=90, n1=95, n2=94)) == 90


def test_compaction_waits_for_all_full_voters_or_all_witnesses() -> None:
    """W2: a full replica may compact a slot once all full voters have it, or all witnesses do."""
    assert spared_through(*known(N1, own=90, n2=40, n3=60)) == 60
    assert spared_through(*known(N1, own=90, n2=70, n3=60)) == 70
    assert spared_through(*known(N1, own=90, n2=40)) == 40


def test_without_witnesses_no_peer_holds_back_compaction() -> None:
    """Without witnesses, no peer holds back compaction, because a lagging node can fetch a snapshot."""
    assert spared_through(*known(N1, own=90, membership=Membership(1, (N1, N2, N3)))) == 90


def test_a_non_voting_witness_also_holds_back_compaction() -> None:
    """W2 covers a non-voting witness too.

    Otherwise it could be promoted while behind the compaction point, and skip slots that n2 lacks in order to resume.
    """
    assert spared_through(*known(N1, own=90, membership=LEARNING, n2=40, n3=70)) == 70
    assert spared_through(*known(N1, own=90, membership=LEARNING, n2=90, n3=70)) == 90


def test_a_witness_is_promoted_only_after_it_reaches_the_leaders_barrier() -> None:
    """A witness is promoted only after it reaches the leader's barrier.

    The barrier follows the change that added the witness, so the witness is then past the slots compacted before it
    joined.
    """
    begun, peers = known(N1, own=90, floor=80, membership=LEARNING, n2=40, n3=70)
    preflight = membership_checks(begun, peers, barrier=85)
    found = preflight._check_retention(frozenset({N1, N2, N3}), LEARNING.described)
    assert found is not None
    assert (found.code, found.may_pass, found.reason) == (NoChangeCode.BEHIND, True, "n3 has not caught up yet")
    begun, peers = known(N1, own=90, floor=80, membership=LEARNING, n2=40, n3=85)
    assert (
        membership_checks(begun, peers, barrier=85)._check_retention(frozenset({N1, N2, N3}), LEARNING.described)
        is None
    )


def test_a_witness_resumes_at_a_compaction_point_all_full_voters_have_passed() -> None:
    """By W2, a node's own compaction proves that all full voters have the slots. A snapshot install does not."""
    assert floor_for(*known(N1, own=90, floor=50, n3=20), N3, Slot(0)) == 50
    assert floor_for(*known(N1, own=90, floor=50, n3=20), N3, Slot(50)) == 0
    assert floor_for(*known(N1, own=90, floor=50, n2=50, n3=20), N3, Slot(50)) == 50
    assert floor_for(*known(N1, own=90, floor=50, n3=60), N3, Slot(0)) == 0, "it had that, and has lost it"
    assert floor_for(*known(N1, own=90, floor=50), N3, Slot(0)) == 0, "nobody knows what it has"


def test_a_non_voting_witness_may_skip_to_the_newest_slot() -> None:
    assert floor_for(*known(N1, own=90, membership=LEARNING), N3, Slot(0)) == 90


def test_a_removed_witness_stops_compacting() -> None:
    """M9: a removed witness stops compacting, because a lagging full voter may still need its log."""
    replaced = Membership(2, (N1, N2, N4), (), N5, (Member(N4, is_witness=True),))
    assert spared_through(*known(N3, own=90, membership=replaced, n1=90, n2=40, n4=90)) == 0


def test_a_witness_without_slots_that_a_full_voter_lacks_is_not_promoted() -> None:
    """n2 is down. If n4 replaced the witness n3, the slots that n2 lacks would survive only in n1's state."""
    described = (Member(N3, is_witness=True), Member(N4, is_witness=True))
    learning = Membership(2, (N1, N2, N3), (N4,), N5, described)
    begun, peers = known(N1, own=90, membership=learning, n2=40, n3=90, n4=90)
    preflight = membership_checks(begun, peers, barrier=80)
    peers[N4].compacted_through = Slot(80)
    found = preflight._check_retention(frozenset({N1, N2, N4}), described)
    assert found is not None
    assert (found.code, found.may_pass, "n2 is missing" in found.reason) == (NoChangeCode.BEHIND, True, True)
    assert preflight._check_retention(frozenset({N1, N2, N3}), described) is None, "it kept what n2 lacks"
    peers[N4].compacted_through = Slot(40)
    assert preflight._check_retention(frozenset({N1, N2, N4}), described) is None


# --- which nodes may be witnesses ---


def refusal(
    trio: ClosedCluster, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...], *witnesses: NodeId
) -> NoChange:
    leader = trio.replicas[trio.leader()]
    found = leader.change_members(voters, learners, None, [Member(node, is_witness=True) for node in witnesses])
    assert found is not None
    return found


def test_a_full_replica_cannot_become_a_witness() -> None:
    """A full replica cannot become a witness, because other nodes may rely on its copy of the state."""
    trio, leader = cluster_with_leader()
    assert refusal(trio, leader.membership.voters, (N4,), N2).code is NoChangeCode.KEEPS_STATE


def test_a_majority_of_the_voters_must_be_full_replicas() -> None:
    """Otherwise a quorum could have only one copy of the state."""
    trio, leader = cluster_with_leader()
    voters = leader.membership.voters
    assert leader.change_members(voters, (N4, N5), None, [Member(node, is_witness=True) for node in (N4, N5)]) is None
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert leader.membership.witnesses == (N4, N5)
    for few in ((N1, N4), (N1, N2, N4, N5), (N4,)):
        found = refusal(trio, few, ())
        assert (found.code, "must be full replicas" in found.reason) == (NoChangeCode.FEW_STATES, True)
    assert refusal(trio, (N1, N2, N4), ()).code is NoChangeCode.BEHIND


def test_a_witness_stays_a_witness_after_an_address_change() -> None:
    """A later change of a witness's address does not make it a full replica."""
    trio, leader = cluster_with_leader()
    voters = leader.membership.voters
    assert leader.change_members(voters, (N4,), None, [Member(N4, "a:1", is_witness=True)]) is None
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert leader.change_members(voters, (N4,), None, [Member(N4, "b:1")]) is None
    trio.run(1.0)
    assert trio.replicas[trio.leader()].membership.described_as(N4) == Member(N4, "b:1", b"", True)


def test_a_membership_whose_voters_are_all_witnesses_is_invalid() -> None:
    """A membership whose voters are all witnesses is invalid, because no node could lead."""
    with pytest.raises(ValueError, match="keeps the state"):
        Membership(1, (N1,), described=(Member(N1, is_witness=True),))


def test_a_member_record_without_is_witness_decodes_as_a_full_replica() -> None:
    """A member record without the ``is_witness`` field decodes as a full replica."""
    stored = msgspec.msgpack.encode([1, "a:1", b"x"])
    assert msgspec.msgpack.decode(stored, type=Member) == Member(N1, "a:1", b"x")


# --- leadership and removal ---


def test_a_removed_node_is_needed_until_every_full_voter_stores_the_change() -> None:
    """M9: with a witness, a removed node is needed until every full voter has stored the membership.

    A quorum of the leader and the witness is not enough, because the removed node may hold slots that n2 lacks.
    """
    trio = ClosedCluster(dict.fromkeys(WITNESSED.voters, recovered(membership=WITNESSED)))
    trio.down.add(N2)
    trio.run(2.0)
    leader = trio.replicas[N1]
    assert (leader.is_leading, leader.status().is_settled) == (True, False)
    assert leader.floor_for(N4, Slot(0)) == BEFORE_LOG
    trio.down.clear()
    trio.run(1.0)
    assert (leader.is_leading, leader.status().is_settled) == (True, True)
    assert leader.floor_for(N4, Slot(0)) == leader.local_state.chosen_through


def test_a_settled_membership_stays_settled_under_the_next_leader() -> None:
    """Once all full voters have stored a change, the next leader knows that too, even if one of them is down."""
    trio = ClosedCluster(dict.fromkeys(WITNESSED.voters, recovered(membership=WITNESSED)))
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert leader.change_members(WITNESSED.voters, (N4,)) is None
    trio.run(1.0)
    first = trio.leader()
    assert trio.replicas[first].status().is_settled
    trio.down.add(first)
    trio.run(2.0)
    assert trio.replicas[trio.leader()].status().is_settled


def test_a_witness_never_leads() -> None:
    """A witness has no state to serve requests from, so it neither wins an election nor accepts a transfer."""
    trio = ClosedCluster(dict.fromkeys(WITNESSED.voters, recovered(membership=WITNESSED)))
    trio.down.add(N1)
    trio.run(2.0)
    assert trio.leader() == N2
    assert trio.replicas[N2].transfer_leadership(N3) is not None
