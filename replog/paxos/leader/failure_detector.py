"""The failure detector's evidence: each peer's signs of life, and the length of its silence.

``election_timeout`` decides from this evidence whether the leader has failed. This module counts each peer's silence,
and extends the timeout for a peer that is only delayed by a large message or an fsync.

On a slow connection, heartbeats and replies can queue behind values for seconds. Arriving bytes therefore count as a
sign of life: they keep a leader from being replaced and a candidate from giving up. A candidate also keeps waiting
while a quorum answers heartbeats but has not yet fsynced its promises, because a new ballot would only add another
write.

Both extensions are bounded: 600 rounds (a minute by default) for bytes alone, and the time of two slow fsyncs for
promises. Safety does not depend on this module.

A candidate with a hung disk delays the others for about a second.
"""

from replog.paxos.ballot import BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.effects import NoticeKind
from replog.paxos.messages import Promise
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers

from .pause_tracker import PauseTracker

QUARTERS = 4
"""The number of short rounds per heartbeat interval while the leader is suspected."""
PROMISE_BACKOFF_MAX = 16
"""The largest backoff factor for a candidate that waits for promises to be fsynced."""
_ROUNDS_MAX = 600
"""The most consecutive rounds for which arriving bytes alone keep a peer from being suspected."""


class FailureDetector:
    """Measures how long each peer has been silent, and decides when to extend the election timeout."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, local_state: LocalState, peers: Peers) -> None:
        self._options = options
        self._outbox = outbox
        self._local_state = local_state
        self._peers = peers
        self.pauses = PauseTracker(options, outbox, local_state, peers)
        self._resend_rounds = max(1, int(options.resend_interval_s / options.heartbeat_interval_s))
        self.promise_backoff = 1
        """The backoff factor for waiting on promises. It doubles after each failed ballot, to spare slow disks."""
        self._accepted_through = BEFORE_LOG
        self._had_accepted = False
        """The value of ``has_accepted`` in the previous call of ``is_awaited``."""
        self._awaited_rounds = 0
        """The number of rounds in a row in which a leader seemed to be coming, but nothing was accepted."""

    def on_activity(self, peer: Peer) -> None:
        """Reset the silence counter of a peer that has sent a heartbeat or a reply."""
        peer.silent_quarters = 0
        peer.is_inside_message = False

    def on_asked(self, peer: Peer, follows: Ballot, round_heard: int) -> None:
        """Record a peer's heartbeat and the ballot whose leader it follows."""
        self.on_activity(peer)
        peer.follows = follows
        peer.follows_round = round_heard

    def on_answered(self, peer: Peer, answered: int, round_heard: int) -> None:
        """Record a peer's heartbeat reply, however late, and infer which earlier messages to it need resending.

        ``answered`` is the round of the heartbeat. A connection is ordered and reliable, so the peer has received all
        earlier messages, though it may have dropped some under load. A vote waits for an fsync, so an unanswered
        message counts as dropped only one resend interval later.
        """
        self.on_activity(peer)
        if peer.looked_at_round <= answered <= round_heard:
            peer.dropped_before, peer.taken_before = peer.taken_before, answered
            peer.looked_at_round = round_heard + self._resend_rounds

    def on_arriving(self, node: NodeId) -> None:
        """Record that part of a large message has arrived from ``node``, which then counts as alive for several rounds.

        The next part can take that long, because TCP retransmits with exponential backoff.
        """
        if (peer := self._peers.get(node)) is not None:
            peer.arriving_rounds = self._options.leader_patience_rounds
            peer.is_inside_message = True

    def on_promise(self, peer: Peer, message: Promise) -> None:
        """Count the sender of a multi-part Promise as alive while more parts are due, as for any large message."""
        if message.piece < message.piece_count - 1:
            self.on_arriving(peer.node)

    def expect_disks(self, slowness: int) -> None:
        """Wait ``slowness`` times as long for phase 1 promises, as peers' disks may be as slow as this node's."""
        self.promise_backoff = max(self.promise_backoff, min(slowness, PROMISE_BACKOFF_MAX))

    def count_silence(self, quarters: int, now_s: float = 0.0) -> None:
        """Add the finished heartbeat round to each peer's silence counter, and report the peers that stayed silent.

        ``quarters`` is the round's length in quarters of a heartbeat interval. Silence is counted in rounds, not
        seconds, so a pause of this process does not make peers look dead. During a large message a round counts as one
        quarter: TCP can stall for long, and reconnecting would restart the message. The count stands still for the
        extra wait at the start of a silence.
        """
        for peer in self._peers.values():
            if peer.is_link_closed:
                continue
            if not peer.silent_quarters:
                peer.active_at_s = now_s
            elif now_s < peer.active_at_s + self.pauses.extra_wait_s:
                continue
            peer.silent_quarters += 1 if peer.is_inside_message else quarters
            rounds = peer.silent_quarters // QUARTERS - 1  # exclude the round of the peer's last message
            if rounds > 0:
                self._outbox.notice(NoticeKind.PEER_SILENT, peer=peer.node, rounds=rounds)

    def is_awaited(self, promise: Ballot, accepted_through: Slot, round_heard: int, *, is_candidate: bool) -> bool:
        """Return whether to extend the election timeout because the awaited messages are on their way. Call once a
        round.

        A follower waits for the proposer of ``promise`` while values keep arriving from it, or while a leader's own
        heartbeat says that a quorum follows it. A candidate waits for the voters that still have to promise.
        """
        has_accepted = accepted_through > self._accepted_through
        self._accepted_through = accepted_through
        is_busy = has_accepted and self._had_accepted
        self._had_accepted = has_accepted
        rounds_max = _ROUNDS_MAX
        if is_candidate:
            is_coming = self._is_quorum_coming(promise)
            if not is_coming and self._is_quorum_willing(promise, round_heard):
                is_coming = True
                # the candidate's fsync, then the voters'
                rounds_max = 2 * self._options.leader_patience_rounds * self.promise_backoff
        elif self.has_supported_leader(promise, round_heard):
            self._awaited_rounds = 0
            return True
        else:
            peer = self._peers.get(promise.node)
            is_silent = peer is not None and peer.is_reply_missing(round_heard)
            is_coming = is_silent and (is_busy or self.is_arriving_from(promise))
        self._awaited_rounds = self._awaited_rounds + 1 if is_coming and not has_accepted else 0
        return is_coming and self._awaited_rounds <= rounds_max

    def has_supported_leader(self, promise: Ballot, round_heard: int) -> bool:
        """Return whether a peer claimed in this heartbeat round to be a leader or candidate that a quorum supports.

        If so, this node must not start an election. The claim is taken from the peer's own heartbeat, because the
        peer's replies to this node's heartbeats can be delayed by other traffic.
        """
        return any(
            peer.follows_round == round_heard and peer.follows.node == peer.node and peer.follows >= promise
            for peer in self._peers.voters
        )

    def is_arriving_from(self, promise: Ballot) -> bool:
        """Return whether a large message is arriving from the proposer of ``promise``."""
        peer = self._peers.get(promise.node)
        return peer is not None and peer.arriving_rounds > 0

    def _is_quorum_coming(self, promise: Ballot) -> bool:
        arriving = {peer.node for peer in self._peers.voters if peer.arriving_rounds}
        return bool(arriving) and self._is_quorum(arriving, promise)

    def _is_quorum_willing(self, promise: Ballot, round_heard: int) -> bool:
        """Return whether this candidate lacks a quorum of promises but can still expect one.

        It can expect a promise from each voter that answers heartbeats and has promised no higher ballot.
        """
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
        return self._local_state.membership.is_quorum(others | promised | {self._local_state.node})
