"""Protobuf's JSON mapping: integers as strings, bytes as base64, enums by name, and no fields that are zero."""

import base64
import json
import re
from enum import Enum
from functools import cache
from types import UnionType
from typing import Any, get_args, get_origin

import msgspec

from .errors import TOO_LARGE, Code, EtcdError
from .messages import Message

DEPTH_MAX = 32
"""How deeply messages may be nested. A nested transaction takes two levels."""
ITEMS_MAX = 20_000
"""About how many objects and fields a body may have. Parsing them competes with the replica for the GIL."""

_fields = cache(msgspec.structs.fields)
_SPACE = re.compile(r"\s*")
_INTEGER = re.compile(r"-?[0-9]{1,19}")


def parse[M: Message](body: bytes, kind: type[M]) -> list[M]:
    """Parse a body, which is a sequence of JSON objects. Like etcd, ignore unknown fields.

    Raises:
        EtcdError: The body is not JSON or too large, or a field has the wrong type.
    """
    if body.count(b"{") + body.count(b",") > ITEMS_MAX:  # base64 has neither
        raise EtcdError(*TOO_LARGE)
    messages = []
    try:
        text = body.decode().strip()
        position = 0
        while position < len(text):
            document, position = json.JSONDecoder().raw_decode(text, position)
            messages.append(_decode(document, kind, "request", 0))
            position = space.end() if (space := _SPACE.match(text, position)) else position
    except (ValueError, RecursionError) as error:
        raise EtcdError(Code.INVALID_ARGUMENT, f"malformed request: {error}") from None
    return messages


def _decode(value: Any, kind: Any, path: str, depth: int) -> Any:
    if depth > DEPTH_MAX:
        raise ValueError(f"messages are nested more than {DEPTH_MAX} levels deep")
    if isinstance(kind, UnionType):
        return _decode(value, get_args(kind)[0], path, depth)
    if get_origin(kind) is tuple:
        if not isinstance(value, list):
            raise ValueError(f"{path} must be an array")
        return tuple(_decode(item, get_args(kind)[0], f"{path}[{at}]", depth) for at, item in enumerate(value))
    if not issubclass(kind, Message):
        return _decode_scalar(value, kind, path)
    if not isinstance(value, dict):
        raise ValueError(f"{path} must be an object")
    given = {}
    for field in _fields(kind):
        name = field.encode_name
        if (item := value.get(name, value.get(_camel_case(name)))) is not None:
            given[field.name] = _decode(item, field.type, f"{path}.{name}", depth + 1)
    return kind(**given)


def _decode_scalar(value: Any, kind: type, path: str) -> Any:
    if issubclass(kind, Enum):
        for member in kind:
            if value == member.name or (type(value) is int and value == member.value):
                return member
        raise ValueError(f"{path} must be one of {', '.join(kind.__members__)}")
    if kind is int:
        is_integer = type(value) in (int, str) and _INTEGER.fullmatch(str(value)) is not None
        if is_integer and -(2**63) <= int(value) < 2**63:
            return int(value)
        raise ValueError(f"{path} must be a 64-bit integer")
    if kind is bytes:
        try:
            return base64.b64decode(value.replace("\n", "").replace("\r", ""), validate=True)
        except AttributeError, ValueError:
            raise ValueError(f"{path} must be a base64 string") from None
    if type(value) is not kind:
        raise ValueError(f"{path} must be a {kind.__name__}")
    return value


@cache
def _camel_case(name: str) -> str:
    return re.sub(r"_(.)", lambda match: match[1].upper(), name)


def encode(value: Any) -> Any:
    """Convert a message, or one of its fields, to what ``json.dumps`` takes."""
    match value:
        case Message():
            fields = ((field, getattr(value, field.name)) for field in _fields(type(value)))
            return {
                field.encode_name: encode(item)
                for field, item in fields
                if item != field.default or isinstance(item, Message)
            }
        case tuple():
            return [encode(item) for item in value]
        case Enum():
            return value.name
        case bytes():
            return base64.b64encode(value).decode()
        case bool():
            return value
    return str(value)
