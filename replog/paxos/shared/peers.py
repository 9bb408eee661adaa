"""The other members, one record each: everything any role keeps of a peer stands in it.

It knows nothing of the protocol. What it protects is that a member that goes leaves nothing behind, and that what
rests on a link ends with the link: each of the two is one function.

A *guest* is a node that is no member here while a membership is being learned, by it or by this node: it may teach and
be taught, and has no voice in anything (M6).
"""

from __future__ import annotations

import math
from typing import Final

import attrs

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import HeartbeatReply
from replog.paxos.watermark import NO_MEMORY, Watermark

GUESTS_MAX = 16
"""Nodes that are no members and are heard at once; the one that was heard first is forgotten first."""


@attrs.define(eq=False)
class Peer:
    """What this node keeps of another member; each field is written by the role that is named."""

    node: Final[NodeId]
    is_voter: bool = False
    is_witness: bool = False
    """It keeps the log and no state."""
    is_link_closed: bool = False
    """A link that was never opened is not known closed. Replica."""

    reply: HeartbeatReply | None = None
    """Its newest answer that counts. Election."""
    heard_round: int = -1
    """In which round of this node's that came. Election."""
    asked_at_s: float = 0.0
    """When the question of that answer left. Election."""
    answered_in_s: float = 0.0
    """How long the answer took. LogTime."""
    silent_quarters: int = 0
    """Quarters of this node's rounds, as they ended, since it asked or answered. Hearing."""
    asked_round: int = 0
    """The last round in which it was asked. Election."""
    taken_before: int = 0
    """It has answered the question of this round: all that was sent before has come, or was dropped. Hearing."""
    dropped_before: int = 0
    """The same of a while ago: what was sent before and is not answered yet was dropped. Hearing."""
    looked_at_round: int = 0
    """The answer of this round moves both on. Hearing."""
    arriving_rounds: int = 0
    """For so many rounds more it counts as heard, in the middle of a long message. Hearing."""
    is_inside_message: bool = False
    """A part of a long message has come from it, and neither a question nor an answer since. Hearing."""
    follows: Ballot = BALLOT_ZERO
    """The ballot at which it votes and hears the proposer, as it said when it asked last. Hearing."""
    follows_round: int = -1
    """In which round of this node's that came. Hearing."""

    chosen_through: Slot = BEFORE_LOG
    """How far it has said to know the log chosen. CatchUp."""
    compacted_through: Slot = BEFORE_LOG
    applied_through: Slot | None = None
    """Where its state stood by its newest answer; None: it has not answered yet. Election."""
    held_through: Slot = BEFORE_LOG
    """Up to here its log or its state has everything, durably, as it said itself. Election."""
    promised: Ballot = BALLOT_ZERO
    """The highest ballot that it promised to this node, or voted at. Proposer."""
    voted_through: Slot = BEFORE_LOG
    """The highest slot that it voted for, when this node proposed it. Proposer."""
    heard_before: Slot = BEFORE_LOG
    """How far its log went, by its own words, when the newest link to it began. Replica."""
    is_silent: bool = False
    """It let a question or a transfer go unanswered. CatchUp."""
    questioned_round: int = 0
    """``asked_round`` when the last question of what is missing here left. CatchUp."""
    lacks: set[Slot] = attrs.field(factory=set)
    """Slots about which it had to answer with nothing: they are damaged there too. CatchUp."""
    is_read_for: bool = False
    """A piece of the log is being read for it. Teacher."""
    awaits: Slot = BEFORE_LOG
    """The slot that it is to be told as soon as that is chosen. Teacher."""

    in_flight: dict[Slot, tuple[int, int]] = attrs.field(factory=dict)
    """Accepts that it has not answered, the oldest first: their bytes, and ``asked_round`` when they left. Proposer."""
    in_flight_bytes: int = 0
    is_withheld_from: bool = False
    """It was not sent a proposal because too much was unanswered; it gets it with its next answer. Proposer."""

    clock_lead_ms: float = 0.0
    """By how much its clock is ahead of this node's monotonic one. LogTime."""
    clock_heard_s: float = -math.inf

    agreed_at: Slot = BEFORE_LOG
    """The last slot after which its digest was this node's. Divergence."""
    differs_at: tuple[Slot, bytes, bytes] | None = None
    """The first slot after which it was not, this node's digest, and its own. Divergence."""

    def is_without(self, slot: Slot) -> bool:
        """Whether its log can't give ``slot`` any more, as it said itself."""
        return slot <= self.compacted_through or slot in self.lacks

    @property
    def is_answer_arriving(self) -> bool:
        """Whether a long message is coming from it that is the answer to the last question, or what that waits behind;
        not where its later answers show that it was dropped."""
        return self.arriving_rounds > 0 and self.questioned_round >= self.dropped_before

    def is_receiving(self, sent_in: int) -> bool:
        """Whether what was sent to it in that round, ``asked_round``, may still be on its way."""
        return not self.is_link_closed and self.taken_before <= sent_in

    def fitness_as_source(self) -> tuple[bool, Slot, NodeId]:
        """Whose state is best to fetch: who applies nothing, because of a full disk perhaps, may not give it away."""
        return (not self.is_silent, self.applied_through or BEFORE_LOG, self.node)

    def remembered(self, incarnation: bytes) -> Watermark:
        """What it has, durably, by its own words."""
        return Watermark(max(self.held_through, self.voted_through), self.promised, incarnation)

    def begin_round(self, round_begun: int) -> None:
        """It is asked how it is."""
        self.asked_round = round_begun
        if self.arriving_rounds:
            self.arriving_rounds -= 1

    def is_led_by(self, ballot: Ballot, round_heard: int) -> bool:
        """Whether it has said so in this round: in its answer, or in a question, which waits behind less than that."""
        if self.reply is not None and self.heard_round == round_heard:
            return self.reply.promise == ballot and self.reply.is_voting
        return self.follows == ballot and self.follows_round == round_heard

    def is_heard(self, *, since: int) -> bool:
        """Whether it has asked or answered in that round or later, over the link that is open, or is in the middle of a
        long message. Who only asks may have this node's questions behind one; who never gets them says so itself."""
        has_answered = self.reply is not None and self.heard_round >= since
        return has_answered or self.follows_round >= since or self.arriving_rounds > 0

    def hear(self, reply: HeartbeatReply, round_heard: int, *, asked_at_s: float) -> None:
        """It has said how it is."""
        self.reply, self.heard_round, self.asked_at_s = reply, round_heard, asked_at_s
        self.applied_through = reply.applied_through
        self.held_through = max(self.held_through, reply.chosen_through)

    def land(self, slots: list[Slot]) -> None:
        """Accepts for these are not under way to it any more."""
        for slot in slots:
            self.in_flight_bytes -= self.in_flight.pop(slot)[0]

    def open_link(self) -> None:
        """It is there."""
        self.is_link_closed = False
        self.silent_quarters = 0
        self.heard_before = max(self.held_through, self.voted_through)

    def end_flight(self) -> None:
        """What was sent to it and not answered is given up."""
        self.in_flight.clear()
        self.in_flight_bytes = 0
        self.is_withheld_from = False

    def close_link(self) -> None:
        """It may be dead: nothing is under way to it or for it, and what it last said of itself counts no more."""
        self.is_link_closed = True
        self.silent_quarters = self.arriving_rounds = 0
        self.is_inside_message = False
        self.follows, self.follows_round = BALLOT_ZERO, -1
        self.reply = None
        self.is_read_for = False
        self.awaits = BEFORE_LOG
        self.end_flight()


