"""Stops application code that does not end, by counting its lines and calls with a trace hook (``sys.settrace``).

A trial runs conversions on made-up data, on which correct code can loop forever. An example is a function that
follows the links to a category's parents, and gets a category that is its own parent.
"""

import inspect
import sys
from collections.abc import Callable
from itertools import takewhile
from traceback import walk_stack
from types import FrameType
from typing import Any, Final

from .call_sites import is_application_file, is_interruptible_file

_EVENTS_MAX: Final = 30_000
_LIBRARY_EVENTS_MAX: Final = 300_000
"""The extra budget within an installed package. It may be loading its data, and would keep only a part of that."""


class BudgetExceeded(BaseException):
    """The function has run too many lines. An ``except Exception`` in its loop does not catch this."""


def run_with_line_budget[T](function: Callable[..., T], *arguments: Any) -> T:
    """Call a function, and raise ``BudgetExceeded`` in it if it runs too long. An import is never interrupted."""
    left = _EVENTS_MAX
    entry = inspect.currentframe()
    previous = sys.gettrace()

    def on_call(frame: FrameType, _event: str, _argument: object) -> Any:
        nonlocal left
        left -= 1
        return on_line if is_interruptible_file(frame.f_code.co_filename) else None

    def on_line(frame: FrameType, event: str, _argument: object) -> Any:
        nonlocal left
        left -= 1
        if (
            left < 0
            and event == "line"
            and (left < -_LIBRARY_EVENTS_MAX or is_application_file(frame.f_code.co_filename))
        ):
            callers = takewhile(lambda caller: caller[0] is not entry, walk_stack(frame))
            if not any(caller.f_code.co_name in ("<module>", "__del__") for caller, _ in callers):
                raise BudgetExceeded
            left = _EVENTS_MAX
        return on_line

    sys.settrace(on_call)
    try:
        return function(*arguments)
    finally:
        sys.settrace(previous)
