"""Generate the OpenAPI 3.1 document from the table of operations and their types."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any

import msgspec

from shop_sm.web.problems import ProblemDocument

from .dispatch import Operation, Role

REFERENCE = "#/components/schemas/{name}"
PARAMETER = re.compile(r"\{(\w+)\}")


def describe(operations: Iterable[Operation], version: str) -> dict[str, Any]:
    """Return the complete OpenAPI document for ``operations``."""
    listed = list(operations)
    types = [kind for one in listed for kind in (one.answer, one.body, one.query) if kind is not None]
    _, schemas = msgspec.json.schema_components([ProblemDocument, *types], ref_template=REFERENCE)
    paths: dict[str, dict[str, Any]] = {}
    for operation in listed:
        paths.setdefault(operation.path, {})[operation.method.lower()] = _operation(operation, schemas)
    for operation in listed:
        if operation.query is not None:
            schemas.pop(operation.query.__name__, None)  # its fields are parameters
    return {
        "openapi": "3.1.0",
        "info": {"title": "The shop", "version": version},
        "paths": paths,
        "components": {
            "schemas": schemas,
            "securitySchemes": {"token": {"type": "http", "scheme": "bearer"}},
        },
    }


def _operation(operation: Operation, schemas: dict[str, Any]) -> dict[str, Any]:
    found: dict[str, Any] = {
        "operationId": operation.act.__name__,
        "summary": operation.summary,
        "parameters": [*_path_parameters(operation), *_query_parameters(operation, schemas), *_headers(operation)],
        "responses": {
            str(operation.status): {"description": "Done", "content": _content("application/json", operation.answer)},
            "default": {
                "description": "Refused or failed",
                "content": _content("application/problem+json", ProblemDocument),
            },
        },
    }
    if operation.body is not None:
        found["requestBody"] = {"required": True, "content": _content("application/json", operation.body)}
    if operation.who is not Role.PUBLIC:
        found["security"] = [{"token": []}]
        found["description"] = f"For {operation.who.value}."
    return found


def _content(media_type: str, kind: type[msgspec.Struct]) -> dict[str, Any]:
    return {media_type: {"schema": {"$ref": REFERENCE.format(name=kind.__name__)}}}


def _path_parameters(operation: Operation) -> list[dict[str, Any]]:
    schema = {"type": "string", "minLength": 1, "maxLength": 64, "pattern": "^[A-Za-z0-9][A-Za-z0-9._~:@+-]*$"}
    return [
        {"name": name, "in": "path", "required": True, "schema": schema} for name in PARAMETER.findall(operation.path)
    ]


def _query_parameters(operation: Operation, schemas: dict[str, Any]) -> list[dict[str, Any]]:
    if operation.query is None:
        return []
    properties = schemas[operation.query.__name__]["properties"]
    return [{"name": name, "in": "query", "required": False, "schema": schema} for name, schema in properties.items()]


def _headers(operation: Operation) -> list[dict[str, Any]]:
    wait = {
        "name": "Prefer",
        "in": "header",
        "required": False,
        "schema": {"type": "string"},
        "description": "wait=5 asks for a response within five seconds (RFC 7240). Other preferences are ignored.",
    }
    key = {
        "name": "Idempotency-Key",
        "in": "header",
        "required": False,
        "schema": {"type": "string", "pattern": "^[A-Za-z0-9][A-Za-z0-9._~:@+-]{0,63}$"},
        "description": "For 24 hours, repeating a request with the same key returns the same response.",
    }
    return [wait, key] if operation.is_once else [wait]
