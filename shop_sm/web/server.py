"""The HTTP server of a web process: uvicorn, with limits of its own on what comes before a request is one."""

from __future__ import annotations

import asyncio
import socket

import uvicorn
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from replog.cli_kit import settle_in, write_no_core_dumps
from replog.errors import ConfigError

from .api.dispatch import encode
from .app import Shopfront, WebOptions
from .problems import Problem

HEADER_BYTES_MAX = 32 * 1024
KEEP_ALIVE_S = 30
REQUEST_WITHIN_S = 20.0
"""From the first look at a connection, or the first byte of a later request, to the last byte of its body."""
CONNECTIONS_MAX = 2_000

_at_rest: dict[LimitedProtocol, None] = {}
"""Connections without a whole request, that which has been so for longest first."""


class LimitedProtocol(HttpToolsProtocol):
    """Refuses floods of headers and requests that never become whole; a problem document says so.

    uvicorn has a time for the pause between two requests alone: whoever connects and says nothing, or half of
    something, would keep a connection for ever, and enough of them the shop.
    """

    _header_bytes = 0
    _lateness: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._watch()
        _at_rest[self] = None
        if self.limit_concurrency is not None and len(self.connections) >= self.limit_concurrency:
            self._make_room()

    def _make_room(self) -> None:
        """Whoever asks for something is served before whoever only holds a connection."""
        oldest = next(iter(_at_rest))
        del _at_rest[oldest]
        oldest.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        _at_rest.pop(self, None)
        self._stop_watching()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        cycle = self.cycle
        if cycle is None or cycle.more_body or cycle.response_complete:
            self._watch()
        else:
            self._stop_watching()  # it is whole, and to be answered
            _at_rest.pop(self, None)

    def _watch(self) -> None:
        if self._lateness is None and not self.transport.is_closing():
            self._lateness = self.loop.call_later(REQUEST_WITHIN_S, self._on_late)

    def _stop_watching(self) -> None:
        if self._lateness is not None:
            self._lateness.cancel()
            self._lateness = None

    def _on_late(self) -> None:
        """Who has sent nothing is told nothing: a browser opens connections ahead of its need."""
        is_answered = self.cycle is not None and self.cycle.scope is self.scope and self.cycle.response_started
        if self.scope is None or is_answered:
            self.transport.close()
        else:
            detail = f"The request was not whole after {REQUEST_WITHIN_S:.0f} seconds, so nothing was done."
            self._end_with(Problem(408, "TooSlow", detail))
        self._give_up_unread()

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self.cycle.response_complete:  # else the next request has begun
            _at_rest[self] = None
        if self.transport.is_closing():
            self._give_up_unread()

    def timeout_keep_alive_handler(self) -> None:
        super().timeout_keep_alive_handler()
        self._give_up_unread()

    def _give_up_unread(self) -> None:
        """A connection that is closed stays until its answer is read, which some never do."""
        if self.transport.get_write_buffer_size():
            self.loop.call_later(KEEP_ALIVE_S, self.transport.abort)

    def on_message_begin(self) -> None:
        self._header_bytes = 0
        super().on_message_begin()

    def on_url(self, url: bytes) -> None:
        self._count(len(url))
        super().on_url(url)

    def on_header(self, name: bytes, value: bytes) -> None:
        self._count(len(name) + len(value) + 4)
        super().on_header(name, value)

    def _count(self, size: int) -> None:
        self._header_bytes += size
        if self._header_bytes > HEADER_BYTES_MAX:
            raise ValueError("headers are too large")  # ends the parser, and so the connection

    def send_400_response(self, msg: str) -> None:
        is_flood = self._header_bytes > HEADER_BYTES_MAX
        problem = Problem(400, "NoRequest", "What came is no HTTP request.")
        if is_flood:
            problem = Problem(431, "HeadersTooLarge", f"Headers have at most {HEADER_BYTES_MAX:,} bytes together.")
        self._end_with(problem)

    def _end_with(self, problem: Problem) -> None:
        body = encode(problem.document())
        head = (
            f"HTTP/1.1 {problem.status} {problem.document().title}\r\ncontent-type: application/problem+json\r\n"
            f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
        )
        self.transport.write(head.encode() + body)
        self.transport.close()


def listening(host: str, port: int, *, is_shared: bool = False) -> socket.socket:
    """A socket that listens. Raises ``ConfigError`` if the port is taken.

    ``is_shared``: other processes that say so too may listen there; the kernel gives each connection to one of them.
    """
    if not host:
        raise ConfigError("--host is empty, which would be every address of this machine; say 0.0.0.0 if that is meant")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # Without the protocol's name asyncio leaves Nagle's algorithm on, and each answer waits 40 ms for its second half.
    found = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if is_shared:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        found.bind((host, port))
    except (OSError, OverflowError) as error:
        found.close()
        problem = str(error).rstrip(".")
        raise ConfigError(f"{host}:{port} can't be listened on ({problem}); choose another --host or --port") from None
    return found


def serve_forever(options: WebOptions, listener: socket.socket) -> None:
    """Serves until a signal; requests under way are answered first."""
    write_no_core_dumps()
    config = uvicorn.Config(
        Shopfront(options),
        http=LimitedProtocol,
        ws="none",
        lifespan="on",
        log_level="warning",
        access_log=False,
        server_header=False,
        proxy_headers=False,  # the application looks at them where it needs them
        timeout_keep_alive=KEEP_ALIVE_S,
        limit_concurrency=CONNECTIONS_MAX,
        timeout_graceful_shutdown=5,
    )
    settle_in()
    uvicorn.Server(config).run(sockets=[listener])
