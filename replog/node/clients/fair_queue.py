"""What waits, by whose it is: everybody has his turn, however much another one has brought.

Deficit round robin (Shreedhar and Varghese, 1995): who has had more than a turn is worth lets as many turns pass. Who
comes and owes nothing is next (as in FQ-CoDel, RFC 8290): one who asks for little waits for nobody's turn but the one
under way.

Never: look at what waits.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Hashable
from typing import Final, Generic, TypeVar

_T = TypeVar("_T")

TURN_COST: Final = 16 * 1024
"""What everybody may take in a turn; in the unit of the costs, which are about bytes."""
_FAR_MORE: Final = 8


class _Line(Generic[_T]):
    __slots__ = ("cost", "credit", "waiting")

    def __init__(self) -> None:
        self.waiting: deque[tuple[_T, int]] = deque()
        self.cost = 0
        """Of all that waits."""
        self.credit = TURN_COST


class FairQueue(Generic[_T]):
    """A queue for each of those that something is of."""

    def __init__(self) -> None:
        self._lines: OrderedDict[Hashable, _Line[_T]] = OrderedDict()
        """The next one first. One that is empty stays until its debt is paid, or nothing waits at all."""
        self.count = 0
        """How many things wait."""

    @property
    def is_flooded(self) -> bool:
        """Whether somebody who has brought little waits beside one who has brought far more."""
        costs = [line.cost for line in self._lines.values() if line.waiting]
        return bool(costs) and _FAR_MORE * min(costs) < max(costs)

    def put(self, whose: Hashable, thing: _T, cost: int) -> None:
        """Behind everything else of the same one."""
        line = self._lines.get(whose)
        if line is None:
            line = self._lines[whose] = _Line()
            if self.count:
                self._lines.move_to_end(whose, last=False)
        line.waiting.append((thing, cost))
        line.cost += cost
        self.count += 1

    def put_back(self, whose: Hashable, thing: _T, cost: int) -> None:
        """What is left of something that was taken: before all else of the same one, whose turn is over. Its cost is
        not counted twice."""
        self.put(whose, thing, cost)
        line = self._lines[whose]
        line.waiting.rotate(1)
        line.credit = min(line.credit + cost, TURN_COST)
        self._lines.move_to_end(whose)

    def take(self) -> _T:
        """The next one's first; there must be one."""
        assert self.count, "nothing waits"
        lines = self._lines
        while True:
            whose = next(iter(lines))
            line = lines[whose]
            if line.credit <= 0:
                line.credit += TURN_COST
                lines.move_to_end(whose)
            elif not line.waiting:
                del lines[whose]
            else:
                thing, cost = line.waiting.popleft()
                line.cost -= cost
                line.credit -= cost
                self.count -= 1
                if not self.count:
                    lines.clear()  # there is nobody who could have waited for another
                return thing
