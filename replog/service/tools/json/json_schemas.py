"""JSON Schemas for the exact JSON form: the named definitions, and the keywords for an argument's constraints."""

import inspect
import math
import re
from collections.abc import Mapping
from datetime import datetime, time, timedelta
from decimal import Decimal
from typing import Any, Final

from replog.service.calls.methods import Method
from replog.service.values import constraints
from replog.service.values.record_codecs import Record
from replog.service.values.secret_values import is_secret_name
from replog.service.values.value_codecs import Mismatch, Shape

from .json_containers import TAG, Fields, Tagged, Untyped, form_of, is_enum, tag_schema
from .json_scalars import SAFE_INTEGER_MAX, TIME_OFFSET, Schema, Zone, any_of, object_schema, text_schema

_OWN_NAMES: Final[dict[type, str]] = {Untyped: "AnyValue", Zone: "TimeZone"}
_BOUNDS: Final = {"gt": "exclusiveMinimum", "ge": "minimum", "lt": "exclusiveMaximum", "le": "maximum"}
_NUMERIC_LIMITS: Final = _BOUNDS | {"multiple_of": "multipleOf"}
_COUNTED: Final = {"string": "Length", "array": "Items", "object": "Properties"}
_POSITIVE: Final = r"(0*[1-9][0-9]*(\.[0-9]+)?|0+\.0*[1-9][0-9]*)([eE][+-]?[0-9]{1,17})?|Infinity"
_ZERO: Final = r"-?0+(\.0+)?([eE][+-]?[0-9]{1,17})?"
_WORDS: Final = {
    "gt": "Greater than",
    "ge": "At least",
    "lt": "Less than",
    "le": "At most",
    "multiple_of": "A multiple of",
    "min_length": "A length of at least",
    "max_length": "A length of at most",
}


class Schemas:
    """Builds JSON Schemas (draft 2020-12) that share named definitions for records, enums, time zones and ``Any``.

    An output has every field, but an input may omit those with defaults, and must meet constraints. A record for which
    that makes a difference has a second definition, whose name ends with ``Input``. As a member of a union, a record's
    name starts with ``Tagged``.

    Args:
        prefix: What a reference has before the definition's name.

    Attributes:
        definitions: The definitions that the schemas returned so far refer to.
    """

    def __init__(self, prefix: str = "#/$defs/") -> None:
        self.definitions: dict[str, Schema] = {}
        self._prefix = prefix
        self._names: dict[Any, str] = {}

    def of(self, shape: Shape, *, is_input: bool = False) -> Schema:
        """Return the schema of what ``to_json`` returns, or with ``is_input`` of what ``from_json`` accepts."""
        if shape.alternatives:
            return any_of([self.of(one, is_input=is_input) for one in shape.alternatives])
        is_named = isinstance(shape, (Record, Tagged)) or is_enum(shape) or type(form_of(shape)) in _OWN_NAMES
        if not is_named or (shape.constraints and is_enum(shape)):
            return self._body(shape, is_input)
        records = [one for one in shape.walk() if isinstance(one, Record)]
        has_defaults = any(
            field.default is not None or field.has_input_default for one in records for field in one.fields
        )
        has_defaults |= any(one.fillers for one in records)
        is_input = is_input and (has_defaults or any(map(_limits, shape.walk()[1:])))
        parts = frozenset(map(_identity, shape.walk()))  # each use has its own shapes, and classes may share a name
        key = (shape.name, isinstance(shape, Tagged), is_input, parts)
        if key not in self._names:
            name = self._names[key] = self._unused_name(shape, is_input)
            self.definitions[name] = {}  # a record may contain itself
            self.definitions[name] = self._body(shape, is_input)
        return {"$ref": self._prefix + self._names[key]}

    def of_arguments(self, method: Method) -> Schema:
        """Return the schema of what ``arguments_from_json`` accepts."""
        properties = {name: self.of(method.parameters[name], is_input=True) for name in method.signature.parameters}
        _mark_passwords(properties, method.parameters)
        return object_schema(properties, [name for name in properties if name in method.required_from_callers])

    def _unused_name(self, shape: Shape, is_input: bool) -> str:
        own_name = None if isinstance(shape, Tagged) else _OWN_NAMES.get(type(form_of(shape)))
        stem = own_name or re.sub("[^A-Za-z0-9]+", "_", shape.name).strip("_")
        stem = f"{'Tagged' if isinstance(shape, Tagged) else ''}{stem or 'Record'}{'Input' if is_input else ''}"
        names = (f"{stem}{number if number > 1 else ''}" for number in range(1, len(self.definitions) + 2))
        return next(name for name in names if name not in self.definitions)

    def _body(self, shape: Shape, is_input: bool) -> Schema:
        inner = shape.record if isinstance(shape, Tagged) else shape
        form = form_of(inner)
        schema = form.schema(lambda part: self.of(part, is_input=is_input))
        if _limits(shape) and not isinstance(form, (Fields, Untyped)):
            schema = _with_limits(shape, schema)
        if isinstance(form, Fields):
            _mark_passwords(schema["properties"], form.shapes)
            if not is_input:
                schema["required"] = [name for name in form.shapes if name in form.required or name in form.defaults]
            if inner is not shape:
                schema["properties"] = tag_schema(shape.name) | schema["properties"]
                schema["required"].insert(0, TAG)
        if (isinstance(form, Fields) and inner.classes != (dict,)) or is_enum(shape):
            text = inner.classes[0].__doc__ or ""
            if text and not text.startswith(f"{inner.classes[0].__name__}("):  # a dataclass makes one up
                schema["description"] = inspect.cleandoc(text)
        return schema


