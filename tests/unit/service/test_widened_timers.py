"""A timer keeps its identity when an argument changes from ``int`` to ``float``."""

from dataclasses import dataclass, make_dataclass
from datetime import timedelta
from typing import Any

import pytest

import replog
from replog.testing import Sandbox


def timers(kind, other=float):
    class Timers(replog.Service):
        @replog.command
        def start(self, value: kind, fixed: other) -> None:
            self.after(timedelta(hours=1), self._fire, value, fixed)

        @replog.command
        def stop(self, value: kind, fixed: other) -> None:
            self.cancel(self._fire, value, fixed)

        @replog.command
        def _fire(self, value: kind, fixed: other) -> None:
            pass

    return Timers


def record(number):
    return make_dataclass("Price", [("amount", number), ("rate", float)], frozen=True)


def tree(number):
    @dataclass(frozen=True)
    class Node:
        amount: number
        rate: float
        children: "tuple[Node, ...]" = ()

    return Node, Node(1, 1.0, (Node(2, 2.0, (Node(3, 3.0),)),))


CASES = {
    "recursive record": tree,
    "plain": lambda number: (number, 3),
    "large": lambda number: (number, 2**60),
    "optional": lambda number: (number | None, 0),
    "list": lambda number: (list[number], list(range(100))),
    "set": lambda number: (frozenset[number], frozenset({-2, -1, 5})),
    "tuple": lambda number: (tuple[float, number], (1, 2)),
    "dict": lambda number: (dict[number, float], {-2: 1, 7: 2.5}),
    "record": lambda number: (cls := record(number), cls(4, 1.0)),
    "one of many": lambda number: (tuple[float, float, float, float, number], (1, 2, 3, 4, 5)),
}


@pytest.mark.parametrize("case", CASES)
@pytest.mark.parametrize(("method", "pending"), [("stop", 1), ("start", 2)])
def test_an_earlier_timer_is_cancelled_or_moved(case, method, pending):
    (old_type, old_value), (new_type, new_value) = CASES[case](int), CASES[case](float)
    old, new = timers(old_type), timers(new_type)
    sandbox = Sandbox(old())
    sandbox.call(old.start, old_value, 1.0)
    sandbox.call(old.start, old_value, 2.0)
    sandbox.restart(new())
    sandbox.call(getattr(new, method), new_value, 1.0)
    assert sandbox._applier.summary().timers_pending == pending


def test_an_int_and_a_float_of_an_untyped_argument_stay_different_timers():
    cls = timers(Any)
    sandbox = Sandbox(cls())
    sandbox.call(cls.start, 1, 1.0)
    sandbox.call(cls.stop, 1.0, 1.0)
    assert sandbox._applier.summary().timers_pending == 1