class Peers(dict[NodeId, Peer]):
    """All members but this node, ascending; a dictionary, since it is asked for every message."""

    def __init__(self, node: NodeId, membership: Membership) -> None:
        super().__init__()
        self._node = node
        self.voters: tuple[Peer, ...] = ()
        self.guests: dict[NodeId, Peer] = {}
        self.decisive = node
        """Whose vote made slots chosen last that were proposed here; nothing follows from it. Proposer."""
        self._checked_for: Membership | None = None
        self._others_wanted: list[NodeId] = []
        self._voters_checked: tuple[Peer, ...] = ()
        self.follow(membership)

    def follow(self, membership: Membership) -> None:
        """These are the members: new ones begin with nothing known, those that are gone are forgotten."""
        for gone in self.keys() - membership.members:
            self.forget(gone)
        known = [
            self.get(node) or self.guests.pop(node, None) or Peer(node)
            for node in membership.members
            if node != self._node
        ]
        self.clear()
        self.update((peer.node, peer) for peer in known)
        witnesses = membership.witnesses
        for peer in known:
            peer.is_voter = membership.is_voter(peer.node)
            peer.is_witness = peer.node in witnesses
            if not peer.is_voter:
                peer.end_flight()
        self.voters = tuple(peer for peer in known if peer.is_voter)

    @property
    def all_heard(self) -> list[Peer]:
        """The other members, and the guests behind them."""
        return [*self.values(), *self.guests.values()]

    def welcome(self, node: NodeId) -> tuple[Peer, Peer | None]:
        """The record of a guest, and that of one that had to go for it."""
        assert node not in self, node
        assert node != self._node, node
        gone = None
        if node not in self.guests:
            if len(self.guests) >= GUESTS_MAX:
                gone = self.guests.pop(next(iter(self.guests)))
            self.guests[node] = Peer(node)
        return self.guests[node], gone

    def remembered(self, node: NodeId, incarnation: bytes) -> Watermark:
        """What a member has, by its own words; of anybody else nothing is remembered.

        ``incarnation``: under which it is let in.
        """
        return self[node].remembered(incarnation) if node in self else NO_MEMORY

    def forget_lacking(self) -> None:
        """Whoever had to answer with nothing may have it now."""
        for peer in self.all_heard:
            peer.lacks.clear()

    def keep_lacking(self, above: Slot, damaged: frozenset[Slot]) -> None:
        """Only of these slots is it remembered who lacks them."""
        for peer in self.all_heard:
            if peer.lacks:
                peer.lacks = {slot for slot in peer.lacks if slot > above or slot in damaged}

    def ahead(self, slot: Slot) -> list[Peer]:
        """Who knows ``slot`` chosen, and is not known to be gone."""
        return [peer for peer in self.all_heard if peer.chosen_through >= slot and not peer.is_link_closed]

    def answering(self, slot: Slot) -> list[Peer]:
        """Of those, who has answered a heartbeat in this round or the one before."""
        return [peer for peer in self.ahead(slot) if peer.reply and peer.heard_round >= peer.asked_round - 1]

    def are_without(self, slot: Slot) -> bool:
        """Whether no other member's log can give ``slot`` any more (P10)."""
        return all(peer.is_without(slot) for peer in self.values())

    def check_invariants(self, membership: Membership) -> None:
        """What holds between two inputs: exactly the other members are known, and who of them votes."""
        if self._checked_for is not membership or self._voters_checked is not self.voters:  # neither can be changed
            others = [node for node in membership.members if node != self._node]
            voters = [node for node in others if membership.is_voter(node)]
            assert [peer.node for peer in self.voters] == voters, (self.voters, membership)
            self._checked_for, self._voters_checked, self._others_wanted = membership, self.voters, others
        assert list(self) == self._others_wanted, (list(self), membership)
        assert not self.guests or self.guests.keys().isdisjoint(membership.members), (self.guests, membership)

    def forget(self, node: NodeId) -> None:
        """A member is gone, with everything that was known of it; whoever still holds its record sees a closed link."""
        self.pop(node).close_link()
        self.voters = tuple(peer for peer in self.voters if peer.node != node)
