"""Decodes the usual values of a type, with the type checks in C.

msgspec checks the stored form against a type that mirrors the shape. A record arrives as a struct with the same fields.
One generated function for each record then makes the application's object.

This is only a faster way to the values that ``Shape.structure`` returns, at every cluster version. It refuses more,
such as a field that the class does not know, and its errors mean nothing. After any exception, the caller must decode
with the shape. No result or error text therefore depends on what a release of msgspec refuses.
"""

from collections.abc import Callable, Iterable
from typing import Annotated, Any, Final, Literal, NamedTuple

import msgspec

from replog.apply.deploys.versions import OWN_DEFAULTS
from replog.service.context import has_cluster_version

from .pydantic_models import ModelRecord
from .record_codecs import Field, Record, may_hold_sets, remembered
from .record_kinds import ABSENT, declared_fields, fields_with_record_factory, has_foreign_constructor
from .source_code import SourceCode
from .value_codecs import (
    Choice,
    Converted,
    Exact,
    Fixed,
    Float,
    Integer,
    IsoTime,
    Items,
    Nullable,
    Pairs,
    Shape,
    unpack,
)

_OMITTED: Final = sentinel("_OMITTED")
_FLOAT: Final = Annotated[float, msgspec.Meta(gt=-(2**53), lt=2**53)]
"""msgspec would round a larger int that is stored for a float. The bounds also leave NaN to the shape."""
_PLAIN_DEFAULTS: Final = (type(None), bool, int, float, str)
"""msgspec itself fills in a default of these classes."""


class Plan(NamedTuple):
    """How to decode the values of a shape.

    Attributes:
        hint: The type as which msgspec decodes the stored form.
        convert: Converts msgspec's result to the value. None if it is the value already.
        is_copyable: Whether stored bytes that fit ``hint`` can stand for the value in a reply. Their records then have
            only declared fields, and no constructor would change one.
    """

    hint: Any
    convert: Callable[[Any], Any] | None = None
    is_copyable: bool = True


def plan_of(shape: Shape) -> Plan:
    """Return the plan for a shape. The parts that have no faster way are decoded by their own shapes."""
    return _Planner(shape.name).plan(shape)


def tagged_decoder(tag: int, plan: Plan) -> Callable[[bytes], tuple[int, Any]]:
    """Return msgspec's decoder for ``[tag, value]``, which is the form of a row and of a reply."""
    return msgspec.msgpack.Decoder(tuple[Literal[tag], plan.hint]).decode  # type: ignore[name-defined,valid-type]


def value_decoder(tag: int, plan: Plan) -> Callable[[bytes], Any]:
    """Return a function that decodes the value in ``[tag, value]``, or raises any exception."""
    decode = tagged_decoder(tag, plan)
    convert = plan.convert
    if convert is None:
        return lambda data: decode(data)[1]
    return lambda data: convert(decode(data)[1])


