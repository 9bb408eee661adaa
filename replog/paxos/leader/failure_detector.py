"""Hearing: who is silent, and who only seems so because a long message of its is on the way, or waits for a disk.

Over a slow link a heartbeat and its answer wait behind values, for seconds. So what arrives counts as life: nobody is
replaced and no candidate gives up because of what is still coming. Nor does one while enough voters answer and only
their promises are missing, which wait for disks: a new ballot would be one more write. Nothing that safety rests on
knows of it. What it protects beside patience is that patience ends: bytes alone count for a minute, words without a
promise for as long as two disks may take.
"""

from __future__ import annotations

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.messages import Promise
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers

QUARTERS = 4
"""So many rounds of a node that is suspicious take as long as one of its ordinary ones."""
DISKS_PATIENCE_MAX = 16
"""So many times as long as the first time a candidate waits for promises that wait for disks."""
_ROUNDS_MAX = 600
"""For so many rounds in a row a node takes arriving bytes for a word of whom it waits for."""


class FailureDetector:
    """Counts silence, and says whether a verdict would come too early."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, standing: LocalState, peers: Peers) -> None:
        self._options = options
        self._outbox = outbox
        self._standing = standing
        self._peers = peers
        self._resend_rounds = max(1, int(options.resend_interval_s / options.heartbeat_interval_s))
        self.disks_patience = 1
        """Twice as much after each candidacy that came to nothing: a new ballot is one more write for slow disks."""
        self._accepted_through = BEFORE_LOG
        self._had_accepted = False
        self._rounds = 0

    def on_word(self, peer: Peer) -> None:
        """It has asked or answered."""
        peer.silent_quarters, peer.is_inside_message = 0, False

    def on_asked(self, peer: Peer, follows: Ballot, round_heard: int) -> None:
        """Its heartbeat came, and says at which ballot it votes and hears the proposer."""
        self.on_word(peer)
        peer.follows, peer.follows_round = follows, round_heard

    def on_answered(self, peer: Peer, answered: int, round_heard: int) -> None:
        """It has answered the question of a round, however late.

        A link keeps order and loses nothing, so all that was sent before has reached it, or it has dropped what was too
        much for it. Which of the two is seen a while later: a vote waits for a disk.
        """
        self.on_word(peer)
        if peer.looked_at_round <= answered <= round_heard:
            peer.dropped_before, peer.taken_before = peer.taken_before, answered
            peer.looked_at_round = round_heard + self._resend_rounds

    def on_arriving(self, node: NodeId) -> None:
        """A part of a long message came from ``node``. The next part may take a while: what TCP has lost it sends again
        after longer and longer pauses."""
        if (peer := self._peers.get(node)) is not None:
            peer.arriving_rounds, peer.is_inside_message = self._options.leader_patience_rounds, True

    def on_promise(self, peer: Peer, message: Promise) -> None:
        """It is one long message, whatever it was cut into."""
        if message.piece < message.piece_count - 1:
            self.on_arriving(peer.node)

    def expect_disks(self, slowness: int) -> None:
        """This node's own disk needs that many times as long as it should, and so will the others'."""
        self.disks_patience = max(self.disks_patience, min(slowness, DISKS_PATIENCE_MAX))

    def count_silence(self, quarters: int) -> None:
        """At the end of a round: tell who was silent all through it, however that round was cut short by suspicion.

        Rounds count, which this node began itself: being held up or frozen is no reason to think others dead. Inside a
        long message they count for a quarter: TCP pauses for long there, and a new link would begin it anew.
        """
        for peer in self._peers.values():
            if peer.is_link_closed:
                continue
            peer.silent_quarters += 1 if peer.is_inside_message else quarters
            rounds = peer.silent_quarters // QUARTERS - 1  # but for the one in which it was heard last
            if rounds > 0:
                self._outbox.notice(NoticeKind.PEER_SILENT, peer=peer.node, rounds=rounds)

    def is_awaited(self, promise: Ballot, accepted_through: Slot, round_heard: int, *, is_standing: bool) -> bool:
        """Whether whom this node waits for is in the middle of a long message, or behind many; asked once a round.

        That is the proposer of ``promise``, whose answers wait behind the values that come from it round after round,
        or who says itself that all is well; or, while this node stands for election, those that have to promise.
        """
        has_accepted, self._accepted_through = accepted_through > self._accepted_through, accepted_through
        is_busy, self._had_accepted = has_accepted and self._had_accepted, has_accepted
        rounds_max = _ROUNDS_MAX
        if is_standing:
            is_coming = self._is_quorum_coming(promise)
            if not is_coming and self._is_quorum_willing(promise, round_heard):
                is_coming = True
                rounds_max = 2 * self._options.leader_patience_rounds * self.disks_patience  # its disk, then theirs
        elif self.is_anybody_backed(promise, round_heard):
            self._rounds = 0
            return True
        else:
            peer = self._peers.get(promise.node)
            is_silent = peer is not None and peer.heard_round < round_heard and not peer.is_link_closed
            is_coming = is_silent and (is_busy or self.is_arriving_from(promise))
        self._rounds = self._rounds + 1 if is_coming and not has_accepted else 0
        return is_coming and self._rounds <= rounds_max

    def is_anybody_backed(self, promise: Ballot, round_heard: int) -> bool:
        """Whether somebody leads, or is in the middle of a quorum's promises, by the questions heard in this round.

        Its answers may be older than that: they follow on this node's questions, which wait behind the promise that it
        gave, or behind what clients send there.
        """
        return any(
            peer.follows_round == round_heard and peer.follows.node == peer.node and peer.follows >= promise
            for peer in self._peers.voters
        )

    def is_arriving_from(self, promise: Ballot) -> bool:
        """Whether the proposer of ``promise`` is in the middle of a long message."""
        peer = self._peers.get(promise.node)
        return peer is not None and peer.arriving_rounds > 0

    def _is_quorum_coming(self, promise: Ballot) -> bool:
        arriving = {peer.node for peer in self._peers.voters if peer.arriving_rounds}
        return bool(arriving) and self._is_quorum(arriving, promise)

    def _is_quorum_willing(self, promise: Ballot, round_heard: int) -> bool:
        """Whether a quorum lacks only promises of those that answer, may vote, and have promised nobody more."""
        willing = {
            peer.node
            for peer in self._peers.voters
            if peer.reply is not None
            and peer.heard_round >= round_heard - 1
            and peer.reply.is_voting
            and peer.reply.promise <= promise
        }
        return self._is_quorum(willing, promise) and not self._is_quorum(set(), promise)

    def _is_quorum(self, others: set[NodeId], promise: Ballot) -> bool:
        promised = {peer.node for peer in self._peers.voters if peer.promised == promise}
        return self._standing.membership.is_quorum(others | promised | {self._standing.node})
