"""How one operation of the API is answered: who may ask, what comes in, what goes out, and every failure as a problem.

An operation is a row of a table (``api.OPERATIONS``); its route, its checks and its description are made from it.
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import parse_qs

import attrs
import msgspec
from starlette.types import Receive, Scope, Send

from replog.errors import OutcomeUnknown, ReplogError
from shop_sm.commands import Once, SingleCommand
from shop_sm.results import Refusal, SingleResult
from shop_sm.web.problems import Problem, failed, refused
from shop_sm.web.services.authentication import Visitor, Visitors
from shop_sm.web.services.payments import PaymentProvider
from shop_sm.web.services.retrying_client import WITHIN_S, PatientShop

BODY_BYTES_MAX = 64 * 1024
WITHIN_S_MAX = 60.0
JSON = b"application/json"
PROBLEM_JSON = b"application/problem+json"

TOLD = (Problem, ReplogError, msgspec.MsgspecError, RecursionError, UnicodeError)
"""What ends a request with a problem document of its own; anything else is a mistake of ours."""

encode = msgspec.json.Encoder().encode


class Who(enum.Enum):
    """Who may ask for an operation."""

    ANYBODY = "anybody"
    CUSTOMER = "a customer"
    MERCHANT = "a merchant"


@attrs.frozen
class Service:
    """What every request needs of its process."""

    shop: PatientShop
    visitors: Visitors
    provider: PaymentProvider


@attrs.frozen
class Reply:
    """``value`` is encoded as JSON."""

    value: msgspec.Struct
    headers: tuple[tuple[bytes, bytes], ...] = ()
    status: int = 0


@attrs.frozen
class Call:
    """One request that was let in.

    Parameters
    ----------
    client: the address it comes from.
    is_once: it is one that only an Idempotency-Key makes safe to repeat.
    key: the request's Idempotency-Key, or nothing.
    request: a digest of what was asked.
    within_s: how long whoever asks is ready to wait (``Prefer: wait=5``).
    done: where to look at what it has done so far: a failure after that is not one of a request that did nothing.
    """

    service: Service
    headers: dict[bytes, bytes]
    parameters: dict[str, str]
    visitor: Visitor | None
    client: tuple[str, int] | None
    is_once: bool
    key: str
    request: bytes
    within_s: float
    done: list[str] = attrs.field(factory=list)

    @property
    def customer(self) -> str:
        assert self.visitor is not None, "the operation is not for anybody"
        return self.visitor.customer

    async def run(self, command: SingleCommand, instance: str, *, is_refusal_told: bool = True) -> SingleResult:
        """Runs a command, under the idempotency key if one came. Raises ``Problem`` for a refusal or a failure.

        Parameters
        ----------
        instance: the URL that tells what became of it.
        is_refusal_told: False for who looks at a refusal himself.
        """
        wrapped = Once(self.customer, self.key, self.request, command) if self.key else command
        try:
            result = await self.service.shop.run(wrapped, within_s=self.within_s)
        except ReplogError as error:
            raise self.failed(error, instance) from None
        if not isinstance(result, Refusal):
            self.done.append(instance)
        elif is_refusal_told:
            raise refused(result)
        return result

    def failed(self, error: ReplogError, instance: str = "") -> Problem:
        """The failure as this request has to be told of it."""
        if self.done:
            return failed(OutcomeUnknown(str(error)), self.done[-1])
        if self.is_once and not self.key:
            return failed(
                error, instance, again="Look there first: without an Idempotency-Key the same again is another one"
            )
        return failed(error, instance)


@attrs.frozen
class Operation:
    """A row of the API's table.

    Parameters
    ----------
    act: called with the ``Call``, and with the body or the query if the operation has one.
    body, query: their types.
    answer: the type of the answer; ``status`` is its status.
    is_once: takes an Idempotency-Key.
    """

    method: str
    path: str
    act: Callable[..., Awaitable[Reply]]
    answer: type[msgspec.Struct]
    who: Who = Who.ANYBODY
    body: type[msgspec.Struct] | None = None
    query: type[msgspec.Struct] | None = None
    status: int = 200
    is_once: bool = False

    @property
    def summary(self) -> str:
        return (self.act.__doc__ or "").partition("\n")[0]


class Endpoint:
    """An operation as an ASGI application."""

    def __init__(self, operation: Operation, service: Service) -> None:
        self._operation = operation
        self._service = service
        self._decode = msgspec.json.Decoder(operation.body).decode if operation.body else None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            reply = await self._reply(scope, receive)
            status, headers, body = reply.status or self._operation.status, list(reply.headers), encode(reply.value)
            kind = JSON
        except TOLD as error:
            problem = problem_of(error)
            status, headers, body = problem.status, problem.headers(), encode(problem.document())
            kind = PROBLEM_JSON
        if status == 304:
            body = b""  # without a length: it would be taken for that of the product
        else:
            headers += [(b"content-type", kind), (b"content-length", str(len(body)).encode())]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _reply(self, scope: Scope, receive: Receive) -> Reply:
        operation = self._operation
        headers = dict(scope["headers"])
        visitor = await self._let_in(headers)
        arguments: list[Any] = []
        raw = b""
        if self._decode is not None:
            if headers.get(b"content-type", b"").partition(b";")[0].strip().lower() != JSON:
                raise Problem(415, "NotJson", "Send the body as application/json.")
            raw = await read_body(receive)
            try:
                arguments.append(self._decode(raw))
            except msgspec.ValidationError as error:
                if "unknown field" in str(error):
                    msgspec.json.decode(raw)  # what goes on as no JSON is told so instead
                raise
        if operation.query is not None:
            arguments.append(parse_query(scope["query_string"], operation.query))
        key = key_of(headers) if operation.is_once else ""
        call = Call(
            self._service,
            headers,
            scope.get("path_params", {}),
            visitor,
            scope.get("client"),
            operation.is_once,
            key,
            hashlib.blake2b(scope["raw_path"] + b"\0" + raw, digest_size=16).digest() if key else b"",
            wanted_within_s(headers.get(b"prefer", b"")),
        )
        return await operation.act(call, *arguments)

    async def _let_in(self, headers: dict[bytes, bytes]) -> Visitor | None:
        """Raises ``Problem`` 401 or 403."""
        if self._operation.who is Who.ANYBODY:
            return None
        kind, _, token = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
        found = await self._service.visitors.who(token.strip()) if kind.lower() == "bearer" else None
        if found is None:
            detail = "This needs a token: POST /api/sessions, then send Authorization: Bearer TOKEN."
            raise Problem(401, "LogInFirst", detail)
        if self._operation.who is Who.MERCHANT and not found.visitor.is_merchant:
            raise Problem(403, "MerchantsOnly", "Only a merchant may do this.")
        return found.visitor


def key_of(headers: dict[bytes, bytes]) -> str:
    """Raises ``Problem`` 400 for an empty one: whoever sends it believes that he is safe."""
    sent = headers.get(b"idempotency-key")
    key = (sent or b"").decode("latin-1").strip('" ')
    if sent is not None and not key:
        raise Problem(400, "EmptyKey", "The Idempotency-Key is empty, so it protects from nothing; nothing was done.")
    return key


async def read_body(receive: Receive) -> bytes:
    """Raises ``Problem`` 413 as soon as it is too much, and for half a body whose sender has gone."""
    message = await receive()
    body: bytes = message.get("body", b"")
    while message.get("more_body") and len(body) <= BODY_BYTES_MAX:
        message = await receive()
        body += message.get("body", b"")
    if message["type"] == "http.disconnect":
        raise Problem(400, "NotWhole", "The connection ended in the middle of the request, so nothing was done.")
    if len(body) > BODY_BYTES_MAX:
        raise Problem(413, "TooLarge", f"A body has at most {BODY_BYTES_MAX:,} bytes.")
    return body


def parse_fields(text: str, fields_max: int) -> dict[str, list[str]]:
    """Of a form or a query. Raises ``Problem`` 400 for too many."""
    if text.count("&") >= fields_max:
        raise Problem(400, "TooManyFields", f"At most {fields_max} fields are taken at once; nothing was done.")
    return parse_qs(text, keep_blank_values=True, errors="strict")


def parse_query(raw: bytes, kind: type[msgspec.Struct]) -> msgspec.Struct:
    pairs = parse_fields(raw.decode("latin-1"), 20)
    unknown = pairs.keys() - set(kind.__struct_fields__)
    if unknown:
        raise Problem(422, "UnknownParameter", f"There is no parameter {sorted(unknown)[0][:64]!r} here.")
    if any(len(values) > 1 for values in pairs.values()):
        raise Problem(422, "RepeatedParameter", "Give each parameter once.")
    return msgspec.convert({name: values[0] for name, values in pairs.items()}, kind, strict=False)


def wanted_within_s(prefer: bytes) -> float:
    """``wait=N`` of RFC 7240, within what we bear."""
    for part in prefer.split(b","):
        name, _, value = part.strip().partition(b"=")
        if name == b"wait" and value.isdigit() and len(value) < 5:
            return min(max(float(value), 0.1), WITHIN_S_MAX)
    return WITHIN_S


def problem_of(error: Exception) -> Problem:
    """What a request is told about whatever ended it."""
    match error:
        case Problem():
            return error
        case msgspec.ValidationError() | UnicodeDecodeError():
            return Problem(422, "InvalidRequest", str(error))
        case msgspec.DecodeError() | RecursionError() | UnicodeError():
            return Problem(400, "NotUnderstood", str(error)[:200])
        case ReplogError():
            return failed(error)
    raise error
