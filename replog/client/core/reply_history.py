"""Check a predicted overload against the waits and the long-term rate of earlier calls (sans-IO).

The recent rate of replies is below the cluster's capacity in two harmless cases:

- For one round trip after a burst begins, the replies still belong to the lighter load. Their waits have not grown.
- The cluster is briefly slow. The long-term rate is still high.
"""

from bisect import bisect_right
from collections import deque
from math import exp, inf
from typing import Final

_SLOWDOWN_S: Final = 3.0
"""The time constant of the long-term rate. A higher value tolerates longer slowdowns, but sheds later if one lasts."""
_GROWTH: Final = 1.5
"""A wait of more than this many round trips shows that calls are queueing."""
_DRIFT: Final = 0.1
"""The round trip is the shortest wait. It may rise by this share of the elapsed time, in case the link got slower."""


class ReplyHistory:
    """Derives the waits in a FIFO queue from its length and its replies, so that no call needs a timestamp."""

    def __init__(self) -> None:
        self._arrived_count = 0
        """The number of calls that have ever joined the queue. It only rises."""
        self._arrivals = deque[tuple[float, int]]()
        """The time and the value of ``_arrived_count`` at each update whose new calls are not all answered yet."""
        self._queue_length = 0
        """The length of the queue at the last update."""
        self.updated_s = -inf
        """The time of the last update."""
        self._rate_per_s = self._wait_s = 0.0
        """The long-term rate of replies, and the wait of the oldest call among the latest replies."""
        self._round_trip_s = inf

    def update(self, now_s: float, queued: int, answered: int) -> None:
        """Record the length of the queue, and the number of replies since the last update."""
        elapsed_s = now_s - self.updated_s
        arrivals = self._arrivals
        self._rate_per_s = self._rate_per_s * exp(-elapsed_s / _SLOWDOWN_S) + answered / _SLOWDOWN_S
        self._round_trip_s += _DRIFT * elapsed_s
        if (new := queued + answered - self._queue_length) > 0:  # it is negative if calls left without a reply
            self._arrived_count += new
            arrivals.append((now_s, self._arrived_count))
        if answered:
            self._wait_s = now_s - arrivals[0][0]
            self._round_trip_s = min(self._round_trip_s, self._wait_s)
        while arrivals and arrivals[0][1] <= self._arrived_count - queued:
            arrivals.popleft()
        self._queue_length = queued
        self.updated_s = now_s

    @property
    def has_wait_grown(self) -> bool:
        """Whether the latest replies took longer than the round trip alone can explain."""
        return self._wait_s > _GROWTH * self._round_trip_s

    def waited_s(self, ahead: int) -> float:
        """Return how long the call behind ``ahead`` others had waited at the last update, or 0 if it came later."""
        index = bisect_right(
            self._arrivals, self._arrived_count - self._queue_length + ahead, key=lambda arrival: arrival[1]
        )
        return self.updated_s - self._arrivals[index][0] if index < len(self._arrivals) else 0.0

    def confirms_overload(self, queued: int, timeout_s: float) -> bool:
        """Return whether calls already wait for half of ``timeout_s``, or neither harmless case explains the queue."""
        return self._wait_s > timeout_s / 2 or (self.has_wait_grown and queued > timeout_s * self._rate_per_s)