def _mark_passwords(properties: Schema, shapes: Mapping[str, Shape]) -> None:
    """Give the format ``password`` to the texts that are secret by their names."""
    for name, shape in shapes.items():
        if is_secret_name(name) and shape.present.name in ("str", "bytes"):
            branches = properties[name].get("anyOf", [properties[name]])
            properties[name] = any_of(list(map(_as_password, branches)))


def _as_password(branch: Schema) -> Schema:
    return {"format": "password"} | branch if branch.get("type") == "string" else branch


def _identity(shape: Shape) -> tuple[Any, ...]:
    """Return a key for a shape's own name, class, constraints and fields. Equal types share one definition."""
    fields = [(field.name, field.shape.name, field.is_required) for field in getattr(shape, "fields", ())]
    return shape.name, shape.classes, repr(_limits(shape)), *fields


def _limits(shape: Shape) -> list[tuple[str, Any]]:
    return [(one.keyword, one.limit) for one in shape.constraints if one.keyword != "validator"]


def _with_limits(shape: Shape, schema: Schema) -> Schema:
    """Add a shape's constraints to its schema. The description has those on values that are written as strings."""
    branches: list[Schema] = schema.get("anyOf", [schema])
    for keyword, limit in _limits(shape):
        branches = [found for branch in branches if (found := _limited(shape, branch, keyword, limit))]
    limited = any_of(branches)
    if shape.plain_class is not str and limited.get("type") == "string":
        said = [f"{_WORDS[keyword]} {limit}." for keyword, limit in _limits(shape) if keyword in _WORDS]
        return limited | {"description": " ".join([limited.get("description", ""), *said]).strip()} if said else limited
    return limited


def _limited(shape: Shape, branch: Schema, keyword: str, limit: Any) -> Schema | None:
    """Return one branch of a schema with a constraint, or None if no value of the branch meets it."""
    kind = branch.get("type", "")
    cls = shape.first_class
    if keyword == "secret":
        return _as_password(branch)
    branch = {key: value for key, value in branch.items() if key != "examples"}  # they may violate the constraint
    if "enum" in branch:
        kept = [data for data in branch["enum"] if _is_accepted(shape, data)]
        return branch | {"enum": kept} if kept else None
    match keyword:
        case "min_length" | "max_length" if kind in ("array", "object") or shape.plain_class is str:
            return _tightened(branch, keyword[:3] + _COUNTED[kind], limit)
        case "pattern" if shape.plain_class is str:
            pattern = {"pattern": getattr(limit, "pattern", limit)}
            return branch | ({"allOf": [*branch.get("allOf", ()), pattern]} if "pattern" in branch else pattern)
        case "tz" if cls in (datetime, time):
            return branch | {"pattern": branch["pattern"].replace(f"{TIME_OFFSET}?", TIME_OFFSET if limit else "")}
    return _with_numeric_limit(cls, branch, keyword, limit)


def _with_numeric_limit(cls: type, branch: Schema, keyword: str, limit: Any) -> Schema | None:
    """Apply a bound or ``multiple_of``. A limit that is neither a finite number nor a duration changes nothing."""
    number = limit.total_seconds() if isinstance(limit, timedelta) else limit
    if not isinstance(number, (int, float, Decimal)) or not math.isfinite(float(Decimal(number))):
        return branch
    number = int(number) if number == int(number) else float(number)
    if branch.get("type") in ("integer", "number"):
        name = _NUMERIC_LIMITS.get(keyword)
        return _tightened(branch, name, number) if name else branch
    return _signed(cls, branch, keyword, number) if keyword in _BOUNDS else branch


def _tightened(branch: Schema, name: str, number: float) -> Schema:
    if name == "multipleOf" and name in branch:
        return branch | {"allOf": [*branch.get("allOf", ()), {name: number}]}
    return branch | {name: (max if "min" in name.lower() else min)(number, branch.get(name, number))}


def _signed(cls: type, branch: Schema, keyword: str, bound: float) -> Schema | None:
    """Apply a bound to a number that is written as a string. A pattern can express only the sign, as for ``gt=0``."""
    is_lower = keyword in ("gt", "ge")
    pattern = branch.get("pattern", "")
    if cls is Decimal and is_lower and bound >= 0:
        return branch | text_schema(f"{_POSITIVE}|{_ZERO}" if (keyword, bound) == ("ge", 0) else _POSITIVE)
    if cls not in (int, timedelta):
        return branch
    json_number_max = SAFE_INTEGER_MAX if cls is int else 10**9  # only larger magnitudes need a string
    allowed_magnitude = -bound if is_lower else bound
    if allowed_magnitude > json_number_max:
        return branch
    if pattern.startswith("^(-?"):
        return branch | {"pattern": pattern.replace("-?", "" if is_lower else "-", 1)}
    return None if pattern.startswith("^(-") == is_lower else branch


def _is_accepted(shape: Shape, data: Any) -> bool:
    """Return whether a scalar that the shape's form reads also meets the constraints."""
    try:
        constraints.check(shape, form_of(shape).read(data, lambda *_: None))
    except Mismatch:
        return False
    return True
