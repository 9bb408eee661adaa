"""pydantic v2 models as records. A model is stored like the dataclass with the same fields.

Decoding never validates: it fills the instance as unpickling does. ``model_construct`` would look for aliases, call
default factories and run ``model_post_init``. Callers validate arguments (see ``constraints``), because
``model_construct``, ``model_copy`` and assignment all make instances that no validator has seen.

pydantic is optional. This module takes it from ``sys.modules``, once the application has shown one of its classes.
"""

from __future__ import annotations

import enum
import sys
from collections.abc import Callable, Iterable, Mapping, Sequence
from datetime import date, datetime
from functools import cache, partial
from typing import Annotated, Any, Final, get_args

from replog.service.context import running

from .codec_rules import Mode, mode
from .ordered_sets import OrderedSet
from .record_codecs import Field, Record
from .record_kinds import ABSENT, is_model, model_aliases, model_fields
from .value_codecs import SCALARS, Choice, Invalid, Mismatch, Shape, unpack

_PLAIN_CLASSES: Final[Mapping[str, type]] = {
    "EmailStr": str,
    **dict.fromkeys(("PastDate", "FutureDate"), date),
    **dict.fromkeys(("AwareDatetime", "NaiveDatetime", "PastDatetime", "FutureDatetime"), datetime),
}
"""The classes of pydantic that only stand for a check, with the class that their values have."""
_CHECKS: Final = ("AfterValidator", "BeforeValidator", "WrapValidator", "PlainValidator", "UuidVersion")
_CHECK_SETTINGS: Final = ("pattern", "max_digits", "decimal_places", "allow_inf_nan", "strip_whitespace", "ascii_only")
_DECODING: Final = ("Json", "EncodedBytes", "EncodedStr")
"""The items of ``Annotated`` that decode their input, and so refuse or change their own output."""
_NOT_A_VERDICT: Final = (TypeError, AttributeError, LookupError)
"""What a validator raises if it was written for raw input, such as text to parse, and gets a value of the field's type.
pydantic does not take these for a verdict either."""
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
        if isinstance(schema, dict) and schema.get("ref") == reference:
            while schema["type"] != "model":  # a validator wraps the model
                schema = schema["schema"]
            return schema["cls"]
        schemas += schema.values() if isinstance(schema, dict) else schema if isinstance(schema, list) else ()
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
        self._origin, self._aliases = origin_of(cls)[0], model_aliases(cls)
        self._declared = list(model_fields(cls))
        super().__init__(cls, self._filled, is_frozen=is_frozen)
        self.name, self.create = self._origin.__name__, self._created

    def _generate(self, fields: Sequence[Field]) -> None:
        super()._generate(fields)
        self._defaults = {field.name: field.default for field in fields}
        vars(self).pop("unstructure", None)
        vars(self).pop("structure", None)

    def _filled(self, /, **arguments: Any) -> Any:
        cls: Any = self.classes[0]
        model = cls.__new__(cls)
        _set(model, "__dict__", {one.name: arguments.get(one.alias, one.default) for one in self._declared})
        _set(model, "__pydantic_fields_set__", set())
        if not cls.__pydantic_root_model__:
            _set(model, "__pydantic_extra__", None)
            _set(model, "__pydantic_private__", None)
        return model

    def structure(self, plain: Any) -> Any:
        model = self._structure(plain)
        _set(model, "__pydantic_fields_set__", OrderedSet(self._defaults.keys() & plain))
        validated = self.validated(model) if mode.get() is Mode.INPUT else None
        return model if validated is None or self._allowed is None else validated  # an imported row must not change

    def unstructure(self, value: Any) -> Any:
        cls = type(value)
        is_alike = cls is self.classes[0] or (is_model(cls) and origin_of(cls)[0] is self._origin)
        if not (is_alike and self.is_complete):
            raise Mismatch(self.name, value, self.classes)
        if vars(value).keys() != self._defaults.keys() or value.__pydantic_extra__:
            self._check_names(value)
        same = value if cls is self.classes[0] else self._filled(**self._arguments(value, self._defaults))
        plain = self._unstructure(same)
        if self._allowed is None or running.get(None) is not None or mode.get() is Mode.RELEASED:
            return plain  # equal rows, timers and defaults must have one encoding
        kept = (name for name in self._defaults if name in plain or name in value.model_fields_set)
        return {name: plain[name] if name in plain else unpack(self._defaults[name] or b"") for name in kept}

    def _check_names(self, value: Any) -> None:
        if missing := self._defaults.keys() - vars(value).keys():
            raise Invalid(f"lacks the field {min(missing)} of {self.name}")
        unknown = (name for name in vars(value).keys() - self._defaults.keys() if not hasattr(type(value), name))
        if extra := [*unknown, *(value.__pydantic_extra__ or ())]:  # a cached property is a class attribute too
            raise Invalid(f"has the extra field {min(extra)}, which {self.name} does not declare")

    def _arguments(self, model: Any, names: Any) -> dict[str, Any]:
        return {one.alias: vars(model)[one.name] for one in self._declared if one.name in names}

    def _created(self, /, **arguments: Any) -> Any:
        cls: Any = self.classes[0]
        try:
            if self._aliases is None:
                return cls.model_validate(arguments, by_alias=False, by_name=True)
            return cls(**arguments)
        except sys.modules["pydantic"].ValidationError as error:
            raise _invalid(error, {one.alias: one.name for one in self._declared}) from None

    def validated(self, model: Any) -> Any:
        """Return the model that pydantic makes of the set fields of ``model``, or None if it reaches no verdict.

        Raises:
            Invalid: The model's validation fails.
        """
        try:
            return self._created(**self._arguments(model, model.model_fields_set))
        except Invalid:
            raise
        except _NOT_A_VERDICT:
            return None


