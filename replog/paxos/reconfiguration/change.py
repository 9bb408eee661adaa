"""Proposes membership changes, switches a node to a new membership, and handles messages from non-members.

A change is a stop-sign: the last value that the old voters choose. The new voters choose from the next slot on, after
an immediate election. Invariants (docs/internals/reconfiguration.md):

- A ballot, its votes and its reads belong to one membership and end with it (M2, M5, M13).
- Removed members are notified.
- A non-member may catch up on the slots that it missed, but takes part in no decision (M6, M7).
"""

from collections.abc import Callable, Collection

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.catch_up.requester import CatchUpRequester
from replog.paxos.catch_up.witness_retention import held_by_full_voters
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
    """Moves this node from one membership to the next when a membership change is chosen and durable here."""

    def __init__(
        self,
        options: PaxosOptions,
        outbox: Outbox,
        local_state: LocalState,
        peers: Peers,
        *,
        acceptor: Acceptor,
        proposer: Proposer,
        election: Election,
        catch_up: CatchUpRequester,
        leadership: Leadership,
    ) -> None:
        self._options = options
        self._outbox = outbox
        self._local_state = local_state
        self._peers = peers
        self._acceptor = acceptor
        self._proposer = proposer
        self._election = election
        self._catch_up = catch_up
        self._leadership = leadership
        self._preflight = Preflight(options, local_state, peers, proposer, election)
        """The checks that a change must pass before the leader proposes it (M10)."""
        self._ended: Role | None = None
        """The role that this node had when a membership change ended its ballot; None once ``go_on`` has run."""
        self._deferred_prepare: tuple[NodeId, Prepare] | None = None
        """The latest Prepare, with its sender, for a membership that this node has not learned yet."""

    # --- proposing a change ---

    def propose(
        self,
        voters: Collection[NodeId],
        learners: Collection[NodeId],
        if_version: int | None,
        updates: Collection[Member],
        *,
        is_dry_run: bool,
    ) -> NoChange | None:
        """Propose a membership change if it passes the leader's checks; otherwise return the reason for refusing it."""
        current = self._local_state.membership
        sets = frozenset(voters), frozenset(learners)
        described = merge_member_info(current.described, updates, {*voters, *learners})
        refusal = self._preflight.refusal(*sets, described, if_version)
        if refusal is not None or is_dry_run:
            return refusal
        next_node = max(current.unused_from, NodeId(max([*voters, *learners]) + 1))
        version = current.version + 1
        voting = tuple(sorted(voters))
        learning = tuple(sorted(learners))
        changed = Membership(version, voting, learning, next_node, described)
        self._proposer.change_members(changed)
        return None

    # --- switching to a new membership ---

    def leave(self, membership: Membership, slot: Slot, close: Callable[[Peer], None]) -> None:
        """End the current membership, because ``membership`` was chosen in ``slot`` or came with a snapshot.

        A candidate, or the leader that got the change chosen, continues under the new membership (``go_on``). A leader
        that learns of the change in any other way has been deposed, and drops its proposals and votes (M2).
        This calls ``close`` for each peer that is no longer a member.
        """
        role = self._proposer.role
        is_own = self._proposer.is_stopped  # this leader's own stop-sign is chosen
        if is_own:
            self._announce_change(membership, slot)
        if is_own or role in (Role.PREPARING, Role.CATCHING_UP):
            # several changes may be chosen before ``go_on`` runs
            self._ended = self._ended or role
            self._leadership.end_era()
        elif role is Role.LEADING:
            self._leadership.step_down(f"version {membership.version} of the members was chosen without it")
        for gone in self._peers.keys() - membership.members:
            close(self._peers[gone])

    def enter(self, slot: Slot, now_s: float) -> None:
        """Switch this node to the membership that was chosen in ``slot``, and store it.

        If the change made the leader a non-voter, the election treats that leader as failed (M5).
        """
        membership = self._local_state.membership
        self._outbox.store_membership(membership)
        self._peers.follow(membership)
        self._acceptor.on_membership()
        for learner in membership.learners:
            self._election.on_node_lost(learner, now_s)
        self._outbox.notice(NoticeKind.MEMBERSHIP_CHANGED, version=membership.version, slot=slot)

    def _announce_change(self, membership: Membership, slot: Slot) -> None:
        """Send the ballot's last heartbeat, which tells the old and new members that the change is chosen (M5)."""
        heartbeat = Heartbeat(
            self._election.round, self._proposer.ballot, slot, pause_ms=self._election.pauses.pause_ms
        )
        for node in sorted({*self._peers, *membership.members} - {self._local_state.node}):
            self._outbox.send(node, heartbeat)

    def go_on(self, now_s: float) -> None:
        """Run for leader under the new membership if this node was leader or candidate under the old one (M5).

        Call this after all newly chosen slots have been processed.
        """
        if self._ended is None:
            return
        was, self._ended = self._ended, None
        if self._catch_up.is_behind() or not self._leadership.begin_era(now_s):
            self._leadership.drop_waiting(was, "it does not stand under the new membership")

    # --- members that are ahead ---

    def defer_prepare(self, sender: Peer, message: Prepare) -> None:
        """Hold a Prepare that belongs to a newer membership, and catch up to that membership to answer it (M6)."""
        self._deferred_prepare = sender.node, message
        self._catch_up.on_position(sender, Slot(message.from_slot - 1))

    def take_deferred_prepare(self) -> tuple[NodeId, Prepare] | None:
        """Return the Prepare that was held for a newer membership, once this node has adopted that membership.

        Answering it now saves waiting for a retransmission.
        """
        if self._deferred_prepare is None or self._deferred_prepare[1].ballot.round >= self._local_state.rounds_end:
            return None
        early, self._deferred_prepare = self._deferred_prepare, None
        return early if early[0] in self._peers else None

    # --- non-members ---

    @property
    def is_settled(self) -> bool:
        """Whether this node leads and the cluster no longer needs any removed member (M9).

        That is so once a quorum has adopted the current membership. A witness cannot send a snapshot, so if there are
        witnesses, every full voter must have adopted it too.
        """
        if not self._proposer.is_settled:
            return False
        local_state = self._local_state
        changed_at = local_state.changed_at or self._proposer.barrier_slot
        return not local_state.witnesses or held_by_full_voters(local_state, self._peers) >= changed_at

    def on_non_member_message(self, sender: NodeId, message: Message, now_s: float, time_ms: int) -> Peer | None:
        """Handle a message from a non-member. Return the sender's ``Peer`` if ``Replica`` should dispatch it (M6).

        If the message belongs to a newer membership, this node is behind and catches up from the sender. If the sender
        may be a removed member, it may catch up from this node. Neither happens before the first membership change.
        """
        local_state = self._local_state
        match message:
            case Prepare(ballot, _) | Accept(ballot) | Confirm(ballot):
                if ballot.round < local_state.rounds_begin:
                    self._outbox.send(sender, Nack(ballot, self._acceptor.promise))
                elif ballot.round >= local_state.rounds_end:
                    self._note(sender, now_s, _known_chosen(message))
            case Heartbeat():
                if message.ballot.round >= local_state.rounds_end:
                    self._note(sender, now_s, message.chosen_through)
                if local_state.rounds_begin:
                    self._leadership.answer_heartbeat(sender, message, time_ms)
                    self._release(sender)
            case HeartbeatReply():
                if message.promise.round >= local_state.rounds_end:
                    self._note(sender, now_s, message.chosen_through, message.compacted_through)
            case LearnRequest() | FetchSnapshot():
                if local_state.rounds_begin:
                    return self._guest(sender, now_s)
            case Learn() | BelowFloor() | SnapshotChunk():
                return self._peers.guests.get(sender)
            case Removed():
                self.on_removed()
        return None

    def _release(self, sender: NodeId) -> None:
        """Tell a removed node that it may exit, once the new voters no longer need it (M9). Ids are never reused."""
        if self.is_settled and sender < self._local_state.membership.unused_from:
            self._outbox.send(sender, Removed())

    def on_removed(self) -> None:
        """Report this node's removal, but only once its own log confirms the leader's ``Removed`` message (M7)."""
        membership = self._local_state.membership
        if self._local_state.node not in membership.members:
            self._outbox.notice(NoticeKind.REMOVED, version=membership.version)

    def _note(self, sender: NodeId, now_s: float, chosen_through: Slot, compacted_through: Slot = BEFORE_LOG) -> None:
        self._catch_up.on_position(self._guest(sender, now_s), chosen_through, compacted_through)

    def _guest(self, sender: NodeId, now_s: float) -> Peer:
        guest, gone = self._peers.welcome(sender)
        if gone is not None:
            self.forget_guest(gone, now_s)
        return guest

    def forget_guest(self, guest: Peer, now_s: float) -> None:
        """Drop the record of a non-member that has disconnected or was evicted to make room for another."""
        self._peers.guests.pop(guest.node, None)
        guest.close_link()
        self._catch_up.on_link_closed(guest, now_s)


def _known_chosen(message: Prepare | Accept | Confirm) -> Slot:
    """Return the commit position that the message implies for its sender."""
    match message:
        case Prepare():
            return Slot(message.from_slot - 1)
        case Accept():
            return message.chosen_through
        case Confirm():
            return BEFORE_LOG
