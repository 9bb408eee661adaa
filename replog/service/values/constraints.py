"""The constraints of msgspec, annotated-types and pydantic: reading them from ``Annotated``, and checking arguments.

Only callers check, before a call enters the log. A check in ``apply`` would let a stricter constraint, or another
version of a validation library, change the result of a logged command. Only the shapes of parameters have constraints.

A check never changes a value, and replog imports none of these libraries except msgspec.
"""

from __future__ import annotations

import operator
import re
from collections.abc import Callable, Iterable, Iterator, Mapping, Sized
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal
from functools import partial
from typing import Any, Final

import msgspec

from . import pydantic_models
from .codec_rules import Mode, in_mode
from .pydantic_models import ModelRecord
from .record_codecs import Record
from .value_codecs import NONE, Constraint, Fixed, Invalid, Items, Nullable, Pairs, Shape, Union

_NUMBERS: Final = (int, float, Decimal)
_DIGITS_MAX: Final = 5000
"""The largest quotient that ``multiple_of`` computes. A short decimal can have a huge exponent."""


def _compares(compare: Callable[[Any, Any], bool], value: Any, limit: Any) -> bool:
    is_mixed = isinstance(value, Decimal) and isinstance(limit, float)  # the float 0.01 is above Decimal("0.01")
    return compare(value, Decimal(repr(limit)) if is_mixed else limit)


def _is_multiple(value: Any, step: Any) -> bool:
    if isinstance(value, (float, Decimal)) or isinstance(step, float):  # by their digits, 0.3 is a multiple of 0.1
        value, step = (Decimal(repr(one) if isinstance(one, float) else one) for one in (value, step))
        return not Context(prec=_DIGITS_MAX, traps=[]).remainder(value, step)
    return not value % step


def _has_zone(value: Any, zone: Any) -> bool:
    if isinstance(zone, bool) or value.utcoffset() is None:
        return zone is (value.utcoffset() is not None)
    # Only the offset reaches the service, so a zone's name cannot be checked.
    return isinstance(zone, str) or value.utcoffset() == value.replace(tzinfo=zone).utcoffset()


_ORDERED: Final = (*_NUMBERS, date, time, timedelta)
_RULES: Final[Mapping[str, tuple[Callable[[Any, Any], Any], str, type | tuple[type, ...]]]] = {
    "gt": (partial(_compares, operator.gt), "be greater than {}", _ORDERED),
    "ge": (partial(_compares, operator.ge), "be at least {}", _ORDERED),
    "lt": (partial(_compares, operator.lt), "be less than {}", _ORDERED),
    "le": (partial(_compares, operator.le), "be at most {}", _ORDERED),
    "multiple_of": (_is_multiple, "be a multiple of {}", (*_NUMBERS, timedelta)),
    "min_length": (lambda value, limit: len(value) >= limit, "have a length of at least {}", Sized),
    "max_length": (lambda value, limit: len(value) <= limit, "have a length of at most {}", Sized),
    "pattern": (lambda value, pattern: re.search(pattern, value), "match the pattern {}", str),
    "tz": (_has_zone, "have the time zone {}", (datetime, time)),
}
"""For each keyword: the test of a value and a limit, the demand in words, and the classes that it is meant for."""


def _test(keyword: str, limit: Any, value: Any) -> None:
    holds, demand, _ = _RULES[keyword]
    try:
        if holds(value, limit):
            return
    except (TypeError, ArithmeticError, AttributeError):  # such as a naive time against an aware one, or a NaN
        pass
    if keyword == "tz" and isinstance(limit, bool):
        demand = f"have {'a' if limit else 'no'} time zone"
    shown = len(value) if keyword.endswith("length") and isinstance(value, Sized) else value
    raise Invalid(f"must {demand.format(limit)}, not {repr(shown) if isinstance(shown, str) else shown!s:.60}")


def _test_predicate(predicate: Callable[[Any], Any], value: Any) -> None:
    if not predicate(value):
        name = getattr(predicate, "__qualname__", "its predicate")
        raise Invalid(f"must satisfy {name}, and {value!r:.60} does not")


def _is_from(library: str, annotation: object) -> bool:
    return any(cls.__module__.partition(".")[0] == library for cls in type(annotation).__mro__)


def _flattened(metadata: Iterable[Any]) -> Iterator[Any]:
    for one in metadata:
        if _is_from("pydantic", one) and hasattr(one, "metadata"):  # a ``Field``
            yield from _flattened(one.metadata)
        elif getattr(one, "__is_annotated_types_grouped_metadata__", False) is True:
            yield from _flattened(one)
        else:
            yield one


