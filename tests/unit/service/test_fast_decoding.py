"""The fast decoder gives exactly the values of the shapes, or fails. Set ``DECODING_SEEDS`` for a larger run."""

import dataclasses
import os
from datetime import UTC, date, datetime
from decimal import Decimal
from random import Random
from typing import Annotated, Any, NamedTuple
from uuid import UUID

import attrs
import msgspec
import pydantic
import pytest

import replog
from replog.service.values import keys
from replog.service.values.annotations import Resolver
from replog.service.values.fast_decoding import plan_of, value_decoder
from replog.service.values.value_codecs import Mismatch, pack, unpack

from .random_records import Generator

SEEDS = int(os.environ.get("DECODING_SEEDS", "300"))


def shape_of(hint):
    return Resolver(globals()).shape(hint, "value")


def fast(shape, plains):
    decode = value_decoder(1, plan_of(shape))
    return [decode(pack((1, plain))) for plain in plains]


def outcome(decode, *arguments):
    try:
        return repr(decode(*arguments))
    except Exception:
        return None


class ChangedRecords(Generator):
    """Also draws pydantic models, and records with renamed, dropped and newly defaulted fields."""

    def record(self, depth):
        random = self.random
        fields = {name: self.type(depth) for name in random.sample("abcdef", random.randrange(1, 5))}
        hints = {name: self._declared(name, *field) for name, field in fields.items()}
        defaults = {name: fields[name][1]() for name in list(fields)[random.randrange(len(fields) + 1) :]}
        self._records += 1
        define = random.choice([self._attrs, self._dataclass, self._named_tuple, self._struct, self._model])
        cls = define(f"Record{self._records}", hints, defaults)
        if random.random() < 0.5:
            cls = replog.dropped("value", plain=0)(cls)
        create = getattr(cls, "model_construct", cls)

        def make():
            return create(
                **{name: fields[name][1]() for name in fields if name not in defaults or random.random() < 0.5}
            )

        return cls, make

    def _declared(self, name, hint, make):
        old_name = f"old_{name}"
        changes = [replog.Stored(old_name), replog.Stored(default=make()), replog.Stored(old_name, default=make())]
        return self.random.choice([hint, hint, hint, *(Annotated[hint, change] for change in changes)])

    def _model(self, name, hints, defaults):
        fields = {one: (hint, defaults.get(one, ...)) for one, hint in hints.items()}
        return pydantic.create_model(name, __config__={"frozen": True, "arbitrary_types_allowed": True}, **fields)


@pytest.mark.slow
@pytest.mark.parametrize("generator_class", [Generator, ChangedRecords])
def test_random_records_are_decoded_as_their_shapes_do_or_refused(generator_class):
    decoded = 0
    for seed in range(SEEDS):
        generator = generator_class(seed)
        hint, make = generator.record(2) if seed % 2 else generator.type(3)
        shape, plains = shape_of(hint), []
        for _ in range(6):
            try:
                plains.append(unpack(pack(shape.unstructure(make()))))
            except Mismatch:
                continue
        decode = value_decoder(1, plan_of(shape))  # this must work for every type
        for plain in (*plains, *map(generator.damaged, 3 * plains)):
            if (found := outcome(decode, pack((1, plain)))) is not None:
                assert found == repr(shape.structure(unpack(pack(plain)))), seed
                decoded += 1
    assert decoded > 6 * SEEDS


class Tag(pydantic.BaseModel, frozen=True):
    name: str = pydantic.Field(alias="Name")
    weight: float = 1


class Names(pydantic.RootModel[list[str]]):
    pass


class Post(pydantic.BaseModel, frozen=True):
    title: str = ""
    at: datetime
    tags: list[Tag] = []
    names: Names | None = None
    day: date | None = date(2030, 1, 1)


@attrs.frozen(cache_hash=True)
class Hashed:
    name: str


@attrs.frozen
class Private:
    _secret: str
    unstored: int = attrs.field(init=False, eq=False, default=7)


