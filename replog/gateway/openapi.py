"""Builds the OpenAPI 3.1 document of a service from a node's description of it."""

import re
from collections.abc import Iterable
from typing import Any, Final

from replog.operations.data.json_log import LOG_MARK
from replog.service.calls.optional_fields import maps_in
from replog.service.tools.queries.gateway_queries import SCHEMA_PATH, Description, MethodDescription, TableDescription

from .problems import MEDIA_TYPE, Kind
from .request_parsing import KEY_PATTERN

_PROBLEM_NAME: Final = "replog.Problem"
"""The name of the problem's schema. The dot keeps it apart from the service's own classes."""
_TEXT: Final = {"type": "string"}
_PROBLEM: Final = {
    "type": "object",
    "description": "An error (RFC 9457). A command may have been applied only if the status is 502 or 504.",
    "required": ["type", "title", "status", "detail"],
    "properties": {
        "type": {**_TEXT, "description": "A permanent name for the kind of error."},
        "title": _TEXT,
        "status": {"type": "integer"},
        "detail": _TEXT,
        "pointer": {**_TEXT, "description": "With 400, the JSON pointer to the invalid argument."},
        "name": {**_TEXT, "description": "With 409, the name of the rejection."},
        "args": {"type": "array", "items": {}, "description": "With 409, the rejection's arguments."},
        "fields": {"type": "object", "additionalProperties": True, "description": "With 409, its attributes."},
        "slot": {"type": "integer", "description": "With 502, the log slot in which the command ran."},
    },
}
_KEY_PARAMETER: Final = {
    "name": "Idempotency-Key",
    "in": "header",
    "description": "Makes the command run once. For 24 hours, a repeat by the same caller gets the first answer.",
    "schema": {**_TEXT, "pattern": KEY_PATTERN},
}
_CURSOR_PARAMETERS: Final = [
    {"name": name, "in": place, "description": "Resumes after the event with this id.", "schema": _TEXT}
    for name, place in (("Last-Event-ID", "header"), ("after", "query"))
]
_FILTER_PARAMETERS: Final = [
    {
        "name": name,
        "in": "query",
        "description": f"{rows} A string needs no quotes, and other values are JSON.",
        "schema": _TEXT,
    }
    for name, rows in (("key", "Only the row with this key."), ("prefix", "Only the rows whose keys start with this."))
]
_COMMON_STATUSES: Final = (400, 401, 403, 404, 408, 421, 431, 500, 501, 502, 503)
_QUERY_STATUSES: Final = (*_COMMON_STATUSES, 409, 413, 415)
_COMMAND_STATUSES: Final = (*_QUERY_STATUSES, 422, 504)
_WATCH_STATUSES: Final = (*_COMMON_STATUSES, 429)


def openapi_document(service: Description, root_path: str, *, has_tokens: bool) -> dict[str, Any]:
    """Return the document for a gateway that is mounted at ``root_path``.

    Without a ``root_path``, the server's URL is relative to the document, because a proxy may have removed a prefix.
    """
    schemas = {**service.schemas, _PROBLEM_NAME: _PROBLEM}
    calls = {f"/call/{method.name}": {"post": _call(method, schemas, service.version)} for method in service.methods}
    watches = {f"/watch/{table.name}": {"get": _watch(table)} for table in service.tables if not table.is_internal}
    internal = {table.name for table in service.tables if table.is_internal}
    for method in service.methods:
        if (log := method.name.removesuffix(".read")) != method.name and log + LOG_MARK in internal:
            watches.setdefault(f"/watch/{log}", {"get": _follow(log, method)})
    used = {_PROBLEM_NAME, *_referenced([calls, watches], schemas)}
    components: dict[str, Any] = {
        "schemas": {name: schema for name, schema in schemas.items() if name in used},
        "responses": {f"Status{status}": _problem_response(status) for status in sorted({*_COMMAND_STATUSES, 429})},
    }
    _name_enum_values([schemas, calls, watches])
    security: dict[str, Any] = {}
    if has_tokens:
        security = {"security": [{"token": []}]}
        components["securitySchemes"] = {"token": {"type": "http", "scheme": "bearer"}}
    return {
        "openapi": "3.1.0",
        "info": {"title": service.service, "version": str(service.version), "description": service.doc},
        "servers": [{"url": root_path or "."}],
        **security,
        "paths": calls | watches,
        "components": components,
    }


def _referenced(parts: list[Any], schemas: dict[str, Any]) -> set[str]:
    """Return the names of the schemas that some parts of the document refer to, at any depth."""
    unseen = {SCHEMA_PATH + name: schema for name, schema in schemas.items()}
    for part in parts:
        match part:
            case dict():
                parts += part.values()
            case list() | tuple():
                parts += part
            case str() if part in unseen:
                parts.append(unseen.pop(part))
    return {name for name in schemas if SCHEMA_PATH + name not in unseen}