def _limits(annotation: Any) -> Iterator[tuple[str, Any]]:
    """Yield the keywords and limits that one item of ``Annotated`` declares."""
    if _is_from("annotated_types", annotation) and hasattr(annotation, "tz"):
        yield "tz", annotation.tz is ... or annotation.tz or False
    elif isinstance(annotation, msgspec.Meta) or _is_from("annotated_types", annotation):
        for keyword in _RULES:
            if (limit := getattr(annotation, keyword, None)) is not None:
                yield keyword, limit.pattern if _is_from("pydantic", annotation) and hasattr(limit, "flags") else limit


def constrained(shape: Shape, metadata: Iterable[Any], *, is_member: bool = False) -> Shape:
    """Return ``shape`` with the constraints among the items of an ``Annotated``. Other items are ignored.

    The constraints of a union go to the members that they are meant for.
    """
    metadata = list(_flattened(metadata))
    if not metadata or shape is NONE:
        return shape
    if isinstance(shape, Nullable):
        return Nullable(constrained(shape.parts[0], metadata))
    if isinstance(shape, Union):
        return Union(constrained(member, metadata, is_member=True) for member in shape.parts)
    found, for_pydantic = [], []
    for one in metadata:
        limits = list(_limits(one))
        if is_member and not all(issubclass(cls, _RULES[word][2]) for word, _ in limits for cls in shape.classes):
            continue
        if is_pydantic := _is_from("pydantic", one):  # pydantic has its own dialect of patterns
            for_pydantic += [one] if pydantic_models.is_check(one) else []
        elif _is_from("annotated_types", one):
            for_pydantic += [one] if limits and not hasattr(one, "tz") else []
            if callable(predicate := getattr(one, "func", None)):
                found.append(
                    Constraint("validator", one, partial(_test_predicate, one if callable(one) else predicate))
                )
        found += [Constraint(word, to, None if is_pydantic else partial(_test, word, to)) for word, to in limits]
    if any(_is_from("pydantic", one) for one in for_pydantic):
        found.append(Constraint("validator", for_pydantic, pydantic_models.validator_of(shape, for_pydantic)))
    return shape.with_constraints(found) if found else shape


def either(first: Shape, second: Shape) -> Shape:
    """Merge two members of a union that are stored alike, such as ``PositiveInt | NegativeInt``."""
    if first is second or not any(part.constraints for part in (*first.walk(), *second.walk())):
        return first
    merged = first.with_constraints(())
    merged.constraints, merged.alternatives = (), (first, second)
    return merged


def needs_check(shape: Shape) -> bool:
    """Return whether ``check`` can refuse a value of this type."""
    return any(part.constraints or part.alternatives or isinstance(part, ModelRecord) for part in shape.walk())


def structure_input(shape: Shape, plain: Any) -> Any:
    """Decode an argument that comes from JSON. Unlike ``structure``, this lets pydantic's validators normalize it."""
    return in_mode(Mode.INPUT, shape.structure, plain)


def check(shape: Shape, plain: Any, *, is_validated: bool = False) -> None:
    """Raise ``Invalid`` if an encoded argument violates a constraint. A default that was left out is not checked.

    The tests get decoded copies. They therefore see what the service will see, and cannot change the caller's value.

    Args:
        is_validated: Whether the model around the value has checked its constraints. It does not look into records.
    """
    if shape.alternatives:
        try:
            return check(shape.alternatives[0], plain, is_validated=is_validated)
        except Invalid:
            check(shape.alternatives[1], plain, is_validated=is_validated)
    if shape.constraints and not is_validated:
        value = shape.structure(plain)
        for constraint in shape.constraints:
            if constraint.test is not None:
                constraint.test(value)
    if isinstance(shape, Record):
        is_validated = isinstance(shape, ModelRecord) and shape.validated(shape.structure(plain)) is not None
    for step, part, item in () if shape.alternatives else _contents(shape, plain):
        try:
            if part.constraints or part.parts or part.alternatives or isinstance(part, Record):
                check(part, item, is_validated=is_validated)
        except Invalid as error:
            raise error.within(step) from None
    return None


def _contents(shape: Shape, plain: Any) -> Iterator[tuple[str, Shape, Any]]:
    """Yield the values directly inside plain data, each with its step of the path and its shape."""
    match shape:
        case Nullable() if plain is not None:
            yield "", shape.parts[0], plain
        case Union():
            yield from (("", member, plain[1]) for member in shape.parts if member.name == plain[0])
        case Items() if needs_check(shape.parts[0]):
            yield from ((f"[{position}]", shape.parts[0], item) for position, item in enumerate(plain))
        case Fixed():
            yield from ((f"[{position}]", part, plain[position]) for position, part in enumerate(shape.parts))
        case Pairs():
            for key, item in plain:
                yield from ((f"[{key!r:.60}]", part, one) for part, one in zip(shape.parts, (key, item), strict=True))
        case Record():
            yield from ((f".{one.name}", one.shape, plain[one.name]) for one in shape.fields if one.name in plain)
