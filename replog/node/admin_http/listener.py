"""A read-only HTTP server with limits on connections, request size and time.

It shares the replica's event loop, so all requests together are rate-limited to 5 % of the loop's time (``Share``). A
new connection evicts an idle one. An exception ends only its own request, or restarts the listener; it never reaches
the replica.
"""

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import h11
import trio

from replog.errors import leaves
from replog.net.listeners import open_listeners

from .routes import Reply, Routes

LINKS_MAX: Final = 16
REQUEST_BYTES_MAX: Final = 8192
REQUEST_TIMEOUT_S: Final = 5.0
"""The longest pause between the bytes of a request that has begun."""
ANSWER_TIMEOUT_S: Final = 10.0
"""The time to compute a response and for the client to read it."""
IDLE_TIMEOUT_S: Final = 75.0
"""How long an idle connection stays open. It is longer than a scrape interval of one minute."""
AGAIN_AFTER_S: Final = 1.0
FAILURES_INTERVAL_S: Final = 60.0
"""Request failures are logged at most this often, because any client that reaches the port may cause them."""
SHARE: Final = 0.05
"""The fraction of the event loop's time that all admin requests together may use."""
_LINK_S: Final = 0.0005
"""The approximate fixed cost of a connection or a request, apart from computing the response."""


