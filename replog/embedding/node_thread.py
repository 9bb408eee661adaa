"""Run a node's trio event loop in a thread of its own, for a trio or asyncio program.

That thread applies commands itself (``apply.execution.fixed_stack``), so no slot has to wait for another thread.
"""

import asyncio
import os
from collections.abc import Awaitable, Callable
from contextlib import suppress
from contextvars import copy_context
from functools import partial

import anyio
import trio

from replog.apply.execution.fixed_stack import LoopThread
from replog.node.server import unwrapped

from .bridge import current_call_soon


class NodeThread:
    """Starts a thread that runs the async function ``main`` on trio. Use the methods on the program's event loop.

    Args:
        on_error: Called in the thread if ``main`` raises.
        on_ended: Called on the program's event loop when ``main`` has ended.
    """

    def __init__(
        self,
        main: Callable[[], Awaitable[None]],
        on_error: Callable[[BaseException], None] = lambda _error: None,
        on_ended: Callable[[], None] = lambda: None,
    ) -> None:
        self._main = main
        self._on_error = on_error
        self._on_ended = on_ended
        self._process = os.getpid()
        self._call_in_program = current_call_soon()
        self._is_stopping = False
        self._cancel: Callable[[], object] = lambda: None
        self.ended = anyio.Event()
        self.error: BaseException | None = None
        """The exception that ``main`` raised."""
        LoopThread("replog replica", partial(copy_context().run, self._thread_main))  # structlog binds variables there

    async def stop(self) -> None:
        """Cancel ``main``, and wait until it has ended, even if the caller is cancelled.

        Raises:
            asyncio.CancelledError: The calling task was cancelled during the wait. ``main`` has ended.
        """
        if os.getpid() != self._process:
            return  # A forked child has no such thread.
        self._is_stopping = True
        with suppress(trio.RunFinishedError):
            self._cancel()
        cancellation: asyncio.CancelledError | None = None
        with anyio.CancelScope(shield=True):
            while not self.ended.is_set():
                try:
                    await self.ended.wait()
                except asyncio.CancelledError as error:  # The shield does not block ``Task.cancel``.
                    cancellation = error
        if cancellation is not None:
            raise cancellation

    def _end(self) -> None:
        self.ended.set()
        self._on_ended()

    # --- in the thread ---

    def _thread_main(self) -> None:
        try:
            trio.run(self._run)
        except BaseException as error:
            self.error = unwrapped(error)
            self._on_error(self.error)
        finally:
            with suppress(RuntimeError):  # The program's event loop is closed.
                self._call_in_program(self._end)

    async def _run(self) -> None:
        token = trio.lowlevel.current_trio_token()
        with trio.CancelScope() as scope:
            self._cancel = lambda: token.run_sync_soon(scope.cancel)
            if not self._is_stopping:  # ``stop`` sets this flag first, so it never misses both.
                await self._main()


async def run_in_node_thread(main: Callable[[], Awaitable[None]]) -> None:
    """Run ``main`` in a ``NodeThread`` as if it were awaited here: pass a cancellation to it, and raise its error."""
    thread = NodeThread(main)
    try:
        await thread.ended.wait()
    finally:
        await thread.stop()
        if thread.error is not None:
            raise thread.error
