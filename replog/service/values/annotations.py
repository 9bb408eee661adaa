"""Derives shapes from type annotations, and rejects the annotations that cannot be stored."""

import copy
import enum
import inspect
import sys
import types
import typing
import weakref
from annotationlib import Format, call_evaluate_function
from collections import ChainMap, abc
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from datetime import tzinfo
from typing import Annotated, Any, Final, NamedTuple, ReadOnly, TypeVar
from zoneinfo import ZoneInfo

# is_typeddict also recognises this package's own TypedDict, which users' rows may be.
from typing_extensions import is_typeddict

from . import constraints, pydantic_models, value_codecs
from .codec_rules import Mode, in_mode, is_field_default
from .field_changes import Stored, dropped_fields, type_of_filler, without_stored
from .lazy_annotations import annotating_class, unhide_types
from .pydantic_validation import Declaration, IterableAsList, RecordValidator
from .record_codecs import Field, Keyed, Record, records_in
from .record_kinds import (
    ABSENT,
    DeclaredField,
    checked_fields,
    declared_fields,
    has_constant_default,
    is_field_info,
    is_model,
    is_pydantic_dataclass,
    is_record,
    kind_of,
    mutable_ids,
)
from .secret_values import SECRET_MARK, SecretText, is_secret_name
from .time_zones import ZONE, Zone
from .value_codecs import ANY, NONE, SCALARS, Constraint, Mismatch, Shape
from .varying_values import has_varying_declaration, has_varying_default

_SUPPORTED: Final = (
    "None, bool, int, float, str, bytes, Decimal, UUID, datetime, date, time, timedelta, tzinfo (for a ZoneInfo), an "
    "Enum, a Literal, an attrs class, a dataclass, a msgspec struct, a pydantic model, a NamedTuple, a TypedDict, or "
    "a list, tuple, set, dict, frozendict or union of these"
)
_COLLECTIONS: Final[Mapping[Any, tuple[type, type | tuple[type, ...]]]] = {
    list: (list, list),
    set: (set, (set, frozenset)),
    frozenset: (frozenset, (set, frozenset)),
    abc.Set: (frozenset, abc.Set),
    abc.MutableSet: (set, abc.Set),
    abc.Sequence: (list, abc.Sequence),
    abc.MutableSequence: (list, abc.Sequence),
    abc.Collection: (list, abc.Collection),
    abc.Iterable: (list, abc.Iterable),
}
"""For each annotation, the class that decoding returns and the classes that encoding accepts."""
_QUALIFIERS: Final = (typing.Annotated, typing.Final, typing.Required, typing.NotRequired, ReadOnly)

known_classes: Final[weakref.WeakValueDictionary[str, type]] = weakref.WeakValueDictionary()
"""The latest record or enum class of each name that an annotation has used."""


class Unresolved(TypeError):
    """A type annotation uses a name that is undefined, or is defined only later in its module."""


@contextmanager
def _evaluating(where: str) -> Iterator[None]:
    """Raise ``Unresolved`` if an annotation, an alias or a lazy import in the block needs a name that is missing."""
    try:
        yield
    except NameError as error:
        missing = str(error).partition("\n")[0]
        raise Unresolved(f"{where}: {missing}; define or import it at run time, not under TYPE_CHECKING") from None
    except ImportError as error:  # a circular import can succeed once the service's module is complete
        raise Unresolved(f"{where}: {error}") from error


class Replacement(NamedTuple):
    """The type that a class or type variable had in an earlier version of the service, before a migration.

    Attributes:
        shape: Takes ``is_strict`` as ``Resolver`` does, and returns the codec of the earlier type.
        converting: Like ``shape``, but its codec takes a value of the newest type, such as a default, and converts it.
        annotation: Returns the earlier type as ``Resolver.for_pydantic`` does. It takes no argument.
    """

    shape: Callable[[bool], Shape]
    converting: Callable[[bool], Shape] | None = None
    annotation: Callable[[], Any] = lambda: Any


