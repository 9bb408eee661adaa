"""Support for gevent and eventlet, which replace threads by greenlets that all run in one thread of the system.

asyncio keeps the running loop and task per system thread. A loop in a green thread would therefore seem to be running
in every other greenlet: a second loop could not start, and Django's ORM would refuse to run. Greenlets also survive
``fork``, unlike threads.
"""

import asyncio
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

from .fork import own


class _LoopState(NamedTuple):
    """What asyncio keeps per thread. A task is running during a switch if it has made a blocking call."""

    loop: asyncio.AbstractEventLoop | None = None
    task: asyncio.Task[Any] | None = None
    generator_hooks: tuple[Any, Any] = (None, None)


def green_library() -> str:
    """Return "gevent" or "eventlet" if that library has patched threads or sockets, and otherwise an empty string."""
    gevent = sys.modules.get("gevent.monkey")
    eventlet = sys.modules.get("eventlet.patcher")
    if gevent is not None and any(map(gevent.is_module_patched, ("threading", "socket", "select"))):
        return "gevent"
    if eventlet is not None and any(map(eventlet.is_monkey_patched, ("thread", "socket", "select"))):
        return "eventlet"
    return ""


@contextmanager
def private_event_loop() -> Iterator[asyncio.Runner]:
    """Return a context manager for an asyncio loop that other threads, green or not, and forked children never see."""
    if not green_library():
        with asyncio.Runner() as runner:
            yield runner
        return
    # With a factory, the runner does not make its loop the thread's default loop.
    with _own_loop_state(), asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
        stopper = _StopInChild(runner.get_loop())
        own(stopper)
        yield runner


@contextmanager
def _own_loop_state() -> Iterator[None]:
    """Give the current greenlet its own copy of what asyncio keeps per thread."""
    greenlet = sys.modules["greenlet"]
    if not isinstance(greenlet.gettrace(), _Swapper):
        greenlet.settrace(_Swapper(greenlet.gettrace()))
    swapper = greenlet.gettrace()
    current = greenlet.getcurrent()
    swapper.inactive[current] = _swapped(_LoopState())
    try:
        yield
    finally:
        _swapped(swapper.inactive.pop(current))


def _swapped(state: _LoopState) -> _LoopState:
    """Make ``state`` the thread's, and return the previous one."""
    loop = asyncio._get_running_loop()
    task = None if loop is None else asyncio.current_task(loop)
    previous = _LoopState(loop, task, sys.get_asyncgen_hooks())
    if task is not None:
        asyncio._leave_task(task.get_loop(), task)
    asyncio._set_running_loop(state.loop)
    if state.task is not None:
        asyncio._enter_task(state.task.get_loop(), state.task)
    sys.set_asyncgen_hooks(*state.generator_hooks)
    return previous


class _Swapper:
    """A greenlet trace function that swaps asyncio's state at each switch to or from a greenlet with a private loop."""

    def __init__(self, previous: Any) -> None:
        self._previous = previous
        self.inactive: dict[object, _LoopState] = {}
        """For each such greenlet: the thread's state while it runs, and its own state while it does not."""

    def __call__(self, event: str, origin_and_target: tuple[object, object]) -> None:
        for greenlet in origin_and_target:
            if greenlet in self.inactive:
                self.inactive[greenlet] = _swapped(self.inactive[greenlet])
        if self._previous is not None:
            self._previous(event, origin_and_target)


class _StopInChild:
    """Blocks a green thread's loop forever in a forked child, where it would read from the parent's sockets."""

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop

    def on_forked(self) -> None:
        self._loop.call_soon_threadsafe(_block_forever)


def _block_forever() -> None:
    while True:
        with suppress(OSError):  # eventlet reports that a socket for which the loop had waited is closed
            threading.Event().wait()
