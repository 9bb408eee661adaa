"""Random record classes of every kind, with fields of every supported type, and right and wrong values for them."""

import dataclasses
import enum
import math
from collections import namedtuple
from collections.abc import Callable, Iterator, Sequence
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from random import Random
from typing import Any, Literal, NotRequired, TypedDict
from uuid import UUID

import attrs
import msgspec

from replog.service.values.annotations import Resolver
from replog.service.values.value_codecs import pack, unpack


class Color(enum.Enum):
    RED = 1
    GREEN = "g"


class Size(enum.IntEnum):
    NONE = 0
    LARGE = 2**70


class Word(enum.StrEnum):
    A = "a"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


class Moment(datetime):
    pass


ZONE = timezone(-timedelta(hours=5, seconds=1))
SAMPLES: dict[Any, list[Any]] = {
    type(None): [None],
    bool: [False, True],
    int: [0, 1, -1, 2**64 - 1, 2**64, -(2**63), -(2**63) - 1, Size.NONE, Size.LARGE],
    float: [0.0, -0.0, 1.0, 1, math.inf, math.nan, -math.nan],
    str: ["", "a", "RED", "é\0", Word.A],
    bytes: [b"", b"a", bytes(16)],
    Decimal: [Decimal(0), Decimal("0.00"), Decimal("-1E+3")],
    UUID: [UUID(int=0), UUID(int=2**127)],
    datetime: [datetime.min, datetime(2030, 1, 2, tzinfo=UTC), datetime.max.replace(tzinfo=ZONE), Moment(2030, 1, 2)],
    date: [date.min, date(2030, 1, 2)],
    time: [time(), time(1, 2, 3, 4, ZONE)],
    timedelta: [timedelta(0), timedelta.max, -timedelta(microseconds=1)],
    Color: list(Color),
    Size: list(Size),
    Access: [Access(0), Access.READ, Access.READ | Access.WRITE],
    Literal[0, 1, True, "", "a", b"a", None, Color.RED]: [0, 1, True, "", "a", b"a", None, Color.RED],
    Any: [None, 1, True, 1.0, "a", [], (0.0,), {"a": {1}}, frozenset({2, 1})],
}
ANY_VALUE = [value for values in SAMPLES.values() for value in values]
ANY_PLAIN = [
    None,
    True,
    0,
    1,
    2**64 - 1,
    1.0,
    -math.nan,
    "",
    "RED",
    "2030-01-02",
    b"a",
    [],
    [1],
    ["int", 1],
    {},
    {1: 1},
]
NAMES = ["a", "b", "value", "plain", "type", "cls", "error", "arguments", "int", "shape_1", "field0", "größe"]

Make = Callable[[], Any]


