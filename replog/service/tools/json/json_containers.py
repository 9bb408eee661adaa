"""The JSON forms of collections, records, unions and ``Any``, and the choice of a shape's form. See ``json_form``."""

import enum
from collections import Counter
from collections.abc import Collection, Sequence
from decimal import Decimal
from typing import Any, Final

from replog.service.context import with_checkpoints
from replog.service.values import value_codecs
from replog.service.values.record_codecs import Record
from replog.service.values.time_zones import ZONE
from replog.service.values.value_codecs import ANY, INT, STR, Shape, pack, unpack

from . import json_scalars
from .json_scalars import (
    SCALAR_FORMS,
    Form,
    JsonError,
    ReadPart,
    Schema,
    SchemaOf,
    any_of,
    closest,
    json_type,
    object_schema,
    shown,
    text_schema,
    unfit,
)

TAG: Final = "$type"
"""The key that names the type of a value in a union or in ``Any``."""
SAME_HASH_MAX: Final = 256
"""How many items of a set, or keys of a dict, may have the same hash in an input."""
_PREFERRED: Final[tuple[str, ...]] = ("str", "int", "float")
"""The members of a union that need no tag although another member has the same JSON type."""
_ARRAY: Final = frozenset({"array"})
_OBJECT: Final = frozenset({"object"})
_INTEGER_KEY: Final = rf"0|-?([1-9][0-9]{{0,14}}|{json_scalars.LARGE_DIGITS})"


def form_of(shape: Shape) -> Form:
    """Return the JSON form of a shape. It is created at the first use, and kept in the shape."""
    try:
        return shape.__dict__["_json_form"]  # type: ignore[no-any-return]
    except KeyError:
        form = shape.__dict__["_json_form"] = _new_form(shape)
        return form


def _new_form(shape: Shape) -> Form:
    match shape:
        case value_codecs.Bits():
            return json_scalars.Flags(shape.classes[0])
        case value_codecs.Choice():
            return json_scalars.Choices(shape)
        case value_codecs.Parsed():
            return json_scalars.Native(str, "a string", examples=list(shape.examples))
        case value_codecs.Pairs():
            key = form_of(shape.parts[0])
            is_int = shape.parts[0].classes == (int,)
            is_text = key.all_types == {"string"}
            return Object(shape) if is_text or (is_int and key.rare_types) else PairList(shape)
        case Record():
            return Fields(shape)
        case value_codecs.Items():
            return Array(shape)
        case value_codecs.Fixed():
            return Tuple(shape)
        case value_codecs.Nullable():
            return Optional(shape)
        case value_codecs.Union():
            return Alternatives(shape)
        case value_codecs.Dynamic():
            return Untyped(shape)
    return json_scalars.Zone() if shape.classes == ZONE.classes else SCALAR_FORMS[shape.classes[0]]


def is_enum(shape: Shape) -> bool:
    """Return whether a shape is that of a whole ``Enum`` class, as opposed to a ``Literal``."""
    cls = shape.first_class
    return issubclass(cls, enum.Enum) and shape.name == cls.__name__


def _array(data: Any, length: int | None = None) -> list[Any]:
    if type(data) is not list:
        raise unfit("an array", data)
    if length not in (None, len(data)):
        raise JsonError(f"must have {length} items, not {len(data)}")
    return data


def _tuple_schema(items: list[Schema]) -> Schema:
    return {"type": "array", "minItems": len(items), "maxItems": len(items)} | ({"prefixItems": items} if items else {})


def check_names(data: Any, known: Collection[str], required: Collection[str], noun: str = "field") -> None:
    """Raise ``JsonError`` unless ``data`` is an object with all the required names and no unknown one."""
    if type(data) is not dict:
        raise unfit("an object", data)
    for name in data:
        if name not in known:
            advice = closest(name, known) or f"; its {noun}s are: {', '.join(known) or 'none'}"
            raise JsonError(f"has no {noun} {shown(name)}{advice}")
    for name in required:
        if name not in data:
            raise JsonError("is required").under(name)


def _check_hashes(shape: Shape, items: Sequence[Any]) -> None:
    """Refuse the plain items of a set, or keys of a dict, that would take quadratic time to insert (hash flooding)."""
    if len(items) > SAME_HASH_MAX and shape.plain_class is not str:  # nobody can predict the hash of a string
        values = [shape.structure(plain) for plain in {pack(one): one for one in with_checkpoints(items)}.values()]
        if max(Counter(map(hash, values)).values()) > SAME_HASH_MAX:
            raise JsonError(f"has more than {SAME_HASH_MAX} different items or keys with the same hash")


