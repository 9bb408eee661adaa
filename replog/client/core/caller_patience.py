"""Estimate the deadline of callers that cancel their calls instead of passing a timeout (sans-IO).

The cluster runs a sent call even if its caller has cancelled it, for example with ``asyncio.timeout``. If such callers
retry, they keep the queue longer than they are willing to wait, and none of them succeeds again (a metastable failure).
So load shedding treats their *patience*, the time after which they cancel, as their timeout. It recognises them by the
timeout that they do pass, which is usually the default. A call with a clearly longer one comes from another caller.
"""

from math import inf
from typing import Final

_WINDOW_S: Final = 1.0
"""A window lasts at least this long, and until a reply arrives. So a pause of the cluster is only one window."""
_WASTE: Final = 0.5
"""A window is *wasteful* if it has more than this many cancellations for each reply."""
_WINDOWS_MIN: Final = 4
"""The first estimate needs this many wasteful windows in a row, so that one cancelled batch has no effect."""
_TIMEOUT_MARGIN: Final = 1.25
"""The patience applies to timeouts of up to this many times the longest one of a cancelled call.

The margin is needed because the shedder knows only roughly when that call began.
"""
_KEPT_S: Final = 20.0
"""After the last wasteful window, the estimate is kept for this long."""
_DOUBLING_S: Final = 5.0
"""Then it doubles at this interval."""
_FORGOTTEN_S: Final = 40.0
"""At this age, the estimate is forgotten.

Shedding prevents the cancellations, so only a longer queue can show whether those callers are still there.
"""


def _growth(age_s: float) -> float:
    """Return the factor by which the estimate has grown, ``age_s`` after it was measured."""
    if age_s >= _FORGOTTEN_S:
        return inf
    doublings = max(0, (age_s - _KEPT_S) / _DOUBLING_S)
    return 2**doublings


class CallerPatience:
    """Tracks the cancellations in one queue of calls, until that queue drains."""

    def __init__(self) -> None:
        self.patience_s = self._measured_s = inf
        """The estimate, which is infinite while few callers cancel, and its value in the last wasteful window."""
        self.waits_s: list[float] = []
        """How long each call that was cancelled in this window had waited."""
        self._timeout_s_max = 0.0
        """The longest timeout of a cancelled call."""
        self._window_start_s = -inf
        """When the current window began."""
        self._measured_at_s = -inf
        """When ``_measured_s`` was last set."""
        self._window_replies = 0
        """The number of replies in the current window."""
        self._wasteful_windows = 0
        """The number of wasteful windows since the last one that was neither wasteful nor shedding."""

    def on_cancelled(self, waited_s: float, timeout_s: float) -> None:
        """Record how long a cancelled call has waited, and the timeout that it had."""
        self.waits_s.append(waited_s)
        self._timeout_s_max = max(self._timeout_s_max, timeout_s)

    def allowed_s(self, timeout_s: float) -> float:
        """Return how long the caller of a new call with this timeout will probably wait."""
        return timeout_s if timeout_s > _TIMEOUT_MARGIN * self._timeout_s_max else min(timeout_s, self.patience_s)

    def update(self, now_s: float, replies: int, *, is_shedding: bool) -> None:
        """Count the replies since the last update, and revise the estimate at the end of a window.

        The estimate is the mean time after which the callers of the last wasteful window cancelled. Say that four
        windows in a row each have 100 replies and 60 cancellations, and that those of the fourth came after 0.3 s on
        average. The patience is then 0.3 s. Without another wasteful window it is still 0.3 s after 20 s, 0.6 s after
        25 s, 1.2 s after 30 s, and infinite after 40 s.
        """
        self._window_replies += replies
        if now_s < self._window_start_s + _WINDOW_S:
            return
        is_wasteful = len(self.waits_s) > _WASTE * self._window_replies
        if is_wasteful:
            self._wasteful_windows += 1
            if self._wasteful_windows >= _WINDOWS_MIN or self.patience_s < inf:
                self._measured_s = sum(self.waits_s) / len(self.waits_s)
                self._measured_at_s = now_s
        elif not is_shedding:  # shed callers have nothing to cancel, so such a window does not show that they have left
            self._wasteful_windows = 0
        self.patience_s = self._measured_s * _growth(age_s=now_s - self._measured_at_s)
        self._window_start_s = now_s
        self._window_replies = 0
        self.waits_s = []
