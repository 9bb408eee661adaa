"""A change of members: what is asked before one is proposed, and what a node does when one is in force.

It owns no fact but who begins anew. A change is a stop-sign: the last value that the old voters choose; from the next
slot on the new ones do, after an election in place. Rules protected (docs/PROTOCOL.md, "Membership"): a ballot, its
votes and its reads belong to one membership and end with it (M2, M5, M13); the members it leaves behind are told; and
who is no member is taught what it missed, and has no voice in anything (M6, M7).
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.catch_up.requester import CatchUp
from replog.paxos.catch_up.retention import held_by_states
from replog.paxos.effects import NoChange, NoticeKind
from replog.paxos.leader.election import Election
from replog.paxos.leader.leadership import Leadership
from replog.paxos.membership import Member, Membership, merge_member_info
from replog.paxos.messages import (
    Accept,
    BelowFloor,
    Confirm,
    FetchSnapshot,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Message,
    Nack,
    Prepare,
    Removed,
    SnapshotChunk,
)
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.acceptor import Acceptor
from replog.paxos.replication.proposer import Proposer, Role
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers

from .preflight import Preflight


class MembershipChange:
    """Moves a node from one membership to the next; told by the replica what was released and who spoke."""

    def __init__(
        self,
        options: PaxosOptions,
        outbox: Outbox,
        standing: LocalState,
        peers: Peers,
        *,
        acceptor: Acceptor,
        proposer: Proposer,
        election: Election,
        catch_up: CatchUp,
        leadership: Leadership,
    ) -> None:
        self._options = options
        self._outbox = outbox
        self._standing = standing
        self._peers = peers
        self._acceptor = acceptor
        self._proposer = proposer
        self._election = election
        self._catch_up = catch_up
        self._leadership = leadership
        self._preflight = Preflight(options, standing, peers, proposer, election)
        self._ended: Role | None = None
        """It led or stood for election until the membership of its ballot ended."""
        self._early: tuple[NodeId, Prepare] | None = None
        """The newest question of a candidate in an era that has not begun here."""

    # --- proposing one ---

    def propose(
        self,
        voters: Collection[NodeId],
        learners: Collection[NodeId],
        if_version: int | None,
        told: Collection[Member],
        *,
        is_dry_run: bool,
    ) -> NoChange | None:
        """See ``Replica.change_members``."""
        current = self._standing.membership
        sets = frozenset(voters), frozenset(learners)
        described = merge_member_info(current.described, told, {*voters, *learners})
        refusal = self._preflight.refusal(*sets, described, if_version)
        if refusal is not None or is_dry_run:
            return refusal
        next_node = max(current.unused_from, NodeId(max([*voters, *learners]) + 1))
        version, voting, learning = current.version + 1, tuple(sorted(voters)), tuple(sorted(learners))
        changed = Membership(version, voting, learning, next_node, described)
        self._proposer.change_members(changed)
        return None

    # --- one is in force ---

    def leave(self, membership: Membership, slot: Slot, close: Callable[[Peer], None]) -> None:
        """``membership`` was released in ``slot``, or stands in a state that was installed there.

        A leader whose own votes made it chosen, and a candidate, go on under the new membership (``go_on``). A leader
        that learns it in any other way was deposed: its proposals and votes are dropped (M2).
        """
        role, is_own = self._proposer.role, self._proposer.is_stopped
        if is_own:
            self._tell_last(membership, slot)
        if is_own or role in (Role.PREPARING, Role.CATCHING_UP):
            self._ended = self._ended or role
            self._leadership.end_era()
        elif role is Role.LEADING:
            self._leadership.step_down(f"version {membership.version} of the members was chosen without it")
        for gone in self._peers.keys() - membership.members:
            close(self._peers[gone])

    def enter(self, slot: Slot, now_s: float) -> None:
        """The membership of ``slot`` is in force. A leader that has no vote in it is not waited for (M5)."""
        membership = self._standing.membership
        self._outbox.store_membership(membership)
        self._peers.follow(membership)
        self._acceptor.on_membership()
        for learner in membership.learners:
            self._election.on_node_lost(learner, now_s)
        self._outbox.notice(NoticeKind.MEMBERSHIP_CHANGED, version=membership.version, slot=slot)

    def _tell_last(self, membership: Membership, slot: Slot) -> None:
        """The last word of the ballot, to both sets: the stop is chosen (M5)."""
        heartbeat = Heartbeat(self._election.round, self._proposer.ballot, slot)
        for node in sorted({*self._peers, *membership.members} - {self._standing.node}):
            self._outbox.send(node, heartbeat)

    def go_on(self, now_s: float) -> None:
        """Once all is adopted that came with it: whoever led or tried to stands for a ballot of the new era (M5)."""
        if self._ended is None:
            return
        was, self._ended = self._ended, None
        if self._catch_up.is_behind or not self._leadership.begin_era(now_s):
            self._leadership.drop_waiting(was, "it does not stand under the new membership")

    # --- members that are ahead ---

    def keep_early(self, sender: Peer, message: Prepare) -> None:
        """Its era is not this node's yet: what is missed is asked for, and then the question is answered (M6)."""
        self._early = sender.node, message
        self._catch_up.on_position(sender, Slot(message.from_slot - 1))

    def take_early(self) -> tuple[NodeId, Prepare] | None:
        """A question that came too early and can be answered: whoever asked would repeat it only after a while."""
        if self._early is None or self._early[1].ballot.round >= self._standing.rounds_end:
            return None
        early, self._early = self._early, None
        return early if early[0] in self._peers else None

    # --- strangers ---

    @property
    def is_settled(self) -> bool:
        """Whether this node leads and the members can do without whoever was removed (M9).

        A quorum has followed the membership that counts it. A witness among it can give nobody a state: beside one,
        whoever keeps the state has to have followed it, too.
        """
        if not self._proposer.is_settled:
            return False
        standing = self._standing
        changed_at = standing.changed_at or self._proposer.barrier_slot
        return not standing.witnesses or held_by_states(standing, self._peers) >= changed_at

    def hear_stranger(self, sender: NodeId, message: Message, now_s: float, time_ms: int) -> Peer | None:
        """What a node says that is no member here: answered, noted, or left alone; the guest whose word is heard (M6).

        Whoever speaks of a later era is asked what was missed, and whoever may have been removed is taught. Before the
        first change there is neither.
        """
        standing = self._standing
        match message:
            case Prepare(ballot, _) | Accept(ballot) | Confirm(ballot):
                if ballot.round < standing.rounds_begin:
                    self._outbox.send(sender, Nack(ballot, self._acceptor.promise))
                elif ballot.round >= standing.rounds_end:
                    self._note(sender, now_s, _known_chosen(message))
            case Heartbeat():
                if message.ballot.round >= standing.rounds_end:
                    self._note(sender, now_s, message.chosen_through)
                if standing.rounds_begin:
                    self._leadership.answer_heartbeat(sender, message, time_ms)
                    self._release(sender)
            case HeartbeatReply():
                if message.promise.round >= standing.rounds_end:
                    self._note(sender, now_s, message.chosen_through, message.compacted_through)
            case LearnRequest() | FetchSnapshot():
                if standing.rounds_begin:
                    return self._guest(sender, now_s)
            case Learn() | BelowFloor() | SnapshotChunk():
                return self._peers.guests.get(sender)
            case Removed():
                self.on_removed()
        return None

    def _release(self, sender: NodeId) -> None:
        """Tell a removed node that it may end, once the new voters can do without it (M9); an id never comes back."""
        if self.is_settled and sender < self._standing.membership.unused_from:
            self._outbox.send(sender, Removed())

    def on_removed(self) -> None:
        """A leader says so; believed once this node's own log says it, too, for which it is taught (M7)."""
        membership = self._standing.membership
        if self._standing.node not in membership.members:
            self._outbox.notice(NoticeKind.REMOVED, version=membership.version)

    def _note(self, sender: NodeId, now_s: float, chosen_through: Slot, compacted_through: Slot | None = None) -> None:
        self._catch_up.on_position(self._guest(sender, now_s), chosen_through, compacted_through)

    def _guest(self, sender: NodeId, now_s: float) -> Peer:
        guest, gone = self._peers.welcome(sender)
        if gone is not None:
            self.forget_guest(gone, now_s)
        return guest

    def forget_guest(self, guest: Peer, now_s: float) -> None:
        """Its link is gone, or another one needs its place."""
        self._peers.guests.pop(guest.node, None)
        guest.close_link()
        self._catch_up.on_link_closed(guest, now_s)


def _known_chosen(message: Prepare | Accept | Confirm) -> Slot:
    """Up to where its sender says that it knows the log chosen."""
    match message:
        case Prepare():
            return Slot(message.from_slot - 1)
        case Accept():
            return message.chosen_through
        case Confirm():
            return BEFORE_LOG
