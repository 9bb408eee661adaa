"""Decide whether a node has caught up, for the readiness probe and for the choice of the next leader.

Under load a healthy node is always a few slots behind, and slots vary in size, so a slot count is no measure. A node
counts as caught up if it has applied everything that a leader had committed a moment ago. A node that has just started
or reconnected has no such observation yet, so it is behind until it shows otherwise.
"""

from collections import deque
from typing import Final

STALE_S_MAX: Final = 2.0
"""How old the commit position that a node has reached may be for it to be ready."""


class CatchUpTracker:
    """Remembers the cluster's commit positions of the last ``stale_s_max`` seconds."""

    def __init__(self, stale_s_max: float = STALE_S_MAX) -> None:
        self._stale_s_max = stale_s_max
        self._observations: deque[tuple[float, int]] = deque()
        """The time and the commit position of each recent observation, oldest first. The newest is never dropped."""

    def observe(self, now_s: float, committed: int) -> None:
        """Record the commit position. Call this periodically, and only while the node hears from the cluster."""
        self._observations.append((now_s, committed))
        while self._observations[0][0] < now_s - self._stale_s_max:
            self._observations.popleft()

    @property
    def has_observed(self) -> bool:
        """Whether the node has recorded a commit position since it started."""
        return bool(self._observations)

    def slots_behind(self, now_s: float, committed: int, applied: int) -> int:
        """Return how many committed slots the node has not applied, or 0 if it counts as caught up."""
        is_recent = any(at_s >= now_s - self._stale_s_max and applied >= slot for at_s, slot in self._observations)
        return 0 if is_recent else max(0, committed - applied)
