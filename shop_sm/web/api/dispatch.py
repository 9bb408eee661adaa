"""Dispatch API requests: authenticate, decode the input, encode the response, and turn errors into problem documents.

Each operation is a row of ``endpoints.OPERATIONS``. Its route, validation and OpenAPI description derive from that row.
"""

import enum
import hashlib
import re
from collections.abc import Awaitable, Callable
from typing import Any
from urllib.parse import parse_qs

import attrs
import msgspec
from starlette.types import Receive, Scope, Send

from replog.errors import OutcomeUnknown, ReplogError
from shop_sm.commands import Once, SingleCommand
from shop_sm.model.validation import is_identifier
from shop_sm.results import Refusal, SingleResult
from shop_sm.web.preconditions import check_preconditions, etag_for
from shop_sm.web.problems import Problem, failed, refused
from shop_sm.web.services.authentication import Authenticator, User
from shop_sm.web.services.payments import PaymentProvider
from shop_sm.web.services.retrying_client import WITHIN_S, RetryingShop
from shop_sm.web.services.shop_version import ShopVersion

BODY_BYTES_MAX = 64 * 1024
WITHIN_S_MAX = 60.0
JSON = b"application/json"
PROBLEM_JSON = b"application/problem+json"
KEY_CHARS_MAX = 255
QUOTED_KEY = re.compile(r'"((?:[^"\\]|\\["\\])*)"(?:;.*)?')
"""A structured field string (RFC 8941), whose parameters are ignored."""

HANDLED_ERRORS = (Problem, ReplogError, msgspec.MsgspecError, RecursionError, UnicodeError)
"""The exceptions that map to a specific problem document. Any other exception is a bug and causes a 500."""

encode = msgspec.json.Encoder().encode


class Role(enum.Enum):
    """The role that a caller needs for an operation or page."""

    PUBLIC = "anybody"
    CUSTOMER = "a customer"
    MERCHANT = "a merchant"


@attrs.frozen
class Service:
    """The per-process services that all request handlers share."""

    shop: RetryingShop
    authenticator: Authenticator
    provider: PaymentProvider
    version: ShopVersion = attrs.field(factory=ShopVersion)


@attrs.frozen
class Reply:
    """An API response whose ``value`` is encoded as JSON. The ``etag`` of a GET defaults to a digest of the body."""

    value: msgspec.Struct
    headers: tuple[tuple[bytes, bytes], ...] = ()
    etag: bytes = b""


@attrs.frozen
class Call:
    """An API request that has passed authorisation.

    Attributes:
        scope: The request's ASGI scope.
        is_once: Whether the operation is safe to retry only with an Idempotency-Key.
        key: The request's Idempotency-Key in the form that the shop stores, or an empty string.
        request: A digest of the request's path and body.
        within_s: How long the client is willing to wait (``Prefer: wait=5``).
        done: URLs of the resources changed so far. After the first change, a failure is reported as an unknown outcome.
    """

    service: Service
    headers: dict[bytes, bytes]
    parameters: dict[str, str]
    visitor: User | None
    scope: Scope
    is_once: bool
    key: str
    request: bytes
    within_s: float
    done: list[str] = attrs.field(factory=list)

    @property
    def customer(self) -> str:
        assert self.visitor is not None, "the operation must require authentication"
        return self.visitor.customer

    async def run(self, command: SingleCommand, instance: str, *, raises_refusal: bool = True) -> SingleResult:
        """Run a command, under the request's idempotency key if any. Raises ``Problem`` on a refusal or failure.

        Args:
            command: The command to submit.
            instance: The URL at which the client can check the outcome, for the RFC 9457 field of that name.
            raises_refusal: If false, return a refusal instead of raising it.
        """
        wrapped = Once(self.customer, self.key, self.request, command) if self.key else command
        try:
            result = await self.service.shop.run(wrapped, within_s=self.within_s)
        except ReplogError as error:
            raise self.failed(error, instance) from None
        if not isinstance(result, Refusal):
            self.done.append(instance)
        elif raises_refusal:
            raise refused(result)
        return result

    def failed(self, error: ReplogError, instance: str = "") -> Problem:
        """Convert a replog error to an HTTP error (``Problem``).

        If this request has already changed something, the error reports an unknown outcome, never "not applied".
        """
        if self.done:
            return failed(OutcomeUnknown(str(error)), self.done[-1])
        if self.is_once and not self.key:
            return failed(
                error,
                instance,
                again="Check before retrying: without an Idempotency-Key, a retry may create a duplicate",
            )
        return failed(error, instance)


