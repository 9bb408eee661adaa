"""``LimitedProtocol``: uvicorn's HTTP protocol, with limits on header size, slow clients and idle connections."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from http import HTTPStatus
from typing import Any, Final

import httptools
from uvicorn.protocols.http.httptools_impl import HttpToolsProtocol

from .problems import MEDIA_TYPE, Kind, Problem

HTTP_HEADER_BYTES_MAX: Final = 32 * 1024
REQUEST_WITHIN_S: Final = 20.0
"""The time limit for receiving a whole request, from the connection's start or a later request's first byte."""
READ_WITHIN_S: Final = 30.0
READ_BYTES_MIN: Final = 2**20
"""A client must read all waiting output, or at least this much, in every ``READ_WITHIN_S``, or it is disconnected."""

_idle_connections: dict[LimitedProtocol, None] = {}
"""The connections that have no complete request in progress, longest idle first."""


class _ClosedBy:
    """A transport with another ``close``. uvicorn calls that after the last response of a connection."""

    def __init__(self, transport: asyncio.Transport, close: Callable[[], None]) -> None:
        self._transport = transport
        self.close = close

    def __getattr__(self, name: str) -> Any:
        return getattr(self._transport, name)


class LimitedProtocol(HttpToolsProtocol):
    """An HTTP protocol for uvicorn that ends oversized headers, slow requests and unread responses.

    uvicorn limits only the idle time between requests. A client that sends nothing or half a request (Slowloris) could
    hold its connection indefinitely, and enough such clients would block the server. Pass this class as uvicorn's
    ``http`` setting if no proxy protects your application. It ignores ``Upgrade``, so it serves no WebSockets.
    """

    _header_bytes = 0
    _head_bytes: int | None = 0
    """How much of the current request's line and headers has arrived, counted in whole reads. None during its body."""
    _has_ended_body = False
    """Whether a request ended in the current read. That read is not counted towards the next request's headers."""
    _is_lingering = False
    """Whether the last response is sent, and the rest of the request is being discarded."""
    _request_timer: asyncio.TimerHandle | None = None
    _read_timer: asyncio.TimerHandle | None = None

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
        self.connections.discard(oldest)  # otherwise uvicorn counts it, and answers 503, until connection_lost runs
        oldest.transport.abort()

    def connection_lost(self, exc: Exception | None) -> None:
        _idle_connections.pop(self, None)
        self._cancel_request_timer()
        self._cancel_read_timer()
        super().connection_lost(exc)

    def eof_received(self) -> bool:  # type: ignore[override]
        """Keep the connection open if a client that has finished sending (half-close) still awaits a response.

        A stream ends instead, because this is the only sign that its reader has left. TLS allows no half-close.
        """
        cycle = self.cycle
        if cycle is None or cycle.response_complete or self._is_lingering or not self.transport.can_write_eof():
            return False
        if (cycle.more_body and not self.pipeline) or cycle.chunked_encoding or self._wants_events():
            return False
        cycle.keep_alive = False
        return True

    def _wants_events(self) -> bool:
        return any(name == b"accept" and b"text/event-stream" in value for name, value in self.headers)

    def _close_after_response(self) -> None:
        if self._head_bytes is None and not self.pipeline:
            self._linger()
        else:
            self.transport.close()

    def _linger(self) -> None:
        """Close the connection once the client has stopped sending, or its time for the request is over.

        Closing a socket with unread data resets the connection, and the client then loses the response (RFC 9112,
        section 9.6).
        """
        self._is_lingering = True
        if self.cycle is not None and not self.cycle.response_complete:
            self.cycle.disconnected = True
            self.cycle.message_event.set()
        if self.transport.can_write_eof():
            with suppress(OSError):  # the client has already left
                self.transport.write_eof()
        self.flow.resume_reading()
        self._start_request_timer()

    # --- requests ---

    def data_received(self, data: bytes | memoryview) -> None:
        # Parse received bytes, refuse a head that is too large, and time the request until it is complete.
        if self._is_lingering:
            return
        super().data_received(b"")  # stops the keep-alive timer
        try:
            self._parse(data)
        except httptools.HttpParserError:
            self._refuse_head(is_flood=self._header_bytes > HTTP_HEADER_BYTES_MAX)
            return
        cycle = self.cycle
        if self._head_bytes is not None and not self._has_ended_body:
            self._head_bytes += len(data)  # the parser buffers a header until its end, without a limit
            if self._head_bytes > HTTP_HEADER_BYTES_MAX:
                self._refuse_head(is_flood=True)
                return
        if cycle is None or cycle.more_body or cycle.response_complete:
            self._start_request_timer()
        else:
            self._cancel_request_timer()  # the request is complete and awaits its response
            _idle_connections.pop(self, None)

    def _parse(self, data: bytes | memoryview) -> None:
        """Pass received bytes to the HTTP parser.

        The parser would skip the body of a request with an ``Upgrade`` header. Java's client sends that header with
        ordinary requests to offer HTTP/2, so their bodies must still be parsed.
        """
        self._has_ended_body = False
        while True:
            try:
                self.parser.feed_data(data)
                return
            except httptools.HttpParserUpgrade as upgrade:
                method = self.parser.get_method()
                version = self.parser.get_http_version().encode()
                if method == b"CONNECT":
                    raise httptools.HttpParserError("this server is not a proxy") from None
                headers = b"".join(b"%s: %s\r\n" % header for header in self.headers if header[0] != b"upgrade")
                data = b"%s %s HTTP/%s\r\n%s\r\n%s" % (method, self.url, version, headers, data[upgrade.args[0] :])
                self.parser = httptools.HttpRequestParser(self)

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
        if self._header_bytes > HTTP_HEADER_BYTES_MAX:
            raise ValueError("headers are too large")  # ends the parser, and so the connection

    def on_headers_complete(self) -> None:
        if not self.parser.should_upgrade():
            self._head_bytes = None
            super().on_headers_complete()
            if not self.cycle.keep_alive:
                self.cycle.transport = _ClosedBy(self.transport, self._close_after_response)  # type: ignore[assignment]
            limit = self.limit_concurrency
            is_at_limit = limit is not None and max(len(self.connections), len(self.tasks)) >= limit
            if is_at_limit and self._wants_events():
                self.transport.abort()  # a browser reconnects after this, but not after uvicorn's 503

    def on_message_complete(self) -> None:
        if not self.parser.should_upgrade():
            self._head_bytes = 0
            self._has_ended_body = True
            super().on_message_complete()

    def _refuse_head(self, *, is_flood: bool) -> None:
        if is_flood:
            self._end_with(Kind.HEADERS_TOO_LARGE, f"Headers must total at most {HTTP_HEADER_BYTES_MAX:,} bytes.")
        else:
            self._end_with(Kind.MALFORMED_REQUEST, "The data received is not a valid HTTP request.")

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
        if not (self.scope is None or is_answered or self._is_lingering):
            detail = f"The request was incomplete after {REQUEST_WITHIN_S:.0f} seconds, so nothing was done."
            self._end_with(Kind.REQUEST_TIMEOUT, detail)
        self.transport.close()
        self._abort_later_if_unread()

    def _end_with(self, kind: Kind, detail: str) -> None:
        """Send an error response and close the connection.

        If an earlier request is still running, send nothing: the client would take the error for that request's answer.
        """
        cycle = self.cycle
        if not self.pipeline and (cycle is None or cycle.response_complete or cycle.more_body):
            body = self._problem_body(kind.status, detail) or Problem(kind, detail).body()
            head = (
                f"HTTP/1.1 {kind.status} {HTTPStatus(kind.status).phrase}\r\ncontent-type: {MEDIA_TYPE}\r\n"
                f"content-length: {len(body)}\r\nconnection: close\r\n\r\n"
            )
            self.transport.write(head.encode() + body)
            self._linger()
        else:
            self.transport.close()

    def _problem_body(self, status: int, detail: str) -> bytes | None:
        """Return the body of a 400, 408 or 431 response. A subclass overrides this to use its own error format."""
        return None

    # --- responses ---

    def on_response_complete(self) -> None:
        super().on_response_complete()
        if self.cycle.response_complete:  # else the next request has begun
            _idle_connections[self] = None
        if self.transport.is_closing():
            self._abort_later_if_unread()

    def timeout_keep_alive_handler(self) -> None:
        super().timeout_keep_alive_handler()
        self._abort_later_if_unread()

    def pause_writing(self) -> None:
        super().pause_writing()
        self._abort_later_if_unread()

    def resume_writing(self) -> None:
        super().resume_writing()
        if not self.transport.is_closing():
            self._cancel_read_timer()

    def _abort_later_if_unread(self) -> None:
        """Schedule an abort if output is still buffered, in case the client never reads it."""
        if self._read_timer is None and (unread := self.transport.get_write_buffer_size()):
            self._read_timer = self.loop.call_later(READ_WITHIN_S, self._on_read_timeout, unread)

    def _on_read_timeout(self, unread_before: int) -> None:
        self._read_timer = None
        if unread_before - self.transport.get_write_buffer_size() < READ_BYTES_MIN:
            self.transport.abort()
        else:
            self._abort_later_if_unread()

    def _cancel_read_timer(self) -> None:
        if self._read_timer is not None:
            self._read_timer.cancel()
            self._read_timer = None
