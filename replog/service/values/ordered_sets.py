"""Sets with a fixed iteration order, which a service gets in place of the sets in its arguments and rows.

A built-in set iterates in the order of its items' hashes, which differ between processes for strings, bytes, dates,
enums and None. These subclasses sort their items instead. The order decides the results of commands, so only a new
cluster version may change it.
"""

import dataclasses
import enum
from collections.abc import Callable, Iterator, Mapping
from datetime import date, time, timedelta
from decimal import Decimal
from typing import Any, Final
from uuid import UUID

import attrs
import msgspec

_OPERATIONS: Final = (
    *("__or__", "__and__", "__sub__", "__xor__", "__ror__", "__rand__", "__rsub__", "__rxor__"),
    *("union", "intersection", "difference", "symmetric_difference", "copy"),
)
"""The methods that return a new set. The inherited ones would return a built-in set."""


class OrderedSet(set[Any]):
    """A ``set`` whose iteration, ``repr`` and ``pop`` are the same in every process."""

    _to_pop: list[Any] | None = None
    """The items in reverse order as of an earlier ``pop``, so that emptying the set does not sort it for each item."""

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(list(super().__iter__())))

    def __repr__(self) -> str:
        return f"{{{', '.join(map(repr, self))}}}" if self else "set()"

    def __reduce__(self) -> tuple[Any, ...]:
        return OrderedSet, (list(self),)  # a copy must not share ``_to_pop``

    def pop(self) -> Any:
        """Remove and return an item. Raise ``KeyError`` if the set is empty."""
        while self:
            self._to_pop = self._to_pop or list(self)[::-1]
            if (item := self._to_pop.pop()) in self:
                self.remove(item)
                return item
        return super().pop()


class OrderedFrozenSet(frozenset[Any]):
    """A ``frozenset`` whose iteration and ``repr`` are the same in every process."""

    __slots__ = ()

    def __iter__(self) -> Iterator[Any]:
        return iter(_in_order(list(super().__iter__())))

    def __repr__(self) -> str:
        return f"frozenset({{{', '.join(map(repr, self))}}})" if self else "frozenset()"


ORDERED: Final[Mapping[type, type]] = {set: OrderedSet, frozenset: OrderedFrozenSet}
BUILT_IN: Final[dict[type, type]] = {ordered: built_in for built_in, ordered in ORDERED.items()}
"""The built-in class that each of replog's own subclasses is encoded as. ``class_data`` adds its read-only ones."""


def _keeping_order(operation: Callable[..., Any], ordered: type) -> Callable[..., Any]:
    def method(self: object, *others: object) -> Any:
        result = operation(self, *others)
        return result if result is NotImplemented else ordered(result)

    return method


for _built_in, _ordered in ORDERED.items():
    for _name in _OPERATIONS:
        setattr(_ordered, _name, _keeping_order(getattr(_built_in, _name), _ordered))


def _in_order(items: list[Any]) -> list[Any]:
    is_simple = set(map(type, items)) in ({str}, {int}, {bytes})
    return sorted(items, key=None if is_simple else _rank)


def _rank(value: Any) -> tuple[Any, ...]:
    """Return a sort key that orders values of all types that a service can store, also of different types."""
    if isinstance(value, (int, float, Decimal)):
        is_nan = value.is_nan() if isinstance(value, Decimal) else value != value
        return ("nan", str(value)) if is_nan else ("number", value)
    if isinstance(value, (str, bytes)):
        return "str" if isinstance(value, str) else "bytes", value
    if isinstance(value, (tuple, list)):
        return "sequence", [_rank(item) for item in value]
    if isinstance(value, (set, frozenset, dict, frozendict)):
        return "set", sorted(map(_rank, value.items() if isinstance(value, Mapping) else value))
    return "object", type(value).__name__, _rank(_content(value))


def _content(value: Any) -> str | int | list[Any]:
    """Return what distinguishes an enum member, a time, a UUID or a record from other values of its class."""
    if isinstance(value, enum.Enum):
        return value.value if isinstance(value, enum.Flag) else value.name
    if isinstance(value, timedelta):
        return [value.days, value.seconds, value.microseconds]
    if isinstance(value, (date, time, UUID)):
        return str(value)
    if isinstance(value, msgspec.Struct):
        return list(msgspec.structs.astuple(value))
    if attrs.has(type(value)):
        return [getattr(value, field.name) for field in attrs.fields(type(value)) if field.init]
    if dataclasses.is_dataclass(value):
        return [getattr(value, field.name) for field in dataclasses.fields(value) if field.init]
    return [getattr(value, name) for name in getattr(type(value), "model_fields", ())]  # a pydantic model
