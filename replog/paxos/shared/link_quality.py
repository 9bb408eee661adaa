"""What heartbeat replies show about the link to one peer: its round trip, and whether it carries the write load.

Replies count here however late they are, unlike in the election. Safety does not depend on this module.
"""

import math
from collections import deque
from typing import Final

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.messages import HeartbeatReply

_ROUND_TRIPS_KEPT: Final = 32
_LAG_PERIOD_S: Final = 2.0
_QUEUED_S: Final = 0.05
"""A heartbeat that takes this long may have waited behind other messages."""


class LinkQuality:
    """The measurements of one connection. A new connection gets a new instance."""

    def __init__(self) -> None:
        self.round_trips_s: deque[float] = deque(maxlen=_ROUND_TRIPS_KEPT)
        self.shortest_s = math.inf
        """The shortest round trip since the connection opened, which excludes lasting queues too."""
        self.answered_round = 0
        """The newest round whose heartbeat the peer has answered."""
        self.heard_round = -math.inf
        """The round in which the peer last answered a heartbeat or an Accept."""
        self.reaches: tuple[NodeId, ...] = ()
        """The voters that the peer reaches, according to its newest reply."""
        self._period_end_s = 0.0
        self._chosen_through = BEFORE_LOG
        self._lag_slots = self._losing_periods = 0

    @property
    def distance_s(self) -> float:
        """The shortest recent round trip, which excludes brief queueing and pauses. It is 0 before the first reply."""
        return min(self.round_trips_s, default=0.0)

    @property
    def is_too_slow(self) -> bool:
        """Whether the peer is seconds behind and keeps losing ground, while heartbeats queue on the link."""
        return self._losing_periods >= 2 and max(self.round_trips_s) >= _QUEUED_S

    def on_reply(self, reply: HeartbeatReply, round_heard: int, round_trip_s: float) -> None:
        self.answered_round = reply.round
        self.heard_round = round_heard
        self.reaches = reply.reaches or ()
        self.round_trips_s.append(round_trip_s)
        self.shortest_s = min(self.shortest_s, round_trip_s)

    def track_lag(self, reply: HeartbeatReply, chosen_through: Slot, now_s: float) -> None:
        """Compare the peer's commit position with this node's, once per period. A slow disk is not the link's fault."""
        if now_s < self._period_end_s:
            return
        lag_slots = chosen_through - reply.chosen_through
        if reply.chosen_through >= self._chosen_through or reply.is_slow or reply.is_unfit:
            self._losing_periods = 0
        elif lag_slots > self._lag_slots:
            self._losing_periods = min(self._losing_periods + 1, 3)
        else:  # one good period proves little, because the position jumps when a gap is filled
            self._losing_periods = max(self._losing_periods - 1, 0)
        self._period_end_s = now_s + _LAG_PERIOD_S
        self._chosen_through = chosen_through
        self._lag_slots = lag_slots
