"""Lets pydantic validate the arguments of a call, before the call enters the log.

If any annotation or default of a method uses pydantic, a ``Validator`` gives pydantic all the arguments. replog does
not interpret pydantic's annotations. Any exception refuses the call, and the request holds the values that pydantic
returns. Nothing here runs inside ``apply``.

pydantic trusts every instance of a record class, and does not know attrs classes or msgspec structs. So each record
class in an annotation is replaced by a ``RecordValidator``, which distinguishes three inputs:

- An instance of a model or pydantic dataclass was validated when it was built, and is sent unchanged. A copy of it is
  checked, because ``model_construct``, ``model_copy`` and assignment make instances that no validator has seen.
- An instance of another record class has never been validated. Its fields are validated, and it is built again.
- Anything else, such as a dict, is raw input, which pydantic validates once.
"""

import dataclasses
import sys
import traceback
from collections.abc import Callable, Hashable, Iterable, Mapping, Sequence
from functools import cached_property, partial
from importlib import import_module
from typing import Annotated, Any, Final, NamedTuple, NotRequired, Required, TypedDict, get_args

from replog.service.context import raise_if_interrupted

from . import constraints
from .codec_rules import Mode, in_mode, mode
from .ordered_sets import OrderedSet
from .pydantic_models import origin_of
from .pydantic_schemas import SKIPPABLE, Validate, recording_skips, validator_of_copies
from .record_codecs import Keyed, Record, records_in
from .record_kinds import ABSENT, is_field_info, is_model, is_pydantic_dataclass, model_aliases, nested_values
from .value_codecs import ANY, Choice, Fixed, Invalid, Items, Mismatch, Nullable, Pairs, Shape, Union

_CONFIG: Final = {
    "arbitrary_types_allowed": True,  # for ``tzinfo``
    "extra": "forbid",
    "validate_by_alias": False,
    "validate_by_name": True,
}
_LIBRARIES: Final = ("replog.", "pydantic.", "functools")
"""The modules in a traceback that come before the validator which has raised."""
_RAW_MODES: Final = ("before", "wrap", "plain")
"""The modes of the validators that get their input before pydantic has checked its type."""
_NOT_BUILDING: Final = ("InstanceOf", "SkipValidation")
"""The items of ``Annotated`` that keep pydantic from building a record from a dict."""


class Raw(NamedTuple):
    """JSON data inside plain data. It does not fit its annotation, but a ``BeforeValidator`` may parse it."""

    data: Any


class Declaration(NamedTuple):
    """A parameter, or a field of a record.

    Attributes:
        hint: Its annotation, as ``Resolver.for_pydantic`` returns it.
        default: Its default if that is a constant, otherwise ``ABSENT``. A ``pydantic.Field`` is part of ``hint``.
        has_default: Whether it has a default or a default factory, apart from any in a ``pydantic.Field``.
    """

    hint: Any
    default: Any
    has_default: bool

    @classmethod
    def of(cls, hint: Any, default: Any, *, has_default: bool) -> Declaration:
        return (
            cls(Annotated[hint, default], ABSENT, False) if is_field_info(default) else cls(hint, default, has_default)
        )

    @property
    def is_required(self) -> bool:
        infos = filter(is_field_info, getattr(self.hint, "__metadata__", ()))
        return not self.has_default and all(info.is_required() for info in infos)


class InvalidArgument(TypeError, ValueError):
    """pydantic has one error for a wrong type and a violated constraint, and callers catch either of these."""


class _Refused(Invalid):
    """pydantic has refused a value, or a validator has raised an exception."""

    def of(self, subject: str) -> ValueError:
        return InvalidArgument(*super().of(subject).args)


class _Nested(ValueError):
    """Carries a ``Mismatch`` through pydantic, which tries the next member of a union only after a ``ValueError``."""


