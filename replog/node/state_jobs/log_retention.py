"""Retain the log that a peer needs in order to catch up after it has received a snapshot.

Otherwise, under continuous writes, the log could be compacted first and the peer would fetch snapshots forever. The log
is retained while the peer is connected and making progress, but not for a peer that needs a new snapshot anyway.
"""

from typing import Final, NamedTuple

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.replica import Replica

STEP_IDLES_MAX: Final = 6
"""A connected peer may make no progress for this many times ``idle_max_s``, because it may be installing the snapshot
or receiving a large batch of slots.
"""


class _Step(NamedTuple):
    """A peer's position when it last made progress."""

    held_through: Slot
    at_s: float
    sent_in: int
    """``Peer.asked_round`` at that time. Data sent before that round may still be in transit."""


class LogRetention:
    """Tracks the catch-up progress of peers that have received a snapshot. It is polled before each compaction.

    Args:
        idle_max_s: How long to retain the log for a disconnected peer.
    """

    def __init__(self, replica: Replica, idle_max_s: float) -> None:
        self._replica = replica
        self._idle_max_s = idle_max_s
        self._progress: dict[NodeId, _Step] = {}
        """The last observed progress of each peer for which the log is retained."""

    def on_state_sent(self, node: NodeId, applied_through: Slot, now_s: float) -> None:
        """Start retaining the log for a peer that has been sent the last chunk of a snapshot."""
        if (peer := self._replica.peers.get(node)) is not None:
            self._progress[node] = _Step(applied_through, now_s, peer.asked_round)

    def held_through(self, through: Slot, now_s: float) -> Slot:
        """Return the highest slot, at most ``through``, up to which the log may be compacted.

        Later slots are still needed by peers that are catching up after receiving a snapshot.
        """
        for node, step in list(self._progress.items()):
            peer = self._replica.peers.get(node)
            if peer is None or peer.held_through >= through or step.held_through < self._replica.compacted_through:
                del self._progress[node]
            elif peer.held_through > step.held_through:
                self._progress[node] = _Step(peer.held_through, now_s, peer.asked_round)
            elif peer.is_receiving(step.sent_in):
                self._progress[node] = step._replace(at_s=now_s)
            elif now_s > step.at_s + self._idle_max_s * (1 if peer.is_link_closed else STEP_IDLES_MAX):
                del self._progress[node]
        return min((step.held_through for step in self._progress.values()), default=through)
