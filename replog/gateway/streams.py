"""``Streams``: the changes to a table as server-sent events, one event for each batch of a watch.

An event's id is the batch's cursor, so a reader that reconnects with ``Last-Event-ID`` misses nothing. A stream holds
one batch at a time and asks for the next when that is sent, so a slow reader costs no growing memory (backpressure).
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import anyio
from starlette.requests import Request
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from replog.client import Change, Watch, WatchBatch
from replog.client.watch import SNAPSHOT_CURSOR
from replog.errors import CommandFailed, ReplogError
from replog.service.tools.queries.gateway_queries import Refusal, Rows

from .callers import Authenticate, caller_of, identify
from .connection import PIECE_BYTES, ClusterConnection
from .limited_protocol import READ_BYTES_MIN, READ_WITHIN_S
from .problems import Kind, Problem, problem_of
from .url_parameters import UrlParameters

STREAMS_MAX: Final = 1_000
CALLER_STREAMS_MAX: Final = 250
HEARTBEAT_INTERVAL_S: Final = 15.0
"""How often a stream checks its caller's credentials, and sends a comment that keeps proxies from closing it."""
_CHANGES_PER_QUERY_MAX: Final = 2_000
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
        self._connection, self._authenticate, self._parameters = connection, authenticate, parameters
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
            async with await self._watch(request) as watch:
                await send(_START)
                if request.method != "HEAD":
                    with stream:
                        async with anyio.create_task_group() as tasks:
                            tasks.start_soon(_cancel_on_disconnect, receive, stream)
                            await self._send_events(request, watch, lambda data: _write(send, data, stream))
                            stream.cancel()
        with anyio.move_on_after(READ_WITHIN_S):
            await send({"type": "http.response.body"})

    @contextmanager
    def _admitted(self, name: str) -> Iterator[anyio.CancelScope]:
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

    async def _watch(self, request: Request) -> Watch[bytes, bytes]:
        table = request.path_params["table"]
        await self._parameters.check_watch(request, table)
        if wanted := {name: text for name, text in request.query_params.items() if name in ("key", "prefix")}:
            prefix = _rows(await self._connection.ask("select", {"table": table, **wanted})).prefix
        else:
            prefix = _rows(await self._connection.ask("rows", {"table": table, "changes": []})).prefix
        cursor = request.headers.get("last-event-id") or request.query_params.get("after")
        try:
            return (await self._connection.client()).watch(prefix, after=cursor)
        except ValueError:
            raise Problem(
                Kind.MALFORMED_REQUEST,
                f"{cursor!r:.100} is not the id of an event of {table} with the same key or prefix; omit it to start "
                "with a snapshot",
            ) from None

    async def _send_events(
        self, request: Request, watch: Watch[bytes, bytes], write: Callable[[bytes], Awaitable[None]]
    ) -> None:
        """Send one event for each batch of the watch. After an error, send it as the event ``problem`` and return."""
        try:
            while True:
                await write(b":\n\n")
                heartbeat_s = anyio.current_time() + HEARTBEAT_INTERVAL_S
                while (batch := await _next_batch(watch, heartbeat_s)) is not None:
                    event = await self._event(request.path_params["table"], batch)
                    del batch  # the budget counts only the event, and an idle stream must keep neither
                    await write(event)
                    del event
                if await identify(self._authenticate, request) != caller_of(request):
                    return
        # Old rows may have types that the code has dropped, so the reader must resume with a new snapshot.
        except CommandFailed as error:
            await write(f"id: {SNAPSHOT_CURSOR}\n".encode() + _problem_event(problem_of(error)))
        except ReplogError as error:
            await write(_problem_event(problem_of(error)))
        except Problem as problem:
            await write(_problem_event(problem))

    async def _event(self, table: str, batch: WatchBatch[bytes, bytes]) -> bytes:
        changes: list[str] = []
        for some in _in_queries(batch.changes):
            changes += _rows(
                await self._connection.convert("rows", {"table": table, "changes": some}, batch.slot)
            ).changes
        position = f'"reset":{batch.reset},"is_complete":{batch.is_complete},"slot":{batch.slot}'.lower()
        return f'id: {batch.cursor}\ndata: {{{position},"changes":[{",".join(changes)}]}}\n\n'.encode()


async def _next_batch(watch: Watch[bytes, bytes], deadline_s: float) -> WatchBatch[bytes, bytes] | None:
    with anyio.CancelScope(deadline=deadline_s):
        return await anext(watch)
    return None


async def _write(send: Send, data: bytes, stream: anyio.CancelScope) -> None:
    stream.deadline = anyio.current_time() + READ_WITHIN_S * (1 + len(data) // READ_BYTES_MIN)
    await send({"type": "http.response.body", "body": data, "more_body": True})
    stream.deadline = float("inf")


async def _cancel_on_disconnect(receive: Receive, stream: anyio.CancelScope) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
    stream.cancel()


def _rows(answer: object) -> Rows:
    if isinstance(answer, Refusal):
        raise Problem(Kind.MALFORMED_REQUEST if answer.reason == "invalid" else Kind.NOT_FOUND, answer.message)
    assert isinstance(answer, Rows), answer
    return answer


def _problem_event(problem: Problem) -> bytes:
    return b"event: problem\ndata: %s\n\n" % problem.body()


def _in_queries(changes: Sequence[Change[bytes, bytes]]) -> list[list[tuple[bytes, bytes | None]]]:
    """Split changes into groups that a node converts quickly. A large row is alone in its group."""
    groups: list[list[tuple[bytes, bytes | None]]] = []
    free_bytes = 0
    for change in changes:
        size_bytes = len(change.key) + len(change.value or b"")
        if size_bytes > free_bytes or len(groups[-1]) == _CHANGES_PER_QUERY_MAX:
            groups.append([])
            free_bytes = PIECE_BYTES
        groups[-1].append((change.key, change.value))
        free_bytes -= size_bytes
    return groups
