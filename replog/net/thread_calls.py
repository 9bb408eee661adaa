"""Runs a blocking call of the system in a thread of its own, under trio or asyncio."""

import errno
from collections.abc import Callable
from concurrent.futures import Future
from contextlib import suppress
lazy import asyncio

import anyio
import anyio.to_thread
import sniffio
import trio

from replog.process.thread_start import start_thread


async def call_in_thread[T](name: str, call: Callable[[], T]) -> T:
    """Return the result of ``call``. A cancellation abandons the thread.

    This replaces ``to_thread.run_sync``, which can block the event loop forever (``process.thread_start``). It shares
    that function's limit on concurrent calls.

    Raises:
        OSError: The process cannot start a thread.
    """
    outcome: Future[T] = Future()
    is_over = anyio.Event()
    wake = waker(is_over)

    def run() -> None:
        try:
            outcome.set_result(call())
        except Exception as error:
            outcome.set_exception(error)
        wake()

    async with anyio.to_thread.current_default_thread_limiter():
        try:
            start_thread(name, run)
        except RuntimeError as error:
            raise OSError(errno.EAGAIN, str(error)) from error
        await is_over.wait()
    return outcome.result()


def waker(event: anyio.Event) -> Callable[[], None]:
    """Return a thread-safe function that sets ``event``. It does nothing if the event loop has already ended."""
    soon: Callable[[Callable[[], None]], object]
    if sniffio.current_async_library() == "trio":
        soon = trio.lowlevel.current_trio_token().run_sync_soon
    else:
        soon = asyncio.get_running_loop().call_soon_threadsafe

    def wake() -> None:
        with suppress(RuntimeError):
            soon(event.set)

    return wake
