"""The proposer: one ballot, phase 1 once over all open slots, then phase 2 slot after slot.

It owns the ballot it leads or tries to lead at, the proposals in flight and their votes. It does not know what its own
acceptor has promised, how a peer is reached, or who ought to lead. Rules it protects: it proposes at its ballot what
phase 1 found before anything new (P4); a slot is chosen only by a quorum at this ballot, each vote counted once (P5);
it proposes nothing above a change of members, and its ballot ends with the membership that counts it (M1, M2).

``ROLE_CHANGES`` is its state table.
"""

from __future__ import annotations

import enum
from collections.abc import Callable
from typing import Final

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.membership import Membership
from replog.paxos.messages import Accepted, Nack, Prepare, Promise
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers
from replog.paxos.values import NO_OP, Batch, encode_value

from .batcher import Batcher
from .inflight import Inflight
from .promises import Promises


class Role(enum.Enum):
    """What the proposer is doing."""

    FOLLOWING = "following"
    PREPARING = "preparing"
    CATCHING_UP = "catching_up"
    LEADING = "leading"


_FOLLOWING, _LEADING = Role.FOLLOWING, Role.LEADING

ROLE_CHANGES: Final = {
    (Role.FOLLOWING, Role.PREPARING): "it begins a ballot",
    (Role.PREPARING, Role.CATCHING_UP): "a quorum has promised",
    (Role.CATCHING_UP, Role.LEADING): "it has learned what is chosen there, if it lacked any",
    **{(role, Role.FOLLOWING): "a higher ballot, no quorum, or the end of its membership" for role in Role},
}
"""From which role to which, and when; any other change is a mistake of ours."""


