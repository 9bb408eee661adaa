"""Generate the OpenAPI 3.1 document from the table of operations and their types."""

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from shop_sm.web.problems import TITLES, ProblemDocument
from shop_sm.web.services.webhook_requests import EVENT_TYPES, Webhook

from .dispatch import KEY_CHARS_MAX, Operation, Role

REFERENCE = "#/components/schemas/{name}"
PARAMETER = re.compile(r"\{(\w+)\}")
STRING = {"type": "string"}
EVENT_NUMBER = {"type": "string", "pattern": "^[0-9]{1,16}$"}
HEADERS = {
    "Prefer": "wait=5 asks for a response within five seconds (RFC 7240). Other preferences are ignored.",
    "Idempotency-Key": (
        f"A unique key of at most {KEY_CHARS_MAX} printable ASCII characters, such as a UUID, quoted or bare. For 24 "
        "hours, the same request with the same key gets the first response, even if the first is still in progress. "
        "A different body gets 422, and an invalid key gets 400. Each customer has separate keys."
    ),
    "If-Match": "Respond with 412 unless the resource has one of these ETags. Writes ignore changes of stock alone.",
    "If-None-Match": "If the resource has one of these ETags, or exists at all for *, respond with 304 or 412.",
    "ETag": "The resource's current entity tag, for If-Match and If-None-Match.",
    "Location": "The URL of the new order.",
    "Retry-After": "The seconds to wait before retrying.",
    "WWW-Authenticate": "Bearer",
    "webhook-id": "The same for every attempt to deliver an event. Use it to ignore duplicates.",
    "webhook-timestamp": "The time of this attempt, in seconds since 1970.",
    "webhook-signature": "Standard Webhooks signatures, separated by spaces. One of them must be valid.",
}
"""The description of each request and response header."""
ERROR_HEADERS = {401: ["WWW-Authenticate"], 429: ["Retry-After"], 503: ["Retry-After"], 504: ["Retry-After"]}


def describe(operations: Iterable[Operation], version: str) -> dict[str, Any]:
    """Return the complete OpenAPI document for ``operations``, the event stream and the webhooks."""
    listed = list(operations)
    types = [kind for one in listed for kind in (one.answer, one.body, one.query) if kind is not None]
    _, schemas = msgspec.json.schema_components([ProblemDocument, Webhook, *types], ref_template=REFERENCE)
    paths: dict[str, dict[str, Any]] = {}
    for operation in listed:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _operation(operation, schemas)
    for operation in listed:
        if operation.query is not None:
            schemas.pop(operation.query.__name__, None)  # its fields are parameters
    return {
        "openapi": "3.1.0",
        "info": {
            "title": "The shop",
            "version": version,
            "description": "Amounts are integers in minor units, such as cents. Times are milliseconds since 1970.",
        },
        "paths": paths | {"/events": {"get": _event_stream()}},
        "webhooks": {"event": {"post": _webhook()}},
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _operation(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    is_read = operation.method == "GET"
    has_etag = is_read or operation.is_conditional
    accepted = ["Prefer"]
    returned = []
    if operation.is_once:
        accepted.append("Idempotency-Key")
        returned.append("Location")
    if has_etag:
        accepted += ["If-Match", "If-None-Match"]
    if has_etag and operation.method != "DELETE":
        returned.append("ETag")
    done = _response("Success", returned) | {"content": _content("application/json", operation.answer)}
    found: dict[str, Any] = {
        "operationId": operation.act.__name__,
        "summary": operation.summary,
        "tags": [operation.path.split("/")[2]],
        "parameters": [*_path_parameters(operation), *_query_parameters(operation, schemas), *map(_header, accepted)],
        "responses": {
            str(operation.status): done,
            **({"304": _response("Not modified", ["ETag"])} if is_read else {}),
            **_errors(_error_statuses(operation)),
        },
    }
    if operation.body is not None:
        found["requestBody"] = {"required": True, "content": _content("application/json", operation.body)}
    if operation.who is not Role.PUBLIC:
        found["security"] = [{"token": []}]
        found["description"] = f"For {operation.who.value}."
    return found


def _error_statuses(operation: Operation) -> list[int]:
    is_write = operation.method != "GET"
    is_login = is_write and operation.who is Role.PUBLIC
    applies = {
        400: operation.body is not None or operation.query is not None,
        401: operation.who is not Role.PUBLIC or is_login,
        402: operation.path.endswith("/payment"),
        403: operation.who is Role.MERCHANT or (operation.who is Role.CUSTOMER and operation.query is not None),
        404: "{" in operation.path or operation.is_once,
        409: is_write,
        412: not is_write or operation.is_conditional,
        413: operation.body is not None,
        415: operation.body is not None,
        422: is_write or operation.query is not None,
        429: is_login,
        503: True,
        504: is_write,
    }
    return [status for status, is_possible in applies.items() if is_possible]


def _errors(statuses: Iterable[int]) -> dict[str, Any]:
    content = {"content": _content("application/problem+json", ProblemDocument)}
    found = {str(status): _response(TITLES[status], ERROR_HEADERS.get(status, [])) | content for status in statuses}
    return found | {"default": _response("Any other error", []) | content}


def _event_stream() -> dict[str, Any]:
    stream = "Server-sent events. id is the number, event is the type, and data is an EventData object in JSON."
    return {
        "operationId": "stream_events",
        "summary": "Stream the events after an event number.",
        "description": f"For {Role.MERCHANT.value}. Last-Event-ID takes precedence over after.",
        "tags": ["events"],
        "security": [{"token": []}],
        "parameters": [
            {"name": name, "in": place, "required": False, "schema": EVENT_NUMBER}
            for name, place in (("after", "query"), ("Last-Event-ID", "header"))
        ],
        "responses": {
            "200": {"description": stream, "content": {"text/event-stream": {"schema": STRING}}},
            **_errors([401, 422, 503]),
        },
    }


def _webhook() -> dict[str, Any]:
    return {
        "operationId": "receive_event",
        "summary": "Receive an event from `shop webhooks`.",
        "description": f"The event types are {', '.join(EVENT_TYPES)}.",
        "parameters": [_header(name) | {"required": True} for name in HEADERS if name.startswith("webhook-")],
        "requestBody": {"required": True, "content": _content("application/json", Webhook)},
        "responses": {
            "2XX": _response("The event is delivered.", []),
            "410": _response("The sender stops.", []),
            "default": _response("The sender retries.", ["Retry-After"]),
        },
    }


def _response(description: str, headers: list[str]) -> dict[str, Any]:
    described = {name: {"description": HEADERS[name], "schema": STRING} for name in headers}
    return {"description": description, "headers": described} if headers else {"description": description}


def _header(name: str) -> dict[str, Any]:
    return {"name": name, "in": "header", "required": False, "schema": STRING, "description": HEADERS[name]}


def _content(media_type: str, kind: type[msgspec.Struct]) -> dict[str, Any]:
    return {media_type: {"schema": {"$ref": REFERENCE.format(name=kind.__name__)}}}


def _path_parameters(operation: Operation) -> list[dict[str, Any]]:
    schema = {"type": "string", "minLength": 1, "maxLength": 64}
    return [
        {"name": name, "in": "path", "required": True, "schema": schema} for name in PARAMETER.findall(operation.path)
    ]


def _query_parameters(operation: Operation, schemas: dict[str, Any]) -> list[dict[str, Any]]:
    if operation.query is None:
        return []
    properties = schemas[operation.query.__name__]["properties"]
    return [{"name": name, "in": "query", "required": False, "schema": schema} for name, schema in properties.items()]