@attrs.frozen
class Operation:
    """The definition of one API operation.

    Attributes:
        act: The handler. It receives the ``Call`` and, if the operation has one, the decoded body or query string.
        answer: The type of the response body.
        body: The type of the request body.
        query: The type of the query parameters.
        status: The HTTP status on success.
        is_once: Whether the operation accepts an Idempotency-Key.
        is_conditional: Whether the handler of a write evaluates If-Match and If-None-Match against an ETag.
    """

    method: str
    path: str
    act: Callable[..., Awaitable[Reply]]
    answer: type[msgspec.Struct]
    who: Role = Role.PUBLIC
    body: type[msgspec.Struct] | None = None
    query: type[msgspec.Struct] | None = None
    status: int = 200
    is_once: bool = False
    is_conditional: bool = False

    @property
    def summary(self) -> str:
        return (self.act.__doc__ or "").partition("\n")[0]


class Endpoint:
    """The ASGI application that serves one API operation."""

    def __init__(self, operation: Operation, service: Service) -> None:
        self._operation = operation
        self._service = service
        self._decode = msgspec.json.Decoder(operation.body).decode if operation.body else None

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        try:
            sent = headers_of(scope)
            reply = await self._reply(scope, receive, sent)
            status = self._operation.status
            headers = list(reply.headers)
            body = encode(reply.value)
            kind = JSON
            if self._operation.method == "GET":
                etag = reply.etag or etag_for(body)
                headers.append((b"etag", etag))
                if check_preconditions(sent, etag, is_read=True):
                    status = 304
            elif reply.etag:
                headers.append((b"etag", reply.etag))
        except HANDLED_ERRORS as error:
            problem = problem_of(error)
            status = problem.status
            headers = problem.headers()
            body = encode(problem.document())
            kind = PROBLEM_JSON
        if status == 304:
            body = b""  # no Content-Length: clients would take it for the resource's length
        else:
            headers += [(b"content-type", kind), (b"content-length", str(len(body)).encode())]
        await send({"type": "http.response.start", "status": status, "headers": headers})
        await send({"type": "http.response.body", "body": body})

    async def _reply(self, scope: Scope, receive: Receive, headers: dict[bytes, bytes]) -> Reply:
        operation = self._operation
        visitor = await self._authenticate(headers)
        if operation.method != "GET" and not operation.is_conditional:
            check_preconditions(headers, b"")  # refuse a condition that cannot be met, instead of ignoring it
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
                    msgspec.json.decode(raw)  # if the rest is malformed JSON, report that instead
                raise
        if operation.query is not None:
            arguments.append(parse_query(scope["query_string"], operation.query))
        key = key_of(headers) if operation.is_once else ""
        call = Call(
            self._service,
            headers,
            scope.get("path_params", {}),
            visitor,
            scope,
            operation.is_once,
            key,
            hashlib.blake2b(scope["raw_path"] + b"\0" + raw, digest_size=16).digest() if key else b"",
            wanted_within_s(headers.get(b"prefer", b"")),
        )
        return await operation.act(call, *arguments)

    async def _authenticate(self, headers: dict[bytes, bytes]) -> User | None:
        """Return the authenticated user, or None for a public operation. Raises ``Problem`` 401 or 403."""
        if self._operation.who is Role.PUBLIC:
            return None
        kind, _, token = headers.get(b"authorization", b"").decode("latin-1").partition(" ")
        found = await self._service.authenticator.who(token.strip()) if kind.lower() == "bearer" else None
        if found is None:
            detail = "This needs a token: POST /api/sessions, then send Authorization: Bearer TOKEN."
            raise Problem(401, "LogInFirst", detail)
        if self._operation.who is Role.MERCHANT and not found.visitor.is_merchant:
            raise Problem(403, "MerchantsOnly", "Only a merchant may do this.")
        return found.visitor


