"""Membership changes: which are refused, proposed and adopted, and who votes meanwhile (M1 to M13)."""

from unittest.mock import ANY

import msgspec
import pytest

from replog.paxos.ballot import BALLOT_ZERO, ERA_ROUNDS, Ballot, NodeId, Slot, floor_of_era, parse_ballot
from replog.paxos.effects import NoChangeCode, NoticeKind
from replog.paxos.membership import Member, Membership, newest
from replog.paxos.messages import (
    Accept,
    Accepted,
    Confirm,
    Confirmed,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Nack,
    Prepare,
    Promise,
    Removed,
    TransferLeadership,
)
from replog.paxos.replica import Refusal, Replica
from replog.paxos.replication.promises import Promises
from replog.paxos.replication.proposer import Role
from replog.paxos.shared.outbox import Outbox
from replog.paxos.values import decode_value, encode_value
from tests.unit.paxos.build import N1, N2, N3, N4, N5, THREE, accept, acceptor, ballot, record, recovered, sent
from tests.unit.paxos.test_replica import ThreeReplicas, single_replica

NEXT = Membership(2, (N2, N3, N4), (), N5)
V2 = ERA_ROUNDS


def second_era(round_: int, node: int) -> Ballot:
    return Ballot(V2 + round_, NodeId(node))


class ClosedCluster(ThreeReplicas):
    """A ``ThreeReplicas`` that drops messages addressed to nodes outside it."""

    def deliver(self) -> None:
        while self.under_way:
            sender, target, message = self.under_way.popleft()
            if target in self.replicas and not {sender, target} & self.down:
                self.replicas[target].on_message(sender, message)
                self.take(target)

    def others(self, node: NodeId) -> list[NodeId]:
        return [other for other in self.replicas if other != node]


def cluster_with_leader() -> tuple[ClosedCluster, Replica]:
    """Return a cluster that has run for a second, and its leader."""
    trio = ClosedCluster()
    trio.run(1.0)
    return trio, trio.replicas[trio.leader()]


# --- ballots and values ---


def test_ballots_are_ordered_by_epoch_first() -> None:
    """M3: ballots are ordered by epoch first. A ballot of the first epoch is printed without a version prefix."""
    assert ballot(7, 2) < floor_of_era(1) < second_era(1, 1) < floor_of_era(2)
    assert (str(ballot(7, 2)), str(second_era(17, 1)), second_era(3, 1).era) == ("7.n2", "v2/17.n1", 1)
    assert floor_of_era(1).next_for(N3) == second_era(1, 3)
    for one in (ballot(7, 2), second_era(17, 1), floor_of_era(9), BALLOT_ZERO):
        assert parse_ballot(str(one)) == one
    for wrong in ("", "n1", "7", "v/7.n1", "v2/7", "x.n1"):
        with pytest.raises(ValueError, match="not a ballot"):
            parse_ballot(wrong)


def test_the_initial_membership_has_a_fixed_encoding() -> None:
    """The initial membership has a fixed encoding, so every release can read a log without membership changes."""
    assert encode_value(THREE) == b"\x94\x02\x01\x93\x01\x02\x03\x90"
    assert decode_value(encode_value(THREE)) == THREE
    assert decode_value(encode_value(NEXT)) == NEXT


def test_the_lowest_unused_id_must_be_above_every_members_id() -> None:
    """M8: the lowest unused id must be above every member's id."""
    assert (THREE.unused_from, NEXT.unused_from) == (N4, N5)
    with pytest.raises(ValueError, match="must be above the highest member"):
        Membership(2, (N1, N5), (), N4)


def test_memberships_are_ordered_by_version() -> None:
    assert (newest(THREE, None), newest(THREE, NEXT), newest(NEXT, THREE)) == (THREE, NEXT, NEXT)
    assert (NEXT.follows(THREE), THREE.follows(THREE), Membership(3, (N1,)).follows(THREE)) == (True, False, False)


# --- the acceptor ---


def test_a_removed_node_nacks_a_ballot_of_a_past_epoch() -> None:
    """M6: a removed node answers a past epoch's ballot with Nack, and does not vote in the current epoch."""
    turn = Outbox(N1)
    one = acceptor(turn, recovered(membership=NEXT))
    for message in (Prepare(ballot(9, 2), Slot(1)), accept(1, ballot(9, 2)), Confirm(ballot(9, 2), 1)):
        getattr(one, f"on_{type(message).__name__.lower()}")(N2, message)
    assert sent(turn) == [Nack(ballot(9, 2), floor_of_era(1))] * 3
    one.on_prepare(N2, Prepare(second_era(1, 2), Slot(1)))
    assert (len(turn.sends), turn.after_write) == (3, [])


