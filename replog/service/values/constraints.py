"""Reads the constraints in ``Annotated``, and checks those of msgspec and annotated-types.

Only callers check, before a call enters the log. A check in ``apply`` would let a stricter constraint, or another
version of a validation library, change the result of a logged command. Only the shapes of parameters have constraints.

A check never changes a value. If a method uses pydantic, ``pydantic_validation`` validates its arguments first, and
only the constraints that pydantic does not know remain to be checked here. The shapes still list pydantic's
constraints, for the JSON Schemas and for the simulator's choice of values.
"""

import operator
import re
import sys
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence, Sized
from datetime import date, datetime, time, timedelta
from decimal import Context, Decimal
from functools import cache, partial
from typing import Annotated, Any, Final

import msgspec

from replog.service.context import raise_if_interrupted

from .record_codecs import Record
from .secret_values import SECRET_MARK
from .value_codecs import NONE, SCALARS, Constraint, Fixed, Invalid, Items, Nullable, Pairs, Shape, Union

_NUMBERS: Final = (int, float, Decimal)
_DIGITS_MAX: Final = 5000
"""The largest quotient that ``multiple_of`` computes. A short decimal can have a huge exponent."""
_PARSERS: Final = ("BeforeValidator", "WrapValidator", "PlainValidator", "Json", "GetPydanticSchema", "ValidateAs")
RAW_INPUT: Final = sentinel("RAW_INPUT")
"""The item of ``Annotated`` that marks a field whose input goes to one of its class's validator methods first."""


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
"""For each keyword: the test of a value against a limit, the error's text, and the classes that it applies to."""


def _test(keyword: str, limit: Any, value: Any) -> None:
    holds, demand, _ = _RULES[keyword]
    try:
        if holds(value, limit):
            return
    except TypeError, ArithmeticError, AttributeError:  # such as a naive time against an aware one, or a NaN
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
    return _inherits_from(library, type(annotation))


def _inherits_from(library: str, cls: type) -> bool:
    return any(base.__module__.partition(".")[0] == library for base in cls.__mro__)


def is_for_pydantic(annotation: object) -> bool:
    """Return whether a class or an item of ``Annotated`` belongs to pydantic, or defines a schema for it."""
    cls = annotation if isinstance(annotation, type) else type(annotation)
    is_own = _inherits_from("pydantic", cls)
    return is_own or (hasattr(cls, "__get_pydantic_core_schema__") and "pydantic" in sys.modules)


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

    In a union, a constraint goes to the members that it can apply to: ``Gt`` to ``int``, and ``MinLen`` to ``str``.
    """
    metadata = list(metadata)
    if not metadata or shape is NONE:
        return shape
    if isinstance(shape, Nullable):
        return Nullable(constrained(shape.parts[0], metadata))
    if isinstance(shape, Union):
        return Union(constrained(member, metadata, is_member=True) for member in shape.parts)
    found = []
    applicable = []
    for one in _flattened(metadata):
        limits = list(_limits(one))
        if is_member:
            can_apply = all(issubclass(cls, _RULES[word][2]) for word, _ in limits for cls in shape.classes)
            if not can_apply:
                continue
        if one is SECRET_MARK:
            found.append(SECRET_MARK)
            continue
        applicable.append(one)
        if _is_from("annotated_types", one) and not is_for_pydantic(one) and callable(getattr(one, "func", None)):
            found.append(Constraint("validator", one, partial(_test_predicate, one if callable(one) else one.func)))
        for word, limit in limits:
            test = None if is_for_pydantic(one) else partial(_test, word, limit)  # it has its own dialect of patterns
            is_ignored = isinstance(one, msgspec.Meta) or word == "tz"
            found.append(Constraint(word, limit, test, is_known_to_pydantic=not is_ignored))
    if RAW_INPUT in applicable or any(map(is_for_pydantic, metadata)):
        is_scalar = len(shape.classes) == 1 and shape.classes[0] in SCALARS
        ask = pydantic_test(shape.classes[0], applicable) if is_scalar else None
        found.append(Constraint("validator", applicable, ask))
    return shape.with_constraints(found) if found else shape


def pydantic_test(cls: type, metadata: Sequence[Any]) -> Callable[[Any], None]:
    """Return a test that asks pydantic about a single scalar. The simulator chooses its values with it."""
    adapter = cache(lambda: sys.modules["pydantic"].TypeAdapter(Annotated[(cls, *metadata)] if metadata else cls))

    def test(value: Any) -> None:
        try:
            adapter().validate_python(value)
        except Exception as error:
            raise_if_interrupted(error)
            raise Invalid(f"is invalid: {error!s:.300}") from None

    return test


def pydantic_items(shape: Shape) -> list[Any]:
    """Return the items of a shape's ``Annotated``, if pydantic is needed for any of them."""
    return [one for found in shape.constraints if type(found.limit) is list for one in found.limit]