@dataclasses.dataclass(frozen=True)
class Derived:
    name: str

    def __post_init__(self):
        object.__setattr__(self, "upper", self.name.upper())


@dataclasses.dataclass(frozen=True)
class Tree:
    children: tuple["Tree", ...] = ()


class Point(NamedTuple):
    x: int
    y: float = 0


class Renamed(msgspec.Struct, frozen=True, rename="upper", kw_only=True):
    name: str


@replog.dropped("note")
class Changed(pydantic.BaseModel, frozen=True):
    name: Annotated[str, replog.Stored("title")] = ""
    count: int = 0


@dataclasses.dataclass(frozen=True, slots=True)
class WithSlots:
    name: str
    count: Annotated[int, replog.Stored("amount", default=1)] = 2


AT = datetime(2030, 1, 2, tzinfo=UTC)


def state(value):
    """Return all that an object holds, also outside its fields."""
    return type(value), repr(value), repr(value.__reduce_ex__(4)[2:]), outcome(hash, value)


@pytest.mark.parametrize(
    "values",
    [
        [
            Post(at=AT),
            Post(at=AT, title="a", day=None, names=Names(["a"]), tags=[Tag(Name="x"), Tag(Name="", weight=2)]),
        ],
        [Names([]), Names(["a"])],
        [Hashed("a")],
        [Private("a")],
        [Derived("a")],
        [Tree((Tree(), Tree((Tree(),))))],
        [Point(1), Point(2, 3.0)],
        [Renamed(name="a")],
        [Changed(), Changed(name="a"), Changed(count=1)],
        [WithSlots("a"), WithSlots("a", 1)],
    ],
    ids=lambda values: type(values[0]).__name__,
)
def test_each_kind_of_record_gets_its_whole_state(values):
    shape = shape_of(type(values[0]))
    plains = [unpack(pack(shape.unstructure(value))) for value in values]
    assert list(map(state, fast(shape, plains))) == [state(shape.structure(plain)) for plain in plains]


class Upper:
    def __set__(self, record, value):
        vars(record)["name"] = value.upper()

    def __get__(self, record, _):
        return "" if record is None else vars(record)["name"]


@dataclasses.dataclass(frozen=True)
class Described:
    name: str = Upper()


@attrs.frozen
class Slotted:
    _first: tuple[int, ...] = attrs.Factory(tuple)


@attrs.frozen(slots=False)
class Mixed(Slotted):
    name: str = ""


@attrs.frozen
class Checked:
    name: str = attrs.field(validator=attrs.validators.max_len(0))


@dataclasses.dataclass
class Noting:
    name: str

    def __setattr__(self, name, value):
        vars(self).update({name: value, "is_changed": True})


@attrs.frozen(slots=False)
class Prepared:
    name: str

    def __attrs_pre_init__(self):
        vars(self)["is_prepared"] = True


@dataclasses.dataclass(frozen=True)
class Base:
    name: str
    count: int = 1


@dataclasses.dataclass(frozen=True, init=False)
class InheritsConstructor(Base):
    count: int = 2


@dataclasses.dataclass(frozen=True, slots=True, weakref_slot=True)
class WithSlotsOnly:
    name: str


@dataclasses.dataclass(frozen=True)
class Finalized:
    name: str

    def __del__(self):
        assert self.name  # no half-made instance may reach this


@attrs.frozen
class AttrsBase:
    name: str = attrs.field(converter=str.upper)


@attrs.frozen(init=False)
class InheritsConverter(AttrsBase):
    name: str


def with_executed_constructor(decorate):
    """Return a class as ``python -c`` or ``exec`` defines it. Its code has the file name of generated code."""
    scope = {"__name__": __name__}
    exec("def __init__(self, name, count=3): vars(self).update(name=name.upper(), count=count)", scope)
    members = {"__annotations__": {"name": str, "count": int}, "count": 1, "__init__": scope["__init__"]}
    return decorate(type("Executed", (), members))