def test_an_acceptor_ignores_a_ballot_of_an_unknown_epoch() -> None:
    """M6: an acceptor ignores a ballot of an epoch that it has not learned, because it does not know the voters."""
    turn = Outbox(N1)
    one = acceptor(turn)
    for message in (Prepare(second_era(1, 2), Slot(1)), accept(1, second_era(1, 2)), Confirm(second_era(1, 2), 1)):
        getattr(one, f"on_{type(message).__name__.lower()}")(N2, message)
    one.send_acks()
    assert (sent(turn), turn.after_write, turn.records, one.promise) == ([], [], [], ballot(0, 0))


def test_a_restart_derives_the_epochs_lowest_promise_from_the_membership() -> None:
    """M3: a restart derives the epoch's lowest promise from the membership, so that promise needs no write."""
    assert single_replica(recovered(membership=NEXT)).promise == floor_of_era(1)


# --- phase 1 ---


def reported(*records: tuple[int, Ballot, bytes]) -> Promises:
    promises = Promises()
    found = tuple(record(slot, at, value) for slot, at, value in records)
    promises.on_promise(N1, Promise(ballot(9), Slot(0), Slot(0), 0, 1, found))
    return promises


def test_no_value_is_adopted_above_an_adopted_membership_change() -> None:
    """M4: no value above a change that stands can have been chosen."""
    change = encode_value(NEXT)
    plan = reported((1, ballot(1), b"old"), (2, ballot(3), change), (3, ballot(2), b"above")).recovered_values(
        THREE, above=Slot(0)
    )
    assert ([one and one.value for one in plan.values], plan.change) == ([b"old", change], NEXT)


def test_a_change_below_a_value_of_a_higher_ballot_is_dropped() -> None:
    """M4: if the change had been chosen, the higher ballot would have proposed nothing above it.

    The higher ballot's value may be chosen, so the candidate keeps it and drops the change.
    """
    change = encode_value(NEXT)
    plan = reported((1, ballot(2), change), (2, ballot(3), b"may be chosen")).recovered_values(THREE, above=Slot(0))
    assert ([one and one.value for one in plan.values], plan.change) == ([None, b"may be chosen"], None)


def test_a_membership_with_the_current_version_does_not_end_the_epoch() -> None:
    """CAS: a barrier, or a change that lost a race, has the current version and does not end the epoch."""
    plan = reported((1, ballot(1), encode_value(THREE)), (2, ballot(1), b"x")).recovered_values(THREE, above=Slot(0))
    assert (len(plan.values), plan.change) == (2, None)
    plan = reported((1, ballot(1), encode_value(NEXT)), (2, ballot(1), b"x")).recovered_values(NEXT, above=Slot(0))
    assert (len(plan.values), plan.change) == (2, None)


# --- what is refused ---


def test_each_invalid_change_is_refused_with_a_specific_reason() -> None:
    """M10: the leader refuses an invalid change with a specific reason before it proposes anything."""
    trio, leader = cluster_with_leader()
    follower = next(replica for replica in trio.replicas.values() if replica is not leader)
    voters = THREE.voters

    def reason(*sets: tuple[NodeId, ...], if_version: int | None = None) -> str:
        refusal = leader.change_members(*sets, if_version=if_version)
        assert refusal is not None
        return refusal.reason

    refusal = follower.change_members(voters)
    assert refusal is not None
    assert "is not the leader" in refusal.reason
    assert "has version 1, not 2" in reason(voters, if_version=2)
    assert "at least one voter" in reason(())
    assert "both a voter and a learner" in reason(voters, (N3,))
    assert "must join as a learner first" in reason((*voters, N4))
    assert "already" in reason(voters)
    assert leader.change_members(voters, (N5,)) is None
    assert "another membership change is in progress" in reason(voters[:2])
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert (leader.membership.version, leader.membership.next_node) == (2, 6)
    assert "can't be used again" in reason(voters, (N4,))
    assert "has not caught up" in reason((*voters, N5))


