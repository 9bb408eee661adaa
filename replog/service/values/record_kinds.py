"""The kinds of records: attrs classes, dataclasses, named tuples, msgspec structs and pydantic models.

A record is stored by field name, whatever its kind. To support another kind, add a ``RecordKind`` to ``KINDS``.
"""

import dataclasses
import inspect
import types
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import cache
from typing import Annotated, Any, Final, NamedTuple

import attrs
import msgspec

from replog.service.context import raise_if_interrupted

from .lazy_annotations import signature_of
from .source_code import is_plain_name
from .value_codecs import SCALARS

ABSENT: Final[Any] = sentinel("ABSENT")
_DICTS: Final = (dict, frozendict)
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
    """

    includes: Callable[[Any], bool]
    is_frozen: Callable[[Any], bool]
    fields: Callable[[Any], Iterator[DeclaredField]]


def _field(name: str, default: Any, factory: Any, missing: Any) -> DeclaredField:
    """Describe a field. ``missing`` is what its library has in place of a default or a factory that is not given."""
    if factory is not missing:
        constant = constant_of(factory)
    elif default is not missing:
        constant = default
    else:
        constant = ABSENT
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
    names = cls.__struct_fields__
    defaults = cls.__struct_defaults__
    for name, default in zip(names, (msgspec.NODEFAULT,) * (len(names) - len(defaults)) + defaults, strict=True):
        yield _field(name, default, getattr(default, "factory", msgspec.NODEFAULT), msgspec.NODEFAULT)


def is_model(cls: type) -> bool:
    """Return whether a class is a model of pydantic v2, without importing pydantic."""
    return "__pydantic_generic_metadata__" in vars(cls) and hasattr(cls, "model_construct")


def is_pydantic_dataclass(cls: Any) -> bool:
    """Return whether a class is a dataclass with pydantic's validating constructor."""
    is_known = hasattr(cls, "__dataclass_fields__") and hasattr(cls, "__pydantic_config__")
    return is_known and str(getattr(cls.__init__, "__module__", "")).startswith("pydantic.")


def is_field_info(value: object) -> bool:
    """Return whether a value is the result of ``pydantic.Field(...)``."""
    return any((cls.__module__, cls.__name__) == ("pydantic.fields", "FieldInfo") for cls in type(value).__mro__)


def has_constant_default(info: Any) -> bool:
    """Return whether a ``pydantic.Field(...)`` has a default that is the same in every call."""
    return not info.is_required() and (info.default_factory is None or constant_of(info.default_factory) is not ABSENT)


def model_aliases(cls: Any) -> dict[str, str] | None:
    """Return the keyword that pydantic takes for each field, or None if some field has none of its own."""
    aliases = {}
    config = cls.model_config if is_model(cls) else cls.__pydantic_config__
    for name, info in cls.__pydantic_fields__.items():
        alias = info.validation_alias if config.get("validate_by_alias", True) else None
        choices = getattr(alias, "choices", [alias or name])
        aliases[name] = next((one for one in choices if isinstance(one, str)), "")
    if not all(aliases.values()):
        return None
    are_distinct = len(set(aliases.values())) == len(aliases)
    return aliases if are_distinct else None


def model_fields(cls: Any) -> Iterator[DeclaredField]:
    aliases = model_aliases(cls) or {}
    for name, info in cls.model_fields.items():
        field = _field(name, ABSENT if info.is_required() else info.default, info.default_factory or ABSENT, ABSENT)
        hint = Annotated[(info.annotation, *info.metadata)] if info.metadata else info.annotation
        yield field._replace(alias=aliases.get(name, name), hint=hint)


KINDS: Final = (
    RecordKind(attrs.has, lambda cls: attrs.inspect(cls).is_frozen, _attrs_fields),
    RecordKind(dataclasses.is_dataclass, lambda cls: bool(cls.__dataclass_params__.frozen), _dataclass_fields),
    RecordKind(lambda cls: issubclass(cls, tuple) and hasattr(cls, "_fields"), lambda _: True, _named_tuple_fields),
    RecordKind(lambda cls: issubclass(cls, msgspec.Struct), lambda cls: cls.__struct_config__.frozen, _struct_fields),
    RecordKind(is_model, lambda cls: bool(cls.model_config.get("frozen")), model_fields),
)


