"""Wait for a socket to become readable or writable, on any event loop.

asyncio's default loop on Windows (the proactor) cannot do this, so a thread calls ``select`` for it. anyio has such a
thread too, but that one dies if a socket is closed at the wrong moment, and it stops when the main thread ends.
"""

import asyncio
import select
import socket
import threading
from collections.abc import Awaitable, Callable
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

import anyio
import sniffio
import trio

from replog.process.thread_start import start_thread


class Readiness(NamedTuple):
    """One event loop's versions of the anyio functions with these names."""

    wait_readable: Callable[[socket.socket], Awaitable[None]]
    wait_writable: Callable[[socket.socket], Awaitable[None]]
    notify_closing: Callable[[socket.socket], None]


class _Wait(NamedTuple):
    sock: socket.socket
    is_writing: bool
    ended: asyncio.Future[Exception | None]


class SelectThread:
    """Waits for sockets on behalf of asyncio tasks, of any number of loops. The daemon thread starts on first use."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._waits: set[_Wait] = set()
        self._wakeup: socket.socket | None = None
        """A byte written here makes the thread look at ``_waits`` again."""

    async def wait_readable(self, sock: socket.socket) -> None:
        await self._wait(sock, is_writing=False)

    async def wait_writable(self, sock: socket.socket) -> None:
        await self._wait(sock, is_writing=True)

    def notify_closing(self, sock: socket.socket) -> None:
        for wait in self._current_waits():
            if wait.sock is sock:
                self._end(wait, anyio.ClosedResourceError())

    async def _wait(self, sock: socket.socket, *, is_writing: bool) -> None:
        wait = _Wait(sock, is_writing, asyncio.get_running_loop().create_future())
        with self._lock:
            wakeup = self._wakeup = self._wakeup or self._start()
            self._waits.add(wait)
        _wake(wakeup)
        try:
            if error := await wait.ended:
                raise error
        except BaseException:
            with self._lock:
                self._waits.discard(wait)
            _wake(wakeup)
            raise

    def _start(self) -> socket.socket:
        """Start the thread, and return the socket that wakes it. Raises ``OSError``."""
        wakeup, woken = socket.socketpair()
        wakeup.setblocking(False)
        with suppress(OSError):  # the pair is a TCP connection only on Windows
            wakeup.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        try:
            start_thread("replog select", partial(self._select_forever, woken))
        except RuntimeError as error:
            wakeup.close()
            woken.close()
            raise OSError(str(error)) from error
        return wakeup

    def _select_forever(self, woken: socket.socket) -> None:
        """End each wait when its socket is ready. A byte on ``woken`` makes this thread read the waits again."""
        while True:
            waits = self._current_waits()
            reading = [wait.sock for wait in waits if not wait.is_writing]
            writing = [wait.sock for wait in waits if wait.is_writing]
            try:
                # Windows reports a failed connect in the third list.
                readable, writable, failed = select.select([woken, *reading], writing, writing)
            except (OSError, ValueError) as error:  # a socket was closed meanwhile, or there are too many
                for wait in [wait for wait in waits if wait.sock.fileno() < 0] or waits:
                    self._end(wait, OSError(f"cannot wait for the socket: {error}"))
                continue
            if woken in readable:
                woken.recv(4096)
            for wait in waits:
                if wait.sock in (writable + failed if wait.is_writing else readable):
                    self._end(wait, None)

    def _current_waits(self) -> list[_Wait]:
        with self._lock:
            return list(self._waits)

    def _end(self, wait: _Wait, error: Exception | None) -> None:
        """Resume the waiting task, from any thread."""

        def resume() -> None:
            if not wait.ended.done():
                wait.ended.set_result(error)

        with self._lock:
            self._waits.discard(wait)
        with suppress(RuntimeError):  # the loop is closed
            wait.ended.get_loop().call_soon_threadsafe(resume)


def _wake(wakeup: socket.socket) -> None:
    with suppress(BlockingIOError):  # earlier bytes will wake the thread
        wakeup.send(b"\0")


_THREAD: Final = SelectThread()


def current_readiness() -> Readiness:
    """Return the functions for the running event loop, or anyio's if none runs."""
    with suppress(sniffio.AsyncLibraryNotFoundError):
        if sniffio.current_async_library() == "trio":  # trio's own function costs a third as much as anyio's
            return Readiness(trio.lowlevel.wait_readable, anyio.wait_writable, anyio.notify_closing)
        if type(asyncio.get_running_loop()).add_reader is asyncio.AbstractEventLoop.add_reader:  # not implemented
            return Readiness(_THREAD.wait_readable, _THREAD.wait_writable, _THREAD.notify_closing)
    return Readiness(anyio.wait_readable, anyio.wait_writable, anyio.notify_closing)