def test_a_change_records_addresses_and_incarnations() -> None:
    """A membership change records addresses and incarnations. An address can change, but an incarnation cannot (M7)."""
    trio, leader = cluster_with_leader()
    assert leader.change_members(THREE.voters, (N4,), None, [Member(N1, "a:1"), Member(N4, "b:2", b"first")]) is None
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert (leader.membership.version, leader.membership.voters) == (2, THREE.voters)
    assert leader.membership.described == (Member(N1, "a:1"), Member(N4, "b:2", b"first"))

    def reason(*described: Member) -> str:
        refusal = leader.change_members(THREE.voters, (N4,), None, described)
        assert refusal is not None
        return refusal.reason

    assert "already" in reason()
    assert "a:1 would be the address of two members" in reason(Member(N3, "a:1"))
    assert "n4 already has another data directory" in reason(Member(N4, "", b"second"))
    assert "n2 is or would be a voter, so its incarnation cannot be set" in reason(Member(N2, "", b"mistaken"))
    assert leader.change_members(THREE.voters, (N4,), None, [Member(N4, "c:3")]) is None
    trio.run(1.0)
    assert trio.replicas[trio.leader()].membership.described_as(N4) == Member(N4, "c:3", b"first")


def test_a_learner_that_abstains_is_not_promoted() -> None:
    """M10: an abstaining node would never vote. As the only voter, it would stop the cluster permanently."""
    trio, leader = cluster_with_leader()
    first, second = trio.others(leader.node)
    assert leader.change_members((leader.node, first), (second,)) is None
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    reply = leader._peers[second].reply
    assert reply is not None
    leader._peers[second].reply = msgspec.structs.replace(reply, is_abstaining=True)
    refusal = leader.change_members(THREE.voters)
    assert refusal is not None
    assert "abstains" in refusal.reason
    leader._peers[second].reply = reply
    assert leader.change_members(THREE.voters) is None


def test_a_learner_that_needs_a_snapshot_is_not_promoted() -> None:
    """M8: a learner that is behind the leader's compaction point is not promoted, even if it lags by few slots.

    It would need a snapshot before it could learn the change.
    """
    trio, leader = cluster_with_leader()
    first, second = trio.others(leader.node)
    assert leader.change_members((leader.node, first), (second,)) is None
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    reply = leader._peers[second].reply
    assert reply is not None
    begins = leader._local_state.compacted_through = reply.chosen_through
    leader._peers[second].reply = msgspec.structs.replace(reply, applied_through=Slot(begins - 1))
    refusal = leader.change_members(THREE.voters)
    assert refusal is not None
    assert (refusal.code, refusal.may_pass) == (NoChangeCode.BEHIND, True)
    leader._peers[second].reply = msgspec.structs.replace(reply, applied_through=begins)
    assert leader.change_members(THREE.voters) is None


def test_a_change_needs_a_reachable_quorum_of_the_new_voters() -> None:
    """M10: the leader refuses a change unless heartbeat replies show a reachable quorum of the new voters."""
    trio, leader = cluster_with_leader()
    first, _second = trio.others(leader.node)
    trio.down.add(first)
    trio.run(0.4)
    assert leader.is_leading
    refusal = leader.change_members((first, leader.node))
    assert refusal is not None
    assert "a quorum needs" in refusal.reason


def test_a_voter_that_is_far_behind_does_not_count_towards_the_new_quorum() -> None:
    """M10: a voter that is far behind accepts nothing until it catches up, so the new voters could choose nothing."""
    trio, leader = cluster_with_leader()
    first, _second = trio.others(leader.node)
    reply = leader._peers[first].reply
    assert reply is not None
    leader._local_state.on_chosen(Slot(leader.chosen_through + leader.options.accept_ahead_slots_max + 1))
    leader._proposer.inflight.next_slot = Slot(leader.chosen_through + 1)
    refusal = leader.change_members((first, leader.node))
    assert refusal is not None
    assert "a quorum needs" in refusal.reason


# --- the stop sign ---


def test_submissions_queue_during_a_change_and_are_proposed_after_it() -> None:
    """M1, M5: submissions queue while a change is open. The leader proposes them in the new epoch's first ballot."""
    trio, leader = cluster_with_leader()
    first, second = trio.others(leader.node)
    assert leader.change_members((leader.node, second)) is None
    assert leader.submit(b"queued") is None
    effects = leader.take_effects()
    proposed = [outbound.message for outbound in effects.send if isinstance(outbound.message, Accept)]
    assert {decode_value(one.value) for one in proposed} == {
        Membership(2, tuple(sorted((leader.node, second))), (), N4)
    }
    trio.under_way.extend((leader.node, outbound.target, outbound.message) for outbound in effects.send)
    leader.on_written(effects.ticket)
    trio.take(leader.node)
    trio.deliver()
    trio.run(0.5)
    assert (leader.is_leading, leader.membership.version, leader.promise) == (True, 2, second_era(1, leader.node))
    values = [one.value for one in trio.released[second]]
    assert any(b"queued" in value for value in values), values
    assert (NodeId(leader.node), NoticeKind.STEPPED_DOWN) not in trio.notices
    assert not trio.replicas[first].status().is_voting


