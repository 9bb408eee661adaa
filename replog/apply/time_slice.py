"""How much of a slot is run between two looks at the clock.

Whatever a slot holds counts: a command that is run, an answer that is given again, a submission of which nothing is
run. Else one that holds much of it would hold a node up, and every other one at the same time.

Never: change what comes of a slot.
"""

from __future__ import annotations

from collections.abc import Callable

STEP_MAX = 32
"""At most so much is done between two looks at the clock: less behind what took long."""


def never() -> bool:
    return False


class Pace:
    """The steps of one Applier's slots: the first one is short, and each twice as long while there is time."""

    __slots__ = ("_step", "is_time_over", "left", "step_max")

    def __init__(self) -> None:
        self.is_time_over: Callable[[], bool] = never
        """Of whoever runs the slot."""
        self.step_max = STEP_MAX
        self._step = self.left = 1
        """Less than nothing where a submission's first command came with it."""

    def begin_slot(self) -> None:
        """However long the last step of the one before was."""
        self.left = self._step

    def must_rest(self) -> bool:
        """Whether others have their turn before anything more is done; afterwards something is ``left``."""
        if self.left > 0:
            return False
        is_over = self.is_time_over()
        self._step = self.left = 1 if is_over else min(2 * self._step, self.step_max)
        return is_over
