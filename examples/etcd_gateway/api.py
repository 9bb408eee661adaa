"""etcd's HTTP routes, as a Starlette application on an embedded replica."""

import hashlib
import json
import math
from collections.abc import AsyncGenerator, Awaitable, Callable
from contextlib import aclosing
from typing import Any

import anyio
from starlette.applications import Starlette
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import JSONResponse, Response, StreamingResponse
from starlette.routing import Mount, Route

import replog

from . import errors, protojson
from . import messages as m
from .errors import Code, EtcdError
from .store import Store
from .watch import watch

VERSION = {"etcdserver": "3.4.0", "etcdcluster": "3.4.0"}
"""Clients choose their URL prefix by this version, and parse it as three numbers."""
BODY_BYTES_MAX = 3 * 2**19
"""More than the base64 of the largest command that replog accepts by default."""
KEEP_ALIVE_TIMEOUT_S = 10.0

_HTTP_STATUS = {
    Code.INVALID_ARGUMENT: 400,
    Code.NOT_FOUND: 404,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 412,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
}
type _Handler = Callable[[Request], Awaitable[Response]]


class Gateway:
    """The HTTP handlers of one process."""

    def __init__(self, replica: replog.EmbeddedReplica) -> None:
        self._replica = replica
        status = replica.status()
        self._ids = {"cluster_id": _id_of(status.cluster_id), "member_id": _id_of(status.node)}
        self._answered_slot = 0
        self._waiting_streams = set[anyio.CancelScope]()
        self._is_stopping = False

    def application(self) -> Starlette:
        handlers: dict[str, _Handler] = {
            "/kv/range": self._range,
            "/kv/put": self._command(Store.put, m.PutRequest),
            "/kv/deleterange": self._command(Store.delete, m.DeleteRequest),
            "/kv/txn": self._command(Store.txn, m.TxnRequest),
            "/kv/compaction": self._command(Store.compact, m.CompactionRequest),
            "/lease/grant": self._command(Store.grant, m.LeaseRequest),
            "/lease/keepalive": self._keep_alive,
            "/watch": self._watch,
            "/cluster/member/list": self._members,
            "/maintenance/status": self._status,
        }
        for prefix in ("/lease", "/kv/lease"):
            handlers[f"{prefix}/revoke"] = self._command(Store.revoke, m.LeaseRequest)
            handlers[f"{prefix}/timetolive"] = self._command(Store.time_to_live, m.LeaseRequest)
            handlers[f"{prefix}/leases"] = self._leases
        calls = [Route(path, handler, methods=["POST"]) for path, handler in handlers.items()]
        routes = [Route("/version", _version), Route("/health", self._health)]
        return Starlette(
            routes=[*routes, Mount("/v3", routes=calls), Mount("/v3beta", routes=calls)],
            exception_handlers={replog.ReplogError: _on_error, HTTPException: _on_unknown_route},
        )

    def end_streams(self) -> None:
        """End all watches, so that the server can stop. Their clients resume on another gateway."""
        self._is_stopping = True
        for scope in self._waiting_streams:
            scope.cancel()

    def _command[M: m.Message](self, method: Callable[[Store, M], m.Response], kind: type[M]) -> _Handler:
        async def handle(request: Request) -> Response:
            return JSONResponse(self._encode(await self._call(method, await _one_message(request, kind))))

        return handle

    async def _call[M: m.Message](self, method: Callable[[Store, M], m.Response], message: M) -> m.Response:
        response, slot = await self._replica.call_with_slot(method, message)
        self._answered_slot = max(self._answered_slot, slot)
        return response

    async def _range(self, request: Request) -> Response:
        message = await _one_message(request, m.RangeRequest)
        if not message.serializable:
            return JSONResponse(self._encode(await self._call(Store.range, message)))
        # This read needs no quorum. As in etcd, it still sees everything that this member has answered.
        local = self._replica.with_options(consistency="stale", min_slot=self._answered_slot)
        return JSONResponse(self._encode(await local.call(Store.range, message)))

    async def _leases(self, request: Request) -> Response:
        await _one_message(request, m.Message)
        return JSONResponse(self._encode(await self._replica.call(Store.list_leases)))

    async def _keep_alive(self, request: Request) -> Response:
        messages = await _messages(request, m.LeaseRequest)
        return await self._stream(await self._renew(message) for message in messages)

    async def _renew(self, message: m.LeaseRequest) -> m.Response:
        """Renew a lease, also during an overload: replog never sheds a call without a deadline."""
        with anyio.move_on_after(KEEP_ALIVE_TIMEOUT_S):
            return await self._replica.with_options(timeout=math.inf).call(Store.keep_alive, message)
        raise EtcdError(*errors.TIMED_OUT)

    async def _watch(self, request: Request) -> Response:
        message, *others = await _messages(request, m.WatchRequest) or [m.WatchRequest()]
        if others:
            raise errors.unsupported("several requests in one watch stream")
        if message.cancel_request or message.progress_request:
            raise errors.unsupported("cancel_request" if message.cancel_request else "progress_request")
        if message.create_request is None:
            raise EtcdError(Code.INVALID_ARGUMENT, "a watch needs a create_request")
        return await self._stream(watch(self._replica, message.create_request))

    async def _members(self, request: Request) -> Response:
        await _one_message(request, m.Message)
        urls = await self._replica.with_options(consistency="stale").call(Store.advertised)
        members = [
            {"ID": _id_of(node), "name": node, "peerURLs": [f"replog://{address}"]}
            | ({"clientURLs": [urls[node]]} if node in urls else {})
            for node, address in self._replica.status().members.items()
        ]
        return JSONResponse({"header": self._ids, "members": members})

    async def _status(self, request: Request) -> Response:
        await _one_message(request, m.Message)
        head = await self._replica.with_options(consistency="stale").call(Store.keys.head)
        status = self._replica.status()
        fields = {"version": VERSION["etcdserver"], "dbSize": str(status.state_bytes)}
        fields |= {"raftIndex": str(status.chosen_through), "raftAppliedIndex": str(status.applied_through)}
        fields |= {"leader": _id_of(status.leader)} if status.leader else {}
        return JSONResponse(self._encode(m.Response(m.Header(head.revision))) | fields)

    async def _health(self, request: Request) -> Response:
        try:
            await self._replica.with_options(timeout=1.0).call(Store.keys.head)
        except replog.ReplogError:
            return JSONResponse({"health": "false"}, 503)
        return JSONResponse({"health": "true"})

    async def _stream(self, responses: AsyncGenerator[m.Response]) -> Response:
        """Send each response as a line and a chunk of its own. An error before the first one sets the HTTP status."""
        first = await anext(responses, None)

        async def lines() -> AsyncGenerator[str]:
            async with aclosing(responses):
                try:
                    response = first
                    while response is not None:
                        yield json.dumps({"result": self._encode(response)}) + "\n"
                        response = await self._next_unless_stopping(responses)
                except replog.ReplogError as error:
                    code, message = errors.status_of(error)
                    fields = {"grpc_code": code, "http_code": _HTTP_STATUS[code], "message": message}
                    yield json.dumps({"error": fields}) + "\n"

        return StreamingResponse(lines(), media_type="application/json")

    async def _next_unless_stopping(self, responses: AsyncGenerator[m.Response]) -> m.Response | None:
        with anyio.CancelScope() as scope:
            self._waiting_streams.add(scope)
            try:
                return None if self._is_stopping else await anext(responses, None)
            finally:
                self._waiting_streams.remove(scope)
        return None

    def _encode(self, response: m.Response) -> dict[str, Any]:
        document: dict[str, Any] = protojson.encode(response)
        return document | {"header": self._ids | document["header"]}