class Proposer(Inflight):
    """Proposes at one ballot at a time; told by the election when to begin and by the replica when to stop."""

    def __init__(
        self,
        options: PaxosOptions,
        outbox: Outbox,
        standing: LocalState,
        peers: Peers,
        waiting: Batcher,
        checksum: Callable[[bytes], int],
    ) -> None:
        super().__init__(options, outbox, standing, peers)
        self._waiting = waiting
        self._checksum = checksum
        self.role = Role.FOLLOWING
        self._become(Role.FOLLOWING)
        self.barrier_slot = BEFORE_LOG
        """The first slot of this ballot's own; a read waits until it is applied."""
        self.catch_up_through = BEFORE_LOG
        """While catching up: what must be learned before leading (P4)."""
        self.damaged_received_count = 0
        self.last_change: tuple[Slot, Membership] | None = None
        """The slot and the value of the last membership change that this node was asked for and proposed."""
        self.began_at_s = 0.0
        """When its ballot was begun."""
        self._reset()

    def _reset(self) -> None:
        self._promises = Promises()
        self._nacked_by: set[NodeId] = set()
        self._prepare = Prepare(self.ballot, Slot(1))
        self._prepared_in: dict[NodeId, int] = {}
        """Who was sent it, and ``Peer.asked_round`` then."""
        self.stop_slot = BEFORE_LOG
        """Where this ballot's change of members stands, if it has proposed one: nothing is proposed above it (M1)."""
        self._drop_proposals()

    def _become(self, role: Role) -> None:
        assert (self.role, role) in ROLE_CHANGES, (self.role, role)
        self.role = role
        self.is_leading = role is Role.LEADING
        self.is_following = role is Role.FOLLOWING
        """Asked in each turn, and a member of an enum takes ten times as long to look up."""

    # --- questions ---

    @property
    def is_waiting(self) -> bool:
        """Whether something it sent may have to be sent again."""
        return bool(self._proposals) if self.is_leading else self.role is Role.PREPARING

    @property
    def is_standing(self) -> bool:
        """Whether it has begun a ballot and does not lead yet."""
        return not (self.is_following or self.is_leading)

    @property
    def is_stopped(self) -> bool:
        """Whether its votes have made a change of members chosen: the ballot is over but for that word (M5)."""
        return BEFORE_LOG < self.stop_slot <= self.chosen_through

    @property
    def has_adopted_stop(self) -> bool:
        """Whether phase 1 found a change of members: it may be chosen, and the new ones may go on already (M13)."""
        return BEFORE_LOG < self.stop_slot == self.barrier_slot

    @property
    def is_settled(self) -> bool:
        """Whether a quorum has voted at this ballot, and so has durably followed the membership that counts it (M9)."""
        return self.is_leading and self.chosen_through >= self.barrier_slot

    # --- phase 1 ---

    def begin(self, ballot: Ballot, from_slot: Slot, now_s: float) -> None:
        """Phase 1a at ``ballot`` for every slot from ``from_slot`` on (P3)."""
        assert ballot > self.ballot, (ballot, self.ballot)
        assert ballot.node == self._node, (ballot, self._node)
        self.ballot = ballot
        self._reset()
        self._become(Role.PREPARING)
        self._waiting.is_open = True
        self._prepare = Prepare(ballot, from_slot)
        self.began_at_s = now_s
        self._outbox.notice(NoticeKind.BECAME_CANDIDATE, ballot=str(ballot), from_slot=from_slot)
        self._outbox.send(self._node, self._prepare)
        for peer in self._peers.voters:
            self._ask_to_promise(peer)

    def on_promise(self, sender: NodeId, message: Promise) -> None:
        """Gather one piece of phase 1b; with a quorum complete, adopt what was reported.

        A piece with a damaged value is as good as lost: the question is asked again (P10).
        """
        if self.role is not Role.PREPARING or message.ballot != self.ballot:
            return
        if any(self._checksum(record.value) != record.crc for record in message.accepted):
            self.damaged_received_count += 1
            return
        if (peer := self._peers.get(sender)) is not None:
            peer.promised = message.ballot
        self._promises.on_promise(sender, message)
        complete = self._promises.complete
        if self._standing.membership.is_quorum(complete):
            self._become(Role.CATCHING_UP)
            self.catch_up_through = self._promises.chosen_through(complete)

    def lead(self, learned_through: Slot) -> None:
        """Phase 2 begins: first what phase 1 found, gaps filled with no-ops, then this ballot's own barrier (P4)."""
        assert self.role is Role.CATCHING_UP, self.role
        assert learned_through >= self.catch_up_through, (learned_through, self.catch_up_through)
        self._become(Role.LEADING)
        self.chosen_through = learned_through
        self._next_slot = Slot(learned_through + 1)
        plan = self._promises.plan(self._standing.membership, above=learned_through)
        no_op_crc = self._checksum(NO_OP)
        for record in plan.values:
            if record is None:
                self._propose(NO_OP, no_op_crc)
            else:
                self._propose(record.value, record.crc)
        self._promises = Promises()
        if plan.has_stop:
            self.barrier_slot = self.stop_slot = Slot(self._next_slot - 1)
        else:
            self.barrier_slot = self._next_slot
            self._propose_members(self._standing.membership)
        self._outbox.notice(
            NoticeKind.BECAME_LEADER,
            ballot=str(self.ballot),
            chosen_through=learned_through,
            adopted_count=plan.found_count,
        )

    def _propose_members(self, membership: Membership) -> None:
        value = encode_value(membership)
        self._propose(value, self._checksum(value))

    # --- phase 2 ---

    @property
    def can_change_members(self) -> bool:
        """Whether its barrier is chosen, and no change of members is open (M1)."""
        return self.is_settled and not self.stop_slot and not self.is_outrun

    def change_members(self, membership: Membership) -> None:
        """The last proposal of this ballot; the slots below it may be in flight (M1)."""
        assert self.can_change_members, (self.role, self.stop_slot, self.chosen_through, self.barrier_slot)  # M1
        assert membership.follows(self._standing.membership), (membership, self._standing.membership)
        self.stop_slot = self._next_slot
        self.last_change = self.stop_slot, membership
        self._propose_members(membership)

    def fill_window(self, time_ms: int) -> None:
        """Join waiting submissions into batches while the window has room.

        A batch waits for the leader's own previous write, so it grows while the disk works, and maybe a moment more
        (``Batcher``). ``time_ms`` is the log time they are stamped with.
        """
        while self.can_propose:
            value = encode_value(Batch(time_ms, self._waiting.next_batch()))
            self._propose(value, self._checksum(value))

    @property
    def can_propose(self) -> bool:
        """Whether something waits for a slot and the window has room for it."""
        return (
            self.is_leading
            and len(self._waiting.queue) > 0
            and not self.stop_slot
            and len(self._undurable) < self._options.undurable_slots_max
            and len(self._proposals) < self._options.window_slots
            and self._proposals_bytes + self._options.batch_bytes_max <= self._options.window_bytes
            and not self.is_outrun
        )

    def on_accepted(self, sender: NodeId, message: Accepted) -> None:
        """Phase 2b: count each voter once a slot, at this ballot only (P5)."""
        membership = self._standing.membership
        if self.role is not Role.LEADING or message.ballot != self.ballot or not membership.is_voter(sender):
            return
        if sender == self._node:
            self._undurable = {slot for slot in self._undurable if not message.first_slot <= slot <= message.last_slot}
        peer = self._peers.get(sender)
        lowest = max(message.first_slot, Slot(self.chosen_through + 1))
        if peer is not None:
            peer.promised = message.ballot
            if message.last_slot > peer.voted_through:
                peer.voted_through = message.last_slot
            peer.land([slot for slot in peer.in_flight if message.first_slot <= slot <= message.last_slot])
        for number in range(lowest, min(message.last_slot, Slot(self._next_slot - 1)) + 1):
            proposal = self._proposals[Slot(number)]
            proposal.votes.add(sender)
        if peer is not None and peer.is_withheld_from:
            self._send_withheld(peer)
        self._advance(sender)

    def _advance(self, sender: NodeId) -> None:
        """Move over the slots that the vote of ``sender`` has made chosen, in order, without gaps."""
        while (proposal := self._proposals.get(Slot(self.chosen_through + 1))) is not None:
            if not self._standing.membership.is_quorum(proposal.votes):
                return
            self.chosen_through = proposal.accept.slot
            self._peers.decisive = sender
            self._proposals_bytes -= len(proposal.accept.value)
            del self._proposals[self.chosen_through]

    # --- over lossy links ---

    def resend(self) -> None:
        """Repeat what was dropped on its way."""
        if self._proposals:
            self._send_again()
        elif not self.is_leading and self.role is Role.PREPARING:
            for peer in self._peers.voters:
                if self._prepared_in.get(peer.node, -1) < peer.dropped_before:
                    self._ask_to_promise(peer)

    def _ask_to_promise(self, peer: Peer) -> None:
        if not self._promises.is_complete_from(peer.node):
            self._prepared_in[peer.node] = peer.asked_round
            self._outbox.send_after_write(peer.node, self._prepare)  # P1: the own acceptor has promised it

    def on_link_opened(self, peer: Peer) -> None:
        """What was under way on the old link is lost: send it on the new one."""
        peer.end_flight()
        if not peer.is_voter:
            return
        if self.role is Role.PREPARING:
            self._ask_to_promise(peer)
        for proposal in self._proposals.values():
            if peer.node not in proposal.votes:
                self._send_accept(peer, self._with_chosen_through(proposal.accept))

    # --- the end of a ballot ---

    def on_nack(self, sender: NodeId, message: Nack) -> None:
        """A voter promised more; without a quorum of others this ballot can go no further."""
        if self.role is Role.FOLLOWING or message.ballot != self.ballot:
            return
        self._nacked_by.add(sender)
        membership = self._standing.membership
        others = set(membership.voters) - self._nacked_by
        if not membership.is_quorum(others):
            self.step_down(f"a quorum is out of reach: {message.promise} was promised")

    def step_down(self, reason: str) -> None:
        """Give the ballot up. Queued submissions were definitely not done; those in flight may be chosen yet."""
        if self.role is Role.FOLLOWING:
            return
        self._outbox.notice(
            NoticeKind.STEPPED_DOWN,
            ballot=str(self.ballot),
            was=self.role.value,
            reason=reason,
            dropped=self._waiting.close(),
        )
        self._become(Role.FOLLOWING)
        self._reset()

    def end_era(self) -> None:
        """The membership that counted this ballot is over (M2); what waits for a slot is kept for the next ballot."""
        if self.is_stopped:
            assert self._next_slot == self.stop_slot + 1, (self._next_slot, self.stop_slot)  # M2
        self._become(Role.FOLLOWING)
        self._reset()

    def drop_waiting(self, was: Role, reason: str) -> None:
        """No ballot follows the one that ``end_era`` ended: what waited for it was definitely not done."""
        assert self.role is Role.FOLLOWING, self.role
        dropped = self._waiting.close()
        self._outbox.notice(
            NoticeKind.STEPPED_DOWN, ballot=str(self.ballot), was=was.value, reason=reason, dropped=dropped
        )

    def check_invariants(self) -> None:
        """What holds between two inputs."""
        role, after = self.role, self._next_slot
        assert self.is_leading == (role is _LEADING), role
        assert self.is_following == (role is _FOLLOWING), role
        assert self._waiting.is_open != self.is_following, role
        assert not self.stop_slot or after == self.stop_slot + 1, (self.stop_slot, after)  # M1
        if not self.is_following:
            assert self.ballot.node == self._node, self.ballot
            assert self.ballot.era == self._standing.membership.era, self.ballot  # M2
        if self.is_leading:
            self._check_window()
        else:
            assert not self._proposals, (role, sorted(self._proposals))
            assert self._proposals_bytes == 0, self._proposals_bytes
        for peer in self._peers.values():
            if peer.in_flight:
                assert self.is_leading and peer.is_voter and not peer.is_link_closed, (role, peer)  # noqa: PT018
                self._check_flight(peer)
            else:
                assert peer.in_flight_bytes == 0, (peer.node, peer.in_flight_bytes)
