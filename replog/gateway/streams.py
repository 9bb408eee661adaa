"""``Streams``: the changes to a table, or the records of a log, as server-sent events.

An event's id is a cursor, so a reader that reconnects with ``Last-Event-ID`` misses nothing. A stream holds
one batch at a time and asks for the next when that is sent, so a slow reader costs no growing memory (backpressure).
"""

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator
from contextlib import aclosing, contextmanager
from typing import Final

import anyio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from replog.client.watch import SNAPSHOT_CURSOR
from replog.errors import CommandFailed, ReplogError

from .callers import Authenticate, caller_of, identify
from .connection import ClusterConnection
from .events import Events, open_events
from .limited_protocol import READ_BYTES_MIN, READ_WITHIN_S
from .problems import Kind, Problem, problem_of
from .url_parameters import UrlParameters

STREAMS_MAX: Final = 1_000
CALLER_STREAMS_MAX: Final = 250
HEARTBEAT_INTERVAL_S: Final = 15.0
"""How often a stream checks its caller's credentials, and sends a comment that keeps proxies from closing it."""
_TEMPORARY_STATUSES: Final = (408, 429, 500, 502, 503, 504)
_START: Final = {
    "type": "http.response.start",
    "status": 200,
    "headers": [(b"content-type", b"text/event-stream"), (b"x-accel-buffering", b"no")],
}


def retryable(request: Request, error: Response) -> Response:
    """Return an error as a stream of one ``problem`` event, if it is temporary and the reader asked for a stream.

    A browser's ``EventSource`` reconnects when a stream ends, but never after a status other than 200.
    """
    wants_events = "text/event-stream" in request.headers.get("accept", "") or "last-event-id" in request.headers
    path = request.scope["path"].removeprefix(request.scope.get("root_path", ""))
    if wants_events and path.startswith("/watch/") and error.status_code in _TEMPORARY_STATUSES:
        return Response(b"event: problem\ndata: %s\n\n" % error.body, headers={"content-type": "text/event-stream"})
    return error


class Streams:
    """The ASGI application of ``GET /watch/{table}``."""

    def __init__(self, connection: ClusterConnection, authenticate: Authenticate, parameters: UrlParameters) -> None:
        self._connection = connection
        self._authenticate = authenticate
        self._parameters = parameters
        self._open: set[anyio.CancelScope] = set()
        self._counts = Counter[str]()
        self._is_ending = False

    def end_all(self) -> None:
        """End the open streams and all later ones. Their readers reconnect, perhaps to another gateway."""
        self._is_ending = True
        for stream in self._open:
            stream.cancel()

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope)
        with self._admitted(caller_of(request, "read").name) as stream:
            async with aclosing(await self._watch(request)) as events:
                await send(_START)
                if request.method != "HEAD":
                    with stream:
                        async with anyio.create_task_group() as tasks:
                            tasks.start_soon(_cancel_on_disconnect, receive, stream)
                            await self._send_events(request, events, lambda data: _write(send, data, stream))
                            stream.cancel()
        with anyio.move_on_after(READ_WITHIN_S):
            await send({"type": "http.response.body"})

    @contextmanager
    def _admitted(self, name: str) -> Iterator[anyio.CancelScope]:
        """Count an open stream of the caller ``name``, and yield the scope that ends it. Refuse it above the limits."""
        if len(self._open) >= STREAMS_MAX or self._counts[name] >= CALLER_STREAMS_MAX:
            raise Problem(
                Kind.TOO_MANY_STREAMS,
                f"a gateway serves at most {STREAMS_MAX:,} streams, and {CALLER_STREAMS_MAX} for one caller; close one",
            )
        self._open.add(stream := anyio.CancelScope())
        self._counts[name] += 1
        if self._is_ending:
            stream.cancel()
        try:
            yield stream
        finally:
            self._open.remove(stream)
            self._counts -= {name: 1}

    async def _watch(self, request: Request) -> Events:
        name = request.path_params["table"]
        await self._parameters.check_watch(request, name)
        wanted = {option: text for option, text in request.query_params.items() if option in ("key", "prefix")}
        cursor = request.headers.get("last-event-id") or request.query_params.get("after")
        return await open_events(self._connection, name, wanted, cursor)

    async def _send_events(self, request: Request, events: Events, write: Callable[[bytes], Awaitable[None]]) -> None:
        """Send the events. After an error, send it as the event ``problem`` and return."""
        try:
            while True:
                await write(b":\n\n")
                heartbeat_s = anyio.current_time() + HEARTBEAT_INTERVAL_S
                while anyio.current_time() < heartbeat_s:
                    if data := await events.next(heartbeat_s):
                        await write(data)
                    del data  # an idle stream must keep nothing that the budget does not count
                if await identify(self._authenticate, request) != caller_of(request):
                    return
        # A table's old rows may have types that the code has dropped, so the reader must resume with a new snapshot.
        except CommandFailed as error:
            await write(f"id: {SNAPSHOT_CURSOR}\n".encode() + _problem_event(problem_of(error)))
        except ReplogError as error:
            await write(_problem_event(problem_of(error)))
        except Problem as problem:
            await write(_problem_event(problem))


async def _write(send: Send, data: bytes, stream: anyio.CancelScope) -> None:
    stream.deadline = anyio.current_time() + READ_WITHIN_S * (1 + len(data) // READ_BYTES_MIN)
    await send({"type": "http.response.body", "body": data, "more_body": True})
    stream.deadline = float("inf")


async def _cancel_on_disconnect(receive: Receive, stream: anyio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    stream.cancel()


def _problem_event(problem: Problem) -> bytes:
    return b"event: problem\ndata: %s\n\n" % problem.body()
