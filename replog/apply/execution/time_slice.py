"""Time slicing: decides how much of a slot is applied between two checks of the clock.

Every unit of work counts: a command, a cached reply, or a submission that runs nothing. Otherwise one large slot could
block the event loops of all nodes at the same time. Time slicing never changes a slot's result.
"""

from collections.abc import Callable

STEP_MAX = 8
"""The most units of work between two checks of the clock. That many commands of 0.02 s must cause no election."""
SINGLE_STEPS = 20_000
"""How many units of work each get a check of the clock after a pause of the event loop."""


def never() -> bool:
    return False


class TimeSlice:
    """Decides how much work to apply between two checks of the clock.

    The amount doubles while time remains, and drops to 1 when a time slice runs out.
    """

    __slots__ = ("_single_steps_left", "is_time_over", "left", "step", "step_max")

    def __init__(self) -> None:
        self.is_time_over: Callable[[], bool] = never
        """The caller's check for the end of its time slice."""
        self.step_max = STEP_MAX
        self._single_steps_left = 0
        """While this is positive, the clock is checked after every unit of work."""
        self.step = self.left = 1
        """The units of work left in this step. It can be negative, because a submission's first command always runs."""

    def begin_slot(self) -> None:
        """Refill the allowance of work that may be applied before the next clock check, because a new slot starts."""
        self.left = self.step

    def expect_slow_work(self) -> None:
        """Take single steps for a while. Otherwise a few cheap commands would let several slow ones share a step."""
        self._single_steps_left = SINGLE_STEPS
        self.step = 1
        self.left = min(self.left, 1)

    def should_yield(self) -> bool:
        """Return whether the time slice has ended, so that the applier must yield to the event loop.

        The clock is checked only when the step's work allowance (``left``) is used up. The allowance is then refilled.
        """
        if self.left > 0:
            return False
        is_over = self.is_time_over()
        self._single_steps_left -= 1
        if is_over or self._single_steps_left > 0:
            self.step = 1
        else:
            self.step = min(2 * self.step, self.step_max)
        self.left = self.step
        return is_over