def kind_of(cls: type) -> RecordKind | None:
    """Return the kind of a record class, or None for any other class."""
    for kind in KINDS:
        if kind.includes(cls):
            return kind
    return None


def is_record(cls: type) -> bool:
    return kind_of(cls) is not None


def declared_fields(cls: type) -> list[DeclaredField]:
    kind = kind_of(cls)
    return [] if kind is None else list(kind.fields(cls))


def mutable_ids(value: Any) -> Iterator[int]:
    """Yield the identity of each list, set, dict and unfrozen record in a value."""
    cls = type(value)
    items = value.values() if isinstance(value, _DICTS) else value
    if cls in SCALARS:
        return
    if isinstance(value, (list, set, dict)) or ((kind := kind_of(cls)) and not kind.is_frozen(cls)):
        yield id(value)
    if not isinstance(value, (list, tuple, *_DICTS)):
        items = [getattr(value, field.name) for field in declared_fields(cls)]
    for item in items:
        yield from mutable_ids(item)


def nested_values(value: Any) -> list[Any]:
    """Return a value and the values inside its containers and records, once each. A container precedes its items."""
    found = [value]
    seen = {id(value)}
    for one in found:
        match one:
            case _ if type(one) in SCALARS:
                continue
            case dict() | frozendict():
                items = [*one, *one.values()]
            case list() | tuple() | set() | frozenset():
                items = list(one)
            case _:
                items = [getattr(one, field.name, None) for field in declared_fields(type(one))]
        for item in items:
            if id(item) not in seen:
                seen.add(id(item))
                found.append(item)
    return found


def checked_fields(cls: Any) -> list[str]:
    """Return the fields that could change when the constructor recreates a record from its stored fields.

    There are none if the constructor was generated and only assigns its arguments. A field with ``init=False`` counts
    only if it may depend on an ``InitVar``, which is not stored.
    """
    if is_model(cls):  # decoding does not call its constructor
        return []
    stored = [field.name for field in declared_fields(cls)]
    if hasattr(cls, "__dataclass_fields__") and len(signature_of(cls).parameters) > len(stored):
        return [field.name for field in dataclasses.fields(cls) if field.init or field.compare]
    is_written = has_written_constructor(cls)
    has_converter = attrs.has(cls) and any(field.converter for field in attrs.fields(cls))
    return stored if is_written or has_converter or any(hasattr(cls, name) for name in _CONSTRUCTOR_HOOKS) else []


def has_written_constructor(cls: type) -> bool:
    methods = [getattr(cls, name, None) for name in _CONSTRUCTOR_METHODS]
    return any(inspect.isfunction(one) and not one.__code__.co_filename.startswith(_GENERATED) for one in methods)


def has_foreign_constructor(cls: Any) -> bool:
    """Return whether an attrs class or dataclass has an ``__init__`` that was not generated from its present fields.

    This is stricter than ``has_written_constructor``, whose answer decides what commands refuse and so cannot change.
    It also finds a constructor that is inherited past ``init=False``, or written in code that ``exec`` has run.
    """
    if not (hasattr(cls, "__attrs_attrs__") or hasattr(cls, "__dataclass_fields__")):
        return False
    owner = vars(next(base for base in cls.__mro__ if "__init__" in vars(base)))
    if not inspect.isfunction(constructor := owner["__init__"]):
        return True
    if attrs.has(cls):
        fields = "__attrs_attrs__"
        is_generated = constructor.__code__.co_filename.startswith("<attrs generated")
    else:
        fields = "__dataclass_fields__"
        is_generated = constructor.__code__.co_qualname.startswith("__create_fn__.")
    return not is_generated or owner.get(fields) is not getattr(cls, fields)


def fields_with_record_factory(cls: type) -> set[str]:
    """Return the fields whose default is a new record for each instance. It may have state outside its fields."""
    if is_model(cls):  # decoding does not call its factories
        return set()
    twice = zip(declared_fields(cls), declared_fields(cls), strict=True)
    return {one.name for one, again in twice if one.default is not again.default and is_record(type(one.default))}