async def _messages[M: m.Message](request: Request, kind: type[M]) -> list[M]:
    body = bytearray()
    try:
        async for chunk in request.stream():
            body += chunk
            if len(body) > BODY_BYTES_MAX:
                raise EtcdError(*errors.TOO_LARGE)
    except ClientDisconnect:
        raise EtcdError(Code.INVALID_ARGUMENT, "malformed request: the body is incomplete") from None
    return protojson.parse(bytes(body), kind)


async def _one_message[M: m.Message](request: Request, kind: type[M]) -> M:
    messages = await _messages(request, kind)
    if len(messages) > 1:
        raise EtcdError(Code.INVALID_ARGUMENT, "malformed request: the body has more than one object")
    return messages[0] if messages else kind()


def _id_of(name: str) -> str:
    """Derive the 64-bit number by which etcd identifies a cluster or a member."""
    return str(int.from_bytes(hashlib.blake2b(name.encode(), digest_size=8).digest()))


async def _version(request: Request) -> Response:
    return JSONResponse(VERSION)


async def _on_error(request: Request, error: Any, http_status: int | None = None) -> Response:
    code, message = errors.status_of(error)
    return JSONResponse({"error": message, "message": message, "code": code}, http_status or _HTTP_STATUS[code])


async def _on_unknown_route(request: Request, error: Any) -> Response:
    """Name the route. The status is 405 for a wrong method, and otherwise that of ``UNIMPLEMENTED``."""
    named = errors.unsupported(f"{request.method} {request.scope['path']:.200}")
    return await _on_error(request, named, 405 if error.status_code == 405 else None)
