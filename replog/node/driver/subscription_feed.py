"""The part of the driver that sends applied slots to the clients that subscribe to the log."""

import math
from collections.abc import Callable

from replog.node.clients.log_subscriptions import LogSubscriptions, ReadLog
from replog.node.clients.position import NodePosition
from replog.paxos.replica import Replica


class SubscriptionFeed:
    """Reads the log for the subscribers, as far as the turn's time budget allows (``is_over``)."""

    due_s = -math.inf

    def __init__(
        self,
        subscriptions: LogSubscriptions,
        replica: Replica,
        position: NodePosition,
        read_log: ReadLog,
        is_over: Callable[[], bool],
    ) -> None:
        self._subscriptions = subscriptions
        self._replica = replica
        self._position = position
        self._read_log = read_log
        self._is_over = is_over

    def step(self, now_s: float) -> bool:
        """Send each subscriber a batch, except between installing a snapshot and dropping the slots that it covers."""
        if not self._subscriptions.are_any:
            return False
        is_whole = self._position.applied_through <= self._replica.local_state.chosen_through
        return is_whole and self._subscriptions.feed(self._read_log, self._is_over)
