"""Nodes that were sent a whole state and go on from there: the log above what each of them has stays.

Else it would be gone before they have it, and they would begin another, larger state, for as long as commands are
written. It stays until a node has caught up, as long as it is linked and comes further.

Never: keep the log for a node that has to begin anew anyway.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.replica import Replica

STEP_IDLES_MAX: Final = 6
"""For so many times ``idle_max_s`` a node that is linked need not come further: it installs the state, or is sent a
long piece of the log."""


class _Step(NamedTuple):
    """How far a node had come when it was seen to come further."""

    held_through: Slot
    at_s: float
    sent_in: int
    """``Peer.asked_round`` then: what had been sent by then may be on its way for long."""


class LogRetention:
    """Each node is looked at when the log is to be shortened.

    ``idle_max_s``: so long the log is kept for a node whose link is closed.
    """

    def __init__(self, replica: Replica, idle_max_s: float) -> None:
        self._replica = replica
        self._idle_max_s = idle_max_s
        self._steps: dict[NodeId, _Step] = {}

    def on_state_sent(self, node: NodeId, applied_through: Slot, now_s: float) -> None:
        """The last chunk has left."""
        if (peer := self._replica.peers.get(node)) is not None:
            self._steps[node] = _Step(applied_through, now_s, peer.asked_round)

    def held_through(self, through: Slot, now_s: float) -> Slot:
        """Up to where all of them have the log, at most ``through``."""
        if not self._steps:
            return through
        for node, step in list(self._steps.items()):
            peer = self._replica.peers.get(node)
            if peer is None or peer.held_through >= through or step.held_through < self._replica.compacted_through:
                del self._steps[node]
            elif peer.held_through > step.held_through:
                self._steps[node] = _Step(peer.held_through, now_s, peer.asked_round)
            elif peer.is_receiving(step.sent_in):
                self._steps[node] = step._replace(at_s=now_s)
            elif now_s > step.at_s + self._idle_max_s * (1 if peer.is_link_closed else STEP_IDLES_MAX):
                del self._steps[node]
        return min((step.held_through for step in self._steps.values()), default=through)
