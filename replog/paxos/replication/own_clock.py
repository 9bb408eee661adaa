"""A node's own clock: the wall-clock time that it uses and reports to its peers, without implausible steps.

A *step* is a jump of the wall clock against the monotonic clock. ``LogTime`` notices steps, and ``OwnClock`` decides
whether to follow them. Every clock here is stored as a *lead*: its offset from the monotonic clock, in milliseconds.

==========  ==========================================================  ===============
From        Event                                                       To
==========  ==========================================================  ===============
any         The wall clock has no large step, or has lost it again      ``BELIEVED``
any         The wall clock has stepped far beyond log time              ``DOUBTED``
DOUBTED     The step has lasted for ``doubt_duration_s``                ``BELIEVED``
BELIEVED    The wall clock of the only voter has stepped far backwards  ``SLEWING``
==========  ==========================================================  ===============

For example, the wall clock of one of three voters jumps 100 days ahead. The node doubts it, and its own clock runs on
from log time. If the wall clock is still there after one day, which is 1% of the step, the node believes it.
"""

import enum

_DOUBT_FRACTION = 0.01
_DOUBT_MIN_S = 300.0
_PLAUSIBLE_FROM_MS = 1_577_836_800_000
"""The start of 2020. An earlier log time comes from clocks that were never set, so no step from it is doubted."""


class ClockState(enum.Enum):
    """How a node's own clock relates to its wall clock."""

    BELIEVED = enum.auto()
    """The own clock is the wall clock."""
    DOUBTED = enum.auto()
    """A forward step has not lasted yet. The own clock runs on from log time, or slews if this is the only voter."""
    SLEWING = enum.auto()
    """The own clock runs slower until it meets a wall clock that has stepped backwards."""


_BELIEVED = ClockState.BELIEVED  # every event-loop iteration uses it, and looking up an enum member is slow


def doubt_duration_s(step_ms: float) -> float:
    """Return how long a doubted step of ``step_ms`` must last before a node believes it."""
    return max(_DOUBT_MIN_S, _DOUBT_FRACTION * step_ms / 1000)


class OwnClock:
    """Follows the wall clock. Pass each reading to exactly one of ``believe``, ``weigh_step`` and ``slew``."""

    def __init__(self, wall_lead_ms: float) -> None:
        self.state = _BELIEVED
        self.wall_lead_ms = wall_lead_ms
        """The last reading of the wall clock."""
        self.lead_ms = wall_lead_ms
        """The clock that this node uses and reports."""
        self._doubted_since_s = 0.0
        """The monotonic time of the doubted step. It has a meaning only in the state ``DOUBTED``."""

    @property
    def ignored_ms(self) -> float:
        """How far the wall clock is ahead of the own clock (negative if behind)."""
        return self.wall_lead_ms - self.lead_ms

    def believe(self, wall_lead_ms: float) -> None:
        """Set the own clock to the wall clock. This ends a doubt or a slew."""
        self.state = _BELIEVED
        self.wall_lead_ms = wall_lead_ms
        self.lead_ms = wall_lead_ms

    def weigh_step(self, wall_lead_ms: float, now_s: float, *, log_lead_ms: float, limit_ms: float) -> None:
        """Take a forward step as one of several nodes. Believe it, or run on from log time while it is doubted.

        Args:
            log_lead_ms: Log time.
            limit_ms: How far the wall clock may pass log time without a doubt.
        """
        was_doubted = self.state is ClockState.DOUBTED
        if not self._doubt(wall_lead_ms, now_s, log_lead_ms, limit_ms):
            self.believe(wall_lead_ms)
            return
        self.wall_lead_ms = wall_lead_ms
        if was_doubted:
            # Peers' readings are late by the network delay, so following them down would lose time in every round.
            self.lead_ms = max(self.lead_ms, log_lead_ms)
        else:
            self.lead_ms = log_lead_ms

    def slew(
        self, wall_lead_ms: float, now_s: float, *, from_ms: float, slew_ms: float, log_lead_ms: float, limit_ms: float
    ) -> None:
        """Take a large step as the only voter. Slew towards it, unless it is a forward step that is not doubted.

        Args:
            from_ms: The clock that log time has followed so far.
            slew_ms: How far the own clock may move from there towards the wall clock.
            log_lead_ms: Log time.
            limit_ms: How far the wall clock may pass log time without a doubt.
        """
        step_ms = wall_lead_ms - from_ms
        if step_ms > 0:
            if not self._doubt(wall_lead_ms, now_s, log_lead_ms, limit_ms):
                self.believe(wall_lead_ms)
                return
        elif self.state is ClockState.BELIEVED:  # a doubt lasts until the wall clock is believed again
            self.state = ClockState.SLEWING
        self.wall_lead_ms = wall_lead_ms
        self.lead_ms = from_ms + max(-slew_ms, min(step_ms, slew_ms))

    def _doubt(self, wall_lead_ms: float, now_s: float, log_lead_ms: float, limit_ms: float) -> bool:
        """Start or continue to doubt a new reading. Return False if there is no reason to, or the step has lasted."""
        step_ms = wall_lead_ms - log_lead_ms
        log_time_ms = log_lead_ms + now_s * 1000
        if step_ms <= limit_ms or log_time_ms < _PLAUSIBLE_FROM_MS:
            return False
        has_stepped_again = wall_lead_ms - self.wall_lead_ms > limit_ms  # a further large step must last on its own
        if self.state is not ClockState.DOUBTED or has_stepped_again:
            self.state = ClockState.DOUBTED
            self._doubted_since_s = now_s
        return now_s - self._doubted_since_s < doubt_duration_s(step_ms)