class Array(Form):
    """A list, a set, or a tuple of any length."""

    usual_types = _ARRAY

    def __init__(self, shape: Shape) -> None:
        self._item = shape.parts[0]
        self._is_set = shape.classes[0] in (set, frozenset)

    def write(self, plain: Any) -> Any:
        return list(map(form_of(self._item).write, plain))

    def read(self, data: Any, read_part: ReadPart) -> Any:
        items = [read_part(self._item, item, index) for index, item in enumerate(with_checkpoints(_array(data)))]
        if self._is_set:
            _check_hashes(self._item, items)
        return items

    def schema(self, schema_of: SchemaOf) -> Schema:
        return {"type": "array", "items": schema_of(self._item)}


class Tuple(Form):
    """A tuple with one type for each position."""

    usual_types = _ARRAY

    def __init__(self, shape: Shape) -> None:
        self._parts = shape.parts

    def write(self, plain: Any) -> Any:
        return [form_of(part).write(item) for part, item in zip(self._parts, plain, strict=True)]

    def read(self, data: Any, read_part: ReadPart) -> Any:
        items = _array(data, len(self._parts))
        return [read_part(part, items[index], index) for index, part in enumerate(self._parts)]

    def schema(self, schema_of: SchemaOf) -> Schema:
        return _tuple_schema(list(map(schema_of, self._parts)))


class PairList(Form):
    """A dict whose keys are neither strings nor integers: an array of ``[key, value]``."""

    usual_types = _ARRAY

    def __init__(self, shape: Shape) -> None:
        self._key, self._value = shape.parts
        self._pair = value_codecs.Fixed(shape.parts)

    def write(self, plain: Any) -> Any:
        return list(map(form_of(self._pair).write, plain))

    def read(self, data: Any, read_part: ReadPart) -> Any:
        items = enumerate(with_checkpoints(_array(data)))
        return self._distinct([read_part(self._pair, item, index) for index, item in items])

    def _distinct(self, pairs: list[Any]) -> list[Any]:
        """Return ``pairs``. Raise ``JsonError`` if two keys are equal, because a dict would keep only one of them."""
        _check_hashes(self._key, [key for key, _ in pairs])
        seen = set()
        for plain, _ in () if self._key.plain_class is str else pairs:
            if (key := self._key.structure(plain)) in seen:
                raise JsonError(f"has the key {shown(form_of(self._key).write(plain))} twice")
            seen.add(key)
        return pairs

    def schema(self, schema_of: SchemaOf) -> Schema:
        return {"type": "array", "items": schema_of(self._pair)}


class Object(PairList):
    """A dict whose keys are integers, or are written as strings."""

    usual_types = _OBJECT

    def write(self, plain: Any) -> Any:
        write_key = form_of(self._key).write
        write_value = form_of(self._value).write
        return {str(write_key(key)): write_value(item) for key, item in plain}

    def read(self, data: Any, read_part: ReadPart) -> Any:
        if type(data) is not dict:
            raise unfit("an object", data)
        return self._distinct(
            [
                [self._read_key(key, read_part), read_part(self._value, item, key)]
                for key, item in with_checkpoints(data.items())
            ]
        )

    def _read_key(self, text: str, read_part: ReadPart) -> Any:
        is_small = self._key.classes == (int,) and len(text.lstrip("-")) < 16
        try:
            return read_part(self._key, _SMALL_KEY.read(text, read_part) if is_small else text, None)
        except JsonError as error:
            raise JsonError(f"has a key that {error.problem}") from None

    def schema(self, schema_of: SchemaOf) -> Schema:
        names = text_schema(_INTEGER_KEY) if self._key.classes == (int,) else schema_of(self._key)
        schema = {"type": "object", "additionalProperties": schema_of(self._value)}
        return schema if self._key is STR else schema | {"propertyNames": names}


_SMALL_KEY: Final = json_scalars.Text("an integer", "0|-?[1-9][0-9]*", int)


def is_private(record: Record, field: str) -> bool:
    """Return whether a field is internal to one of replog's own classes, such as ``Job``, so that JSON omits it."""
    return field.startswith("_") and record.classes[0].__module__.startswith("replog.")


