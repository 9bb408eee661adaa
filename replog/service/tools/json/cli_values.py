"""The values of ``replog call`` and ``replog watch``: arguments from text, and results as JSON.

This form is lenient and loses some types, but scripts rely on it, so no release may change what it accepts or prints.
Everything else uses ``json_form``. So does an argument that is written as ``NAME:=JSON``.
"""

from __future__ import annotations

import enum
import json
import math
import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import date, time, timedelta, tzinfo
from decimal import Decimal
from typing import Any, Final
from uuid import UUID
from zoneinfo import ZoneInfo

import msgspec

from replog.service.calls.methods import Method
from replog.service.calls.rejections import shape_of
from replog.service.values import value_codecs
from replog.service.values.record_codecs import Record
from replog.service.values.record_kinds import is_record
from replog.service.values.value_codecs import Invalid, Mismatch, Shape, pack

from . import json_form
from .json_containers import check_names
from .json_scalars import JsonError, unfit
from .json_scalars import closest as closest

_DURATION: Final = re.compile(r"(-?[0-9.]+)(ms|s|m|h|d)?")
_UNITS_S: Final = {"ms": 0.001, "s": 1, None: 1, "m": 60, "h": 3600, "d": 86_400}


def request_from_texts(method: Method, texts: Mapping[str, str]) -> bytes:
    """Encode a call. A name that ends with a colon has a value in the exact JSON form.

    Raises:
        TypeError: A parameter is unknown or missing.
        ValueError: An argument does not fit its type.
    """
    names = {written.removesuffix(":"): written for written in texts}
    if unknown := names.keys() - method.parameters.keys():
        known = ", ".join(method.signature.parameters) or "none"
        advice = closest(min(unknown), method.parameters) or f"; its parameters are: {known}"
        raise TypeError(f"{method.name} has no parameter {min(unknown):.60}{advice}")
    if missing := method.required - names.keys():
        raise TypeError(f"{method.name} needs {' '.join(f'{name}=...' for name in sorted(missing))}")
    values = {}
    for name, written in names.items():
        shape, text = method.parameters[name], texts[written]
        try:
            is_exact = written != name
            values[name] = (
                json_form.from_json(shape, json_form.loads(text, is_exact=True)) if is_exact else _argument(shape, text)
            )
        except JsonError as error:
            error.subject = name
            raise
    return pack((method.name, method.unstructure(values)))


def _argument(shape: Shape, text: str) -> Any:
    """Read an argument. What the lenient form refuses may still be ``None``, or be in the exact form."""
    try:
        return _from_text(shape, text)
    except JsonError:
        with suppress(JsonError):
            return json_form.from_text(shape, "null" if text == "None" else text)
        raise


def _from_text(shape: Shape, text: str) -> Any:
    """Read an argument as JSON if that fits its type, and otherwise as a string. A ``str`` is always taken as it is."""
    if shape.plain_class is str:
        return _from_json(shape, text)
    is_container = text.startswith(("{", "["))
    try:
        return _from_json(shape, json.loads(text, parse_float=Decimal))
    except RecursionError:
        raise JsonError("is nested too deeply") from None
    except JsonError as error:
        if is_container:
            raise
        first: JsonError | None = error
    except (ValueError, ArithmeticError) as error:
        first = JsonError(f"is not valid JSON: {error}") if is_container else None
    try:
        return _from_json(shape, text)
    except JsonError as error:
        raise first or error from None


def _from_json(shape: Shape, data: Any, step: str | int | None = None) -> Any:
    """Convert parsed JSON to a value of the type ``shape``, or raise ``JsonError``. ``step`` is its name or index."""
    try:
        shape.unstructure(value := _converted(shape, data))
    except (TypeError, ValueError, ArithmeticError) as error:
        located = _located(shape, data, error)
        located.path[:0] = [] if step is None else [step]
        raise located from None
    return value


def _located(shape: Shape, data: Any, error: Exception) -> JsonError:
    if isinstance(error, JsonError):
        return error
    if isinstance(error, Invalid):
        refusal = JsonError(str(error))
        refusal.path += re.findall(r"\w+", error.path)
        return refusal
    expected = shape.name
    if isinstance(shape, value_codecs.Choice) and not expected.startswith("Literal["):
        expected += f" ({', '.join(one.name for one in shape.values[:10])})"
    if isinstance(error, (Mismatch, ArithmeticError)):
        return unfit(expected, data)
    return JsonError(
        f"is not a valid {expected}: {error}"
        if isinstance(data, (dict, list))
        else f"{unfit(expected, data).problem} ({error})"
    )


