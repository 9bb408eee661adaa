"""The kinds of classes that are stored as records: attrs classes, dataclasses, named tuples and msgspec structs.

A record is stored by field name, whatever its kind. To support another kind, add a ``RecordKind`` to ``KINDS``.
"""

from __future__ import annotations

import dataclasses
import inspect
import types
from collections.abc import Callable, Iterator
from typing import Any, Final, NamedTuple

import attrs
import msgspec

from .value_codecs import SCALARS

ABSENT: Final[Any] = object()
_CONSTRUCTOR_METHODS: Final = ("__new__", "__init__")
_CONSTRUCTOR_HOOKS: Final = ("__post_init__", "__attrs_post_init__")
_GENERATED: Final = ("<string>", "<attrs generated")
"""How the file names of generated constructors start."""


class DeclaredField(NamedTuple):
    """A field as its class declares it.

    Attributes:
        alias: The field's name as a constructor argument.
        hint: The type to use if the class has no annotation for the field, or ``ABSENT``.
        default: The default if it is a constant, otherwise ``ABSENT``.
    """

    name: str
    alias: str
    hint: Any
    is_required: bool
    default: Any


class RecordKind(NamedTuple):
    """How to inspect the record classes of one library. Each function takes the class.

    Attributes:
        fields: Yields the constructor's arguments. Other fields are not stored, because it computes them again.
        constructor: Returns what decoding calls with the fields as keyword arguments.
    """

    includes: Callable[[Any], bool]
    is_frozen: Callable[[Any], bool]
    fields: Callable[[Any], Iterator[DeclaredField]]
    constructor: Callable[[Any], Callable[..., Any]] = lambda cls: cls


def _field(name: str, default: Any, factory: Any, missing: Any) -> DeclaredField:
    """Describe a field. ``missing`` is what its library has in place of a default or a factory that is not given."""
    constant = _constant(factory) if factory is not missing else ABSENT if default is missing else default
    return DeclaredField(name, name, ABSENT, default is missing and factory is missing, constant)


def _attrs_fields(cls: Any) -> Iterator[DeclaredField]:
    for one in attrs.fields(cls):
        if one.init:
            field = _field(one.name, one.default, getattr(one.default, "factory", attrs.NOTHING), attrs.NOTHING)
            yield field._replace(alias=one.alias, hint=one.type or ABSENT)


def _dataclass_fields(cls: Any) -> Iterator[DeclaredField]:
    stored = (one for one in dataclasses.fields(cls) if one.init)
    return (_field(one.name, one.default, one.default_factory, dataclasses.MISSING) for one in stored)


def _named_tuple_fields(cls: Any) -> Iterator[DeclaredField]:
    return (_field(name, cls._field_defaults.get(name, ABSENT), ABSENT, ABSENT) for name in cls._fields)


def _struct_fields(cls: Any) -> Iterator[DeclaredField]:
    names, defaults = cls.__struct_fields__, cls.__struct_defaults__
    for name, default in zip(names, (msgspec.NODEFAULT,) * (len(names) - len(defaults)) + defaults, strict=True):
        yield _field(name, default, getattr(default, "factory", msgspec.NODEFAULT), msgspec.NODEFAULT)


KINDS: Final = (
    RecordKind(attrs.has, lambda cls: attrs.inspect(cls).is_frozen, _attrs_fields),
    RecordKind(dataclasses.is_dataclass, lambda cls: bool(cls.__dataclass_params__.frozen), _dataclass_fields),
    RecordKind(lambda cls: issubclass(cls, tuple) and hasattr(cls, "_fields"), lambda _: True, _named_tuple_fields),
    RecordKind(lambda cls: issubclass(cls, msgspec.Struct), lambda cls: cls.__struct_config__.frozen, _struct_fields),
)


def kind_of(cls: type) -> RecordKind | None:
    """Return the kind of a record class, or None for any other class."""
    for kind in KINDS:
        if kind.includes(cls):
            return kind
    return None


def is_record(cls: type) -> bool:
    return kind_of(cls) is not None


def _fields(cls: type) -> list[DeclaredField]:
    kind = kind_of(cls)
    return [] if kind is None else list(kind.fields(cls))


def mutable_ids(value: Any) -> Iterator[int]:
    """Yield the identity of each list, set, dict and unfrozen record in a value."""
    cls, items = type(value), value.values() if isinstance(value, dict) else value
    if cls in SCALARS:
        return
    if isinstance(value, (list, set, dict)) or ((kind := kind_of(cls)) and not kind.is_frozen(cls)):
        yield id(value)
    if not isinstance(value, (list, tuple, dict)):
        items = [getattr(value, field.name) for field in _fields(cls)]
    for item in items:
        yield from mutable_ids(item)


def checked_fields(cls: Any) -> list[str]:
    """Return the fields that could change when the constructor recreates a record from its stored fields.

    There are none if the constructor was generated and only assigns its arguments. A field with ``init=False`` counts
    only if it may depend on an ``InitVar``, which is not stored.
    """
    stored = [field.name for field in _fields(cls)]
    if hasattr(cls, "__dataclass_fields__") and len(inspect.signature(cls).parameters) > len(stored):
        return [field.name for field in dataclasses.fields(cls) if field.init or field.compare]
    methods = [getattr(cls, name, None) for name in _CONSTRUCTOR_METHODS]
    is_written = any(inspect.isfunction(one) and not one.__code__.co_filename.startswith(_GENERATED) for one in methods)
    has_converter = attrs.has(cls) and any(field.converter for field in attrs.fields(cls))
    return stored if is_written or has_converter or any(hasattr(cls, name) for name in _CONSTRUCTOR_HOOKS) else []


def _constant(factory: Callable[[], Any]) -> Any:
    """Return the default value that a field's ``factory`` creates if it is always the same, and otherwise ``ABSENT``.

    A built-in container class qualifies, as does a lambda that uses no names, and a record class with such defaults.
    """
    if isinstance(factory, type) and is_record(factory):
        is_constant = all(field.default is not ABSENT for field in _fields(factory))
    elif isinstance(factory, types.FunctionType):
        code = factory.__code__
        is_constant = not (code.co_names or code.co_freevars or code.co_argcount)
    else:
        is_constant = (getattr(factory, "__origin__", factory)) in (list, dict, tuple, set, frozenset, *SCALARS)
    return factory() if is_constant else ABSENT