class Fields(Form):
    """A record or ``TypedDict``: an object. It is written with its defaults, which the stored form leaves out."""

    usual_types = _OBJECT

    def __init__(self, shape: Record) -> None:
        self.shapes = {field.name: field.shape for field in shape.fields if not is_private(shape, field.name)}
        self.required = [field.name for field in shape.fields if field.must_be_given and not field.has_input_default]
        self.defaults = {field.name: unpack(field.default) for field in shape.fields if field.default is not None}
        self._dropped = shape.dropped
        self._input_defaults = shape.input_defaults
        for name, filler in shape.fillers.items():  # older callers need it
            self.shapes[name] = filler.shape
            self.defaults[name] = self._input_defaults[name]
        self._fillers = {name: self.defaults[name] for name in shape.fillers}

    def write(self, plain: Any) -> Any:
        plain = self.defaults | plain | self._fillers
        return {name: form_of(shape).write(plain[name]) for name, shape in self.shapes.items() if name in plain}

    def read(self, data: Any, read_part: ReadPart) -> Any:
        if self._dropped and type(data) is dict:
            data = {name: item for name, item in data.items() if name not in self._dropped}
        check_names(data, self.shapes, self.required)
        return self._input_defaults | {name: read_part(self.shapes[name], item, name) for name, item in data.items()}

    def schema(self, schema_of: SchemaOf) -> Schema:
        properties = {name: schema_of(shape) for name, shape in self.shapes.items()}
        return object_schema(properties | {name: {"deprecated": True} for name in sorted(self._dropped)}, self.required)


class Optional(Form):
    """``T | None``: null, or the form of ``T``."""

    def __init__(self, shape: Shape) -> None:
        self._inner = shape.parts[0]
        inner = form_of(self._inner)
        self.usual_types = inner.usual_types | {"null"}
        self.rare_types = inner.rare_types

    def write(self, plain: Any) -> Any:
        return None if plain is None else form_of(self._inner).write(plain)

    def read(self, data: Any, read_part: ReadPart) -> Any:
        return None if data is None else read_part(self._inner, data, None)

    def schema(self, schema_of: SchemaOf) -> Schema:
        if isinstance(self._inner, value_codecs.Union) and not self._inner.parts:  # ``T | None``, where ``T`` is None
            return {"type": "null"}
        return any_of([schema_of(self._inner), {"type": "null"}])


class Tagged(Shape):
    """A record as a member of a union, where its object also has ``$type``. It exists to have a schema of its own."""

    def __init__(self, record: Record) -> None:
        self.name = record.name
        self.parts = (record,)
        self.record = record

    def unstructure(self, value: Any) -> Any:
        return self.record.unstructure(value)

    def structure(self, plain: Any) -> Any:
        return self.record.structure(plain)


class Alternatives(Form):
    """A union. A record gets the key ``$type``. Another value stands alone if its JSON type tells its member.

    Otherwise it is wrapped as ``{"$type": name, "value": value}``.
    """

    def __init__(self, shape: Shape) -> None:
        self._name = shape.name
        self._members = {part.name: part for part in shape.parts}
        self._records = {
            part.name: Tagged(part)
            for part in shape.parts
            if isinstance(part, Record) and all(field.name != TAG for field in part.fields)
        }
        others = {name: form_of(part) for name, part in self._members.items() if name not in self._records}
        self._bare = self._bare_members(others)
        """For each JSON type, the member that an untagged value belongs to. In ``int | str``, a string is a ``str``."""
        self._wrapped = [name for name, form in others.items() if self._may_be_wrapped(name, form)]
        self.usual_types = frozenset(self._bare) | (_OBJECT if self._records or self._wrapped else frozenset())

    def _bare_members(self, forms: dict[str, Form]) -> dict[str, str]:
        """Map each JSON type to the member that it stands for without a tag. An ambiguous type is left out."""
        bare = {}
        for kind in ("boolean", "integer", "number", "string", "array", "object"):
            candidates = [name for name, form in forms.items() if kind in form.usual_types]
            preferred = [name for name in _PREFERRED if name in candidates]
            names = preferred[:1] or candidates
            if len(names) == 1 and not isinstance(self._members[names[0]], (Record, value_codecs.Dynamic)):
                bare[kind] = names[0]
        if "number" in bare:
            bare.setdefault("integer", bare["number"])
        return bare

    def _may_be_wrapped(self, name: str, form: Form) -> bool:
        """Return whether some value of a member needs the tag. An object does if it has the key ``$type`` itself."""
        return any(self._bare.get(kind) != name or kind == "object" for kind in form.all_types)

    def write(self, plain: Any) -> Any:
        name, inner = plain
        data = form_of(self._members[name]).write(inner)
        if name in self._records:
            return {TAG: name, **data}
        bare_member = self._bare.get(json_type(data))
        is_bare = bare_member == name and not (type(data) is dict and TAG in data)
        return data if is_bare else {TAG: name, "value": data}

    def read(self, data: Any, read_part: ReadPart) -> Any:
        tags = [*self._records, *self._wrapped]
        if type(data) is dict and TAG in data and tags:
            name = _tag_of(data, tags)
            if name in self._records:
                return [name, read_part(self._members[name], {key: data[key] for key in data if key != TAG}, None)]
            check_names(data, (TAG, "value"), ("value",))
            return [name, read_part(self._members[name], data["value"], "value")]
        kind = json_type(data)
        if type(data) is Decimal and not data.as_tuple().exponent and self._bare.get("integer") == "int":
            kind = "integer"  # also beyond 2**53, where a ``float`` member would round it
        if bare := self._bare.get("integer" if kind == "number" and kind not in self._bare else kind):
            return [bare, read_part(self._members[bare], data, None)]
        if tags and (kind == "object" or not self._bare):
            raise JsonError(f'must be an object whose "{TAG}" is one of {", ".join(tags)}')
        raise unfit(self._name, data)

    def schema(self, schema_of: SchemaOf) -> Schema:
        branches = []
        for name, member in self._members.items():
            if name in self._records:
                branches.append(schema_of(self._records[name]))
            elif name not in self._wrapped:
                branches.append(schema_of(member))
            else:
                whole = schema_of(member)
                branches += self._bare_branches(name, form_of(member).schema(schema_of) if "$ref" in whole else whole)
                branches.append(_wrapper_schema(name, whole))
        return any_of(branches)

    def _bare_branches(self, name: str, schema: Schema) -> list[Schema]:
        """Return the branches of a member's schema that apply without a tag."""
        kept = [one for one in schema.get("anyOf", [schema]) if self._bare.get(one.get("type")) == name]
        return [one | {"not": {"required": [TAG]}} if one["type"] == "object" else one for one in kept]


