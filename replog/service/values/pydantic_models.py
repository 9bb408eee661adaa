"""The codecs of pydantic's models and dataclasses. Each is stored like the standard dataclass with the same fields.

Decoding runs no validator, because it happens inside ``apply``, where a validator that reads the clock would make the
replicas differ. It fills the instance as unpickling does. ``model_construct`` would look for aliases, call default
factories and run ``model_post_init``. Callers validate the arguments instead: see ``pydantic_validation``.

pydantic is optional, so this module recognizes its classes without importing it.
"""

import dataclasses
import enum
from collections.abc import Iterable, Mapping, Sequence
from datetime import date, datetime
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final, get_args

from replog.service.context import running

from .codec_rules import Mode, has_rules_of_version_12, mode
from .lazy_annotations import signature_of
from .ordered_sets import OrderedSet
from .record_codecs import Field, Record
from .record_kinds import ABSENT, is_field_info, is_model, model_fields, slot_setter
from .source_code import SourceCode
from .value_codecs import SCALARS, Choice, Invalid, Mismatch, Shape

_PLAIN_SHAPES: Final[Mapping[str, Shape]] = {
    "EmailStr": SCALARS[str],
    **dict.fromkeys(("PastDate", "FutureDate"), SCALARS[date]),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), SCALARS[datetime]),
}
"""The classes of pydantic that only stand for a check, with the codec of their values."""
_SECRET_CLASSES: Final[Mapping[str, type]] = {"SecretStr": str, "SecretBytes": bytes}
_DECODING: Final = ("Json", "EncodedBytes", "EncodedStr")
"""The items of ``Annotated`` that decode their input, and so refuse or change their own output."""
_set: Final = object.__setattr__


def origin_of(cls: Any) -> tuple[Any, tuple[Any, ...]]:
    """Return the generic class and the type arguments of a model. pydantic makes ``Page[int]`` a class of its own."""
    metadata = cls.__pydantic_generic_metadata__
    return metadata["origin"] or cls, metadata["args"]


def referenced_model(reference: str, models: Iterable[Any]) -> Any:
    """Return the class that a ``PydanticRecursiveRef`` in one of ``models`` stands for, or None.

    pydantic leaves one in the annotations of ``Tree[int]`` where ``Tree[T]`` contains itself.
    """
    schemas = [model.__pydantic_core_schema__ for model in models]
    for schema in schemas:
        match schema:
            case dict() if schema.get("ref") == reference:
                while schema["type"] != "model":  # a validator wraps the model
                    schema = schema["schema"]
                return schema["cls"]
            case dict():
                schemas += schema.values()
            case list():
                schemas += schema
    return None


def check_class(cls: Any, where: str) -> None:
    """Raise ``TypeError`` if a model's instances can hold data outside their fields."""
    if cls.model_config.get("extra") == "allow":
        raise TypeError(
            f"{where}: the model {cls.__name__} has extra='allow', and extra fields cannot be stored; "
            "declare them, or keep them in a field of type dict"
        )
    if cls.__private_attributes__:
        raise TypeError(
            f"{where}: the model {cls.__name__} has the private attribute {min(cls.__private_attributes__)}, which "
            "cannot be stored; make it a field or a property"
        )


def check_field(cls: Any, shape: Shape, where: str) -> None:
    """Raise ``TypeError`` if a model's field holds other values than its annotation says."""
    if cls.model_config.get("use_enum_values") and not isinstance(shape, Record):
        if isinstance(shape, Choice) and any(isinstance(value, enum.Enum) for value in shape.values):
            raise TypeError(
                f"{where} has an enum, which use_enum_values=True replaces by its value; remove the setting"
            )
        for part in shape.parts:
            check_field(cls, part, where)