def takes_raw_input(shape: Shape) -> bool:
    """Return whether one of pydantic's validators gets a value before its type is checked, and so may parse it."""
    if isinstance(shape, (Nullable, Union)) or shape.alternatives:
        return any(map(takes_raw_input, shape.alternatives or shape.parts))
    if isinstance(shape, Record) and shape.validator.takes_raw_input():
        return True
    return any(
        one is RAW_INPUT or type(one).__name__ in _PARSERS or (is_for_pydantic(one) and not _is_from("pydantic", one))
        for one in pydantic_items(shape)
    )


def either(first: Shape, second: Shape) -> Shape:
    """Merge two members of a union that are stored alike, such as ``PositiveInt | NegativeInt``."""
    if first is second or not any(part.constraints for part in (*first.walk(), *second.walk())):
        return first
    merged = first.with_constraints(())
    merged.constraints = ()
    merged.alternatives = (first, second)
    return merged


def needs_check(shape: Shape) -> bool:
    """Return whether ``check`` can refuse a value of this type."""
    return any(part.constraints or part.alternatives or _is_for_pydantic_record(part) for part in shape.walk())


def names_to_check(shapes: Mapping[str, Shape]) -> set[str]:
    """Return the names whose values ``check`` can refuse."""
    return {name for name, shape in shapes.items() if needs_check(shape)}


def _is_for_pydantic_record(shape: Shape) -> bool:
    return isinstance(shape, Record) and shape.validator.uses_pydantic


def check(shape: Shape, plain: Any) -> None:
    """Raise ``Invalid`` if an encoded value violates a constraint. A default that was left out is not checked.

    The tests get decoded copies. They therefore see what the service will see, and cannot change the caller's value.
    """
    _check(shape, plain, is_validated=False, are_records_validated=False)


def check_after_pydantic(shape: Shape, plain: Any) -> None:
    """Check only the constraints that pydantic has not enforced, in an argument that it has just validated."""
    _check(shape, plain, is_validated=True, are_records_validated=True)


def _check(shape: Shape, plain: Any, *, is_validated: bool, are_records_validated: bool) -> None:
    """Check a value and the values inside it.

    Args:
        is_validated: Whether pydantic has validated this value. That says nothing about the records inside it.
        are_records_validated: Whether it has also validated every record inside it that uses pydantic.
    """
    if any(type(one).__name__ == "InstanceOf" for one in pydantic_items(shape)):  # pydantic has checked only the class
        are_records_validated = False
    if shape.alternatives:
        try:
            _check(shape.alternatives[0], plain, is_validated=is_validated, are_records_validated=are_records_validated)
        except Invalid:
            _check(shape.alternatives[1], plain, is_validated=is_validated, are_records_validated=are_records_validated)
    if tests := [one.test for one in shape.constraints if one.test and not (is_validated and one.is_known_to_pydantic)]:
        value = shape.structure(plain)
        for test in tests:
            test(value)
    if isinstance(shape, Record) and (is_validated := shape.validator.uses_pydantic) and not are_records_validated:
        shape.validator.check(plain)
    for step, part, item in () if shape.alternatives else contents(shape, plain, needs_check):
        try:
            if part.constraints or part.parts or part.alternatives or isinstance(part, Record):
                _check(part, item, is_validated=is_validated, are_records_validated=are_records_validated)
        except Invalid as error:
            raise error.within(step) from None


def contents(shape: Shape, plain: Any, is_wanted: Callable[[Shape], bool]) -> Iterator[tuple[str, Shape, Any]]:
    """Yield the values directly inside plain data, each with its step of the path and its shape.

    A list or set is skipped unless the shape of its items ``is_wanted``.
    """
    match shape:
        case Nullable() if plain is not None:
            yield "", shape.parts[0], plain
        case Union():
            yield "", shape.member(plain[0]), plain[1]
        case Items() if is_wanted(shape.parts[0]):
            yield from ((f"[{position}]", shape.parts[0], item) for position, item in enumerate(plain))
        case Fixed():
            yield from ((f"[{position}]", part, plain[position]) for position, part in enumerate(shape.parts))
        case Pairs():
            for key, item in plain:
                yield from ((f"[{key!r:.60}]", part, one) for part, one in zip(shape.parts, (key, item), strict=True))
        case Record():
            yield from ((f".{one.name}", one.shape, plain[one.name]) for one in shape.fields if one.name in plain)