class Resolver:
    """Turns the type annotations of one service or part into codecs (``Shape`` objects) that validate values.

    Args:
        scope: The names that were visible where the class was defined, for annotations that are strings.
        variables: The type that each type variable stands for, with its resolver.
        is_strict: Whether the types are those of arguments. Their records reject unknown fields when they are decoded,
            and their shapes have constraints.
    """

    def __init__(
        self,
        scope: Mapping[str, Any],
        variables: Mapping[Any, tuple[Any, Resolver]] | None = None,
        *,
        is_strict: bool = False,
    ) -> None:
        self._scope = scope
        self._variables = variables or {}
        self._is_strict = is_strict
        self._records: dict[Any, Record] = {}
        """The codec of each record class and its type arguments. One that is being defined is still empty."""
        self._replacements: Mapping[Any, Replacement] = {}
        """The replacement for each class that a migration changes."""

    def strict(self) -> Resolver:
        resolver = Resolver(self._scope, self._variables, is_strict=True)
        resolver._replacements = self._replacements
        return resolver

    def replacing(self, replacements: Mapping[Any, Replacement]) -> Resolver:
        """Return a resolver that gives some classes and type variables other shapes."""
        variables = {name: (hint, outer.replacing(replacements)) for name, (hint, outer) in self._variables.items()}
        resolver = Resolver(self._scope, variables, is_strict=self._is_strict)
        resolver._replacements = replacements
        return resolver

    def _converting(self) -> Resolver | None:
        """Return a resolver that uses each ``Replacement.converting``, or None if no replacement has one."""
        found = {hint: Replacement(one.converting) for hint, one in self._replacements.items() if one.converting}
        return self.replacing(found) if found else None

    def binding(self, variables: Mapping[Any, Any], outer: Resolver | None = None) -> Resolver:
        """Return a resolver for a generic class, which replaces each type variable with its type in ``variables``.

        Those types are looked up by ``outer``, the resolver of the place where they were written, or else by this one.
        """
        resolver = Resolver(self._scope, {name: (hint, outer or self) for name, hint in variables.items()})
        resolver._is_strict = self._is_strict
        resolver._records = self._records
        resolver._replacements = self._replacements
        return resolver

    def names_seen_by(self, function: Any) -> Mapping[str, Any]:
        """Return the names that a method's body can refer to."""
        return ChainMap(self._scope, inspect.unwrap(function).__globals__)  # type: ignore[arg-type]

    def hints(self, owner: Any, where: str) -> dict[str, Any]:
        """Return the evaluated annotations of a class or function."""
        own = {name: value for name, value in vars(owner).items() if isinstance(value, type) or _is_alias(value)}
        own |= {parameter.__name__: parameter for parameter in getattr(owner, "__type_params__", ())}
        if isinstance(owner, type):
            unhide_types(owner)
            own[owner.__name__] = owner
        # The scope must not hide the globals of another module.
        is_foreign = owner.__module__ != self._scope.get("__name__") and "<locals>" not in owner.__qualname__
        with_scope = {**self._scope, **own}
        with _evaluating(where):
            if is_foreign:
                with suppress(NameError):
                    return typing.get_type_hints(owner, localns=own, include_extras=True)
            return typing.get_type_hints(owner, localns=with_scope, include_extras=True)

    def evaluate(self, hint: Any, where: str) -> Any:
        """Evaluate an annotation that is a string."""
        with _evaluating(where):
            return eval(getattr(hint, "__forward_arg__", hint), dict(self._scope))

    def type_arguments(self, hint: Any, where: str) -> tuple[Any, ...]:
        """Return the type arguments in the annotation of a table or part, which may be a string or a type alias."""
        if type(hint) is str:
            hint = self.evaluate(hint, where)
        while _is_alias(alias := typing.get_origin(hint) or hint):
            given = dict(zip(alias.__type_params__, typing.get_args(hint), strict=False))
            hint = call_evaluate_function(alias.evaluate_value, Format.FORWARDREF)
            if typing.get_origin(hint) and hint.__parameters__:
                hint = hint[tuple(given.get(one, _default_of(one)) for one in hint.__parameters__)]
        return typing.get_args(hint)

    def shape(self, hint: Any, where: str) -> Shape:
        """Return the codec for the values of the type annotation ``hint``. ``where`` names its field, for errors.

        Raises:
            TypeError: The annotation is not supported.
        """
        with _evaluating(where):  # Python evaluates an alias, and a type parameter's default, at their first use
            return self._shape(hint, where)

    def _shape(self, hint: Any, where: str) -> Shape:
        match hint:
            case None | typing.NoReturn | typing.Never:
                return NONE
            case typing.Any:
                return ANY
            case type() | TypeVar() if hint in self._replacements:
                return self._replacements[hint].shape(self._is_strict)
            case str() | typing.ForwardRef():
                return self._expanded(self.evaluate(hint, where), where)
            case TypeVar() if hint in self._variables:
                value, resolver = self._value_of(hint)
                return resolver.shape(value, where)
            case TypeVar():
                raise TypeError(
                    f"{where} has the unsupported type {hint.__name__}, a type variable without a value; name a type, "
                    "and pass every type argument. A record, an alias or a Part can be generic, but no service or "
                    "method"
                )
            case typing.NewType():
                return self.shape(hint.__supertype__, where)
        origin = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if origin is typing.Unpack or getattr(hint, "__unpacked__", False):
            raise TypeError(
                f"{where} has the unpacked type {inspect.formatannotation(hint)}, which is not supported; name "
                "each item or parameter, or nest the rest, as in tuple[int, tuple[str, ...]]"
            )
        if _is_alias(origin):
            return self._inside_alias(origin, arguments, where)._expanded(origin.__value__, where)
        if type(hint).__name__ == "PydanticRecursiveRef":
            models = (key[0] for key in self._records if is_model(key[0]))
            origin = pydantic_models.referenced_model(hint.type_ref, models)
        if origin in _QUALIFIERS and arguments:
            if any(isinstance(one, Stored) for one in arguments):
                raise TypeError(
                    f"{where} has replog.Stored in the wrong place; it must annotate a whole field of a record, as in "
                    '`owner: Annotated[int | None, replog.Stored("assignee")]`'
                )
            parsed = [one for one in arguments if isinstance(one, value_codecs.Parsed)]
            inner = parsed[0] if parsed else self.shape(arguments[0], where)
            return constraints.constrained(inner, arguments[1:]) if self._is_strict else inner
        match origin:
            case typing.Literal:
                return _literal(arguments, where)
            case typing.Union:
                return _union([self.shape(member, where) for member in arguments], where)
            case type() if shape := self._class_shape(origin, arguments, hint, where):
                return shape
        raise TypeError(f"{where} has the unsupported type {inspect.formatannotation(hint)}; use {_SUPPORTED}")

    def _value_of(self, variable: TypeVar) -> tuple[Any, Resolver]:
        """Return the type that a variable stands for, and a resolver for it that is at least as strict as this one."""
        value, resolver = self._variables[variable]
        return value, resolver.strict() if self._is_strict > resolver._is_strict else resolver

    def for_pydantic(self, hint: Any) -> Any:
        """Return a supported annotation in the form that pydantic validates.

        Names, aliases and type variables are replaced by their types, and each record class by its ``RecordValidator``.
        """
        match hint:
            case type() | TypeVar() if hint in self._replacements:
                return self._replacements[hint].annotation()
            case str() | typing.ForwardRef():
                return self.for_pydantic(self.evaluate(hint, ""))
            case TypeVar() if hint in self._variables:
                value, resolver = self._value_of(hint)
                return resolver.for_pydantic(value)
            case typing.NewType():
                return self.for_pydantic(hint.__supertype__)
        origin = typing.get_origin(hint) or hint
        arguments = typing.get_args(hint)
        if _is_alias(origin):
            return self._inside_alias(origin, arguments, "").for_pydantic(origin.__value__)
        if origin in _QUALIFIERS and arguments:
            inner = self.for_pydantic(arguments[0])
            return Annotated[(inner, *arguments[1:])] if origin is Annotated else inner
        if origin is typing.Literal:
            return typing.Literal[tuple(_literal_values(arguments))]
        if isinstance(origin, type) and (is_record(origin) or is_typeddict(origin)):
            return Annotated[origin, self._record(origin, arguments, "").validator]
        parts = tuple(one if one is ... else self.for_pydantic(one) for one in arguments)
        match origin:
            case abc.Iterable | abc.Collection:
                return Annotated[types.GenericAlias(list, parts or Any), IterableAsList()]
            case typing.Union:
                return typing.Union[parts]  # noqa: UP007
        return origin[parts] if parts else hint

    def _inside_alias(self, alias: Any, arguments: tuple[Any, ...], where: str) -> Resolver:
        """Return the resolver for the value of a type alias. A parameter without an argument has its default."""
        parameters = alias.__type_params__
        if len(arguments) > len(parameters):
            raise TypeError(f"{where} gives the type alias {alias.__name__} too many arguments")
        inner = self.binding(dict(zip(parameters, arguments, strict=False))) if arguments else self
        for parameter in parameters[len(arguments) :]:
            if parameter not in inner._variables:  # a default can refer to the parameters before it
                earlier, inner = inner._variables, inner.binding({parameter: _default_of(parameter)})
                inner._variables = {**earlier, **inner._variables}
        if alias.__module__ != self._scope.get("__name__"):  # its strings name the classes of its own module
            inner = copy.copy(inner)
            inner._scope = {**self._scope, **getattr(sys.modules.get(alias.__module__), "__dict__", {})}
        return inner

    def _expanded(self, hint: Any, where: str) -> Shape:
        """Return the codec for the type that a name or an alias stands for."""
        try:
            return self.shape(hint, where)
        except RecursionError:
            raise TypeError(f"{where} has a recursive type alias; use Any, or a class that contains itself") from None

    def _class_shape(self, cls: type, arguments: tuple[Any, ...], hint: Any, where: str) -> Shape | None:
        if cls in SCALARS:
            return SCALARS[cls]
        if cls is tzinfo:
            return ZONE
        if plain := pydantic_models.stored_scalar(cls):
            check = Constraint("validator", cls, constraints.pydantic_test(cls, ()))
            return plain.with_constraints([check]) if self._is_strict else plain
        if self._is_strict and (text := pydantic_models.secret_text(cls)):
            return SecretText(cls, text)
        if issubclass(cls, enum.Enum):
            known_classes[cls.__name__] = cls
            kind = value_codecs.Bits if issubclass(cls, enum.Flag) else value_codecs.Choice
            return kind(cls.__name__, cls)
        if cls is tuple and hint not in (tuple, typing.Tuple) and arguments[-1:] != (...,):  # noqa: UP006
            return value_codecs.Fixed([self.shape(argument, where) for argument in arguments])
        if cls is tuple or cls in _COLLECTIONS:
            made, accepted = _COLLECTIONS.get(cls, (tuple, tuple))
            item = self.shape(arguments[0] if arguments else Any, where)
            return value_codecs.Items(made, _hashable(item, where) if made in (set, frozenset) else item, accepted)
        if cls in (dict, frozendict, abc.Mapping, abc.MutableMapping):
            key, value = (self.shape(argument, where) for argument in arguments or (Any, Any))
            if any(record.dropped for record in records_in(key)):
                raise TypeError(f"{where} has a dict key with a dropped field, so two stored keys could become one")
            return value_codecs.Pairs(_hashable(key, where), value, frozendict if cls is frozendict else dict)
        return self._record(cls, arguments, where) if is_record(cls) or is_typeddict(cls) else None

    def _record(self, cls: type, arguments: tuple[Any, ...], where: str) -> Record:
        """Return the codec of a record class or ``TypedDict`` with these type arguments.

        A record can contain itself. So its codec is cached while it is still empty, and gets its fields afterwards.
        """
        if arguments and any(isinstance(one, typing.TypeVarTuple) for one in _parameters_of(cls)[:-1]):
            raise TypeError(f"{where} is {cls.__name__}, whose type parameter with * is not supported")
        unapplied = arguments  # the type arguments that ``cls`` does not carry itself
        if is_model(cls):  # for pydantic, ``Page[T]`` with the class's own variable is just ``Page``
            own = {one: one if one in self._variables else _default_of(one) for one in _parameters_of(cls)}
            unapplied = tuple(own.values()) if own.keys() & self._variables.keys() else ()
            arguments = pydantic_models.origin_of(cls)[1] or unapplied
        shapes = [self.shape(argument, where) for argument in arguments]
        if (key := (cls, *map(_identity, shapes))) in self._records:
            return self._records[key]

        record = self._records[key] = self._empty_record(cls, where)
        record.name += f"[{', '.join(shape.name for shape in shapes)}]" if shapes else ""
        record.arguments = shapes
        for_validator: list[tuple[DeclaredField, Resolver]] = []
        record.validator = self._validator(record, cls, unapplied, for_validator)
        try:
            if is_model(cls):  # pydantic has evaluated the annotations, and put the type arguments in
                hints = {}
                variables = dict.fromkeys(cls.__mro__, own)
            else:
                hints = self.hints(cls, where)
                variables = type_variables(cls, arguments)
            fields = []
            for declared in _keys(cls, hints) if isinstance(record, Keyed) else declared_fields(cls):
                place = f"{where}: the field {cls.__name__}.{declared.name}"
                hint, stored = _split_annotation(hints.get(declared.name, declared.hint), place)
                declared = declared._replace(hint=hint)
                inner = self.binding(variables.get(_declaring_class(cls, declared.name), {}))
                for_validator.append((declared, inner))
                field = inner._field(record, cls, declared, inner.shape(hint, place), place)
                fields.append(inner._with_stored(field, hint, stored, place))
            self._define(record, cls, hints, fields, where)
        except BaseException:
            self._records.clear()  # other records may refer to this incomplete one
            raise
        known_classes[cls.__name__] = cls
        return record

    def _field(self, record: Record, cls: type, declared: DeclaredField, shape: Shape, where: str) -> Field:
        """Return a field of ``record``, with its constraints and its default. ``shape`` is the codec of its type."""
        name, alias, hint, is_required, default = declared
        has_input_default = False
        if self._is_strict:
            if is_field_info(default):  # as in ``count: int = Field(5, gt=0)``
                shape = constraints.constrained(shape, [default])
                has_input_default = has_constant_default(default)
            if record.validator.takes_raw_input(name):
                shape = constraints.constrained(shape, [constraints.RAW_INPUT])
        if is_model(cls):
            pydantic_models.check_field(cls, shape, where)
            if self._is_strict:
                pydantic_models.check_argument_field(hint, where)
        packed, is_mutable = self._packed_default(hint, shape, default, where)
        if not isinstance(record, Keyed):  # a value from a factory such as ``uuid4`` must be stored
            is_required = packed is None
        field = Field(name, alias, shape, is_required, packed, is_mutable, has_input_default)
        may_vary = isinstance(default, int | float) or default  # ``today().weekday()`` is 0 on Mondays
        if packed is not None and may_vary and has_varying_default(cls, name):
            return field._replace(own_default=packed, is_always_stored=True)
        return field

    def _define(self, record: Record, cls: type, hints: Mapping[str, Any], fields: list[Field], where: str) -> None:
        """Complete an empty record with its fields, and with the values for its dropped fields."""
        if isinstance(record, Keyed):
            record.once_required = _once_required(cls, hints, fields)
        checked = checked_fields(cls)
        fillers = self._fillers(cls, where)
        has_declarations = fillers or any(field.own_default is not None for field in fields)
        if has_declarations and has_varying_declaration(cls):
            raise TypeError(f"{where}: a value in replog.Stored or replog.dropped of {cls.__name__} must be a constant")
        record.define(fields, is_strict=self._is_strict, checked=checked, fillers=fillers)

    def _packed_default(self, hint: Any, shape: Shape, default: Any, where: str) -> tuple[bytes | None, bool]:
        """Return a field's packed default, or None if it has none, and whether each record needs a decoded copy."""
        packed = _packed_field_default(shape, default)
        if packed is None and default is not ABSENT and (converting := self._converting()):
            packed = _packed_field_default(converting.shape(hint, where), default)
            return packed, packed is not None  # the constructor's default has the replaced type
        return packed, packed is not None and any(mutable_ids(default))

    def _with_stored(self, field: Field, hint: Any, stored: Stored, where: str) -> Field:
        """Return a field with the name and the default that a ``Stored`` gives it."""
        if stored.name:
            field = field._replace(name=stored.name, renamed_to=field.attribute)
            is_text = field.shape.present.name in ("str", "bytes", "UUID")
            if self._is_strict and is_text and is_secret_name(field.attribute) and not is_secret_name(field.name):
                marked = field.shape.with_constraints([SECRET_MARK])  # a call has only the old name
                field = field._replace(shape=marked)
        if stored.default is ABSENT:
            return field
        packed, _ = self._packed_default(hint, field.shape, stored.default, where)
        if packed is None:
            raise TypeError(f"{where} has the stored default {stored.default!r:.100}, which is no {field.shape.name}")
        if not (field.is_required or field.default):
            raise TypeError(f"{where} is not required, so it cannot have a stored default")
        field = field._replace(own_default=field.default or b"", default=packed)
        return field._replace(is_required=False, is_default_mutable=True, is_always_stored=False)

    def _fillers(self, cls: type, where: str) -> list[Field]:
        """Return the dropped fields of a class that have a value for older code."""
        fillers = []
        for name, value in dropped_fields(cls).items():
            if value is not ABSENT:
                shape = self.shape(
                    type_of_filler(value), f"{where}: the value for the dropped field {cls.__name__}.{name}"
                )
                fillers.append(Field(name, name, shape, True, value_codecs.pack(shape.unstructure(value))))
        return fillers

    def _validator(
        self, record: Record, cls: Any, arguments: tuple[Any, ...], fields: Sequence[tuple[DeclaredField, Resolver]]
    ) -> RecordValidator:
        """Return the validator of a record. It reads ``fields`` only at its first use, when the record is complete."""

        def hint() -> Any:
            return cls[tuple(map(self.for_pydantic, arguments))] if arguments else cls

        def declarations() -> dict[str, Declaration]:
            return {
                one.name: Declaration.of(inner.for_pydantic(one.hint), one.default, has_default=not one.is_required)
                for one, inner in fields
            }

        validator = RecordValidator(record, cls, hint, declarations if self._is_strict else None)
        if validator.is_self_validating:
            record.create = validator.create
        return validator

    def _empty_record(self, cls: Any, where: str) -> Record:
        if (kind := kind_of(cls)) is None:
            return Keyed(cls.__name__, dropped_fields(cls))
        if is_pydantic_dataclass(cls):
            return pydantic_models.DataclassRecord(cls, is_frozen=kind.is_frozen(cls))
        if not is_model(cls):
            codec: type[Record] = vars(cls).get("_replog_codec", Record)  # ``Page`` has its own
            return codec(cls, cls, is_frozen=kind.is_frozen(cls))
        pydantic_models.check_class(cls, where)
        with _evaluating(where):
            cls.model_rebuild(_types_namespace=dict(self._scope))  # does nothing unless a name was undefined
        return pydantic_models.ModelRecord(cls, is_frozen=kind.is_frozen(cls))


