"""Linearizable reads on a follower (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).

The follower asks the leader for a *read index*: a slot that covers every write acknowledged before the request was
sent. The leader confirms that slot like a read of its own (``read_index``). The follower answers the read from its own
state once it has applied the slot.

All waiting reads share one request. A request's reads are fixed when it is first sent, so a reply can only cover reads
that began before the leader chose its index. Request numbers start at a random value, so that a reply to an earlier
process of this node matches no request.
"""

from __future__ import annotations

import random as random_module

from replog.paxos.ballot import NodeId
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import ReadIndexReply, ReadIndexRequest
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox, Size
from replog.paxos.shared.peers import Peers


class FollowerReads:
    """A follower's pending linearizable reads. At most one request for a read index is in flight."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, peers: Peers, random: random_module.Random) -> None:
        self._options = options
        self._outbox = outbox
        self._peers = peers
        self._random = random
        self._request = 0
        self._waiting: list[int] = []
        self._asked: list[int] = []
        self._resend_at_s = 0.0
        self.is_busy = False
        """Whether ``step`` has work. It is an attribute because every event-loop iteration tests it."""

    def sizes(self) -> list[Size]:
        return [Size("follower reads", len(self._waiting) + len(self._asked), self._options.reads_waiting_max)]

    def read(self, read_id: int) -> Refusal | None:
        if len(self._waiting) + len(self._asked) >= self._options.reads_waiting_max:
            return Refusal.OVERLOADED
        self._waiting.append(read_id)
        self.is_busy = True
        return None

    def step(self, leader: NodeId | None, now_s: float) -> None:
        """Request a read index for the queued reads, or repeat an unanswered request.

        If no other node is known to lead and to serve such requests, refuse all reads. Their clients retry at the
        leader.
        """
        peer = None if leader is None else self._peers.get(leader)
        if peer is None or peer.reply is None or not peer.reply.serves_read_index:
            self._outbox.reads_refused += self._asked + self._waiting
            self._asked, self._waiting = [], []
        elif self._waiting and not self._asked:
            self._asked, self._waiting = self._waiting, []
            self._request = (self._request or self._random.getrandbits(62)) + 1
            self._ask(peer.node, now_s)
        elif self._asked and now_s >= self._resend_at_s:
            self._ask(peer.node, now_s)
        self.is_busy = bool(self._asked)

    def on_reply(self, message: ReadIndexReply) -> None:
        if message.request == self._request and self._asked:
            self._outbox.reads.append(ReadReady(message.slot, tuple(self._asked)))
            self._asked = []

    def _ask(self, leader: NodeId, now_s: float) -> None:
        self._resend_at_s = now_s + self._options.resend_interval_s
        self._outbox.send(leader, ReadIndexRequest(self._request))
