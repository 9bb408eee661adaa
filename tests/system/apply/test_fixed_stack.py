"""A command's recursion depth does not depend on the caller's stack depth or recursion limit.

These tests start processes. The others are in ``tests/unit/apply/test_fixed_stack.py``.
"""

import os
import sys
import threading
import warnings

from replog.apply.execution import fixed_stack
from replog.apply.execution.fixed_stack import call_with_moved_limit
from tests.unit.apply.test_fixed_stack import _limit, call_in_thread

__all__ = ["_limit"]


def test_a_child_forked_during_a_call_has_the_limits_of_the_host() -> None:
    """The limits are restored at the fork, because the thread that would restore them does not exist in the child."""
    sys.setrecursionlimit(4_321)
    warnings.simplefilter("error", UserWarning)
    filters = warnings.filters[:]
    has_begun, may_end = threading.Event(), threading.Event()
    caller = threading.Thread(target=call_with_moved_limit, args=(lambda: has_begun.set() or may_end.wait(),))
    caller.start()
    has_begun.wait()
    child = os.fork()
    if child == 0:
        is_restored = sys.getrecursionlimit() == 4_321 and warnings.filters == filters
        os._exit(call_with_moved_limit(int, 7) if is_restored else 1)
    may_end.set()
    caller.join()
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7


def test_a_forked_child_starts_its_own_worker_thread() -> None:
    """The parent's worker thread does not exist in a forked child, so the child starts its own."""
    assert call_in_thread(lambda: 1) == 1
    child = os.fork()
    if child == 0:
        os._exit(call_in_thread(lambda: 7))
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 7
    assert fixed_stack._thread is not None