def test_a_held_batch_sets_no_expired_deadline_during_a_change() -> None:
    """A held batch sets no expired deadline during a change.

    Otherwise the leader would busy-loop until it is re-elected.
    """
    _trio, leader = cluster_with_leader()
    first, second = (node for node in THREE.voters if node != leader.node)
    leader._waiting.held_until_s = leader._now_s - 1.0
    assert leader.submit(b"held") is None
    assert leader.change_members((leader.node, second), (first,)) is None
    assert leader.take_effects().deadline_s > leader._now_s


def stopped(*, stays: bool) -> tuple[ClosedCluster, Replica, list[NodeId]]:
    """Return a cluster whose leader has a pending read, and a change that the followers' votes have chosen.

    The leader's own write is not durable yet, so it has not released the change.
    """
    trio, leader = cluster_with_leader()
    first, second = trio.others(leader.node)
    assert leader.read(7) is None
    assert leader.change_members((leader.node, second) if stays else (first, second)) is None
    effects = leader.take_effects()
    slot = next(outbound.message.slot for outbound in effects.send if isinstance(outbound.message, Accept))
    for other in (first, second):
        leader.on_message(other, Accepted(leader.promise, slot, slot))
    return trio, leader, [first, second]


def test_the_leader_refuses_reads_once_its_change_is_chosen() -> None:
    """M5, M13: the leader refuses all reads once its change is chosen, because the new voters may continue."""
    _trio, leader, others = stopped(stays=True)
    assert (leader.is_leading, leader.read(8)) == (True, Refusal.NOT_LEADER)
    for other in others:
        leader.on_message(other, Confirmed(leader.promise, 1))
    effects = leader.take_effects()
    assert (effects.reads, effects.reads_refused) == ([], [7])


def test_a_leader_that_adopted_a_change_confirms_no_reads() -> None:
    """M13: the new voters may already have continued without the old voters knowing."""
    replica = single_replica(recovered(promise=ballot(1, 2), accepted=(record(1, ballot(1, 2), encode_value(NEXT)),)))
    replica.on_message(N2, TransferLeadership(replica.promise))
    replica.on_written(replica.take_effects().ticket)
    replica.on_message(N2, Promise(replica.promise, Slot(0), Slot(0), 0, 1, ()))
    assert (replica.is_leading, replica.read(1)) == (True, None)
    effects = replica.take_effects()
    assert not [one for one in effects.send if isinstance(one.message, Confirm)]
    replica.on_written(effects.ticket)
    replica.on_message(N2, Accepted(replica.promise, Slot(1), Slot(1)))
    assert replica.take_effects().reads_refused == [1]


def test_a_leader_that_learns_another_leaders_change_steps_down() -> None:
    """M2: a leader that learns another leader's change steps down and does not campaign."""
    _trio, leader = cluster_with_leader()
    first, second = (node for node in THREE.voters if node != leader.node)
    slot = Slot(leader.chosen_through + 1)
    value = encode_value(Membership(2, tuple(sorted((leader.node, first))), (), N4))
    assert leader.submit(b"waits") is None
    leader.on_message(second, Heartbeat(99, ballot(0, 0), slot))
    leader.on_message(second, Learn(slot, (record(slot, ballot(5, second), value),)))
    effects = leader.take_effects()
    leader.on_written(effects.ticket)
    after = leader.take_effects()
    kinds = [notice.kind for notice in after.notices]
    assert (leader.membership.version, leader.role) == (2, Role.FOLLOWING)
    assert NoticeKind.STEPPED_DOWN in kinds
    assert NoticeKind.BECAME_CANDIDATE not in kinds


def test_an_early_prepare_is_answered_once_its_epoch_is_learned() -> None:
    """M6: a node answers an early Prepare as soon as it learns that epoch, and promises nothing before.

    The candidate would give up before it resent the Prepare.
    """
    replica = single_replica(recovered())
    at_s = second_era(1, 2)
    replica.on_message(N2, Prepare(at_s, Slot(2)))
    effects = replica.take_effects()
    assert ([o.message for o in effects.send if o.target == N2], replica.promise) == (
        [LearnRequest(Slot(1), Slot(1), ANY)],
        ballot(0, 0),
    )
    change = encode_value(Membership(2, (N1, N2), (), N4))
    replica.on_message(N2, Learn(Slot(1), (record(1, ballot(1, 2), change),)))
    replica.on_written(replica.take_effects().ticket)
    effects = replica.take_effects()
    assert (replica.promise, effects.write and effects.write.promise) == (at_s, at_s)
    assert [o.message.ballot for o in effects.send_after_write if isinstance(o.message, Promise)] == [at_s]