class Share:
    """A rate limiter that holds admin requests to ``SHARE`` of the event loop's time."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._free_at_s = 0.0

    async def wait(self) -> None:
        """Wait until the rate limit allows more work on the event loop. Callers are served in order."""
        async with self._lock:
            await trio.sleep_until(self._free_at_s)
            self.spend(_LINK_S)

    def spend(self, seconds: float) -> None:
        """Count ``seconds`` of event loop time against the rate limit, which delays later requests."""
        self._free_at_s = max(self._free_at_s, trio.current_time()) + seconds / SHARE


class AdminListener:
    """The admin HTTP server of one node.

    Args:
        routes: Maps requests to responses.
        log: An ``EventLog`` that receives the start and any failures.
    """

    def __init__(self, routes: Routes, log: Any) -> None:
        self._routes = routes
        self._log = log
        self._share = Share()
        self._links: dict[_Link, None] = {}
        """The open connections, least recently used first."""
        self._listeners: list[trio.SocketListener] = []
        self._failure_logged_s = -math.inf
        self._failures_suppressed = 0

    async def run(self, host: str, port: int, on_listening: Callable[[str], None]) -> None:
        """Serve until cancelled, restarting the listener after any error.

        Args:
            host: The address to bind.
            port: The port to bind. 0 picks a free one.
            on_listening: Called with the bound address.
        """
        last_reason = ""
        while True:
            try:
                # "::" also means IPv4, but port 0 needs a single address
                bind_host = None if host == "::" and port else host
                self._listeners = await open_listeners(bind_host, port, backlog=LINKS_MAX)
                address = _address_of(self._listeners[0].socket.getsockname())
                port = port or self._listeners[0].socket.getsockname()[1]
                on_listening(address)
                self._log.info("admin_listening", address=address)
                await self._accept_all()
            except Exception as error:
                if last_reason != (last_reason := _reason(error)):
                    self._log.warning("admin_failed", host=host, port=port, reason=last_reason)
            finally:
                for listener in self._listeners:
                    listener.socket.close()
            await trio.sleep(AGAIN_AFTER_S)

    def on_forked(self) -> None:
        """Close the inherited listener and connections in a forked child."""
        sockets = [listener.socket for listener in self._listeners] + [link.stream.socket for link in self._links]
        for sock in sockets:
            with suppress(OSError):
                os.close(sock.detach())

    async def _accept_all(self) -> None:
        async with trio.open_nursery() as nursery:
            for listener in self._listeners:
                nursery.start_soon(self._accept_forever, listener, nursery)

    async def _accept_forever(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        while True:
            await self._share.wait()
            stream = await listener.accept()
            if len(self._links) >= LINKS_MAX:
                self._evict_one()
            link = _Link(stream, self._answer)
            self._links[link] = None
            nursery.start_soon(self._serve, link)

    def _evict_one(self) -> None:
        """Close the connection that has been idle longest, or the oldest one if none is idle."""
        gone = next((link for link in self._links if link.is_idle), next(iter(self._links)))
        del self._links[gone]
        gone.scope.cancel()

    async def _serve(self, link: _Link) -> None:
        try:
            with link.scope:
                await link.serve()
        except Exception as error:  # a bad request or our own bug ends only this connection
            if not isinstance(error, OSError | trio.BrokenResourceError | trio.ClosedResourceError):
                self._log_failure(error)
        finally:
            self._links.pop(link, None)
            link.stream.socket.close()

    async def _answer(self, link: _Link, request: h11.Request) -> Reply:
        self._links.pop(link, None)
        self._links[link] = None  # most recently used last
        await self._share.wait()
        began_s = time.perf_counter()
        try:
            route = self._routes.find(request)
            if isinstance(route, Reply):
                self._share.spend(time.perf_counter() - began_s)
                return route
            return await route
        except Exception as error:  # our own bug, or resource exhaustion
            self._log_failure(error)
            return Reply.text(500, "internal error: see admin_failed in the node's log\n")

    def _log_failure(self, error: Exception) -> None:
        """Log at most one failure a minute. The field ``more`` counts those suppressed since the previous line."""
        now_s = trio.current_time()
        if now_s < self._failure_logged_s + FAILURES_INTERVAL_S:
            self._failures_suppressed += 1
            return
        self._log.warning("admin_failed", reason=_reason(error), more=self._failures_suppressed)
        self._failure_logged_s = now_s
        self._failures_suppressed = 0


class _Link:
    """One HTTP connection, which serves its requests in sequence."""

    def __init__(self, stream: trio.SocketStream, answer: Callable[[_Link, h11.Request], Awaitable[Reply]]) -> None:
        self.stream = stream
        self.scope = trio.CancelScope()
        self.is_idle = True
        self._answer = answer
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)

    async def serve(self) -> None:
        """Serve requests until either side closes the connection or a timeout passes."""
        while True:
            try:
                request = await self._request()
            except h11.RemoteProtocolError as error:
                await self._send(Reply.text(error.error_status_hint, f"malformed HTTP request: {error}\n"))
                return
            if request is None:
                return
            self.is_idle = False
            with trio.move_on_after(ANSWER_TIMEOUT_S) as timeout:
                await self._send(await self._answer(self, request), is_head=request.method == b"HEAD")
            if timeout.cancelled_caught or {self._http.our_state, self._http.their_state} != {h11.DONE}:
                return
            self._http.start_next_cycle()
            self.is_idle = True

    async def _request(self) -> h11.Request | None:
        """Read the next request without its body. Return None if the client has disconnected or is too slow."""
        request = None
        timeout_s = IDLE_TIMEOUT_S
        while True:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                with trio.move_on_after(timeout_s) as timeout:
                    self._http.receive_data(await self.stream.receive_some(REQUEST_BYTES_MAX))
                if timeout.cancelled_caught:
                    return None
                timeout_s = REQUEST_TIMEOUT_S
            elif isinstance(event, h11.Request):
                request = event
            elif isinstance(event, h11.EndOfMessage):
                return request
            else:  # end of stream, or a body: answer without reading it, then close
                return request if isinstance(event, h11.Data) else None

    async def _send(self, reply: Reply, *, is_head: bool = False) -> None:
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return  # a partial response was already sent
        data = self._http.send(h11.Response(status_code=reply.status, headers=reply.headers))
        if not is_head:
            data += self._http.send(h11.Data(data=reply.body))
        data += self._http.send(h11.EndOfMessage())
        await self.stream.send_all(data)


def _reason(error: BaseException) -> str:
    first = next(leaves(error))
    return str(first) or type(first).__name__


def _address_of(name: tuple[Any, ...]) -> str:
    host = name[0]
    port = name[1]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