@pytest.mark.parametrize(
    "cls",
    [
        *(Described, Mixed, Noting, Hashed, Derived, Prepared, InheritsConstructor, InheritsConverter),
        *(WithSlotsOnly, Finalized),
        with_executed_constructor(dataclasses.dataclass(frozen=True)),
        with_executed_constructor(attrs.frozen(slots=False)),
    ],
)
def test_a_decoded_record_is_what_its_constructor_makes(cls):
    shape, made = shape_of(cls), state(cls(name="a"))
    assert state(shape.structure({"name": "a"})) == state(fast(shape, [{"name": "a"}])[0]) == made


@pytest.mark.parametrize("cls", [Base, Mixed, Post])
def test_a_plain_record_is_decoded_without_its_constructor(cls):
    assert shape_of(cls).skips_constructor


def test_a_validator_still_runs():
    with pytest.raises(ValueError, match="name"):
        Resolver({}, is_strict=True).shape(Checked, "value").structure({"name": "a"})


def test_records_share_no_mutable_default():
    first, second = fast(shape_of(Post), [{"at": AT.isoformat()}] * 2)
    assert first.tags is not second.tags
    assert first.model_fields_set is not second.model_fields_set


@attrs.frozen
class Memo:
    seen: list[str] = attrs.field(init=False, eq=False, factory=list)


MEMO = Memo()


@attrs.frozen
class AttrsMemos:
    own: Memo = attrs.Factory(Memo)
    shared: Memo = MEMO


@dataclasses.dataclass(frozen=True)
class DataclassMemos:
    own: Memo = dataclasses.field(default_factory=Memo)
    shared: Memo = MEMO


@pytest.mark.parametrize("cls", [AttrsMemos, DataclassMemos])
def test_a_default_factory_makes_a_record_for_each_row(cls):
    shape = shape_of(cls)
    for first, second in ([shape.structure({}), shape.structure({})], fast(shape, [{}, {}])):
        assert first == second == cls()
        assert first.own.seen is not second.own.seen
        assert first.shared is second.shared is MEMO


def test_a_stored_fraction_is_not_read_as_another_int():
    shape, key = shape_of(tuple[str, int]), ("a", Decimal("1.5"))
    assert keys.decoder(shape, b"", "the key")(keys.encode(key)) == key
    assert keys.plain_decoder(shape, b"")([keys.encode(key)]) is None


@pytest.mark.parametrize("cls", [dict, frozendict])
def test_a_mapping_with_converted_values_keeps_its_class(cls):
    (decoded,) = fast(shape_of(cls[str, date]), [[["due", "2030-06-01"]]])
    assert (type(decoded), decoded) == (cls, {"due": date(2030, 6, 1)})


def test_an_int_that_no_float_equals_is_not_rounded():
    assert outcome(fast, shape_of(float), [2**53 + 1]) is None


@pytest.mark.parametrize("hint", [int, str, UUID, tuple[str, int], tuple[int, UUID, str], tuple[int], date])
def test_keys_are_converted_as_one_by_one_or_refused(hint: Any):
    random, shape = Random(1), shape_of(hint)
    samples = {
        int: [0, 1, 10, 100, 120, 10**10 + 1, 10**18, 10**19 - 1, 10**19, 2**64, -1],
        str: ["", "a", "é\n", "a\0", "\0\0", "\x12"],
        UUID: [UUID(int=0), UUID(bytes=b"\n" * 16)],
        date: [date.min],
    }
    decode, converted = keys.plain_decoder(shape, b"a.b/"), 0
    decode_one = keys.decoder(shape, b"a.b/", "the key")
    for _ in range(300):
        batch = [tuple(random.choice(samples[cls]) for cls in getattr(hint, "__args__", [hint])) for _ in range(3)]
        batch = [items[0] if hint in samples else items for items in batch]
        assert repr([decode_one(b"a.b/" + keys.encode(key)) for key in batch]) == repr(batch)
        if (plain := decode([b"a.b/" + keys.encode(key) for key in batch])) is not None:
            assert pack(plain) == pack(list(map(shape.unstructure, batch)))
            converted += 1
    assert (converted > 10) == (hint is not date)