def only_assigns(cls: Any, *, is_frozen: bool) -> bool:
    """Return whether the constructor of an attrs class or dataclass does nothing but store its arguments."""
    if attrs.has(cls):
        is_hash_cached = attrs.inspect(cls).hashability is attrs.ClassProps.Hashability.HASHABLE_CACHED
        has_hook = hasattr(cls, "__attrs_pre_init__") or any(field.validator for field in attrs.fields(cls))
        is_plain = all(field.init for field in attrs.fields(cls)) and not (is_hash_cached or has_hook)
    else:
        is_plain = dataclasses.is_dataclass(cls) and all(field.init for field in dataclasses.fields(cls))
    if not is_plain or checked_fields(cls) or cls.__new__ is not object.__new__:
        return False
    if has_foreign_constructor(cls) or fields_with_record_factory(cls):
        return False
    members = [inspect.getattr_static(cls, field.name, None) for field in declared_fields(cls)]
    has_setter = any(hasattr(type(one), "__set__") and type(one) is not types.MemberDescriptorType for one in members)
    return not has_setter and (is_frozen or cls.__setattr__ is object.__setattr__)


def slot_setter(cls: type, name: str) -> Callable[[Any, Any], None] | None:
    """Return the function that assigns a slot of an instance, or None if the attribute is in its ``__dict__``."""
    member = inspect.getattr_static(cls, name, None)
    return member.__set__ if type(member) is types.MemberDescriptorType else None


def blank_class(cls: type, names: Collection[str]) -> type | None:
    """Return a plain class whose instances can take the attributes ``names``, and then become instances of ``cls``.

    Python assigns the attributes of such an object faster than those of a frozen one. There is no such class if the
    memory layouts would differ, as they do if ``cls`` inherits slots.
    """
    if hasattr(cls, "__del__") or not all(is_plain_name(name) and not name.startswith("__") for name in names):
        return None
    members = {"__slots__": cls.__slots__} if hasattr(cls, "__slots__") else {}
    try:
        blank = type(cls.__name__, (), members)
        probe = blank()
        for name in names:
            setattr(probe, name, None)
        probe.__class__ = cls
    except TypeError, AttributeError:
        return None
    return blank


def restored(cls: Any, arguments: Mapping[str, Any]) -> Any:
    """Return a record with the given constructor arguments as its fields, although the constructor refuses them.

    A field with ``init=False`` has a value only if the constructor sets it before it raises.
    """
    values = {field.name: arguments.get(field.alias, field.default) for field in declared_fields(cls)}
    if issubclass(cls, tuple):
        return tuple.__new__(cls, values.values())
    if issubclass(cls, msgspec.Struct):
        record = _without_hook(cls)(**values)
        msgspec.structs.force_setattr(record, "__class__", cls)
        return record
    record = object.__new__(cls)
    try:
        record.__init__(**arguments)
    except Exception as error:
        raise_if_interrupted(error)
    for name, value in values.items():
        object.__setattr__(record, name, value)
    return record


@cache
def _without_hook(cls: Any) -> Any:
    """Return a subclass of a struct whose ``__post_init__`` does nothing. Only its constructor can create a struct."""
    return type(cls)(cls.__name__, (cls,), {"__post_init__": lambda _self: None})


def constant_of(factory: Callable[[], Any]) -> Any:
    """Return the default value that a field's ``factory`` creates if it is always the same, and otherwise ``ABSENT``.

    A built-in container class qualifies, as does a lambda that uses no names, and a record class with such defaults.
    """
    match factory:
        case type() if is_record(factory):
            is_constant = all(field.default is not ABSENT for field in declared_fields(factory))
        case types.FunctionType(__code__=code):
            is_constant = not (code.co_names or code.co_freevars or code.co_argcount)
        case _:
            is_constant = getattr(factory, "__origin__", factory) in (list, dict, tuple, set, frozenset, *SCALARS)
    return factory() if is_constant else ABSENT