def check_argument_field(hint: Any, where: str) -> None:
    """Raise ``TypeError`` if a field of a model in an argument cannot be validated a second time."""
    if type(hint).__module__.startswith("pydantic.") and type(hint).__name__ in _DECODING:
        raise TypeError(
            f"{where} has pydantic's {type(hint).__name__}, which would decode the value again when replog validates "
            "the argument; annotate the field with the decoded type"
        )
    for argument in get_args(hint):
        check_argument_field(argument, where)


class ModelRecord(Record):
    """The codec for a pydantic model.

    A decoded model's ``model_fields_set`` has the fields that the encoding has. A row leaves out every default. An
    argument keeps those that the caller has set, so that ``model_dump(exclude_unset=True)`` works in a command.
    """

    def __init__(self, cls: Any, *, is_frozen: bool) -> None:
        self._origin = origin_of(cls)[0]
        self._declared = list(model_fields(cls))
        super().__init__(cls, self._filled, is_frozen=is_frozen)
        self.name = self._origin.__name__
        self.unused_slots = () if cls.__pydantic_root_model__ else ("__pydantic_extra__", "__pydantic_private__")

    def _generate(self, fields: Sequence[Field]) -> None:
        super()._generate(fields)
        self._defaults = {field.attribute: field.default for field in fields}
        vars(self).pop("unstructure", None)
        if not self.skips_constructor:
            vars(self).pop("structure", None)

    def _can_skip_constructor(self) -> bool:
        cls: Any = self.classes[0]
        has_slot = any(slot_setter(cls, field.attribute) for field in self.fields)
        has_own_default = any(field.own_default is not None for field in self.fields)
        return cls.__new__ is object.__new__ and not (has_slot or has_own_default)

    def _filling_lines(self, attributes: Mapping[str, str], code: SourceCode) -> list[str]:
        stored = (
            f"{code.name_of(OrderedSet, 'OrderedSet')}({code.name_of(set(attributes), 'names')}.intersection(plain))"
        )
        if any(field.renamed_to for field in self.fields):
            stored = f"{code.name_of(self, 'record')}._fields_set(plain)"
        slots = {"__pydantic_fields_set__": stored, **dict.fromkeys(self.unused_slots, "None")}
        return super()._filling_lines({**attributes, **slots}, code)

    def _filled(self, /, **arguments: Any) -> Any:
        cls: Any = self.classes[0]
        model = cls.__new__(cls)
        _set(model, "__dict__", {one.name: arguments.get(one.alias, one.default) for one in self._declared})
        _set(model, "__pydantic_fields_set__", set())
        for name in self.unused_slots:
            _set(model, name, None)
        return model

    def structure(self, plain: Any) -> Any:
        model = self._structure(plain)
        _set(model, "__pydantic_fields_set__", self._fields_set(plain))
        return model

    def _fields_set(self, plain: Mapping[str, Any]) -> OrderedSet:
        """Return a model's ``model_fields_set``. In a row, it has each field that lacks the default of the class."""
        if self._allowed is None:
            return OrderedSet(field.attribute for field in self.fields if not field.has_own_default_in(plain))
        return OrderedSet(field.attribute for field in self.fields if field.name in plain)

    def unstructure(self, value: Any) -> Any:
        cls = type(value)
        is_own_class = cls is self.classes[0]
        is_alike = is_own_class or (is_model(cls) and origin_of(cls)[0] is self._origin)
        if not (is_alike and self.is_complete):
            raise Mismatch(self.name, value, self.classes)
        if vars(value).keys() != self._defaults.keys() or value.__pydantic_extra__:
            self._check_names(value)
        same = value if is_own_class else self._filled(**self._arguments(value, self._defaults))
        plain = self._unstructure(same)
        if self._allowed is None or running.get(None) is not None or mode.get() is Mode.RELEASED:
            return plain  # equal rows, timers and defaults must have one encoding
        given = value.model_fields_set
        omitted = [field for field in self.fields if field.name not in plain]
        defaults = {field.name: field.plain_default for field in omitted if field.attribute in given}
        return dict(sorted((defaults | plain).items())) if defaults else plain

    def _check_names(self, value: Any) -> None:
        if missing := self._defaults.keys() - vars(value).keys():
            raise Invalid(f"lacks the field {min(missing)} of {self.name}")
        undeclared = vars(value).keys() - self._defaults.keys()
        unknown = (name for name in undeclared if not hasattr(type(value), name))
        if extra := [*unknown, *(value.__pydantic_extra__ or ())]:  # a cached property is a class attribute too
            raise Invalid(f"has the extra field {min(extra)}, which {self.name} does not declare")

    def _arguments(self, model: Any, names: Any) -> dict[str, Any]:
        return {one.alias: vars(model)[one.name] for one in self._declared if one.name in names}


