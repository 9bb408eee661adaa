"""Decides when a node keeps a history of changes, so that watches can resume on it after a failover."""

import math

from replog.node.settings import NodeOptions
from replog.paxos.replica import Replica

from .position import NodePosition


class ChangeRetention:
    """Keeps a change history while any client watches the cluster, and for ``watch_linger_s`` afterwards."""

    due_s = -math.inf

    def __init__(self, replica: Replica, position: NodePosition, options: NodeOptions) -> None:
        self._replica = replica
        self._position = position
        self._options = options
        self._retain_until_s = -math.inf
        """When the history is dropped, unless a watch is seen before."""
        self.is_retaining = False

    def step(self, now_s: float) -> bool:
        """Start or stop the history, as this node's watches and the peers' heartbeats require."""
        replica = self._replica
        if self.is_retaining or replica.has_heard_of_watchers:
            if replica.local_state.is_watched or replica.has_heard_of_watchers:
                replica.has_heard_of_watchers = False
                self._retain_until_s = now_s + self._options.watch_linger_s
            self.retain(is_wanted=now_s < self._retain_until_s)
        return False

    def retain(self, *, is_wanted: bool) -> None:
        """Start or stop the history now."""
        if is_wanted != self.is_retaining:
            applier = self._position.applier
            self.is_retaining = is_wanted
            bytes_max = self._options.watch_history_bytes if is_wanted else 0
            applier.feed.retain(bytes_max, applier.applied_through, applier.is_inside_slot)