def _name_enum_values(parts: list[Any]) -> None:
    """Give names to the values of each enum from which a generator would derive one name twice, as for a-b and a_b."""
    for part in maps_in(parts):
        if part.get("type") == "string" and isinstance(values := part.get("enum"), list):
            stems = [re.sub("[^A-Z0-9]", "", value.upper()) for value in values]
            if len(set(stems)) < len(stems):
                part["x-enum-varnames"] = [f"VALUE_{at}_{stem}".rstrip("_") for at, stem in enumerate(stems)]


def _call(method: MethodDescription, schemas: dict[str, Any], version: int) -> dict[str, Any]:
    """Return the OpenAPI operation of a command or a query."""
    schema = _result_schema(method, schemas)
    result = {"description": "The result.", "content": {"application/json": {"schema": schema}}}
    version_parameter = {
        "name": "Replog-Version",
        "in": "header",
        "description": "Keeps the types of this document when a later version of the service is activated.",
        "schema": {**_TEXT, "enum": [str(version)], "default": str(version)},
    }
    if method.is_command:
        tag = "commands"
        parameters = [_KEY_PARAMETER, version_parameter]
        problems = _problems(_COMMAND_STATUSES)
    else:
        tag = "queries"
        parameters = [version_parameter]
        problems = _problems(_QUERY_STATUSES)
    return {
        "operationId": method.name,
        "tags": [tag],
        "summary": method.doc.partition("\n\n")[0].replace("\n", " ") or method.name,
        "description": method.doc,
        "parameters": parameters,
        "requestBody": {"required": True, "content": {"application/json": {"schema": method.arguments}}},
        "responses": {"200": result, **problems},
    }


def _result_schema(method: MethodDescription, schemas: dict[str, Any]) -> dict[str, Any]:
    """Return the schema of a method's result.

    A schema that contains a tuple is moved to ``schemas`` and referred to inside ``allOf``. The API tester schemathesis
    accepts a tuple in no other form.
    """
    name = method.result.get("$ref", f"{method.name}.Result").removeprefix(SCHEMA_PATH)
    if "prefixItems" not in str(schemas.get(name, method.result)):
        return method.result
    schemas.setdefault(name, method.result)
    return {"allOf": [{"$ref": SCHEMA_PATH + name}]}


def _watch(table: TableDescription) -> dict[str, Any]:
    """Return the OpenAPI description of the stream that watches a table."""
    change = {
        "type": "object",
        "required": ["key", "is_deleted"],
        "properties": {"key": table.key, "is_deleted": {"type": "boolean"}, "value": table.row},
    }
    batch = {
        "type": "object",
        "required": ["reset", "is_complete", "slot", "changes"],
        "properties": {
            "reset": {"type": "boolean", "description": "A snapshot begins: drop your copy of the table."},
            "is_complete": {"type": "boolean", "description": "After these changes, your copy equals the table."},
            "slot": {"type": "integer"},
            "changes": {"type": "array", "items": change},
        },
    }
    parameters = [*_CURSOR_PARAMETERS, *_FILTER_PARAMETERS]
    return _stream(table.name, f"Watch the table {table.name}.", parameters, batch, _WATCH_STATUSES)


def _follow(log: str, read: MethodDescription) -> dict[str, Any]:
    parameters = [one | {"description": "Resumes after this event id or position."} for one in _CURSOR_PARAMETERS]
    return _stream(log, f"Follow the log {log}.", parameters, read.result.get("items", {}), (*_WATCH_STATUSES, 409))


def _stream(name: str, summary: str, parameters: list[Any], event: object, statuses: Iterable[int]) -> dict[str, Any]:
    description = "An endless stream of server-sent events. The schema describes the data of each."
    return {
        "operationId": f"watch-{name}",
        "tags": ["watches"],
        "summary": summary,
        "parameters": parameters,
        "responses": {
            "200": {"description": description, "content": {"text/event-stream": {"schema": event}}},
            **_problems(statuses),
        },
    }


def _problems(statuses: Iterable[int]) -> dict[str, Any]:
    return {str(status): {"$ref": f"#/components/responses/Status{status}"} for status in sorted(statuses)}


def _problem_response(status: int) -> dict[str, Any]:
    return {
        "description": " ".join(f"{kind.title}." for kind in Kind if kind.status == status),
        "content": {MEDIA_TYPE: {"schema": {"$ref": SCHEMA_PATH + _PROBLEM_NAME}}},
    }
