"""``LazyRunner``, which starts a client's thread at first use in each process, so that a client survives ``fork``."""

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
        """The started runner of each process, by process id. An entry is never replaced or removed."""
        self._start_locks: dict[int, threading.RLock] = {}
        """The lock that each process holds while it starts a runner. It is reentrant for the sake of signal handlers.
        """
        self._is_closed = False
        """Whether ``leave`` was called. Once true, it stays true."""

    def current(self) -> Runner:
        """Return this process's runner, and start it if there is none.

        Raises:
            Unavailable: The client was closed before this process used it.
            OSError, RuntimeError: The thread or its event loop could not be started. A later call tries again.
        """
        return self._runners.get(os.getpid()) or self._start(os.getpid())

    def _start(self, process: int) -> Runner:
        """Start this process's runner, unless another thread does so first, and return it."""
        if sys.is_finalizing():
            raise RuntimeError(FINALIZING)
        with self._start_locks.setdefault(process, threading.RLock()):
            if process not in self._runners and not self._is_closed:
                self._start_and_register(process)
        if process not in self._runners:
            raise Unavailable(LEFT)
        return self._runners[process]

    def _start_and_register(self, process: int) -> None:
        """Start a runner and add it to ``_runners``. Stop it again if it turns out to be unwanted.

        The lock keeps out other threads' starts, but three things can still happen while runner A starts:

        - A signal handler calls the client, and so starts and registers runner B. B stays, and A is stopped.
        - Another thread calls ``leave``, which finds no runner yet. A is stopped here.
        - An exception, such as ``KeyboardInterrupt``, ends the start. A is not registered, and is stopped.
        """
        runner = Runner(self._connect())
        try:
            runner.start()
            finalizer = weakref.finalize(self, runner.leave, is_waiting=False)
            finalizer.atexit = False  # ``_release_sessions`` runs at exit instead
            _started.add(runner)
            self._runners.setdefault(process, runner)
        finally:
            if self._is_closed or self._runners.get(process) is not runner:
                runner.leave()

    def leave(self) -> None:
        """Close this process's runner, and start no other."""
        self._is_closed = True  # A start reads this flag after it adds its runner, so one side sees the other.
        if runner := self._runners.get(os.getpid()):
            runner.leave()


_started: weakref.WeakSet[Runner] = weakref.WeakSet()


@atexit.register
def _release_sessions() -> None:
    """Close the sessions of unclosed clients. The clients stay usable, for daemon threads and later exit handlers."""
    for runner in list(_started):
        runner.release_session()