def tag_schema(name: str) -> Schema:
    return {TAG: {"type": "string", "const": name}}


def _wrapper_schema(name: str, value: Schema) -> Schema:
    return object_schema(tag_schema(name) | {"value": value}, (TAG, "value"))


def _tag_of(data: dict[str, Any], tags: Collection[str]) -> str:
    name = data[TAG]
    if type(name) is str and name in tags:
        return name
    raise unfit(f"one of {', '.join(tags)}", name).under(TAG)


class Untyped(Form):
    """``Any``: JSON data stands for itself, and every other value is wrapped as in a union."""

    usual_types = frozenset({"null", "boolean", "integer", "number", "string", "array", "object"})
    _BARE: Final = {"boolean": "bool", "integer": "int", "number": "float", "string": "str", "array": "list"}
    _OBJECT_SHAPE: Final = value_codecs.Pairs(STR, ANY)

    def __init__(self, shape: value_codecs.Dynamic) -> None:
        self._shapes = shape.by_name
        self._tags = [name for name in self._shapes if name not in ("NoneType", "bool", "str", "list")]

    def write(self, plain: Any) -> Any:
        if plain is None:
            return None
        name, inner = plain
        if name == "dict" and all(self._is_object_key(key) for key, _ in inner):
            return {key[1]: self.write(item) for key, item in inner}
        data = form_of(self._shapes[name]).write(inner)
        is_whole_float = type(data) is float and data.is_integer()  # JavaScript would turn it into an integer
        return data if self._BARE.get(json_type(data)) == name and not is_whole_float else {TAG: name, "value": data}

    @staticmethod
    def _is_object_key(plain: Any) -> bool:
        """Return whether a dict's key, as plain data, can be the key of a JSON object."""
        return plain is not None and plain[0] == "str" and plain[1] != TAG

    def read(self, data: Any, read_part: ReadPart) -> Any:
        match data:
            case None:
                return None
            case dict() if TAG in data:
                name = _tag_of(data, self._tags)
                check_names(data, (TAG, "value"), ("value",))
                return [name, read_part(self._shapes[name], data["value"], "value")]
            case dict():
                return ["dict", [[["str", key], item] for key, item in read_part(self._OBJECT_SHAPE, data, None)]]
            case bool() | float() | str() | list():
                name = type(data).__name__
            case int():
                return ["int", INT.unstructure(data)]
            case Decimal():
                name = "float" if data.as_tuple().exponent else "int"
            case _:
                raise unfit("JSON data", data)
        return [name, read_part(self._shapes[name], data, None)]

    def schema(self, schema_of: SchemaOf) -> Schema:
        """Return a conditional schema, which TypeScript generators read as ``unknown``.

        A union that contains itself would make them write a circular type, which does not compile.
        """
        nested = schema_of(ANY)
        return {
            "description": f"Any JSON data. An object with the key {TAG} stands for a value of that Python class.",
            "if": {"type": "object", "required": [TAG]},
            "then": any_of([_wrapper_schema(name, schema_of(self._shapes[name])) for name in self._tags]),
            "else": {"items": nested, "additionalProperties": nested},
        }