def _identity(shape: Shape) -> tuple[Any, ...]:
    """Return a cache key for a type argument. It tells ``Box[int]`` from ``Box[PositiveInt]``, which share a name."""
    limits = [(one.keyword, one.limit) for one in shape.constraints]
    inner = (*shape.alternatives, *(shape.arguments if isinstance(shape, Record) else shape.parts))
    return shape.name, repr(limits), *map(_identity, inner)


def _split_annotation(hint: Any, where: str) -> tuple[Any, Stored]:
    """Return the type of a field and its ``Stored``. A field without one gets an empty one, which changes nothing."""
    if hint is ABSENT:
        raise TypeError(f"{where} needs a type annotation")
    match without_stored(hint):
        case bare, []:
            return bare, Stored()
        case bare, [stored]:
            return bare, stored
    raise TypeError(f"{where} has two replog.Stored; pass the name and the default to one")


def _parameters_of(cls: type) -> tuple[Any, ...]:
    return getattr(cls, "__parameters__", ())


def type_variables(
    cls: type, arguments: tuple[Any, ...], inherited: Mapping[Any, Any] = {}
) -> dict[type, dict[Any, Any]]:
    """Return, for ``cls[arguments]`` and each of its base classes, the types that its type variables stand for.

    A base class without arguments, such as a mixin, has the variables of its subclass (``inherited``).
    """
    parameters = _parameters_of(cls)
    arguments = arguments or tuple(inherited.get(parameter, _default_of(parameter)) for parameter in parameters)
    own = {**inherited, **dict(zip(parameters, arguments, strict=False))}
    found = {cls: own}
    for base in vars(cls).get("__orig_bases__", cls.__bases__):
        origin = typing.get_origin(base) or base
        if isinstance(origin, type) and origin not in (typing.Generic, typing.Protocol):
            free = getattr(base, "__parameters__", ()) if base is not origin else ()
            passed = typing.get_args(base[tuple(own.get(one, one) for one in free)] if free else base)
            found = type_variables(origin, passed, own) | found
    return found