class _Planner:
    """Plans each shape once, however many fields have it. A generated function names its argument ``decoded``."""

    def __init__(self, title: str) -> None:
        self._plans: dict[Shape, Plan] = {}
        self._code = SourceCode(title)

    def plan(self, shape: Shape) -> Plan:
        if shape not in self._plans:
            has_records = any(isinstance(part, Record) for part in shape.walk())
            self._plans[shape] = self._fast_plan(shape) or Plan(Any, shape.structure, not has_records)
        return self._plans[shape]

    def _fast_plan(self, shape: Shape) -> Plan | None:
        if type(shape) is Exact or type(shape) is Integer:
            return Plan(shape.classes[0])
        if type(shape) is Float:
            return Plan(_FLOAT)
        if type(shape) is Converted:
            return Plan(shape._stored.classes[0], shape._load)
        if type(shape) is IsoTime:
            return Plan(Annotated[str, msgspec.Meta(max_length=shape.usual_length_max)], shape._load)
        if type(shape) is Choice and set(map(type, shape.plains)) == {str}:
            values = dict(zip(shape.plains, shape.values, strict=True))
            return Plan(Literal[tuple(values)], values.__getitem__)
        if type(shape) is Nullable:
            hint = self.plan(shape.parts[0]).hint
            return self._container_plan(shape, Any if hint is Any else hint | None, self._source(shape, "decoded"))
        if type(shape) is Items and shape.classes[0] in (list, tuple):
            return self._sequence_plan(shape)
        if type(shape) is Fixed:
            return self._container_plan(shape, self._tuple_hint(shape), self._tuple_source(shape, "decoded"))
        if type(shape) is Pairs:
            return self._mapping_plan(shape)
        if isinstance(shape, Record) and _is_plain(shape):
            return self._record_plan(shape)
        return None

    def _source(self, shape: Shape, decoded: str) -> str:
        """Return an expression for the value that msgspec's result ``decoded`` stands for."""
        convert = self.plan(shape.present).convert
        if convert is None:
            return decoded
        call = f"{self._code.name_of(convert, 'convert')}({decoded})"
        return call if shape.present is shape else f"(None if {decoded} is None else {call})"

    def _are_parts_copyable(self, shape: Shape) -> bool:
        return all(self.plan(part).is_copyable for part in shape.parts)

    # --- containers ---

    def _container_plan(self, shape: Shape, hint: Any, source: str, cls: type | None = None) -> Plan:
        """Return a plan that evaluates ``source``. If no part needs a conversion, it calls at most ``cls``."""
        convert: Callable[[Any], Any] | None = cls
        if any(self.plan(part).convert for part in shape.parts):
            convert = self._code.function("convert", "decoded", [f"return {source}"])
        return Plan(hint, convert, self._are_parts_copyable(shape))

    def _sequence_plan(self, shape: Items) -> Plan:
        item: Any = self.plan(shape.parts[0]).hint
        items = f"[{self._source(shape.parts[0], 'item')} for item in decoded]"
        if shape.classes[0] is list:
            return self._container_plan(shape, list[item], items)
        return self._container_plan(shape, tuple[item, ...], f"tuple({items})")

    def _mapping_plan(self, shape: Pairs) -> Plan:
        cls = shape.classes[0]
        pair: Any = self._tuple_hint(shape)
        source = f"{self._code.name_of(cls, 'cls')}([{self._tuple_source(shape, 'pair')} for pair in decoded])"
        return self._container_plan(shape, list[pair], source, cls)

    def _tuple_hint(self, shape: Shape) -> Any:
        return tuple[tuple(self.plan(part).hint for part in shape.parts)]  # type: ignore[misc]

    def _tuple_source(self, shape: Shape, decoded: str) -> str:
        items = [self._source(part, f"{decoded}[{position}]") for position, part in enumerate(shape.parts)]
        return f"({', '.join(items)},)"

    # --- records ---

    def _record_plan(self, record: Record) -> Plan:
        defaults = {field.name: field.default for field in declared_fields(record.classes[0])}
        declarations = []
        sources = {}
        for number, field in enumerate(record.fields):
            default, source = self._field(record, field, f"decoded.field{number}", defaults[field.attribute])
            declared = msgspec.field(name=field.name, default=default)
            declarations.append((f"field{number}", self.plan(field.shape).hint, declared))
            sources[field.attribute] = source
        for number, name in enumerate(sorted(record.dropped)):
            declarations.append((f"dropped{number}", Any, msgspec.field(name=name, default=None)))
        hint = msgspec.defstruct(record.name, declarations, kw_only=True, forbid_unknown_fields=True, gc=False)
        convert = self._code.function("convert", "decoded", self._creation_lines(record, sources))
        return Plan(hint, convert, not record.dropped and self._are_parts_copyable(record))

    def _field(self, record: Record, field: Field, decoded: str, default: Any) -> tuple[Any, str]:
        """Return the default of a field's counterpart in the struct, and an expression for the field's value.

        A field that is not stored gets the same value as in ``Record.structure``: either ``default``, which is that of
        the class, or its own copy of the stored default.
        """
        name_of = self._code.name_of
        source = self._source(field.shape, decoded)
        if field.is_required:
            return msgspec.NODEFAULT, source
        shared = name_of(default, "default")
        own = f"{name_of(field.shape, 'shape')}.structure({name_of(unpack(field.default or b''), 'default')})"
        if field.is_default_mutable or field.attribute in fields_with_record_factory(record.classes[0]):
            omitted = own
        elif may_hold_sets(field.shape):
            omitted = f"({own} if {name_of(has_cluster_version, 'has_version')}({OWN_DEFAULTS}) else {shared})"
        elif source == decoded and type(default) in _PLAIN_DEFAULTS and type(record) is Record:
            return default, source
        else:
            omitted = shared
        return _OMITTED, f"({omitted} if {decoded} is {name_of(_OMITTED, 'omitted')} else {source})"

    def _creation_lines(self, record: Record, sources: dict[str, str]) -> list[str]:
        """Return statements that make a record. ``sources`` has an expression for each of its attributes."""
        name_of = self._code.name_of
        if isinstance(record, ModelRecord):  # a model notes which of its fields were stored
            names = name_of([field.name for field in record.fields], "names")
            stored_names = f"plain = {name_of(_stored_names, 'stored_names')}({names}, decoded)"
            return [stored_names, *record._filling_lines(sources, self._code)]
        if record.skips_constructor:
            return record._filling_lines(sources, self._code)
        arguments = ", ".join(f"{field.alias!a}: {sources[field.attribute]}" for field in record.fields)
        creation = f"{name_of(record.classes[0], 'cls')}(**{{{arguments}}})"
        if record.unstored_fields:
            creation = f"{name_of(remembered, 'remembered')}({creation})"
        return [f"return {creation}"]


def _stored_names(names: Iterable[str], decoded: msgspec.Struct) -> list[str]:
    values = msgspec.structs.astuple(decoded)
    return [name for name, value in zip(names, values, strict=False) if value is not _OMITTED]  # dropped ones follow


def _is_plain(record: Record) -> bool:
    """Return whether a record's constructor does no more than check and assign its arguments."""
    cls: Any = record.classes[0]
    is_recursive = any(record in part.walk() for part in record.parts)
    computes_fields = any(field.default is ABSENT for field in record.unstored_fields)
    if cls is dict or not record.fields or record._checked_fields or computes_fields or is_recursive:
        return False
    if not all(map(str.isidentifier, (*record.shapes, *record.dropped))):  # msgspec refuses some other names
        return False
    if isinstance(record, ModelRecord) or record.skips_constructor:
        return record.skips_constructor
    return record.construct is cls and not has_foreign_constructor(cls)
