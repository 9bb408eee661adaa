"""Finds a field that a reader's class does not have, in plain data or in another program's type."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable
from itertools import chain, cycle
from typing import Any

from .record_codecs import Record
from .value_codecs import NONE, Choice, Fixed, Items, Nullable, Pairs, Shape, Union

FieldGraph = tuple[tuple[int, str, int], ...]
"""The edges between a type, which has the number 0, and its nested types. A label is a step such as ``.price``.

A list of all paths would grow factorially for classes that contain each other.
"""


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


def field_graph(shape: Shape) -> FieldGraph:
    """Describe the fields, enum members and union members of a type."""
    numbers = {one: number for number, one in enumerate(dict.fromkeys([*shape.walk(), NONE]))}
    return tuple((numbers[one], step, numbers[part]) for one in numbers for step, part in _steps(one))


def _steps(shape: Shape) -> list[tuple[str, Shape]]:
    match shape:
        case Record():
            return [(f".{field.name}", field.shape) for field in shape.fields]
        case Nullable():  # a type that becomes optional keeps its steps
            return [*_steps(shape.parts[0]), (" == None", NONE)]
        case Choice():
            return [(f" == {plain!a}", NONE) for plain in shape.plains]
        case Union():
            return [(f"({member.name})", member) for member in shape.parts]
    return [(f"[{position}]", part) for position, part in enumerate(shape.parts)]


def missing_field(own: FieldGraph, other: FieldGraph) -> str:
    """Return a shortest path that only ``other`` has, as in ``value.lines[0].units``, or ""."""
    own_ends, other_steps = {(start, step): end for start, step, end in own}, defaultdict(list)
    for start, step, end in other:
        other_steps[start].append((step, end))
    pending, seen = [("value", 0, 0)], {(0, 0)}
    for path, own_type, other_type in pending:
        for step, end in other_steps[other_type]:
            if (own_type, step) not in own_ends:
                return path + step
            if (pair := (own_ends[own_type, step], end)) not in seen:
                seen.add(pair)
                pending.append((path + step, *pair))
    return ""
