"""Reads the aliases and validator methods of a dataclass or ``TypedDict`` from its core schema.

pydantic documents attributes with these facts only for its models. The core schema is public for every class.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any, NamedTuple

Schema = Mapping[str, Any]


class ValidatorMethod(NamedTuple):
    """A ``@field_validator`` of one field, or if ``field`` is empty, a ``@model_validator``."""

    mode: str
    function: Any
    field: str


class Outline:
    """What pydantic has made of a class. The constructor raises pydantic's error if the class has no schema yet.

    Attributes:
        aliases: Each field's first alias that is a single key, its name if it has no alias, or else "".
        init_vars: The fields that are only passed to ``__post_init__``.
        validators: The validator methods. Those of one field, or of the whole record, are listed innermost first.
    """

    def __init__(self, cls: Any) -> None:
        chain = list(_chain(dict(import_module("pydantic").TypeAdapter(cls).core_schema)))
        fields = chain[-1].get("fields", {})
        fields = fields if isinstance(fields, dict) else {one["name"]: one for one in fields}
        self.aliases = {name: _key(one.get("validation_alias") or name) for name, one in fields.items()}
        self.init_vars = {name for name, one in fields.items() if one.get("init_only")}
        methods = [member for name in dir(cls) if callable(member := getattr(cls, name, None))]
        chains = {"": chain} | {name: list(_chain(one)) for name, one in fields.items()}
        self.validators = [
            ValidatorMethod(schema["type"].removeprefix("function-"), schema["function"]["function"], name)
            for name, schemas in chains.items()
            for schema in reversed(schemas)
            if schema["type"].startswith("function-") and schema["function"]["function"] in methods
        ]


def _chain(schema: Schema) -> Iterator[Schema]:
    """Yield a schema and those that it wraps, outermost first."""
    definitions = {one["ref"]: one for one in schema.get("definitions", ())}
    while schema:
        yield schema
        schema = schema.get("schema") or definitions.pop(schema.get("schema_ref"), {})


def _key(alias: Any) -> str:
    """Return the first choice that is one key. In a core schema, an alias is a key, a path or a list of paths."""
    if isinstance(alias, str):
        return alias
    return next((path[0] for path in alias if isinstance(path, list) and len(path) == 1), "")
