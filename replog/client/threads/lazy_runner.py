"""``LazyRunner``, which starts a client's thread at first use in each process, so that a client survives ``fork``."""

from __future__ import annotations

import atexit
import os
import sys
import threading
import weakref
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager, suppress
from importlib import import_module

from replog.client.arguments import LEFT
from replog.client.client import Client
from replog.errors import Unavailable

from .runner import FINALIZING, Runner

# The client's thread would import these later. A child that is forked meanwhile would wait forever for the import lock.
for _module in ("anyio._backends._asyncio", "encodings.idna"):
    with suppress(ImportError):
        import_module(_module)


class LazyRunner:
    """Has one ``Runner`` for each process that uses it. The runner stops when this object is no longer referenced.

    Everything is keyed by process id, and no fork handler is needed: some servers fork in C and run none. A child
    never touches its parent's entries, whose locks may be held by threads that the child does not have.

    Args:
        connect: Returns a context manager for a new async client.
    """

    def __init__(self, connect: Callable[[], AbstractAsyncContextManager[Client]]) -> None:
        self._connect = connect
        self._runners: dict[int, Runner] = {}
        self._locks: dict[int, threading.RLock] = {}
        self._is_closed = False

    def current(self) -> Runner:
        """Return this process's runner, and start it if there is none.

        Raises:
            Unavailable: The client was closed before this process used it.
            OSError, RuntimeError: The thread or its event loop could not be started. A later call tries again.
        """
        return self._runners.get(os.getpid()) or self._start(os.getpid())

    def _start(self, process: int) -> Runner:
        if sys.is_finalizing():
            raise RuntimeError(FINALIZING)
        # Reentrant, because a signal handler may call the client meanwhile. The runner that starts first then wins.
        with self._locks.setdefault(process, threading.RLock()):
            if process not in self._runners and not self._is_closed:
                runner = Runner(self._connect())
                try:
                    runner.start()
                    weakref.finalize(self, runner.leave, is_waiting=False).atexit = False
                    _started.add(runner)
                    self._runners.setdefault(process, runner)
                finally:
                    if self._is_closed or self._runners.get(process) is not runner:
                        runner.leave()
        if process not in self._runners:
            raise Unavailable(LEFT)
        return self._runners[process]

    def leave(self) -> None:
        """Close this process's runner, and start no other."""
        self._is_closed = True  # ``_start`` reads this flag after it adds a runner, so one side sees the other.
        if runner := self._runners.get(os.getpid()):
            runner.leave()


_started: weakref.WeakSet[Runner] = weakref.WeakSet()


@atexit.register
def _release_sessions() -> None:
    """Close the sessions of unclosed clients. The clients stay usable, for daemon threads and later exit handlers."""
    for runner in list(_started):
        runner.release_session()
