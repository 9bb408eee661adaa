"""Connection handling in a web process: timeouts, connection limits and socket options."""

import asyncio
import socket
from unittest.mock import AsyncMock, Mock

import pytest
import uvicorn
from starlette.types import Receive, Scope, Send
from uvicorn.server import ServerState

from shop_sm.web.server import LimitedProtocol, listening, raise_open_files_limit

HALVES = [
    (b"", b""),
    (b"\r\n", b""),
    (b"GET / HT", b"HTTP/1.1 408 Request Timeout"),
    (b"GET / HTTP/1.1\r\nhost: a\r\n", b"HTTP/1.1 408 Request Timeout"),
    (b"POST / HTTP/1.1\r\nhost: a\r\ncontent-length: 9\r\n\r\nhalf", b"HTTP/1.1 408 Request Timeout"),
    (b"GET / HTTP/1.1\r\nhost: a\r\n\r\n", b"HTTP/1.1 204 No Content"),
    (b"GET / HTTP/1.1\r\nhost: a\r\n\r\nGET", b"HTTP/1.1 204 No Content"),
]


async def slow_app(scope: Scope, receive: Receive, send: Send) -> None:
    """Read the whole request, then respond after a delay that exceeds the test's timeout for receiving a request."""
    while (message := await receive()).get("more_body"):
        pass
    if message["type"] == "http.request":
        await asyncio.sleep(0.1)
        await send({"type": "http.response.start", "status": 204, "headers": []})
        await send({"type": "http.response.body"})


@pytest.mark.slow
@pytest.mark.parametrize(("sent", "told"), HALVES)
def test_an_idle_or_incomplete_request_times_out(monkeypatch: pytest.MonkeyPatch, sent: bytes, told: bytes) -> None:
    """An idle or incomplete request times out and is disconnected. The timeout does not apply to a slow response."""
    monkeypatch.setattr("replog.gateway.limited_protocol.REQUEST_WITHIN_S", 0.05)
    config = uvicorn.Config(slow_app, http=LimitedProtocol, lifespan="off", timeout_keep_alive=0, log_level="critical")

    async def visit() -> bytes:
        listener, state, loop = listening("127.0.0.1", 0), ServerState(), asyncio.get_running_loop()
        listener.listen()
        reader, writer = await asyncio.open_connection(*listener.getsockname())
        writer.write(sent)  # before the server starts, so that no pause lets the timeout come first
        async with await loop.create_server(lambda: LimitedProtocol(config, state, {}), sock=listener):
            answer = await asyncio.wait_for(reader.read(), 60.0)
            writer.close()
            return answer

    answer = asyncio.run(visit())
    assert answer.startswith(told)
    assert bool(answer) == bool(told)


