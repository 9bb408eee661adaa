"""The reactor: one selector for all established links of an event loop, which reports readable sockets by callback.

Waking a task for each readable socket costs a task switch and two system calls to register the socket again. With a
reactor, a socket stays registered and costs one function call. The reactor also knows when a poll has ended, so the
work for all ready sockets can be done in one batch.

asyncio's event loop is a reactor already. trio has no callbacks, so ``TrioReactor`` has a selector of its own, and one
task waits until the selector's descriptor is readable. Where neither works, as on Windows, ``add_reader`` returns False
and the socket's owner waits in its own task.
"""

import asyncio
import select
import selectors
import sys
from collections.abc import Callable
from contextlib import suppress
from contextvars import copy_context
from typing import Final, Protocol

import sniffio
import trio

from replog.process.fork import own

type Callback = Callable[[], None]
"""A function that the reactor calls. It must not block or raise."""


class Reactor(Protocol):
    """Runs callbacks on one event loop, soon or when a socket is readable. Use it only from that loop's thread."""

    def add_reader(self, descriptor: int, callback: Callback) -> bool:
        """Call ``callback`` in every poll that finds ``descriptor`` readable. Return False if that is unsupported."""

    def remove_reader(self, descriptor: int) -> None:
        """Undo a successful ``add_reader``, before the descriptor is closed.

        The current poll may still call the callback once.
        """

    def call_soon(self, callback: Callback) -> None:
        """Call ``callback`` once, after the tasks that are ready now have run."""


POLLS_IN_A_ROW_MAX: Final = 3
"""How many polls ``TrioReactor`` may serve before other tasks run."""
_READABLE: Final = 1
"""The value of both ``select.EPOLLIN`` and ``selectors.EVENT_READ``."""


class _Poller(Protocol):
    """The methods of ``select.epoll`` that the reactor uses."""

    def register(self, descriptor: int, events: int, /) -> None: ...
    def unregister(self, descriptor: int, /) -> None: ...
    def poll(self, timeout_s: float, count_max: int, /) -> list[tuple[int, int]]: ...
    def fileno(self) -> int: ...
    def close(self) -> None: ...


class _SelectorPoller:
    """Gives another selector that has a descriptor, such as kqueue, the interface of ``select.epoll``."""

    def __init__(self, selector: selectors.BaseSelector, fileno: Callable[[], int]) -> None:
        self._selector = selector
        self.fileno = fileno
        self.close = selector.close

    def register(self, descriptor: int, events: int) -> None:
        self._selector.register(descriptor, events)

    def unregister(self, descriptor: int) -> None:
        self._selector.unregister(descriptor)

    def poll(self, timeout_s: float, _count_max: int) -> list[tuple[int, int]]:
        """Return the descriptor and the events of each ready socket."""
        return [(key.fd, events) for key, events in self._selector.select(timeout_s)]


def _open_poller() -> _Poller | None:
    """Open the platform's selector. Return None if it has no descriptor that trio can wait for.

    On Linux the reactor calls epoll directly, because the ``selectors`` module adds Python code to every poll.
    """
    if sys.platform == "linux" and selectors.DefaultSelector is getattr(selectors, "EpollSelector", None):
        return select.epoll()
    selector = selectors.DefaultSelector()
    return _SelectorPoller(selector, selector.fileno) if hasattr(selector, "fileno") else None


