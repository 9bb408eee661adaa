"""The thread that waits for sockets where asyncio's loop cannot."""

import asyncio
import select
import socket
import threading
from collections.abc import Iterator
from typing import Any

import anyio
import pytest

from replog.net.readiness import SelectThread

Pair = tuple[socket.socket, socket.socket]
THREAD = SelectThread()


@pytest.fixture
def pair() -> Iterator[Pair]:
    near, far = socket.socketpair()
    with near, far:
        yield near, far


async def started(sock: socket.socket) -> asyncio.Task[None]:
    task = asyncio.create_task(THREAD.wait_readable(sock))
    await asyncio.sleep(0)
    return task


def test_reading_and_writing_wait_separately(pair: Pair) -> None:
    async def main() -> None:
        reading = await started(pair[0])
        await THREAD.wait_writable(pair[0])
        assert not reading.done()
        pair[1].send(b"x")
        await reading

    asyncio.run(main())


def test_closing_ends_the_wait(pair: Pair) -> None:
    async def main() -> None:
        reading = await started(pair[0])
        THREAD.notify_closing(pair[0])
        with pytest.raises(anyio.ClosedResourceError):
            await reading

    asyncio.run(main())


def test_a_socket_that_closes_just_before_select_disturbs_no_other(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    real_select, has_closed = select.select, threading.Event()

    def close_first(reading: list[socket.socket], *others: Any) -> Any:
        if pair[1] in reading:
            pair[1].close()
            has_closed.set()
        return real_select(reading, *others)

    async def main() -> None:
        other = await started(pair[0])
        with pytest.raises(OSError, match="cannot wait"):
            await THREAD.wait_readable(pair[1])
        await other
        assert has_closed.is_set()

    monkeypatch.setattr(select, "select", close_first)
    asyncio.run(main())


def test_a_select_that_keeps_failing_ends_the_waits(pair: Pair, monkeypatch: pytest.MonkeyPatch) -> None:
    real_select = select.select

    def refuse(reading: list[socket.socket], *others: Any) -> Any:
        if pair[0] in reading:
            raise ValueError("too many file descriptors in select()")
        return real_select(reading, *others)

    monkeypatch.setattr(select, "select", refuse)
    with pytest.raises(OSError, match="too many"):
        asyncio.run(THREAD.wait_readable(pair[0]))
