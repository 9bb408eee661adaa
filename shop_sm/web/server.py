"""The HTTP server of a web process: uvicorn, with added limits on header size, slow requests and connections."""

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
"""The time limit for receiving a whole request, from the connection's start or a later request's first byte."""
CONNECTIONS_MAX = 2_000

_idle_connections: dict[LimitedProtocol, None] = {}
"""The connections that have no complete request in progress, longest idle first."""


class LimitedProtocol(HttpToolsProtocol):
    """An HTTP protocol that rejects oversized headers and slow requests with a problem document.

    uvicorn limits only the idle time between requests. A client that sends nothing or half a request (Slowloris) could
    hold its connection indefinitely, and enough such clients would block the shop.
    """

    _header_bytes = 0
    _request_timer: asyncio.TimerHandle | None = None

    def connection_made(self, transport: asyncio.Transport) -> None:  # type: ignore[override]
        super().connection_made(transport)
        self._start_request_timer()
        _idle_connections[self] = None
        if self.limit_concurrency is not None and len(self.connections) >= self.limit_concurrency:
            self._evict_oldest_idle()

    def _evict_oldest_idle(self) -> None:
        """Close the connection that has been idle longest, to free a slot for an active client."""
        oldest = next(iter(_idle_connections))
        del _idle_connections[oldest]
        oldest.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        _idle_connections.pop(self, None)
        self._cancel_request_timer()
        super().connection_lost(exc)

    def data_received(self, data: bytes) -> None:
        super().data_received(data)
        cycle = self.cycle
        if cycle is None or cycle.more_body or cycle.response_complete:
            self._start_request_timer()
        else:
            self._cancel_request_timer()  # the request is complete and awaits its response
            _idle_connections.pop(self, None)

    def _start_request_timer(self) -> None:
        if self._request_timer is None and not self.transport.is_closing():
            self._request_timer = self.loop.call_later(REQUEST_WITHIN_S, self._on_request_timeout)

    def _cancel_request_timer(self) -> None:
        if self._request_timer is not None:
            self._request_timer.cancel()
            self._request_timer = None

    def _on_request_timeout(self) -> None:
        """Close a timed-out connection. Send 408 only if a request began, because browsers connect in advance."""
        is_answered = self.cycle is not None and self.cycle.scope is self.scope and self.cycle.response_started
        if self.scope is None or is_answered:
            self.transport.close()
        else:
            detail = f"The request was incomplete after {REQUEST_WITHIN_S:.0f} seconds, so nothing was done."
            self._end_with(Problem(408, "TooSlow", detail))
        self._abort_later_if_unread()

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self.cycle.response_complete:  # else the next request has begun
            _idle_connections[self] = None
        if self.transport.is_closing():
            self._abort_later_if_unread()

    def timeout_keep_alive_handler(self) -> None:
        super().timeout_keep_alive_handler()
        self._abort_later_if_unread()

    def _abort_later_if_unread(self) -> None:
        """Schedule an abort if output is still buffered, in case the client never reads it."""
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
        problem = Problem(400, "NoRequest", "The data received is not a valid HTTP request.")
        if is_flood:
            problem = Problem(431, "HeadersTooLarge", f"Headers must total at most {HEADER_BYTES_MAX:,} bytes.")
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
    """Create and bind the server socket. Raises ``ConfigError`` if the address cannot be bound.

    ``is_shared`` sets SO_REUSEPORT, so that the kernel distributes connections among all processes that set it.
    """
    if not host:
        raise ConfigError("--host is empty; to listen on every address of this machine, pass 0.0.0.0")
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # Without IPPROTO_TCP, asyncio leaves Nagle's algorithm on, which delays the second half of each response by 40 ms.
    found = socket.socket(family, socket.SOCK_STREAM, socket.IPPROTO_TCP)
    found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    if is_shared:
        found.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
    try:
        found.bind((host, port))
    except (OSError, OverflowError) as error:
        found.close()
        problem = str(error).rstrip(".")
        raise ConfigError(f"cannot listen on {host}:{port} ({problem}); choose another --host or --port") from None
    return found


def serve_forever(options: WebOptions, listener: socket.socket) -> None:
    """Serve until a signal arrives, then finish the requests in flight."""
    write_no_core_dumps()
    config = uvicorn.Config(
        Shopfront(options),
        http=LimitedProtocol,
        ws="none",
        lifespan="on",
        log_level="warning",
        access_log=False,
        server_header=False,
        proxy_headers=False,  # the application handles them on the routes that need them
        timeout_keep_alive=KEEP_ALIVE_S,
        limit_concurrency=CONNECTIONS_MAX,
        timeout_graceful_shutdown=5,
    )
    settle_in()
    uvicorn.Server(config).run(sockets=[listener])