def _declaring_class(cls: type, field: str) -> type:
    """Return the class whose body annotates a field of ``cls``."""
    bases = [typing.get_origin(base) or base for base in vars(cls).get("__orig_bases__", ())]
    if is_typeddict(cls):  # it copies the annotations of its bases, which are not in its MRO
        hint = cls.__annotations__[field]
        inherited = (base for base in bases if is_typeddict(base) and base.__annotations__.get(field) == hint)
        return next((_declaring_class(base, field) for base in inherited), cls)
    return annotating_class(cls, field)


def _default_of(parameter: Any) -> Any:
    return parameter.__default__ if getattr(parameter, "has_default", bool)() else Any


def _is_alias(hint: Any) -> bool:
    return type(hint).__name__ == "TypeAliasType"


def _literal_values(arguments: Sequence[Any]) -> Iterator[Any]:
    """Yield the values of a ``Literal`` with these arguments. A type alias among them stands for its own values."""
    for argument in arguments:
        if _is_alias(argument):
            yield from _literal_values([argument.__value__])
        elif typing.get_origin(argument) in (typing.Literal, typing.Union):
            yield from _literal_values(typing.get_args(argument))
        else:
            yield None if argument is type(None) else argument


def _literal(written: tuple[Any, ...], where: str) -> Shape:
    name = f"Literal[{', '.join(sorted(map(_literal_text, written)))}]"  # a union stores this name
    shape = value_codecs.Choice(name, written)
    if any(map(_is_alias, written)):
        values = {(type(value), value): value for value in _literal_values(written)}
        shape = value_codecs.AliasedChoice(name, values.values(), written)
    if shape.is_ambiguous:
        raise TypeError(f"{where} is {shape.name}, but an enum member is stored by its name, which must be unique here")
    return shape


