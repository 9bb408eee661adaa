"""The timer that wakes a node at the driver's next deadline. Events wake the node without it."""

import math
from collections.abc import Callable

import trio


class Alarm:
    """A timer that calls ``ring`` at its deadline. The node resets it after each driver iteration."""

    def __init__(self, ring: Callable[[], None]) -> None:
        self._ring = ring
        self._scope = trio.CancelScope()
        self.at_s = 0.0
        """The deadline, on trio's clock."""

    def set(self, at_s: float) -> None:
        """Move the timer's deadline earlier or later. Rescheduling costs far less than a needless wakeup."""
        self.at_s = at_s
        self._scope.deadline = at_s

    async def ring_forever(self) -> None:
        while True:
            with trio.CancelScope(deadline=self.at_s) as self._scope:
                await trio.sleep_forever()
            self.at_s = math.inf
            self._ring()
            await trio.lowlevel.checkpoint()
