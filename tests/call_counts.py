"""Count Python calls, for tests of a cost that must not depend on the machine's speed."""

import gc
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager


@contextmanager
def without_garbage_collection() -> Iterator[None]:
    """Keep finalizers and ``gc.callbacks`` away from a trace or profile hook. They can run at any allocation."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@without_garbage_collection()
def count_calls(work: Callable[[], object]) -> int:
    """Return how many Python and C functions ``work`` calls in this thread."""
    count = 0

    def on_event(_frame: object, event: str, _argument: object) -> None:
        nonlocal count
        count += event in ("call", "c_call")

    before = sys.getprofile()
    sys.setprofile(on_event)
    try:
        work()
    finally:
        sys.setprofile(before)
    return count


@without_garbage_collection()
def count_lines(work: Callable[[], object]) -> int:
    """Return how many lines of Python ``work`` executes in this thread. This also sees a loop that calls nothing."""
    count = 0

    def on_event(_frame: object, event: str, _argument: object) -> object:
        nonlocal count
        count += event == "line"
        return on_event

    before = sys.gettrace()
    sys.settrace(on_event)
    try:
        work()
    finally:
        sys.settrace(before)
    return count
