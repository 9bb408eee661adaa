"""What a client asks of the event loop that it lives in: to park a caller cheaply, and to run beside the program.

A client's callers are woken hundreds at a time by one frame of replies, so waking one must cost next to nothing: on
trio a parked task is rescheduled, on asyncio a future is set. An ``anyio.Event`` a caller would cost twice as much.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from typing import Any, Protocol

import anyio
import sniffio
import trio

from replog.errors import leaves

from .call import Call

_ELSEWHERE = (
    "this client lives in another event loop or thread, and can be used only there: make one where it is used, or take "
    "replog.blocking, whose client serves any thread"
)


class Parked:
    """Base of whatever a task waits for; ``waiter`` is who waits, or None."""

    __slots__ = ("waiter",)

    def __init__(self) -> None:
        self.waiter: Any = None

    def leave(self, _raise_cancel: object = None) -> trio.lowlevel.Abort:
        """The waiting task was cancelled. In trio's form, so that no wait needs a closure of its own."""
        self.waiter = None
        return trio.lowlevel.Abort.SUCCEEDED


class ParkedCall(Call):
    """A call that a task waits for: ``Parked``, of a class that knows of no event loop."""

    __slots__ = ("waiter",)

    def leave(self, _raise_cancel: object = None) -> trio.lowlevel.Abort:
        self.waiter = None
        self.is_abandoned = True
        return trio.lowlevel.Abort.SUCCEEDED


class Loop(Protocol):
    """One event loop."""

    def check(self) -> None:
        """Raises ``RuntimeError`` in any other event loop or thread."""

    def now_s(self) -> float:
        """Its clock, monotonic seconds; for each call, so without finding out anew which loop runs."""

    def park(self, parked: Parked | ParkedCall) -> Awaitable[None]:
        """Wait until ``wake(parked)``. A cancelled task stops waiting; a later wake finds nobody.

        To be awaited at once, by the task that called it.
        """

    def wake(self, parked: Any) -> None:
        """Let the task that waits for what was parked go on, if one waits."""

    def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AbstractAsyncContextManager[None]:
        """Run beside the program's block; after it ``leave``, then cancel ``run``, which raises nothing of its own.

        What the block raises comes out as it is.
        """


class TrioLoop:
    """See ``Loop``."""

    def __init__(self) -> None:
        self._token = trio.lowlevel.current_trio_token()
        self.now_s = trio.lowlevel.current_clock().current_time

    def check(self) -> None:
        try:
            token = trio.lowlevel.current_trio_token()
        except RuntimeError:
            token = None
        if token is not self._token:
            raise RuntimeError(_ELSEWHERE)

    @trio.lowlevel.enable_ki_protection
    async def park(self, parked: Parked | ParkedCall) -> None:
        """Ctrl-C between these two lines would leave a task to be woken that is gone, and that ends all of trio."""
        parked.waiter = trio.lowlevel.current_task()
        await trio.lowlevel.wait_task_rescheduled(parked.leave)

    @trio.lowlevel.enable_ki_protection
    def wake(self, parked: Any) -> None:
        task, parked.waiter = parked.waiter, None
        if task is not None:
            trio.lowlevel.reschedule(task)

    @asynccontextmanager
    async def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AsyncIterator[None]:
        failure: BaseException | None = None
        interruption: BaseException | None = None
        life = trio.CancelScope(shield=True)  # a block that is cancelled may still have calls to make, under a shield

        async def run_interruptibly() -> None:
            """Ctrl-C may strike any task, and is the program's matter."""
            nonlocal interruption
            try:
                with life:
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
                    life.cancel()
        except BaseException:  # only a cancellation, which the block has heard of if it raised
            if failure is None:
                raise
        failure = interruption or failure
        if failure is not None:
            raise failure


class AsyncioLoop:
    """See ``Loop``."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self.now_s = self._loop.time

    def check(self) -> None:
        try:
            loop = asyncio.get_running_loop()
        except RuntimeError:
            loop = None
        if loop is not self._loop:
            raise RuntimeError(_ELSEWHERE)

    async def park(self, parked: Parked | ParkedCall) -> None:
        future = self._loop.create_future()
        parked.waiter = future
        try:
            await future
        except asyncio.CancelledError:
            parked.leave()
            raise

    def wake(self, parked: Any) -> None:
        future, parked.waiter = parked.waiter, None
        if future is not None and not future.done():
            future.set_result(None)

    def beside(
        self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]
    ) -> AbstractAsyncContextManager[None]:
        return _BesideTask(run, leave)


class _BesideTask(AbstractAsyncContextManager[None]):
    """See ``Loop.beside``. No generator, as what ``connect`` gives."""

    def __init__(self, run: Callable[[], Awaitable[None]], leave: Callable[[], Awaitable[None]]) -> None:
        self._run = run
        self._leave = leave

    async def __aenter__(self) -> None:
        self._process = os.getpid()
        self._task = asyncio.ensure_future(self._run())  # of its own: the block is in no scope but the program's

    async def __aexit__(self, *_: object) -> None:
        if os.getpid() == self._process:  # in a forked child no loop runs, and the client is the parent's
            with anyio.CancelScope(shield=True):  # which does not keep off asyncio's own cancellation
                try:
                    await self._leave()
                finally:
                    self._task.cancel()
                    await asyncio.wait([self._task])


def current_loop() -> Loop:
    """The running event loop."""
    return TrioLoop() if sniffio.current_async_library() == "trio" else AsyncioLoop()
