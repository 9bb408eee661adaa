"""Adapters for trio and asyncio that suspend and wake callers cheaply, and run the client's background task.

One frame of replies wakes hundreds of callers, so waking must be fast. On trio the task is rescheduled directly, and on
asyncio a future is resolved. An ``anyio.Event`` per caller would cost twice as much.
"""

import abc
import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from functools import partial
from typing import Any, Protocol

import anyio
import sniffio
import trio

from replog.errors import leaves

_WRONG_LOOP = (
    "this client belongs to another event loop or thread: create a client where it is used, or use replog.blocking, "
    "which is thread-safe"
)


class Parked:
    """An object that one task can wait on. ``waiter`` is the trio task or asyncio future, or None."""

    __slots__ = ("waiter",)

    def __init__(self) -> None:
        self.waiter: Any = None

    def leave(self, _raise_cancel: object = None) -> trio.lowlevel.Abort:
        """Handle cancellation of the task that is waiting on this object.

        The signature matches trio's abort callback, so that trio can call this method without a new closure for each
        wait.
        """
        self.waiter = None
        return trio.lowlevel.Abort.SUCCEEDED


class ParkedGroup(abc.ABC):
    """An object that several tasks wait on, and that is woken only once. ``waiters`` has one item for each task."""

    __slots__ = ("waiters",)
    waiters: list[Any]

    @abc.abstractmethod
    def leave(self, index: int, raise_cancel: object = None) -> trio.lowlevel.Abort:
        """Handle cancellation of task ``index``, like ``Parked.leave``."""


def _take_waiters(parked: Parked | ParkedGroup) -> Sequence[Any]:
    if not isinstance(parked, Parked):
        return parked.waiters
    waiter, parked.waiter = parked.waiter, None
    return (waiter,)


class Loop(Protocol):
    """The operations that a client needs from its event loop."""

    def check(self) -> None:
        """Raise ``RuntimeError`` if called from another event loop or thread."""

    def now_s(self) -> float:
        """Return the loop's monotonic time in seconds, without the cost of detecting the running loop."""

    def park(self, parked: Parked) -> Awaitable[None]:
        """Suspend the current task until ``wake(parked)``. If the task is cancelled, a later ``wake`` does nothing.

        The calling task must await the result immediately.
        """

    def park_in(self, group: ParkedGroup, index: int) -> Awaitable[None]:
        """Suspend the current task until its command has a result. The task is caller ``index`` of a batch of calls.

        It resumes when the whole batch is woken or, after the batch was split, when its own call is woken.
        """

    def wake(self, parked: Parked | ParkedGroup) -> None:
        """Resume the tasks that are waiting on ``parked``, if there are any."""

    def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AbstractAsyncContextManager[None]:
        """Return a context manager that runs the coroutine function ``run`` in a background task.

        On exit, the context manager awaits the shutdown callback ``leave`` and then cancels the task. ``run`` must not
        raise. An exception from the ``async with`` block propagates unchanged.
        """


class TrioLoop:
    """The ``Loop`` implementation for trio."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self.now_s = trio.lowlevel.current_clock().current_time

    def check(self) -> None:
        try:
            token = trio.lowlevel.current_trio_token()
        except RuntimeError:
            token = None
        if token is not self._token:
            raise RuntimeError(_WRONG_LOOP)

    @trio.lowlevel.enable_ki_protection
    async def park(self, parked: Parked) -> None:
        """Suspend the current task. Ctrl-C is deferred, because waking a task that never slept would crash trio."""
        parked.waiter = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(parked.leave)

    @trio.lowlevel.enable_ki_protection
    async def park_in(self, group: ParkedGroup, index: int) -> None:
        group.waiters[index] = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(partial(group.leave, index))

    @trio.lowlevel.enable_ki_protection
    def wake(self, parked: Parked | ParkedGroup) -> None:
        for task in _take_waiters(parked):
            if task is not None:
                trio.lowlevel.reschedule(task)

    @asynccontextmanager
    async def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AsyncIterator[None]:
        failure: BaseException | None = None
        interruption: BaseException | None = None
        scope = trio.CancelScope(shield=True)  # A cancelled block may still make calls from a shielded scope.

        async def run_interruptibly() -> None:
            """Run the client's background task, and re-raise its ``KeyboardInterrupt`` or ``SystemExit`` in the
            caller's ``async with`` block.
            """
            nonlocal interruption
            try:
                with scope:
                    await run()
            except* (KeyboardInterrupt, SystemExit) as group:
                interruption = next(leaves(group))
                nursery.cancel_scope.cancel()

        try:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(run_interruptibly)
                try:
                    yield
                except BaseException as error:
                    failure = error  # raised below: a nursery would wrap it in a group
                try:
                    await leave()
                finally:
                    scope.cancel()
        except BaseException:  # This can only be a cancellation. The block's own exception takes precedence.
            if failure is None:
                raise
        failure = interruption or failure
        if failure is not None:
            raise failure


class AsyncioLoop:
    """The ``Loop`` implementation for asyncio."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.now_s = self._loop.time

    def check(self) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            loop = None
        if loop is not self._loop:
            raise RuntimeError(_WRONG_LOOP)

    async def park(self, parked: Parked) -> None:
        future = self._loop.create_future()
        parked.waiter = future
        try:
            await future
        except asyncio.CancelledError:
            parked.leave()
            raise

    def park_in(self, group: ParkedGroup, index: int) -> Awaitable[None]:
        future = group.waiters[index] = self._loop.create_future()
        return future

    def wake(self, parked: Parked | ParkedGroup) -> None:
        for future in _take_waiters(parked):
            if future is not None and not future.done():
                future.set_result(None)

    def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AbstractAsyncContextManager[None]:
        return _BackgroundTask(run, leave)


class _BackgroundTask(AbstractAsyncContextManager[None]):
    """The context manager that runs the client's background task under asyncio (``Loop.beside``).

    It is a class, not a generator, because asyncio closes all async generators concurrently at shutdown.
    """

    def __init__(self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]) -> None:
        self._run = run
        self._leave = leave

    async def __aenter__(self) -> None:
        # No task group, so that the block is not inside a cancel scope of the client.
        self._task = asyncio.ensure_future(self._run())

    async def __aexit__(self, *_: object) -> None:
        # The shield does not block native asyncio cancellation, hence the ``finally``.
        with anyio.CancelScope(shield=True):
            try:
                await self._leave()
            finally:
                self._task.cancel()
                await asyncio.wait([self._task])


def current_loop() -> Loop:
    """Return the adapter for the running event loop."""
    return TrioLoop() if sniffio.current_async_library() == "trio" else AsyncioLoop()