class Generator:
    """Draws types, each with a function that makes its values. Some values are wrong while ``is_faulty`` is set."""

    def __init__(self, seed: int) -> None:
        self.random, self.is_faulty, self._records = Random(seed), False, 0

    def type(self, depth: int) -> tuple[Any, Make]:
        hint, make = self._valid_type(depth)
        return hint, lambda: self.random.choice(ANY_VALUE) if self.is_faulty and self.random.random() < 0.15 else make()

    def _valid_type(self, depth: int) -> tuple[Any, Make]:
        choice = self.random.choice
        if not depth or self.random.random() < 0.5:
            scalar = choice(list(SAMPLES))
            return scalar, lambda: choice(SAMPLES[scalar])
        if self.random.random() < 0.3:
            return self.record(depth - 1)
        (one, make), (other, make_other) = self.type(depth - 1), self.type(depth - 1)
        key = choice([int, str, date, Color])

        def several(make: Make) -> list[Any]:
            return [make() for _ in range(choice([0, 1, 3]))]

        def keys() -> list[Any]:
            return several(lambda: choice(SAMPLES[key]))

        return choice(
            [
                (one | None if one is not type(None) else one, lambda: choice([None, make()])),
                (list[one] | tuple[other], lambda: choice([[make()], (make_other(),)])),
                (list[one], lambda: several(make)),
                (Sequence[one], lambda: tuple(several(make))),
                (tuple[one, ...], lambda: tuple(several(make))),
                (tuple[one, other], lambda: (make(), make_other())),
                (dict[key, one], lambda: {name: make() for name in keys()}),
                (set[key], lambda: set(keys())),
                (frozenset[key], lambda: frozenset(keys())),
            ]
        )

    def record(self, depth: int) -> tuple[Any, Make]:
        types = {name: self.type(depth) for name in self.random.sample(NAMES, self.random.randrange(6))}
        defaults = {name: types[name][1]() for name in list(types)[self.random.randrange(len(types) + 1) :]}
        define = self.random.choice([self._attrs, self._dataclass, self._named_tuple, self._struct, self._typed_dict])
        self._records += 1
        cls = define(f"Record{self._records}", {name: hint for name, (hint, _) in types.items()}, defaults)

        def make() -> Any:
            given = [name for name in types if name not in defaults or self.random.random() < 0.6]
            return cls(**{name: types[name][1]() for name in given})

        return cls, make

    def _attrs(self, name: str, hints: dict[str, Any], defaults: dict[str, Any]) -> Any:
        converter = self.random.choice([None, None, lambda value: value])
        fields = {
            self.random.choice([one, f"_{one}"]): attrs.field(
                type=hint, default=defaults.get(one, attrs.NOTHING), converter=converter
            )
            for one, hint in hints.items()
        }
        return attrs.make_class(name, fields, frozen=True, slots=True, kw_only=self.random.random() < 0.3)

    def _dataclass(self, name: str, hints: dict[str, Any], defaults: dict[str, Any]) -> Any:
        options = {one: {"default": value} for one, value in defaults.items()}
        options |= {one: {"default_factory": type(value)} for one, value in defaults.items() if not value.__hash__}
        options |= {one: {"default_factory": tuple} for one, value in defaults.items() if value == ()}
        fields = [
            (one, hint, dataclasses.field(kw_only=self.random.random() < 0.3, **options.get(one, {})))
            for one, hint in hints.items()
        ]
        return dataclasses.make_dataclass(name, fields, frozen=True)

    def _named_tuple(self, name: str, hints: dict[str, Any], defaults: dict[str, Any]) -> Any:
        cls = namedtuple(name, hints, defaults=defaults.values())
        cls.__annotations__ = hints
        return cls

    def _struct(self, name: str, hints: dict[str, Any], defaults: dict[str, Any]) -> Any:
        defaults = {one: value if value.__hash__ else type(value)() for one, value in defaults.items()}
        fields = [(one, hint, defaults.get(one, msgspec.NODEFAULT)) for one, hint in hints.items()]
        return msgspec.defstruct(name, fields, frozen=True)

    def _typed_dict(self, name: str, hints: dict[str, Any], defaults: dict[str, Any]) -> Any:
        return TypedDict(name, {one: NotRequired[hint] if one in defaults else hint for one, hint in hints.items()})

    def damaged(self, plain: Any) -> Any:
        """Return a copy of plain data in which some values are replaced, and some fields are missing or unknown."""
        chance = self.random.random
        if chance() < 0.1:
            return self.random.choice(ANY_PLAIN)
        if type(plain) is dict:
            kept = {name: self.damaged(value) for name, value in plain.items() if chance() < 0.9}
            return kept | ({self.random.choice(NAMES): self.random.choice(ANY_PLAIN)} if chance() < 0.2 else {})
        return [self.damaged(item) for item in plain] if type(plain) is list else plain


def _outcome(function: Callable[[Any], Any], argument: Any) -> Any:
    try:
        return function(argument)
    except Exception as error:
        return f"{type(error).__name__}: {getattr(error, 'path', '')} {error}"


def outcomes(seed: int) -> Iterator[Any]:
    """Define a random record class, and yield the result or the error of each of many encodings and decodings."""
    generator = Generator(seed)
    cls, make = generator.record(2)
    shape = Resolver({}, is_strict=seed % 2 == 0).shape(cls, "value")
    for attempt in range(12):
        generator.is_faulty = attempt % 3 == 0
        yield (data := _outcome(lambda value: pack(shape.unstructure(value)), make()))
        if type(data) is bytes:
            for plain in (unpack(data), generator.damaged(unpack(data)), generator.damaged(unpack(data))):
                yield repr(_outcome(shape.structure, plain))