class TrioReactor:
    """Runs callbacks for readable sockets under trio. Its two system tasks end when ``trio.run`` does."""

    def __init__(self) -> None:
        self._poller = _open_poller()
        self._readers: dict[int, Callback] = {}
        self._after_poll: list[Callback] | None = None
        """The callbacks for the end of the current poll, or None between polls."""
        self._soon: list[Callback] = []
        self._idle_caller: trio.lowlevel.Task | None = None
        """The task that runs the callbacks of ``call_soon``, while it has none."""
        if self._poller is not None:
            trio.lowlevel.spawn_system_task(self._poll_forever, self._poller)
        trio.lowlevel.spawn_system_task(self._call_forever)
        own(self)

    def add_reader(self, descriptor: int, callback: Callback) -> bool:
        if self._poller is None:
            return False
        self._poller.register(descriptor, _READABLE)
        self._readers[descriptor] = callback
        return True

    def remove_reader(self, descriptor: int) -> None:
        if self._poller is not None:
            del self._readers[descriptor]
            with suppress(OSError):  # epoll has already dropped a descriptor that was closed
                self._poller.unregister(descriptor)

    @trio.lowlevel.enable_ki_protection
    def call_soon(self, callback: Callback) -> None:
        self._soon.append(callback)
        if self._idle_caller is not None:
            task, self._idle_caller = self._idle_caller, None
            trio.lowlevel.reschedule(task)

    def call_after_poll(self, callback: Callback) -> None:
        """Call ``callback`` once, when the current poll has served every ready socket.

        Outside a poll, this is the same as ``call_soon``.
        """
        if self._after_poll is None:
            self.call_soon(callback)
        else:
            self._after_poll.append(callback)

    def on_forked(self) -> None:
        """Stop using the poller in a forked child, because the parent shares it."""
        self._poller = None

    async def _poll_forever(self, poller: _Poller) -> None:
        """Poll whenever the selector is readable, and again at once after a poll that ended with a batch of work.

        Input often arrives during that work, such as a follower's reply during the leader's fsync. Reading it at once
        saves a pass through trio's scheduler and two system calls.
        """
        readers = self._readers
        own_descriptor = poller.fileno()
        polls = 0
        try:
            while self._poller is not None:
                after_poll: list[Callback] = []
                self._after_poll = after_poll
                for descriptor, _ in poller.poll(0, len(readers) or 1):
                    if descriptor in readers:  # an earlier callback may have removed it
                        readers[descriptor]()
                self._after_poll = None
                for callback in after_poll:
                    callback()
                polls += 1
                if not after_poll or self._soon or polls == POLLS_IN_A_ROW_MAX:
                    polls = 0
                    await trio.lowlevel.wait_readable(own_descriptor)
        finally:
            self._poller = None
            poller.close()

    async def _call_forever(self) -> None:
        task = trio.lowlevel.current_task()
        while True:
            callbacks, self._soon = self._soon, []
            for callback in callbacks:
                callback()
            if self._soon:
                await trio.lowlevel.checkpoint()
            else:
                self._idle_caller = task
                await trio.lowlevel.wait_task_rescheduled(self._on_cancelled)

    def _on_cancelled(self, _raise_cancel: object) -> trio.lowlevel.Abort:
        self._idle_caller = None
        return trio.lowlevel.Abort.SUCCEEDED


class AsyncioReactor:
    """The ``Reactor`` interface of the running asyncio loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._context = copy_context()
        # Outside a task, sniffio and therefore anyio recognise asyncio only by this variable.
        self._context.run(sniffio.current_async_library_cvar.set, "asyncio")

    def add_reader(self, descriptor: int, callback: Callback) -> bool:
        try:
            self._loop.add_reader(descriptor, self._context.run, callback)
        except NotImplementedError:
            return False
        return True

    def remove_reader(self, descriptor: int) -> None:
        self._loop.remove_reader(descriptor)

    def call_soon(self, callback: Callback) -> None:
        self._loop.call_soon(callback, context=self._context)


_trio_reactor = trio.lowlevel.RunVar[TrioReactor]("replog reactor")


def trio_reactor() -> TrioReactor:
    """Return the reactor of the current trio run. The first call raises ``OSError`` if no descriptor is available."""
    try:
        return _trio_reactor.get()
    except LookupError:
        reactor = TrioReactor()
        _trio_reactor.set(reactor)
        return reactor


def current_reactor() -> Reactor:
    """Return the reactor of the running event loop."""
    return trio_reactor() if sniffio.current_async_library() == "trio" else AsyncioReactor()
