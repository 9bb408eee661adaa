"""Starts a thread without waiting for it forever. Every thread of a node starts here.

``Thread.start`` waits without a timeout until the new thread reports its start. A thread that gets a stack and then
runs out of memory never does. So a short-lived low-level thread calls ``Thread.start``, and the caller waits only for a
limited time. After such a failure, the low-level thread may stay blocked. It holds no lock.

The thread pools of trio and anyio call ``Thread.start`` on the event loop, so a node does not use them.
"""

import _thread
import threading
from collections.abc import Callable
from typing import Final

from .resource_limits import has_memory

START_POLL_S: Final = 0.05
START_POLLS_MAX: Final = 100
"""How long the caller waits. The limit counts polls, so a process that was stopped for a while does not use it up."""
_FIRST_OBJECTS_BYTES: Final = 4 * 2**20
_FAILURE: Final = "can't start new thread"
"""The words of ``Thread.start``, which ``resource_limits.exhaustion_errno`` recognizes."""


def start_thread(name: str, run: Callable[[], object], *, stack_bytes: int = 8 * 2**20) -> threading.Thread:
    """Start a daemon thread that calls ``run``, and return it.

    Args:
        stack_bytes: The size that new threads' stacks have at the moment. This function does not set it.

    Raises:
        RuntimeError: The thread did not start. ``run`` is then never called, even if the thread was only late.
    """
    if not has_memory(2 * stack_bytes + _FIRST_OBJECTS_BYTES):  # fail without the wait
        raise RuntimeError(_FAILURE)
    # These are plain locks, because using one needs no memory.
    decision = threading.Lock()  # the thread runs if it takes this first, and the caller gives up otherwise
    report = threading.Lock()  # released when the thread runs, or when the system has refused it
    report.acquire()

    def run_unless_late() -> None:
        if decision.acquire(blocking=False):
            report.release()
            run()

    def start() -> None:
        try:
            thread.start()
        except RuntimeError:
            report.release()

    thread = threading.Thread(target=run_unless_late, name=name, daemon=True)
    _thread.start_new_thread(start, ())
    for _ in range(START_POLLS_MAX):
        if report.acquire(timeout=START_POLL_S):
            break
    if decision.acquire(blocking=False):
        raise RuntimeError(_FAILURE)
    return thread
