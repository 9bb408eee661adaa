"""Warn about slow event-loop iterations, during which the node reads and answers nothing.

An iteration is limited to ``turn_s_max`` seconds, but a single command or query cannot be interrupted. If one outlasts
the election timeout, the other nodes elect a new leader (``docs/reference/limits.md``).
"""

from __future__ import annotations

import math

from replog.node.event_log import EventLog

LONG_S = 0.1
"""An event-loop iteration that takes at least this long is logged. It equals the default heartbeat interval."""
SAY_AGAIN_S = 10.0
FAR_LONGER = 10
"""An event-loop iteration this many times longer than the last logged one bypasses the rate limit, because it may have
a new cause.
"""


class EventLoopStalls:
    """Logs slow event-loop iterations at a limited rate, with the number of suppressed warnings."""

    def __init__(self, log: EventLog) -> None:
        self._log = log
        self._logged_at_s = -math.inf
        self._logged_duration_s = 0.0
        self._suppressed = 0
        self.total_s = 0.0
        """The total duration of all event-loop iterations, slow or not. The node adds to it after each one."""

    def on_turn(self, seconds: float, now_s: float, applied_through: int) -> None:
        """Warn about an event-loop iteration that started at ``now_s`` if it took ``LONG_S`` seconds or more."""
        if seconds >= LONG_S:
            self._on_long(seconds, now_s, applied_through)

    def _on_long(self, seconds: float, now_s: float, applied_through: int) -> None:
        if now_s - self._logged_at_s < SAY_AGAIN_S and seconds < FAR_LONGER * self._logged_duration_s:
            self._suppressed += 1
            return
        self._log.warning(
            "turn_took_long", seconds=round(seconds, 3), applied_through=applied_through, untold=self._suppressed
        )
        self._logged_at_s, self._logged_duration_s, self._suppressed = now_s, seconds, 0