@pytest.mark.slow
def test_the_oldest_idle_connection_is_closed_at_the_connection_limit() -> None:
    """At the connection limit, the server closes the oldest idle or incomplete connection to admit a new one."""
    config = uvicorn.Config(slow_app, http=LimitedProtocol, lifespan="off", limit_concurrency=10)

    async def visit() -> list[bytes]:
        listener, state, loop = listening("127.0.0.1", 0), ServerState(), asyncio.get_running_loop()
        async with await loop.create_server(lambda: LimitedProtocol(config, state, {}), sock=listener):
            place = listener.getsockname()
            idle = [await asyncio.open_connection(*place) for _ in range(30)]
            for _, writer in idle[::2]:
                writer.write(b"GET / HT")
            answers = []
            for _ in range(20):
                reader, writer = await asyncio.open_connection(*place)
                writer.write(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
                answers.append(await reader.readline())
                idle.append((reader, writer))
            for _, writer in idle:
                writer.close()
            return answers

    assert asyncio.run(visit()) == [b"HTTP/1.1 204 No Content\r\n"] * 20


def test_an_evicted_connection_stops_counting_before_it_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.gateway.limited_protocol._idle_connections", {})
    app, state = AsyncMock(), ServerState()
    config = uvicorn.Config(lambda: app, factory=True, interface="asgi3", limit_concurrency=3, log_config=None)

    async def visit() -> None:
        for _ in range(5):
            protocol = LimitedProtocol(config, state, {})
            protocol.connection_made(Mock(get_extra_info=lambda *_: None))
        protocol.data_received(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
        await asyncio.gather(*state.tasks)

    asyncio.run(visit())
    app.assert_awaited_once()


@pytest.mark.parametrize(("soft", "hard", "raised"), [(1_024, 9_000, 4_000), (1_024, 3_000, 3_000), (8_000,) * 3])
def test_the_limit_of_open_files_is_raised(monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, raised: int) -> None:
    monkeypatch.setattr("resource.getrlimit", lambda _: (soft, hard))
    monkeypatch.setattr("resource.setrlimit", setter := Mock())
    raise_open_files_limit(4_000)
    assert setter.call_args.args[1] == (raised, hard)


def test_accepted_sockets_have_tcp_nodelay() -> None:
    """Accepted sockets have ``TCP_NODELAY``. Nagle's algorithm would delay the body by 40 ms, until the head's ACK."""
    kept: list[int] = []

    async def visit() -> None:
        told = asyncio.Event()

        def greet(_reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            kept.append(writer.get_extra_info("socket").getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY))
            writer.close()
            told.set()

        listener = listening("127.0.0.1", 0)
        async with await asyncio.start_server(greet, sock=listener):
            _, writer = await asyncio.open_connection(*listener.getsockname())
            await told.wait()
            writer.close()

    asyncio.run(visit())
    assert kept == [1]


@pytest.mark.slow
def test_a_client_that_never_reads_its_response_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The server disconnects a client that never reads its response.

    Otherwise the part that exceeds the kernel's buffers would stay in the process's memory forever.
    """
    monkeypatch.setattr("replog.gateway.limited_protocol.READ_WITHIN_S", 0.05)

    async def large_app(scope: Scope, receive: Receive, send: Send) -> None:
        await send({"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"50000000")]})
        await send({"type": "http.response.body", "body": bytes(50_000_000)})

    config = uvicorn.Config(large_app, http=LimitedProtocol, lifespan="off", timeout_keep_alive=0)

    async def visit() -> None:
        ended = asyncio.Event()

        class Told(LimitedProtocol):
            def connection_lost(self, exc: Exception | None) -> None:
                super().connection_lost(exc)
                ended.set()

        listener, state, loop = listening("127.0.0.1", 0), ServerState(), asyncio.get_running_loop()
        async with await loop.create_server(lambda: Told(config, state, {}), sock=listener):
            _, writer = await asyncio.open_connection(*listener.getsockname())
            writer.write(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
            await asyncio.wait_for(ended.wait(), 60.0)
            writer.close()

    asyncio.run(visit())


@pytest.mark.slow
def test_a_client_that_stops_reading_a_stream_is_disconnected(monkeypatch: pytest.MonkeyPatch) -> None:
    """The response never completes, so only the paused writing shows that the client has stopped."""
    monkeypatch.setattr("replog.gateway.limited_protocol.READ_WITHIN_S", 0.05)

    async def visit() -> None:
        disconnected = asyncio.Event()

        async def endless_app(scope: Scope, receive: Receive, send: Send) -> None:
            await receive()
            await send({"type": "http.response.start", "status": 200, "headers": []})
            await send({"type": "http.response.body", "body": bytes(50_000_000), "more_body": True})
            assert (await receive())["type"] == "http.disconnect"
            disconnected.set()

        config = uvicorn.Config(endless_app, http=LimitedProtocol, lifespan="off")
        listener, state, loop = listening("127.0.0.1", 0), ServerState(), asyncio.get_running_loop()
        async with await loop.create_server(lambda: LimitedProtocol(config, state, {}), sock=listener):
            _, writer = await asyncio.open_connection(*listener.getsockname())
            writer.write(b"GET / HTTP/1.1\r\nHost: shop\r\n\r\n")
            await asyncio.wait_for(disconnected.wait(), 60.0)
            writer.close()

    asyncio.run(visit())