def _invalid(error: Any, names: Mapping[str, str]) -> Mismatch:
    """Convert the first problem in a ``ValidationError``. ``names`` has the name of each field by its alias."""
    problem = error.errors()[0]
    steps = [names.get(step, step) if position == 0 else step for position, step in enumerate(problem["loc"])]
    path = "".join(f"[{step}]" if isinstance(step, int) else f".{step:.60}" for step in steps)
    return Invalid(f"is invalid: {problem['msg']:.300}").within(path)


def is_check(annotation: Any) -> bool:
    """Return whether one of pydantic's items of ``Annotated`` can refuse a value of the right type."""
    is_set = (getattr(annotation, setting, None) is not None for setting in _CHECK_SETTINGS)
    return type(annotation).__name__ in _CHECKS or any(is_set)


def validator_of(shape: Shape, metadata: Sequence[Any]) -> Callable[[Any], None]:
    """Return a test that lets pydantic check a value against items of ``Annotated``."""
    is_known = len(shape.classes) == 1 and shape.classes[0] in (*SCALARS, list, tuple, set, frozenset, dict)
    return _validator(lambda: Annotated[(shape.classes[0] if is_known else Any, *metadata)])


def _validator(hint: Callable[[], Any]) -> Callable[[Any], None]:
    adapter = cache(lambda: sys.modules["pydantic"].TypeAdapter(hint()))  # built at the first check, so never in apply
    return partial(_validate, adapter)


def _validate(adapter: Callable[[], Any], value: Any) -> None:
    validate = adapter().validate_python
    try:
        validate(value)
    except sys.modules["pydantic"].ValidationError as error:
        raise _invalid(error, {}) from None
    except _NOT_A_VERDICT:
        pass


def checked_scalar(cls: type) -> tuple[Shape, Callable[[Any], None]] | None:
    """Return the shape and the test for a class such as ``EmailStr``, or None for any other class."""
    plain_class = _PLAIN_CLASSES.get(cls.__name__, ABSENT) if cls.__module__.startswith("pydantic.") else ABSENT
    return None if plain_class is ABSENT else (SCALARS[plain_class], _validator(lambda: cls))
