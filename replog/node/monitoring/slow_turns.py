"""Tells of turns that took long: meanwhile the node read nothing and answered nobody.

A turn ends after ``turn_s_max``, but a single command or query of the state machine is not divided. If one lasts for
all rounds of an election, the others elect another leader (``docs/LIMITS.md``).

Never: read a clock.
"""

from __future__ import annotations

import math

from replog.node.event_log import EventLog

LONG_S = 0.1
"""A turn as long as this is worth a person's attention: a heartbeat round at the defaults."""
SAY_AGAIN_S = 10.0
FAR_LONGER = 10
"""So many times as long as the last one that was spoken of is news by itself: a disk that hung, after a slow query."""


class LongTurns:
    """Speaks of them now and then, and of how many were not spoken of."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._said_at_s = -math.inf
        self._said_s = 0.0
        self._untold = 0
        self.total_s = 0.0
        """Of all turns, long and short; whoever takes them adds them up."""

    def on_turn(self, seconds: float, now_s: float, applied_through: int) -> None:
        """A turn that began at ``now_s`` took ``seconds``, which is long enough to ask."""
        if seconds >= LONG_S:
            self._on_long(seconds, now_s, applied_through)

    def _on_long(self, seconds: float, now_s: float, applied_through: int) -> None:
        if now_s - self._said_at_s < SAY_AGAIN_S and seconds < FAR_LONGER * self._said_s:
            self._untold += 1
            return
        self._log.warning(
            "turn_took_long", seconds=round(seconds, 3), applied_through=applied_through, untold=self._untold
        )
        self._said_at_s, self._said_s, self._untold = now_s, seconds, 0