def _hashable(shape: Shape, where: str) -> Shape:
    """Return the codec of a dict key or set item. Raise ``TypeError`` if its decoded values cannot be hashed."""
    if {list, set, dict}.intersection(shape.classes):
        raise TypeError(f"{where} has a dict key or set item that is decoded as {shape.name}; use a tuple or frozenset")
    for part in () if isinstance(shape, Record) else shape.parts:
        _hashable(part, where)
    return shape


def _literal_text(value: object) -> str:
    return f"{type(value).__name__}.{value.name}" if isinstance(value, enum.Enum) else ascii(value)


def _union(members: list[Shape], where: str) -> Shape:
    flat: dict[str, Shape] = {}
    for member in members:  # a type variable or alias can itself be a union
        match member:
            case value_codecs.Nullable():
                members += [member.present, NONE]
            case value_codecs.Union():
                members += member.parts
            case _:
                namesake = flat.get(member.name, member)
                if namesake.classes != member.classes:
                    raise TypeError(f"{where} is a union of two classes named {member.name}; rename one")
                flat[member.name] = constraints.either(namesake, member)
    others = [member for member in flat.values() if member is not NONE]
    inner = others[0] if len(others) == 1 else value_codecs.Union(others)
    return value_codecs.Nullable(inner) if NONE.name in flat else inner