def uses_pydantic(hints: Iterable[Any]) -> bool:
    """Return whether any of these annotations, or any record inside them, has something that pydantic defines."""
    pending = list(hints)
    seen = set()
    while pending:
        if not isinstance(hint := pending.pop(), RecordValidator):
            if constraints.is_for_pydantic(hint) and not isinstance(hint, IterableAsList):
                return True
            pending += get_args(hint)
        elif hint not in seen:
            if hint.is_native or constraints.is_for_pydantic(hint.cls):
                return True
            seen.add(hint)
            pending += [one.hint for one in hint.declarations.values()]
    return False


class Validator:
    """Validates named values together: a call's arguments, or the fields of a record that pydantic does not define.

    Attributes:
        required: The names that must be given.
    """

    def __init__(
        self, declarations: Mapping[str, Declaration], shapes: Mapping[str, Shape], record: Record | None = None
    ) -> None:
        self._declarations = declarations
        self._shapes = shapes
        self._place = record or shapes
        self.required = {name for name, one in declarations.items() if one.is_required}

    @cached_property
    def adapter(self) -> Any:
        """pydantic's ``TypeAdapter`` for a dict of the values."""
        pydantic = import_module("pydantic")
        hints = {}
        for name, one in self._declarations.items():
            hint = one.hint if one.default is ABSENT else Annotated[one.hint, pydantic.Field(default=one.default)]
            if any(is_field_info(item) and item.validation_alias for item in getattr(hint, "__metadata__", ())):
                hint = Annotated[hint, pydantic.Field(validation_alias=name)]
            hints[name] = (Required if name in self.required else NotRequired)[hint]
        values: Any = TypedDict("Values", hints)  # type: ignore[misc]
        values.__pydantic_config__ = dict(_CONFIG)  # type: ignore[attr-defined]
        return pydantic.TypeAdapter(values)

    def validate(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Return the validated values, with the defaults that come from a ``pydantic.Field``."""
        values = _ask(self.adapter.validate_python, dict(given), self._place)
        return {name: value for name, value in values.items() if name in given or not self._is_default(name, value)}

    def _is_default(self, name: str, value: Any) -> bool:
        default = self._declarations[name].default
        return value is default or (not isinstance(default, Hashable) and value == default)  # pydantic copies it

    def encode(self, given: Mapping[str, Any]) -> dict[str, Any]:
        """Validate the arguments of a Python caller, and return them as plain data.

        Raises:
            Mismatch: The arguments are refused. Its ``path`` starts with the parameter's name, as in ``.order.lines``.
        """
        return self._encoded(refusing_on_error(self.validate, given))

    def encode_input(self, plain: Mapping[str, Any]) -> dict[str, Any]:
        """Do what ``encode`` does, for arguments that were read from JSON as plain data."""

        def validate(plain: Mapping[str, Any]) -> dict[str, Any]:
            return self.validate(_inputs(self._shapes, plain, needs_instance=False))

        return self._encoded(in_mode(Mode.INPUT, lambda plain: refusing_on_error(validate, plain), plain))

    def _encoded(self, values: Mapping[str, Any]) -> dict[str, Any]:
        plain = {}
        for name in sorted(values):
            try:
                plain[name] = self._shapes[name].unstructure(values[name])
                if name in self._constrained:
                    constraints.check_after_pydantic(self._shapes[name], plain[name])
            except Mismatch as error:
                raise error.within(f".{name}") from None
        return plain

    @cached_property
    def _constrained(self) -> set[str]:
        return constraints.names_to_check(self._shapes)


class RecordValidator:
    """Validates the values of one record class. In an annotation, it is an item of ``Annotated`` that pydantic calls.

    Args:
        hint: Returns the class with its type arguments, for pydantic.
        declarations: Returns the fields. It is None for the record of a row or a result, which has no constraints.

    Attributes:
        is_self_validating: Whether the class is a model or a pydantic dataclass, whose constructor validates.
    """

    def __init__(
        self,
        record: Record,
        cls: Any,
        hint: Callable[[], Any],
        declarations: Callable[[], Mapping[str, Declaration]] | None,
    ) -> None:
        self._record = record
        self.cls = cls
        self._hint = hint
        self._declarations = declarations
        self.is_self_validating = is_model(cls) or is_pydantic_dataclass(cls)

    @cached_property
    def declarations(self) -> Mapping[str, Declaration]:
        return {} if self._declarations is None else self._declarations()

    @cached_property
    def is_native(self) -> bool:
        """Whether pydantic must see the whole class, because it has pydantic's configuration or validator methods."""
        is_known = dataclasses.is_dataclass(self.cls) or isinstance(self._record, Keyed)
        return self.is_self_validating or (is_known and bool(self._config or self._decorators))

    @cached_property
    def uses_pydantic(self) -> bool:
        is_argument = self._declarations is not None and "pydantic" in sys.modules
        return self.is_self_validating or (is_argument and uses_pydantic([self]))

    @cached_property
    def _config(self) -> Mapping[str, Any]:
        return getattr(self.cls, "model_config" if is_model(self.cls) else "__pydantic_config__", {})

    @cached_property
    def _decorators(self) -> list[Any]:
        """The settings of the class's ``@field_validator`` and ``@model_validator`` methods."""
        if found := getattr(self.cls, "__pydantic_decorators__", None):
            return [one.info for one in (*found.field_validators.values(), *found.model_validators.values())]
        members = (*vars(owner).values() for owner in self.cls.__mro__)
        return [one.decorator_info for one in members if type(one).__name__ == "PydanticDescriptorProxy"]

    def takes_raw_input(self, field: str = "") -> bool:
        """Return whether a validator method gets the raw input of a field, or without one, of the whole record."""
        raw = (one for one in self._decorators if getattr(one, "mode", "") in _RAW_MODES)
        return any(not hasattr(one, "fields") or (field and {field, "*"} & set(one.fields)) for one in raw)

    @cached_property
    def aliases(self) -> Mapping[str, str] | None:
        """The key that pydantic expects for each field, if it has another than its name. None if only names work."""
        return model_aliases(self.cls) if self.is_self_validating else {}

    @cached_property
    def _by_field(self) -> Validator:
        return Validator(self.declarations, self._record.attribute_shapes, self._record)

    @cached_property
    def _adapter(self) -> Any:
        return import_module("pydantic").TypeAdapter(self._hint()) if self.is_native else self._by_field.adapter

    # --- pydantic's side ---

    def __get_pydantic_core_schema__(self, _source: Any, handler: Any) -> Any:
        core_schema = import_module("pydantic_core").core_schema
        try:
            schema = handler.generate_schema(self._hint())  # a discriminated union looks for its tag there
        except Exception:
            if self.is_native:
                raise
            schema = core_schema.any_schema()
        return core_schema.no_info_wrap_validator_function(self._validate_for_pydantic, schema)

    def _validate_for_pydantic(self, value: Any, handler: Callable[[Any], Any]) -> Any:
        try:
            if self.is_native or not constraints.is_for_pydantic(self.cls):
                return self._validate(value, handler)
            is_record = isinstance(value, (self.cls, dict))  # the class's own schema may accept other input too
            return handler(self._validate(value, handler) if is_record else value)
        except Mismatch as error:
            raise _Nested(error) from None

    def _validate(self, value: Any, handler: Callable[[Any], Any]) -> Any:
        record = self._record
        is_input = mode.get() is Mode.INPUT
        cls = origin_of(self.cls)[0] if is_model(self.cls) else record.classes[0]
        if cls is not dict and isinstance(value, cls):
            if is_input and not isinstance(value, tuple):  # ``_input`` has built and validated it
                return value
            if not self.is_self_validating:
                return self._rebuilt(value)
            constraints.check(record, record.unstructure(value))
            return value
        if self.is_native:
            if is_input:
                return _ask(self._validate_natively, value, record)
            self._check_nested(value)
            return handler(value)
        if issubclass(cls, tuple) and isinstance(value, (tuple, list)) and len(value) <= len(self._record.shapes):
            value = dict(zip(self._record.attribute_shapes, value, strict=False))
        if not isinstance(value, Mapping):
            raise Mismatch(record.name, value, record.classes)
        return self.build(value)

    def _rebuilt(self, value: Any) -> Any:
        """Validate the fields of an instance whose constructor does not validate, and return the resulting record."""
        if type(value) is not self.cls:
            raise Mismatch(self._record.name, value, self._record.classes)
        if not (self.uses_pydantic or isinstance(value, tuple)):
            return value
        self._record.check_recreatable(value)
        fields = {name: getattr(value, name) for name in self._record.attribute_shapes}
        # pydantic does not validate a default. The constructor has taken a ``pydantic.Field`` for the default itself.
        given = {
            name: one
            for name, one in fields.items()
            if not (is_field_info(one) or one is self.declarations[name].default)
        }
        if not self.is_native:
            return self.build(given)
        self._check_nested(given)
        try:
            return self.build(given)
        except Exception as error:  # a ``TypeAdapter`` may have built the instance with a context
            raise_if_interrupted(error)
            with recording_skips() as skips:
                rebuilt = _ask(self._validate_copy, self.as_input(given), self._record)
            if skips != {"context"}:
                raise
            return rebuilt

    def _check_nested(self, raw: Any) -> None:
        """Check the instances inside raw input that pydantic validates by itself, because it would trust them."""
        records = {one.classes[0]: one for one in records_in(self._record)}
        for value in nested_values(raw):
            if not isinstance(value, (dict, tuple)) and (record := records.get(type(value))):
                constraints.check(record, record.unstructure(value))

    # --- building and checking a record ---

    def build(self, fields: Mapping[str, Any]) -> Any:
        """Return the record that results from validating ``fields``, which are given by name."""
        if self.is_native:
            return _ask(self._validate_natively, self.as_input(fields), self._record)
        values = self._by_field.validate(fields)
        record = self._record
        if isinstance(record, Keyed):
            return values
        return record.construct(
            **{one.alias: values[one.attribute] for one in record.fields if one.attribute in values}
        )

    def create(self, /, **arguments: Any) -> Any:
        """Call the constructor of a model or pydantic dataclass. The keywords are the ``Field.alias`` of its record."""
        names = {field.alias: field.attribute for field in self._record.fields}
        return refusing_on_error(self.build, {names[alias]: value for alias, value in arguments.items()})

    def as_input(self, fields: Mapping[str, Any]) -> Any:
        """Convert fields that are given by name to the input that pydantic expects for the class."""
        if getattr(self.cls, "__pydantic_root_model__", False):
            return fields.get("root", import_module("pydantic_core").PydanticUndefined)
        return {(self.aliases or {}).get(name, name): value for name, value in fields.items()}

    @property
    def refuses_nested_dicts(self) -> bool:
        """Whether the class needs instances for the records inside it, and must itself be passed as one."""
        return bool(self._config.get("strict")) or self.aliases is None

    @cached_property
    def _validate_natively(self) -> Validate:
        """pydantic's validator of the whole class. It takes field names as keys, at any depth."""
        by_alias = False if self.aliases is None else None
        validate = partial(self._adapter.validator.validate_python, by_name=True, by_alias=by_alias)
        if self._config.get("strict") and hasattr(self.cls, "__dataclass_fields__"):
            return lambda value: validate(value, self_instance=object.__new__(self.cls))  # as its constructor does
        return validate

    @cached_property
    def _validate_copy(self) -> Validate:
        return validator_of_copies(self._adapter, takes_aliases=self.aliases is not None)

    def check(self, plain: Mapping[str, Any]) -> None:
        """Raise ``Invalid`` unless pydantic accepts the fields of an encoded instance. It gets decoded copies."""

        def validate(may_skip: bool) -> None:
            fields = {}
            for field in self._record.fields:
                if field.name in plain:
                    fields[field.attribute] = field.shape.structure(plain[field.name])
                elif field.own_default is not None:  # pydantic would fill in another value, or miss the field
                    fields[field.attribute] = field.shape.structure(field.plain_default)
            if may_skip:
                _ask(self._validate_copy, self.as_input(fields), self._record)
            elif self.is_native:
                _ask(self._validate_natively, self.as_input(fields), self._record)
            else:
                _ask(self._adapter.validate_python, fields, self._record)

        try:
            refusing_on_error(validate, False)
        except _Refused as error:
            with recording_skips() as skips:
                refusing_on_error(validate, True)
            if "context" in skips:
                if mode.get() is Mode.INPUT:  # no program has validated it with a context
                    raise
            elif not isinstance(error.__cause__, SKIPPABLE):  # as from its own ``__init__``
                raise


# --- errors ---


def refusing_on_error(validate: Callable[[Any], Any], value: Any) -> Any:
    """Return ``validate(value)``. Any exception becomes a ``Mismatch``, also one that pydantic does not catch."""
    try:
        return validate(value)
    except Mismatch:
        raise
    except Exception as error:
        raise_if_interrupted(error)
        frames = (frame for frame, _ in traceback.walk_tb(error.__traceback__))
        own = (one for one in frames if not one.f_globals.get("__name__", "").startswith(_LIBRARIES))
        raiser = next((f"the validator {one.f_code.co_name}" for one in own), "pydantic")
        raise _Refused(f"is invalid: {raiser} raised {type(error).__name__}: {error!s:.300}") from error


def _ask(validate: Callable[[Any], Any], value: Any, place: Shape | Mapping[str, Shape]) -> Any:
    """Call one of pydantic's validators, and convert its ``ValidationError``. ``place`` is the type of ``value``."""
    try:
        return validate(value)
    except import_module("pydantic").ValidationError as error:
        found = [_mismatch(problem, place) for problem in error.errors(include_url=False)]
    # In a union, the member of the value's own class explains the refusal, and the others report a wrong class.
    raise next((one for one in found if isinstance(one, Invalid)), found[0])


def _mismatch(problem: Mapping[str, Any], place: Shape | Mapping[str, Shape]) -> Mismatch:
    cause = problem.get("ctx", {}).get("error")
    error = cause.args[0] if isinstance(cause, _Nested) else _Refused(f"is invalid: {problem['msg']:.300}")
    return error.within(_path(place, problem["loc"]))


def _path(place: Shape | Mapping[str, Shape], steps: Sequence[Any]) -> str:
    """Convert the location of pydantic's error to a path with field names, up to the first union."""
    match place if steps else None:
        case Nullable(parts=[inner]):
            return _path(inner, steps)
        case Record() as record:
            names = {alias: name for name, alias in (record.validator.aliases or {}).items()}
            name = names.get(steps[0], steps[0])
            if mode.get() is not Mode.INPUT:
                return _path(record.attribute_shapes, [name, *steps[1:]])
            stored_name = next((field.name for field in record.fields if field.attribute == name), name)
            return _path(record.shapes, [stored_name, *steps[1:]])
        case Mapping() if isinstance(place, Mapping):
            field = steps[0]
            rest = _path(place[field], steps[1:]) if field in place else ""
            return f".{field!s:.60}{rest}"
        case Items(parts=parts) | Pairs(parts=parts):
            is_in_key = steps[1:2] == ("[key]",)
            rest = "" if is_in_key else _path(parts[-1], steps[1:])
            return f"[{steps[0]!r:.60}]{rest}"
        case Fixed(parts=parts) if steps[0] in range(len(parts)):
            return f"[{steps[0]}]{_path(parts[steps[0]], steps[1:])}"
    return ""


# --- input from JSON ---


def _input(shape: Shape, plain: Any, *, needs_instance: bool) -> Any:
    """Convert plain data that was read from JSON to pydantic's input. A record becomes a dict, where that is possible.

    Args:
        needs_instance: Whether a record must be validated and built here. In a union, a dict could lose the member that
            the JSON has named. In a set or a key, it could not be hashed.
    """
    if type(plain) is Raw:
        return plain.data
    needs_instance |= any(type(one).__name__ in _NOT_BUILDING for one in constraints.pydantic_items(shape))
    match shape:
        case Nullable():
            return None if plain is None else _input(shape.parts[0], plain, needs_instance=needs_instance)
        case Union():
            member = shape.member(plain[0])
            needs_instance |= not all(one is member or _excludes(one, member, plain[1]) for one in shape.parts)
            return _input(member, plain[1], needs_instance=needs_instance)
        case Items() | Fixed():
            cls = shape.classes[0]
            parts = shape.parts if isinstance(shape, Fixed) else [*shape.parts] * len(plain)
            needs_instance |= cls in (set, frozenset)
            return cls(_part(f"[{at}]", one, plain[at], needs_instance) for at, one in enumerate(parts))
        case Pairs():
            keys, values = shape.parts
            return shape.classes[0](
                (_part("", keys, key, True), _part(f"[{key!r:.60}]", values, item, needs_instance))
                for key, item in plain
            )
        case Record():
            return _record_input(shape, plain, needs_instance=needs_instance)
    return shape.structure(plain)


def _excludes(other: Shape, member: Shape, plain: Any) -> bool:
    """Return whether pydantic cannot take the input for one member of a union for an ``other`` member.

    That is so if the other is a scalar, or if the input has a tag, such as ``kind: Literal["cat"]``, that it refuses.
    """
    if not (isinstance(other, Record) and isinstance(member, Record) and type(plain) is dict):
        return not other.parts and other is not ANY
    tags = {one.attribute: one.shape.values for one in other.fields if isinstance(one.shape, Choice)}
    own = (
        one for one in member.fields if one.attribute in tags and isinstance(one.shape, Choice) and one.name in plain
    )
    return any(
        type(plain[one.name]) is not Raw and one.shape.structure(plain[one.name]) not in tags[one.attribute]
        for one in own
    )


def _record_input(record: Record, plain: Mapping[str, Any], *, needs_instance: bool) -> Any:
    validator = record.validator
    cls = record.classes[0]
    is_known = validator.is_native or dataclasses.is_dataclass(cls) or issubclass(cls, (dict, tuple))
    if not (is_known or validator.uses_pydantic):
        return record.structure(plain)
    needs_instance |= validator.refuses_nested_dicts or not is_known
    given = {name: item for name, item in plain.items() if name not in record.dropped}
    inputs = _inputs(record.shapes, given, needs_instance=validator.refuses_nested_dicts or issubclass(cls, tuple))
    attributes = {field.name: field.attribute for field in record.fields}
    fields = {attributes.get(name, name): item for name, item in inputs.items()}
    if cls is dict or not needs_instance:
        return validator.as_input(fields)
    return cls(**fields) if issubclass(cls, tuple) else validator.build(fields)  # pydantic validates every named tuple


def _inputs(shapes: Mapping[str, Shape], plain: Mapping[str, Any], *, needs_instance: bool) -> dict[str, Any]:
    return {
        name: _part(f".{name}", shapes[name], item, needs_instance) if name in shapes else item.data
        for name, item in plain.items()
    }


def _part(step: str, shape: Shape, plain: Any, needs_instance: bool) -> Any:
    try:
        return plain if type(plain) is shape.unchecked_class else _input(shape, plain, needs_instance=needs_instance)
    except Mismatch as error:
        raise error.within(step) from None


def check_input(shape: Shape, plain: Any) -> None:
    """Raise ``Mismatch`` if pydantic refuses a record in plain data that was read from JSON."""
    in_mode(Mode.INPUT, lambda one: refusing_on_error(lambda _: _input(shape, one, needs_instance=True), None), plain)


class IterableAsList:
    """An item of ``Annotated`` that lets a ``list`` stand for an ``Iterable``, which pydantic validates lazily."""

    def __get_pydantic_core_schema__(self, source: Any, handler: Any) -> Any:
        def convert(value: Any) -> Any:
            if isinstance(value, (set, frozenset)):
                return list(OrderedSet(value))
            return list(value) if isinstance(value, Mapping) else value

        return import_module("pydantic_core").core_schema.no_info_before_validator_function(convert, handler(source))
