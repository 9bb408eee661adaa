"""Linearizable reads on a follower (Ongaro, "Consensus: Bridging Theory and Practice", section 6.4).

The follower asks the leader for a *read index*: a slot that covers every write acknowledged before the request was
sent. The leader confirms that slot like a read of its own (``read_index``). The follower answers the read from its own
state once it has applied the slot.

All waiting reads share one request, and requests overlap (``read_rounds``). Their numbers start at a random value, so
that a reply to an earlier process of this node matches no request.
"""

import math
import random as random_module

from replog.paxos.ballot import NodeId
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import ReadIndexReply, ReadIndexRequest
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.outbox import Outbox, Size
from replog.paxos.shared.peers import Peers

from .read_rounds import ReadRounds


class FollowerReads:
    """A follower's pending linearizable reads."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, peers: Peers, random: random_module.Random) -> None:
        self._options = options
        self._outbox = outbox
        self._peers = peers
        self._random = random
        self._rounds: ReadRounds[None] = ReadRounds(options.reads_waiting_max)
        self.due_s = math.inf
        """When the queued reads get their request, unless a reply lets it be sent sooner."""
        self._resend_at_s = 0.0
        self.is_busy = False
        """Whether ``step`` has work. It is an attribute because every event-loop iteration tests it."""

    def sizes(self) -> list[Size]:
        return [Size("follower reads", self._rounds.count, self._options.reads_waiting_max)]

    def read(self, read_id: int) -> Refusal | None:
        self.is_busy = True
        return self._rounds.add(read_id)

    def step(self, leader: NodeId | None, now_s: float) -> None:
        """Request a read index for the queued reads, or repeat an unanswered request.

        If no other node is known to lead, refuse all reads. Their clients retry at the leader.
        """
        rounds = self._rounds
        peer = None if leader is None else self._peers.get(leader)
        if peer is None or peer.reply is None:
            self._outbox.reads_refused += rounds.clear()
        elif rounds.waiting and now_s >= rounds.next_at_s:
            rounds.number = rounds.number or self._random.getrandbits(62)
            rounds.begin(None, now_s)
            self._ask(peer.node, now_s)
        elif rounds.in_flight and now_s >= self._resend_at_s:
            self._ask(peer.node, now_s)
        self.is_busy = rounds.count > 0
        self.due_s = rounds.next_at_s if rounds.waiting else math.inf

    def on_reply(self, message: ReadIndexReply) -> None:
        for reads, _ in self._rounds.finish(message.request):
            self._outbox.reads.append(ReadReady(message.slot, reads))

    def _ask(self, leader: NodeId, now_s: float) -> None:
        self._resend_at_s = now_s + self._options.resend_interval_s
        self._outbox.send(leader, ReadIndexRequest(self._rounds.number))
