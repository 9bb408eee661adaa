"""When a session that was not taken may ask again, and how much of it.

How long to wait before something is tried again; one rule for whatever a client repeats.

Which of a session's commands are sent again, and how many of them at once.
"""

from __future__ import annotations

import math
import random as random_module

from .queues import Pending


class Backoff:
    """Pauses that double up to a limit, each cut by a random part, so that many who were refused together do not come
    back together.

    Parameters
    ----------
    first_s, max_s: the first pause and the longest one, before the random part is cut off.
    random: where the random part comes from.
    """

    def __init__(self, first_s: float, max_s: float, random: random_module.Random) -> None:
        assert 0 < first_s <= max_s, (first_s, max_s)
        self._first_s = self._pause_s = first_s
        self._max_s = max_s
        self._random = random

    def next_s(self) -> float:
        """The pause before the next attempt: between half of it and all of it."""
        pause_s = self._pause_s
        self._pause_s = min(2 * pause_s, self._max_s)
        return pause_s * self._random.uniform(0.5, 1.0)

    def reset(self) -> None:
        """Something came of it: the next pause is a first one again."""
        self._pause_s = self._first_s


class Retry:
    """The pauses of a session between attempts that come to nothing.

    What is refused is sent again after a pause that grows until something is taken, and then not all of it but its
    first submission alone: the *probe*. A leader that has no room for one command need not be sent thousands.
    """

    __slots__ = ("_backoff", "_has_hurried", "at_s", "is_probing", "is_troubled", "probe")

    def __init__(self, backoff: Backoff) -> None:
        self._backoff = backoff
        self._has_hurried = False
        self.at_s = math.inf
        """When the pause is over; infinite if there is none."""
        self.is_troubled = False
        """Something was tried again, and nothing has come of it so far."""
        self.is_probing = False
        """Until the probe is answered nothing is sent behind it."""
        self.probe = 0
        """The first number of the probe that is under way; 0 if none is."""

    def pause(self, now_s: float) -> None:
        """It was in vain. Several answers to what left together are one failure."""
        self.is_troubled = True
        if self.at_s == math.inf:
            self.at_s = now_s + self._backoff.next_s()

    def may_send(self, now_s: float) -> bool:
        """Whether there is no pause; one that is over ends here."""
        if now_s < self.at_s < math.inf:
            return False
        self.at_s = math.inf
        return True

    def hurry(self, now_s: float) -> None:
        """Again at once; but where that has been in vain before, after a pause, and with a probe."""
        if self._has_hurried:
            self.pause(now_s)
            self.begin_probing()
        self.is_troubled = self._has_hurried = True

    def begin_probing(self) -> None:
        self.is_probing = True
        self.probe = 0

    def succeed(self) -> None:
        """A leader has taken something."""
        self._backoff.reset()
        self._has_hurried = self.is_troubled = self.is_probing = False
        self.at_s = math.inf
        self.probe = 0


class Resending:
    """From where on a node has to be sent something again.

    A replica that has no room for everything runs the beginning of it and asks for the rest (``SequenceGap``). If the
    whole rest were sent each time, a thousand commands that are run one by one would be sent half a million times. So
    only twice as many leave as were run of those that left last; what is behind them is *held back* until they are
    answered, and each answer to all of them doubles the number again (slow start: Jacobson, "Congestion avoidance and
    control", SIGCOMM 1988).
    """

    __slots__ = ("_acknowledged_below", "_before", "_began", "_room", "due_from", "held_from")

    def __init__(self) -> None:
        self.due_from = 0
        """Where what is to be sent again begins; 0: nothing is."""
        self.held_from = 0
        """From here on the connected node has not been sent what is pending, or has refused it; 0: there is none."""
        self._began = self._acknowledged_below = 0
        """Where it began last time, and what was acknowledged below then."""
        self._before = (0, 0)
        """The two, as they were before that."""
        self._room = math.inf
        """So many are sent at once."""

    def ask_again(self, first: int) -> None:
        """What is pending from this number on is to be sent, and is not under way to this node; nor is what was held
        back before it, which nothing else would call for any more."""
        self.due_from = self.held_from = min(first, self.due_from or first, self.held_from or first)

    def on_gap(self, expected: int, acknowledged_below: int, pending: Pending) -> bool:
        """What is pending from ``expected`` on was not run. Returns whether it was sent again in vain before.

        Once for all that is told about what left before; each copy answered by another one would never end. What is
        pending below ``expected`` was run, and its replies went to an earlier link: it is asked for, too, since there
        may be no room for more until they have come.
        """
        if acknowledged_below < self._acknowledged_below or expected not in pending.calls:
            return False
        self.due_from = pending.first
        if self._began:
            self._room = max(1, 2 * (expected - self._began))
        return expected == self._began

    def on_answered(self, pending: Pending) -> None:
        """If all that was sent has its answer, what was held back is next, and more of it."""
        if pending.first >= self.held_from:
            self._room *= 2
            if pending.calls:
                self.due_from = pending.first
            else:
                self.held_from = 0

    def begin(self, pending: Pending, *, is_probe: bool) -> list[int]:
        """The numbers that are sent again now. Of a probe the first answer calls for the rest.

        What was asked for and has been answered by now needs nothing: what came behind it was answered as well, or is
        asked for again.
        """
        again = pending.from_number(self.due_from)
        is_needless = not again or (again[0] != self.due_from and not self.held_from)
        self.due_from = self.held_from = 0
        if is_needless:
            return []
        self._before = self._began, self._acknowledged_below
        self._began, self._acknowledged_below = again[0], pending.first
        if is_probe:
            self.held_from = again[0] + 1
        elif len(again) > self._room:
            room = int(self._room)
            self.held_from = again[room]
            del again[room:]
        else:
            self._room = math.inf
        return again

    def withdraw(self) -> None:
        """What was to begin is not sent: an answer to what left before it is about the newest there is."""
        self._began, self._acknowledged_below = self._before
        self.due_from = self.held_from = 0
