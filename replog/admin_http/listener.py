"""The admin listener: links are few, requests small, time short, and whatever goes wrong ends here.

It lives on the event loop of the replica, so it takes little of it: all that is asked together gets a twentieth of the
time, and who asks for more waits (``Share``). A link that is idle gives way to a new one. Whatever is raised, by a
request or by the listener itself, ends that and nothing else; the listener begins anew.

Never: change anything; raise into the replica; keep anybody's bytes beyond a small request.
"""

from __future__ import annotations

import math
import os
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, Final

import h11
import trio

from .routes import Reply, Routes

LINKS_MAX: Final = 16
REQUEST_BYTES_MAX: Final = 8192
REQUEST_TIMEOUT_S: Final = 5.0
"""A request that has begun is whole by then."""
ANSWER_TIMEOUT_S: Final = 10.0
"""An answer is made and taken by then."""
IDLE_TIMEOUT_S: Final = 75.0
"""Longer than the minute between two looks of a patient monitor."""
AGAIN_AFTER_S: Final = 1.0
FAILURES_INTERVAL_S: Final = 60.0
"""What goes wrong with requests is logged so often: whoever reaches the port may be able to cause it."""
SHARE: Final = 0.05
"""Of the event loop's time, for everybody who asks here together."""
_LINK_S: Final = 0.0005
"""About what a link or a request costs beside what is made for it."""


class Share:
    """A part of the event loop's time: who spends more than that waits until it is made up for."""

    def __init__(self) -> None:
        self._lock = trio.Lock()
        self._free_at_s = 0.0

    async def wait(self) -> None:
        """Until there is time again; first come, first served."""
        async with self._lock:
            await trio.sleep_until(self._free_at_s)
            self.spend(_LINK_S)

    def spend(self, seconds: float) -> None:
        """So much was taken."""
        self._free_at_s = max(self._free_at_s, trio.current_time()) + seconds / SHARE


class AdminListener:
    """One node's.

    Parameters
    ----------
    routes: what there is to ask for.
    log: told when it begins and when it fails; an ``EventLog``.
    """

    def __init__(self, routes: Routes, log: Any) -> None:
        self._routes = routes
        self._log = log
        self._share = Share()
        self._links: dict[_Link, None] = {}
        """The one that has been idle longest first."""
        self._listeners: list[trio.SocketListener] = []
        self._failure_told_s = -math.inf
        self._failures_untold = 0

    async def run(self, host: str, port: int, on_listening: Callable[[str], None]) -> None:
        """Listen until cancelled, whatever happens.

        Parameters
        ----------
        port: 0 takes a free one.
        on_listening: told the address.
        """
        said = ""
        while True:
            try:
                heard = None if host == "::" and port else host  # IPv4, too; a free port is one of one address
                self._listeners = await trio.open_tcp_listeners(port, host=heard, backlog=LINKS_MAX)
                address = _address_of(self._listeners[0].socket.getsockname())
                port = port or self._listeners[0].socket.getsockname()[1]
                on_listening(address)
                self._log.info("admin_listening", address=address)
                await self._accept_all()
            except Exception as error:
                if said != (said := _reason(error)):
                    self._log.warning("admin_failed", host=host, port=port, reason=said)
            finally:
                for listener in self._listeners:
                    listener.socket.close()
            await trio.sleep(AGAIN_AFTER_S)

    def on_forked(self) -> None:
        """This is a child process: the port and the links are its parent's."""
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
                self._make_room()
            link = _Link(stream, self._answer)
            self._links[link] = None
            nursery.start_soon(self._serve, link)

    def _make_room(self) -> None:
        """Whoever has been idle longest goes, or else whoever came first."""
        gone = next((link for link in self._links if link.is_idle), next(iter(self._links)))
        del self._links[gone]
        gone.scope.cancel()

    async def _serve(self, link: _Link) -> None:
        try:
            with link.scope:
                await link.serve()
        except Exception as error:  # of its own making, or a mistake of ours: the next one may fare better
            if not isinstance(error, OSError | trio.BrokenResourceError | trio.ClosedResourceError):
                self._tell(error)
        finally:
            self._links.pop(link, None)
            link.stream.socket.close()

    async def _answer(self, link: _Link, request: h11.Request) -> Reply:
        self._links.pop(link, None)
        self._links[link] = None  # the latest stands last
        await self._share.wait()
        began_s = time.perf_counter()
        try:
            route = self._routes.find(request)
            if isinstance(route, Reply):
                self._share.spend(time.perf_counter() - began_s)
                return route
            return await route
        except Exception as error:  # a mistake of ours, or a lack
            self._tell(error)
            return Reply.text(500, "this can't be told: admin_failed in the node's log says why\n")

    def _tell(self, error: Exception) -> None:
        """Of the first failure in a minute; the next line says how many ``more`` there were."""
        now_s = trio.current_time()
        if now_s < self._failure_told_s + FAILURES_INTERVAL_S:
            self._failures_untold += 1
            return
        self._log.warning("admin_failed", reason=_reason(error), more=self._failures_untold)
        self._failure_told_s, self._failures_untold = now_s, 0


class _Link:
    """One connection: request after request."""

    def __init__(self, stream: trio.SocketStream, answer: Callable[[_Link, h11.Request], Awaitable[Reply]]) -> None:
        self.stream = stream
        self.scope = trio.CancelScope()
        self.is_idle = True
        self._answer = answer
        self._http = h11.Connection(h11.SERVER, max_incomplete_event_size=REQUEST_BYTES_MAX)

    async def serve(self) -> None:
        """Until either end has had enough."""
        while True:
            try:
                request = await self._request()
            except h11.RemoteProtocolError as error:
                await self._say(Reply.text(error.error_status_hint, f"this is no request: {error}\n"))
                return
            if request is None:
                return
            self.is_idle = False
            with trio.move_on_after(ANSWER_TIMEOUT_S) as patience:
                await self._say(await self._answer(self, request), is_head=request.method == b"HEAD")
            if patience.cancelled_caught or {self._http.our_state, self._http.their_state} != {h11.DONE}:
                return
            self._http.start_next_cycle()
            self.is_idle = True

    async def _request(self) -> h11.Request | None:
        """The next one, without a body; None if the other end has gone, or takes too long."""
        request = None
        timeout_s = IDLE_TIMEOUT_S
        while True:
            event = self._http.next_event()
            if event is h11.NEED_DATA:
                with trio.move_on_after(timeout_s) as patience:
                    self._http.receive_data(await self.stream.receive_some(REQUEST_BYTES_MAX))
                if patience.cancelled_caught:
                    return None
                timeout_s = REQUEST_TIMEOUT_S
            elif isinstance(event, h11.Request):
                request = event
            elif isinstance(event, h11.EndOfMessage):
                return request
            else:  # a body, which nothing here takes: it is answered unread, and the link ends; or the end
                return request if isinstance(event, h11.Data) else None

    async def _say(self, reply: Reply, *, is_head: bool = False) -> None:
        if self._http.our_state not in (h11.IDLE, h11.SEND_RESPONSE):
            return  # half an answer was given
        data = self._http.send(h11.Response(status_code=reply.status, headers=reply.headers)) or b""
        if not is_head:
            data += self._http.send(h11.Data(data=reply.body)) or b""
        data += self._http.send(h11.EndOfMessage()) or b""
        await self.stream.send_all(data)


def _reason(error: BaseException) -> str:
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return str(error) or type(error).__name__


def _address_of(name: tuple[Any, ...]) -> str:
    host, port = name[0], name[1]
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
