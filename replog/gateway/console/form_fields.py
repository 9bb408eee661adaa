"""Derives the fields of a method's form from the JSON Schema of its arguments."""

import json
from collections.abc import Mapping
from typing import Any, Final, Literal

import attrs

from replog.service.tools.queries.gateway_queries import SCHEMA_PATH

type Schema = Mapping[str, Any]
_EXAMPLE_DEPTH_MAX: Final = 4
_CHOICES_MAX: Final = 50
_TEXT_EXAMPLES: Final = {"date": "2030-01-31", "date-time": "2030-01-31T12:00:00Z", "time": "12:00:00"}
_EMPTY: Final[Mapping[str, object]] = {"integer": 0, "number": 0, "boolean": False, "null": None}


@attrs.frozen(kw_only=True)
class FormField:
    """The input for one parameter.

    Attributes:
        kind: How the page's JavaScript converts the input to JSON. The values of a choice are JSON already.
        type_name: The type in a word or two, for the label.
        example: A sample input, which the user can edit.
        choices: Maps the JSON of each possible value to its label.
    """

    name: str
    kind: Literal["text", "number", "choice", "json"]
    type_name: str
    is_required: bool
    is_nullable: bool
    example: str = ""
    choices: Mapping[str, str] = {}


def form_fields(arguments: Schema, definitions: Mapping[str, Schema]) -> list[FormField]:
    """Return one field for each parameter. ``definitions`` has the schemas that references name."""
    return [
        _field(name, schema, definitions, is_required=name in arguments["required"])
        for name, schema in arguments["properties"].items()
    ]


def _field(name: str, schema: Schema, definitions: Mapping[str, Schema], *, is_required: bool) -> FormField:
    every = _branches(schema, definitions)
    branches = [one for one in every if one.get("type") != "null"] or every
    first = branches[0]
    types = {one.get("type") for one in branches}
    names = dict.fromkeys(_type_name(one) for one in branches if one is first or "pattern" not in one)
    is_any = {"string", "array", "object"} <= types
    type_name = "any JSON" if is_any else " or ".join(names)
    field = FormField(
        name=name, kind="json", type_name=type_name, is_required=is_required, is_nullable=len(branches) < len(every)
    )
    values = [*one.get("enum", (True, False)) for one in branches]
    is_enumerable = all("enum" in one or one.get("type") == "boolean" for one in branches)
    if is_enumerable and len(values) <= _CHOICES_MAX:
        choices = {json.dumps(value): value if isinstance(value, str) else json.dumps(value) for value in values}
        return attrs.evolve(field, kind="choice", choices=choices)
    if types == {"string"}:
        return attrs.evolve(field, kind="text", example=_TEXT_EXAMPLES.get(first.get("format", ""), ""))
    if first.get("type") in ("integer", "number") and types <= {"integer", "number", "string"}:
        return attrs.evolve(field, kind="number")  # a number's schema also allows strings, for large integers and NaN
    example = "text" if is_any else _example(first, definitions, 0)
    return attrs.evolve(field, example=json.dumps(example, indent=2, ensure_ascii=False))


def _branches(schema: Schema, definitions: Mapping[str, Schema]) -> list[Schema]:
    """Flatten a JSON Schema into the list of its alternatives, following ``$ref`` and ``anyOf``.

    For example, the schema of ``Order | None`` gives those of ``Order`` and of null. An alternative that came from a
    ``$ref`` gets the class's name as its ``title``, which the form shows as its type.
    """
    match schema:
        case {"$ref": reference}:
            name = reference.removeprefix(SCHEMA_PATH)
            title = name.removeprefix("Tagged").removesuffix("Input")
            return [{**one, "title": title} for one in _branches(definitions[name], definitions)]
        case {"anyOf": alternatives}:
            return [*_branches(one, definitions) for one in alternatives]
    return [schema]


def _type_name(schema: Schema) -> str:
    if schema.get("description") == "Seconds.":
        return "seconds"
    return str(schema.get("title") or schema.get("format") or schema.get("type", "any JSON"))


def _example(schema: Schema, definitions: Mapping[str, Schema], depth: int) -> object:
    """Return a sample value for the user to fill in.

    A record gets its required fields, and a list or dict gets one item. Nesting stops at ``_EXAMPLE_DEPTH_MAX``.
    """
    schema = _branches(schema, definitions)[0]
    is_deep = depth >= _EXAMPLE_DEPTH_MAX
    match schema:
        case {"const": value} | {"enum": [value, *_]}:
            return value
        case {"type": "object"} if "properties" not in schema and "propertyNames" not in schema and not is_deep:
            return {"key": _example(schema.get("additionalProperties", {}), definitions, depth + 1)}
        case {"type": "object"}:
            names = () if is_deep else schema.get("required", ())
            return {name: _example(schema["properties"][name], definitions, depth + 1) for name in names}
        case {"type": "array"}:
            items = () if is_deep else schema.get("prefixItems", [schema.get("items")])
            return [_example(item, definitions, depth + 1) for item in items if item]
        case {"type": "string"}:
            return _TEXT_EXAMPLES.get(schema.get("format", ""), "")
    return _EMPTY.get(schema.get("type", "null"))