class DataclassRecord(Record):
    """The codec for a pydantic dataclass, whose own constructor validates.

    Below cluster version 12, replicas still decode through that constructor.
    """

    def __init__(self, cls: Any, *, is_frozen: bool) -> None:
        super().__init__(cls, self._filled, is_frozen=is_frozen)

    def _filled(self, /, **arguments: Any) -> Any:
        """Do what the constructor of a standard dataclass does: assign the fields and call ``__post_init__``."""
        cls: Any = self.classes[0]
        if not has_rules_of_version_12():
            return cls(**arguments)
        record = object.__new__(cls)
        fields = dataclasses.fields(cls)
        for field in fields:
            if (value := arguments[field.name] if field.name in arguments else _default_of(field)) is not ABSENT:
                _set(record, field.name, value)
        if hasattr(cls, "__post_init__"):
            init_vars = [
                cls.__dataclass_fields__[name] for name, one in cls.__pydantic_fields__.items() if one.init_var
            ]
            if any(_default_of(field) is ABSENT for field in init_vars):
                raise TypeError("an InitVar without a default is not stored")
            record.__post_init__(*map(_default_of, init_vars))
        if not all(field.init for field in fields):  # such a field is not stored, and a validator may compute it
            for validator in cls.__pydantic_decorators__.model_validators.values():
                if validator.info.mode == "after":
                    _run_validator(validator.func, record)
                elif validator.info.mode == "wrap":
                    given = import_module("pydantic_core").ArgsKwargs((), arguments)
                    _run_validator(validator.func, given, lambda *_: record)
        return record


def _run_validator(function: Any, *arguments: Any) -> None:
    """Call a model validator. If it has a further parameter, that gets a stand-in for pydantic's ``ValidationInfo``."""
    further = list(signature_of(function).parameters.values())[len(arguments) :]
    if further:
        parameter = further[0]
        if parameter.default is parameter.empty and parameter.kind <= parameter.POSITIONAL_OR_KEYWORD:
            arguments += (SimpleNamespace(context=None, config={}, mode="python", data=None, field_name=None),)
    function(*arguments)


def _default_of(field: dataclasses.Field[Any]) -> Any:
    """Return the default of a pydantic dataclass's field, or ``ABSENT`` if it has none."""
    default: Any = field.default
    if is_field_info(default):
        return ABSENT if default.is_required() else default.get_default(call_default_factory=True)
    if field.default_factory is not dataclasses.MISSING:
        return field.default_factory()
    return ABSENT if default is dataclasses.MISSING else default


def stored_scalar(cls: type) -> Shape | None:
    """Return the codec for a class of pydantic such as ``EmailStr``, or None for any other class."""
    return _PLAIN_SHAPES.get(cls.__name__) if cls.__module__.startswith("pydantic.") else None


def secret_text(cls: type) -> Shape | None:
    """Return the codec for the content of a ``SecretStr`` or ``SecretBytes``, or None for any other class."""
    for base in cls.__mro__:
        if base.__module__.startswith("pydantic.") and base.__name__ in _SECRET_CLASSES:
            return SCALARS[_SECRET_CLASSES[base.__name__]]
    return None
