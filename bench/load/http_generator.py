"""A closed-loop HTTP load generator on bare sockets, which costs little CPU and treats every server alike."""

import asyncio
import re
import time
from collections.abc import Callable
from typing import Final, NamedTuple, cast

from bench.errors import BenchError

_LENGTH: Final = re.compile(rb"\r\ncontent-length: *([0-9]+)", re.IGNORECASE)
_LAST_CHUNK: Final = re.compile(rb"\r\n0\r\n(.+\r\n)*\r\n\Z")
"""The end of a chunked body, with its trailers."""
_DEADLINE_S: Final = 30.0


class Window(NamedTuple):
    """The requests that were answered in one measurement."""

    seconds: float
    latencies_s: list[float]


def post(path: str, body: str, header: str = "") -> bytes:
    """Return a request with a JSON body. ``header`` is empty, or one more line with its line break."""
    head = f"POST {path} HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n{header}"
    return f"{head}Content-Length: {len(body)}\r\n\r\n{body}".encode()


class _Caller(asyncio.Protocol):
    """Sends one request at a time until ``end_s``."""

    def __init__(self, next_request: Callable[[], bytes], end_s: float, latencies_s: list[float]) -> None:
        self._next_request = next_request
        self._end_s = end_s
        self._latencies_s = latencies_s
        self.ended = asyncio.get_running_loop().create_future()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast("asyncio.Transport", transport)
        self._send()

    def _send(self) -> None:
        self._received = b""
        self._sent_s = time.perf_counter()
        self._transport.write(self._next_request())

    def data_received(self, data: bytes) -> None:
        self._received += data
        head, separator, body = self._received.partition(b"\r\n\r\n")
        length = _LENGTH.search(head)
        if not separator:
            return
        if length and len(body) < int(length[1]):
            return
        if not length and not _LAST_CHUNK.search(body):
            return
        now_s = time.perf_counter()
        if not head.startswith(b"HTTP/1.1 200"):
            self._end(BenchError(f"a request failed: {self._received!r:.500}"))
        elif now_s < self._end_s:
            self._latencies_s.append(now_s - self._sent_s)
            self._send()
        else:
            self._end(None)

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(BenchError(f"the server closed a connection: {exc}"))

    def _end(self, error: BenchError | None) -> None:
        if not self.ended.done():
            self.ended.set_result(error)
        self._transport.close()


async def run_load(address: str, next_request: Callable[[], bytes], connections: int, seconds: float) -> Window:
    """Keep one request in flight on each connection. Raise ``BenchError`` unless every answer has the status 200."""
    host, _, port = address.rpartition(":")
    loop = asyncio.get_running_loop()
    end_s = time.perf_counter() + seconds
    latencies_s: list[float] = []

    async def call() -> BenchError | None:
        _, caller = await loop.create_connection(lambda: _Caller(next_request, end_s, latencies_s), host, int(port))
        return cast("BenchError | None", await asyncio.wait_for(caller.ended, seconds + _DEADLINE_S))

    for error in await asyncio.gather(*(call() for _ in range(connections))):
        if error is not None:
            raise error
    return Window(seconds, latencies_s)