def headers_of(scope: Scope) -> dict[bytes, bytes]:
    """Return a request's headers. The values of a repeated header are joined with commas (RFC 9110, section 5.3)."""
    pairs = scope["headers"]
    headers = dict(pairs)
    if len(headers) < len(pairs):
        values: dict[bytes, list[bytes]] = {}
        for name, value in pairs:
            values.setdefault(name, []).append(value)
        headers = {name: b", ".join(found) for name, found in values.items()}
    return headers


def key_of(headers: dict[bytes, bytes]) -> str:
    """Return the Idempotency-Key as an ID that the shop can store, or an empty string if none was sent.

    The key may be a quoted string, as the IETF draft specifies, or bare. Raises ``Problem`` 400 if it is invalid.
    """
    if b"idempotency-key" not in headers:
        return ""
    key = headers[b"idempotency-key"].decode("latin-1").strip(" \t")
    quoted = QUOTED_KEY.fullmatch(key)
    is_one_value = quoted is not None or not (key.startswith('"') or ", " in key)
    if quoted:
        key = re.sub(r"\\(.)", r"\1", quoted[1])
    if not key.strip():
        raise Problem(400, "EmptyKey", "The Idempotency-Key must not be empty; nothing was done.")
    if not (is_one_value and key.isascii() and key.isprintable() and len(key) <= KEY_CHARS_MAX):
        detail = f"Send one Idempotency-Key of at most {KEY_CHARS_MAX} printable ASCII characters; nothing was done."
        raise Problem(400, "InvalidKey", detail)
    return key if is_identifier(key) else hashlib.sha256(key.encode()).hexdigest()


async def read_body(receive: Receive) -> bytes:
    """Read a request body. Raises ``Problem`` 413 once it is too large, or 400 if the client disconnects early."""
    message = await receive()
    body: bytes = message.get("body", b"")
    while message.get("more_body") and len(body) <= BODY_BYTES_MAX:
        message = await receive()
        body += message.get("body", b"")
    if message["type"] == "http.disconnect":
        raise Problem(400, "NotWhole", "The connection ended in the middle of the request, so nothing was done.")
    if len(body) > BODY_BYTES_MAX:
        raise Problem(413, "TooLarge", f"The request body must be at most {BODY_BYTES_MAX:,} bytes.")
    return body


def parse_fields(text: str, fields_max: int) -> dict[str, list[str]]:
    """Parse a URL-encoded form or query string. Raises ``Problem`` 400 if it has too many fields."""
    if text.count("&") >= fields_max:
        raise Problem(400, "TooManyFields", f"A request must have at most {fields_max} fields; nothing was done.")
    return parse_qs(text, keep_blank_values=True, errors="strict")


def parse_query(raw: bytes, kind: type[msgspec.Struct]) -> msgspec.Struct:
    pairs = parse_fields(raw.decode("latin-1"), 20)
    unknown = pairs.keys() - set(kind.__struct_fields__)
    if unknown:
        raise Problem(422, "UnknownParameter", f"There is no parameter {sorted(unknown)[0][:64]!r} here.")
    if any(len(values) > 1 for values in pairs.values()):
        raise Problem(422, "RepeatedParameter", "A query parameter is repeated. Give each parameter once.")
    return msgspec.convert({name: values[0] for name, values in pairs.items()}, kind, strict=False)


def wanted_within_s(prefer: bytes) -> float:
    """Return the timeout from a ``Prefer: wait=N`` header (RFC 7240), clamped to our limits, or the default."""
    for part in prefer.split(b","):
        name, _, value = part.strip().partition(b"=")
        if name == b"wait" and value.isdigit() and len(value) < 5:
            return min(max(float(value), 0.1), WITHIN_S_MAX)
    return WITHIN_S


def problem_of(error: Exception) -> Problem:
    """Convert an exception to the ``Problem`` that the client receives. Re-raise an unexpected exception."""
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
