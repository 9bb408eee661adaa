"""Decides whether decoding would lose the value of a field with ``init=False``.

Such a field is not stored, because the constructor does not take it. That is right if the constructor derives it from
the other fields. A record with any other value there, such as a random id, is refused when it is encoded.
"""

import dataclasses
import enum
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

import attrs

from .lazy_annotations import signature_of
from .record_kinds import ABSENT, constant_of, declared_fields, kind_of, mutable_ids, nested_values
from .value_codecs import SCALARS
from .varying_values import constructor_value


class UnstoredField(NamedTuple):
    """A field with ``init=False``.

    Attributes:
        default: The declared default if it is a constant, otherwise ``ABSENT``.
        has_factory: Whether its default comes from a factory whose result may vary, such as ``uuid4``.
        is_compared: Whether it counts for equality.
    """

    cls: type
    name: str
    default: Any
    has_factory: bool
    is_compared: bool

    @property
    def initial(self) -> Any:
        """The constant with which the field starts in every record, or ``ABSENT``."""
        assigned = constructor_value(self.cls, self.name).constant
        return self.default if assigned is ABSENT else assigned

    @property
    def is_cache(self) -> bool:
        """Whether a frozen record fills the field as it is used: it is private, not compared, and starts empty."""
        kind = kind_of(self.cls)
        is_hidden = self.name.startswith("_") and not self.is_compared
        return is_hidden and kind is not None and kind.is_frozen(self.cls) and self.initial in (None, {})

    @property
    def is_container(self) -> bool:
        """Whether a command could put data into the field of a frozen record, and lose it."""
        return any(mutable_ids(self.initial)) and not self.is_cache

    def is_lost(self, record: Any, again: Any, recreate: Callable[[], Any], *, is_stored: bool) -> bool:
        """Return whether decoding would give the field another value.

        Args:
            again: The result of ``recreate``, which passes the stored fields of ``record`` to its constructor.
            is_stored: Whether ``record`` was read from the state. A value that varies is then lost already.
        """
        before = getattr(record, self.name, None)
        after = getattr(again, self.name, None)
        varies = self.has_factory or constructor_value(self.cls, self.name).varies
        if varies and type(before) in SCALARS and before:  # ``date.today()`` varies only later
            return not is_stored
        if _is_same(before, after) or any(map(_has_no_equality, nested_values(before))):
            return False
        if not _is_same(after, getattr(recreate(), self.name, None)):
            return not is_stored
        if not hasattr(again, self.name) or _has_unstored_parameter(self.cls):
            return True
        if _is_same(after, self.initial):
            return not self.is_cache
        # A derived field is out of date after a change in place. Decoding computes it again, which loses nothing.
        return not (is_stored or any(mutable_ids(record)))

    def was_lost(self, record: Any, again: Any, recreate: Callable[[], Any], *, is_stored: bool) -> bool:
        """Do what ``is_lost`` does, by the rules of cluster versions 11 to 17."""
        if not self.is_compared or (is_stored and self.default is ABSENT):
            return False
        before = getattr(record, self.name, None)
        after = getattr(again, self.name, None)
        if self.has_factory and type(before) in SCALARS and before:
            return True
        if _is_same(before, after) or _has_no_equality(before):
            return False
        is_derived = self.default is ABSENT and after == getattr(recreate(), self.name, None)
        return not (is_derived and any(mutable_ids(record)))


def unstored_fields(cls: type) -> Iterator[UnstoredField]:
    """Yield the fields with ``init=False``. Only attrs classes and dataclasses can have one."""
    if attrs.has(cls):
        for attribute in attrs.fields(cls):
            if not attribute.init:
                default = attrs.NOTHING if getattr(attribute.default, "takes_self", False) else attribute.default
                factory = getattr(default, "factory", attrs.NOTHING)
                yield _field(cls, attribute.name, default, factory, attrs.NOTHING, is_compared=bool(attribute.eq))
    elif dataclasses.is_dataclass(cls):
        for one in dataclasses.fields(cls):
            if not one.init:
                missing = dataclasses.MISSING
                yield _field(cls, one.name, one.default, one.default_factory, missing, is_compared=one.compare)


def _field(cls: type, name: str, default: Any, factory: Any, missing: Any, *, is_compared: bool) -> UnstoredField:
    """Describe a field. ``missing`` is what its library has in place of a default or a factory that is not given."""
    if factory is missing:
        return UnstoredField(cls, name, ABSENT if default is missing else default, False, is_compared)
    constant = constant_of(factory)
    return UnstoredField(cls, name, constant, constant is ABSENT, is_compared)


def _is_same(one: Any, other: Any) -> bool:
    try:
        return bool(one is other or one == other or (one != one and other != other))  # the last is for NaN
    except ValueError:  # an array compares each of its items
        return all(map(_is_same, one, other, strict=False)) if type(one) is type(other) else False


def _has_no_equality(value: object) -> bool:
    """Return whether a value is a helper object such as a lock, which no copy could equal."""
    return type(value).__eq__ is object.__eq__ and not (value is None or isinstance(value, enum.Enum))


def _has_unstored_parameter(cls: type) -> bool:
    """Return whether the constructor takes more than the stored fields, such as an ``InitVar``."""
    return len(signature_of(cls).parameters) > len(declared_fields(cls))