def _converted(shape: Shape, data: Any) -> Any:
    cls: Any = shape.classes[0] if shape.classes else None
    if isinstance(shape, value_codecs.Nullable):
        return None if data is None else _from_json(shape.parts[0], data)
    if isinstance(shape, value_codecs.Union):
        return _member(shape, data)
    if isinstance(shape, value_codecs.Dynamic):
        return json.loads(json.dumps(data, default=float))
    if isinstance(shape, Record) and isinstance(data, dict):
        fields = {field.name: field for field in shape.fields}
        check_names(data, fields, ())
        return shape.create(
            **{fields[name].alias: _from_json(fields[name].shape, item, name) for name, item in data.items()}
        )
    if isinstance(shape, value_codecs.Pairs) and isinstance(data, dict):
        return {_key(shape.parts[0], key): _from_json(shape.parts[1], item, key) for key, item in data.items()}
    if isinstance(shape, value_codecs.Items) and isinstance(data, list):
        return cls(_from_json(shape.parts[0], item, index) for index, item in enumerate(data))
    if isinstance(shape, value_codecs.Fixed) and isinstance(data, list):
        if len(data) != len(shape.parts):
            raise JsonError(f"must have {len(shape.parts)} items, not {len(data)}")
        return tuple(_from_json(part, data[index], index) for index, part in enumerate(shape.parts))
    if isinstance(shape, value_codecs.Bits) and type(data) is int:
        return cls(data)
    if isinstance(shape, value_codecs.Choice):
        members = [one for one in shape.values if isinstance(one, enum.Enum)]
        return next((one for one in members if data in (one.name, render(one))), data)
    return _scalar(cls, data) if type(data) in (str, int, Decimal) else data


def _member(union: Shape, data: Any) -> Any:
    """Convert data to the first member of a union that it fits."""
    causes = []
    for member in sorted(union.parts, key=lambda member: type(data) not in member.classes):
        try:
            return _from_json(member, data)
        except JsonError as error:
            error.subject = member.name
            causes.append(str(error))
    if isinstance(data, (dict, list)):
        raise JsonError(f"fits no member of {union.name}: {'; '.join(causes):.1000}")
    return data


def _key(shape: Shape, text: str) -> Any:
    try:
        return _from_text(shape, text)
    except JsonError as error:
        raise JsonError(f"has a key that {error.problem}") from None


def _scalar(cls: Any, data: str | int | Decimal) -> Any:
    if cls is timedelta:
        match = _DURATION.fullmatch(str(data))
        return timedelta(seconds=float(match[1]) * _UNITS_S[match[2]]) if match else msgspec.convert(data, timedelta)
    if cls in (float, Decimal):
        return cls(data)
    if isinstance(data, str) and cls is bytes:
        return bytes.fromhex(data[2:]) if data.startswith("0x") else data.encode()
    if isinstance(data, str) and cls is tzinfo:
        try:
            return ZoneInfo(data)
        except (LookupError, OSError):
            raise ValueError("the node knows no such time zone") from None
    if isinstance(data, str) and cls is UUID:
        return UUID(data)
    return cls.fromisoformat(data) if isinstance(data, str) and hasattr(cls, "fromisoformat") else data


def render(value: Any) -> Any:
    """Convert a value to the JSON data that ``replog call`` and ``replog watch`` print."""
    if isinstance(value, enum.Enum):
        return render(value.value) if isinstance(value.value, (int, str)) else value.name
    if is_record(type(value)):
        shape: Any = shape_of(value.__class__)
        is_recipe = type(value).__module__.startswith("replog.")
        names = [field.name for field in shape.fields if not (is_recipe and field.name.startswith("_"))]
        return {name: render(getattr(value, name)) for name in names}
    if isinstance(value, dict):
        keys = (key if isinstance(key, str) else json.dumps(key) for key in map(render, value))
        return dict(zip(keys, map(render, value.values()), strict=True))
    if isinstance(value, (set, frozenset)):
        return sorted(map(render, value), key=lambda item: (0, item) if type(item) is int else (1, repr(item)))
    if isinstance(value, (list, tuple)):
        return [render(item) for item in value]
    if isinstance(value, bytes):
        is_text = value.isascii() and value.decode().isprintable() and not value.startswith(b"0x")
        return value.decode() if is_text else f"0x{value.hex()}"
    if isinstance(value, (date, time)):
        return value.isoformat()
    if isinstance(value, timedelta):
        return value.total_seconds()
    is_text = isinstance(value, (Decimal, UUID, tzinfo)) or (isinstance(value, float) and not math.isfinite(value))
    return str(value) if is_text else value