def _keys(cls: Any, hints: Mapping[str, Any]) -> Iterator[DeclaredField]:
    """Yield the keys of a ``TypedDict``."""
    marks: dict[Any, bool] = {typing.Required: True, typing.NotRequired: False}
    for name, hint in hints.items():  # __required_keys__ is wrong for annotations that are strings
        is_required = marks.get(typing.get_origin(hint), name in cls.__required_keys__)
        yield DeclaredField(name, name, hint, is_required and not _is_not_required(hint), ABSENT)


def _is_not_required(hint: Any) -> bool:
    origin = typing.get_origin(hint)
    if origin is typing.NotRequired:
        return True
    return origin in _QUALIFIERS and _is_not_required(typing.get_args(hint)[0])


def _once_required(cls: Any, hints: Mapping[str, Any], fields: Sequence[Field]) -> frozenset[str]:
    """Return the keys whose ``NotRequired`` cluster version 10 overlooks: it is inside ``Annotated`` in a string."""
    optional = (
        field.name
        for field in fields
        if not (field.must_be_given or field.renamed_to) and field.name in cls.__required_keys__
    )
    return frozenset(name for name in optional if typing.get_origin(hints[name]) is typing.Annotated)


def _packed_field_default(shape: Shape, default: Any) -> bytes | None:
    """Do what ``packed_default`` does, but return None for a value that only cluster version 12 can encode."""
    token = is_field_default.set(True)
    try:
        return packed_default(shape, default)
    finally:
        is_field_default.reset(token)


def packed_default(shape: Shape, default: Any) -> bytes | None:
    """Return a field's default value as MessagePack, or None if it does not have the field's type ``shape``."""
    if isinstance(default, ZoneInfo) and any(isinstance(part, Zone) for part in shape.walk()):
        return None  # its rules come from each host's own files, so the value is always stored
    try:
        return value_codecs.pack(in_mode(Mode.RELEASED, shape.unstructure, default))
    except Mismatch:
        return None
