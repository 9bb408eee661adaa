"""Finds a field in plain data that decoding would drop, because the reader's class does not have it."""

from __future__ import annotations

from collections.abc import Iterable
from itertools import chain, cycle
from typing import Any

from .record_codecs import Record
from .value_codecs import Fixed, Items, Nullable, Pairs, Shape, Union


def unknown_field(shape: Shape, plain: Any) -> str:
    """Return the first such field, as in ``Order.quantity``, or "". Data of another type is left to the decoding."""
    parts: Iterable[tuple[Shape, Any]] = ()
    match shape, plain:
        case Record() as record, dict():
            if unknown := plain.keys() - {field.name for field in record.fields}:
                return f"{record.name}.{min(unknown)}"
            parts = ((field.shape, plain.get(field.name)) for field in record.fields)
        case Nullable(), _:
            parts = [(shape.parts[0], plain)]
        case Union(), [name, value]:
            parts = ((member, value) for member in shape.parts if member.name == name)
        case Items() | Fixed(), list():
            parts = zip(cycle(shape.parts), plain)
        case Pairs(), list():
            parts = zip(cycle(shape.parts), chain.from_iterable(pair for pair in plain if type(pair) is list))
    for part, value in parts:
        if type(value) in (dict, list) and (found := unknown_field(part, value)):
            return found
    return ""