# --- non-members ---


def test_a_node_catches_up_from_a_non_member_of_a_later_epoch() -> None:
    """M6: a node catches up from a non-member of a later epoch, so it can return after all its peers were replaced."""
    replica = single_replica(recovered())
    replica.on_message(N5, Heartbeat(1, second_era(1, 5), Slot(1)))
    assert [o.message for o in replica.take_effects().send if o.target == N5] == [LearnRequest(Slot(1), Slot(1), ANY)]
    replica.on_message(N5, Learn(Slot(1), (record(1, ballot(1, 2), encode_value(Membership(2, (N1, N4, N5)))),)))
    replica.on_written(replica.take_effects().ticket)
    assert replica.membership.voters == (N1, N4, N5)
    replica.check_invariants()


def test_a_node_requests_missing_slots_from_a_non_member_candidate() -> None:
    """M6: the candidate may need this node for its quorum, and so cannot lead until this node has caught up."""
    replica = single_replica(recovered())
    replica.on_message(N5, Prepare(second_era(1, 5), Slot(2)))
    assert [o.message for o in replica.take_effects().send if o.target == N5] == [LearnRequest(Slot(1), Slot(1), ANY)]


def test_a_non_member_of_the_same_epoch_is_ignored() -> None:
    """Before the first membership change, a node ignores a non-member of the same epoch."""
    replica = single_replica(recovered())
    replica.take_effects()
    for message in (
        Heartbeat(1, ballot(0, 0), Slot(9)),
        Prepare(ballot(9, 5), Slot(1)),
        LearnRequest(Slot(1), Slot(1)),
        Learn(Slot(1), (record(1, ballot(1, 5)),)),
    ):
        replica.on_message(N5, message)
    effects = replica.take_effects()
    assert (effects.send, effects.write, effects.slot_reads, replica.status().goal) == ([], None, [], 0)


def test_a_removed_node_gets_heartbeat_replies_but_its_ballots_are_nacked() -> None:
    """M6, M7: a removed node gets heartbeat replies, which carry the log position. Its ballots get a Nack."""
    replica = single_replica(recovered(membership=Membership(2, (N1, N3, N4), (), N5)))
    replica.take_effects()
    replica.on_message(N2, Heartbeat(3, ballot(0, 0), Slot(0)))
    replica.on_message(N2, Prepare(ballot(9, 2), Slot(1)))
    replica.on_message(N2, Promise(second_era(1, 1), Slot(0), Slot(0), 0, 1, ()))
    to_it = [outbound.message for outbound in replica.take_effects().send if outbound.target == N2]
    assert [type(message) for message in to_it] == [HeartbeatReply, Nack]


def is_told_removed(trio: ClosedCluster, leader: Replica, node: NodeId) -> bool:
    """Return whether the leader answers a heartbeat from ``node`` with ``Removed``."""
    trio.under_way.clear()
    leader.on_message(node, Heartbeat(1, BALLOT_ZERO, Slot(0)))
    return Removed() in [outbound.message for outbound in leader.take_effects().send if outbound.target == node]


def test_removed_is_sent_only_after_a_quorum_has_voted_in_the_new_epoch() -> None:
    """M9: the leader sends ``Removed`` only after a quorum has voted in the new epoch.

    Such a vote proves that the voter has stored the change. Until then, the removed node may be the only one that knows
    of it. An id that was never used gets no ``Removed``.
    """
    trio, leader = cluster_with_leader()
    first, second = trio.others(leader.node)
    assert leader.change_members((leader.node, first)) is None
    trio.down.add(first)
    trio.run(0.05)
    assert (leader.membership.version, is_told_removed(trio, leader, second)) == (2, False)
    trio.down.clear()
    trio.run(1.0)
    leader = trio.replicas[trio.leader()]
    assert leader.status().is_settled
    assert is_told_removed(trio, leader, second)
    assert not is_told_removed(trio, leader, N5)


def test_a_node_stops_only_when_its_own_log_confirms_its_removal() -> None:
    """M7: a ``Removed`` message alone, which may be a mistake, does not stop a member."""
    for membership, is_ending in ((THREE, False), (Membership(2, (N2, N3), (), N4), True)):
        replica = single_replica(recovered(membership=membership))
        replica.take_effects()
        for _ in range(2):
            replica.on_message(N2, Removed())
        kinds = {notice.kind for notice in replica.take_effects().notices}
        assert (NoticeKind.REMOVED in kinds) is is_ending
