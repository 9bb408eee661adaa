"""The checks that a membership change must pass before the leader proposes it (M10).

The checks use the members' latest heartbeat replies and send no messages, so a change that passes can still fail. They
protect liveness and, in a cluster with witnesses, ensure that a remaining member keeps every slot
(``catch_up.witness_retention``).
"""

from typing import Final

from replog.paxos.ballot import NodeId, node_list, node_name
from replog.paxos.effects import NoChange
from replog.paxos.effects import NoChangeCode as Code
from replog.paxos.leader.election import Election
from replog.paxos.membership import Member
from replog.paxos.messages import HeartbeatReply
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.proposer import Proposer
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.peers import Peers

NODES_AHEAD_MAX: Final = 1000
"""The most node ids that a change may skip. Skipped ids are used up, and the ids must never run out."""


class Preflight:
    """Validates a requested membership change on the leader."""

    def __init__(
        self, options: PaxosOptions, local_state: LocalState, peers: Peers, proposer: Proposer, election: Election
    ) -> None:
        self._options = options
        self._local_state = local_state
        self._peers = peers
        self._proposer = proposer
        self._election = election

    def refusal(
        self,
        voters: frozenset[NodeId],
        learners: frozenset[NodeId],
        described: tuple[Member, ...],
        if_version: int | None,
    ) -> NoChange | None:
        """Return the first reason to refuse this membership, or None if it may be proposed."""
        return (
            self._check_leader(if_version)
            or self._check_ids(voters, learners)
            or self._check_witnesses(voters, described)
            or self._check_member_info(voters, described)
            or self._check_pending_change(voters, learners, described)
            or self._check_quorum(voters)
            or self._check_retention(voters, described)
        )

    def _check_leader(self, if_version: int | None) -> NoChange | None:
        """Refuse if this node is not the leader, or if the membership does not have the expected version."""
        current = self._local_state.membership
        if not self._proposer.is_leading:
            return NoChange(Code.NOT_LEADER, f"{node_name(self._local_state.node)} is not the leader", may_pass=True)
        if if_version is not None and if_version != current.version:
            reason = f"the membership has version {current.version}, not {if_version}"
            return NoChange(Code.OTHER_VERSION, reason)
        return None

    def _check_ids(self, voters: frozenset[NodeId], learners: frozenset[NodeId]) -> NoChange | None:
        """Refuse a change with no voters, a node in two roles, a reused id, or a voter that was not a learner first."""
        current = self._local_state.membership
        if not voters:
            return NoChange(Code.NO_VOTERS, "a cluster needs at least one voter")
        if voters & learners:
            return NoChange(Code.TWO_ROLES, f"{node_list(voters & learners)} can't be both a voter and a learner")
        used = [one for one in (voters | learners).difference(current.members) if one < current.unused_from]
        if used:
            reason = f"{node_list(used)} can't be used again: ids from {node_name(current.unused_from)} on are free"
            return NoChange(Code.ID_USED, reason)
        if max(voters | learners) >= current.unused_from + NODES_AHEAD_MAX:
            reason = f"node ids must be assigned in sequence; the next unused id is {node_name(current.unused_from)}"
            return NoChange(Code.ID_USED, reason)
        non_members = voters.difference(current.members)
        if non_members:
            return NoChange(Code.NO_LEARNER, f"{node_list(non_members)} must join as a learner first")
        return None

    def _check_witnesses(self, voters: frozenset[NodeId], described: tuple[Member, ...]) -> NoChange | None:
        """Refuse a change that misuses witnesses, the members that store the log but no state.

        A full replica must not become a witness, and more than half of the voters must be full replicas.
        """
        current = self._local_state.membership
        witnesses = {member.node for member in described if member.is_witness}
        turned = witnesses.intersection(current.members).difference(current.witnesses)
        if turned:
            return NoChange(Code.KEEPS_STATE, f"{node_list(turned)} is a full replica and cannot become a witness")
        voting = voters & witnesses
        if voting and len(voting) >= len(voters - witnesses):
            reason = f"of {len(voters)} voters {len(voting)} would be witnesses ({node_list(voting)})"
            return NoChange(Code.FEW_STATES, f"{reason}; more than half must be full replicas")
        return None

    def _check_member_info(self, voters: frozenset[NodeId], described: tuple[Member, ...]) -> NoChange | None:
        """Refuse a change whose member addresses or data directory ids are unsafe.

        Two members must not share an address. The address of an unreachable member may be reused, though, because its
        replacement may run on the same machine.

        A member's data directory id must not change (M7), and must not be set for the first time on a voter. A wrong id
        disables a voter permanently, and several would destroy the quorum needed to fix them.
        """
        current = self._local_state.membership
        for member in described:
            there = [one for one in described if one.address == member.address and not self._is_away(one.node)]
            if member.address and len(there) > 1:
                return NoChange(Code.ADDRESS_TAKEN, f"{member.address} would be the address of two members")
            known = current.described_as(member.node).incarnation
            if known and member.incarnation != known:
                return NoChange(Code.OTHER_INCARNATION, f"{node_name(member.node)} already has another data directory")
            if member.incarnation != known and (member.node in voters or current.is_voter(member.node)):
                reason = f"{node_name(member.node)} is or would be a voter, so its incarnation cannot be set"
                return NoChange(Code.OTHER_INCARNATION, reason)
        return None

    def _is_away(self, node: NodeId) -> bool:
        """Return whether ``node`` is a member from which there is no heartbeat reply."""
        return node in self._peers and self._peers[node].reply is None

    def _check_pending_change(
        self, voters: frozenset[NodeId], learners: frozenset[NodeId], described: tuple[Member, ...]
    ) -> NoChange | None:
        current = self._local_state.membership
        asked = (voters, learners, described)
        if asked == (frozenset(current.voters), frozenset(current.learners), current.described):
            return NoChange(Code.NOTHING_TO_DO, "the cluster already has this membership")
        if not self._proposer.can_change_members:
            reason = "another membership change is in progress, or the leader was only just elected"
            return NoChange(Code.CHANGE_OPEN, reason, may_pass=True)
        return None

    def _check_quorum(self, voters: frozenset[NodeId]) -> NoChange | None:
        """Refuse unless the new voters could form a quorum immediately, according to their heartbeat replies."""
        newcomers = voters.difference(self._local_state.membership.voters)
        abstaining = [one for one in newcomers if self._abstains(one)]
        if abstaining:
            reason = f"{node_list(abstaining)} abstains from voting, because it may have lost data"
            return NoChange(Code.ABSTAINING, reason)
        late = [voter for voter in voters if not self._is_promotable(voter)]
        if late:
            return NoChange(Code.BEHIND, f"{node_list(late)} has not caught up yet", may_pass=True)
        reached = [voter for voter in voters if voter == self._local_state.node or self._is_fit(voter)]
        quorum_count = len(voters) // 2 + 1
        if len(reached) < quorum_count:
            reason = f"only {len(reached)} of the new voters can vote now, and a quorum needs {quorum_count}"
            return NoChange(Code.NO_QUORUM, reason, may_pass=True)
        return None

    def _check_retention(self, voters: frozenset[NodeId], described: tuple[Member, ...]) -> NoChange | None:
        """Refuse a membership change that could leave a lagging voter with no node to catch up from (W1).

        A witness is a member that stores the log but no state, so it can help a lagging voter only with slots that it
        still has. A change is refused in two cases:

        - A new voting witness does not have the log up to this leader's first entry yet. Peers keep their logs for a
          witness only from when it joined (W2), and that entry comes later.
        - A voter with a state lacks slots that a voting witness does not have either, and one of the two is a new
          voter.
        """
        witnesses = voters.intersection(member.node for member in described if member.is_witness)
        before = self._local_state.membership.voters
        joined_before = self._proposer.barrier_slot
        early = [one for one in witnesses.difference(before) if self._peers[one].held_through < joined_before]
        if early:
            return NoChange(Code.BEHIND, f"{node_list(early)} has not caught up yet", may_pass=True)
        for witness in sorted(witnesses):
            begins = self._peers[witness].compacted_through
            states = voters - witnesses if witness not in before else voters.difference(witnesses, before)
            late = [one for one in states if one != self._local_state.node and self._peers[one].held_through < begins]
            if late:
                reason = f"{node_list(late)} is missing slots that witness {node_name(witness)} does not have either"
                return NoChange(Code.BEHIND, f"{reason}; bring it back or replace it first", may_pass=True)
        return None

    def _is_promotable(self, node: NodeId) -> bool:
        """Return whether ``node`` may vote in the new membership: it is a voter already, or has nearly caught up.

        A small lag is allowed, because under load a learner is never fully caught up (M8).
        """
        if self._local_state.membership.is_voter(node):
            return True
        reply = self._healthy_reply(node)
        return reply is not None and min(reply.chosen_through, reply.applied_through) >= self._near

    def _is_fit(self, node: NodeId) -> bool:
        """Return whether ``node`` is reachable, healthy and close enough to the end of the log to vote."""
        reply = self._healthy_reply(node)
        return reply is not None and reply.chosen_through >= self._near and not self._abstains(node)

    def _healthy_reply(self, node: NodeId) -> HeartbeatReply | None:
        """Return the last heartbeat reply of ``node``, or None if that node is unreachable or unfit."""
        peer = self._peers[node]
        return peer.reply if self._election.is_reachable(node) and not peer.is_unfit else None

    @property
    def _near(self) -> int:
        """The commit position that a node must have reached to accept new proposals.

        It is at least this log's compaction point. A node below that needs a snapshot before it can learn of the
        change, and it cannot vote until then (M6).
        """
        local_state = self._local_state
        return max(local_state.chosen_through - self._options.accept_ahead_slots_max, local_state.compacted_through)

    def _abstains(self, node: NodeId) -> bool:
        """Return whether ``node`` is a voter that does not vote, or a learner that would not vote if promoted."""
        if node == self._local_state.node:
            return bool(self._local_state.abstain_reason)
        if (reply := self._peers[node].reply) is None:
            return False
        is_silent_voter = self._local_state.membership.is_voter(node) and not reply.is_voting
        return reply.is_abstaining or is_silent_voter
