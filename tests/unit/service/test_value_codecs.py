"""Values are validated against their annotations, survive a round trip, and have one encoding."""

from __future__ import annotations

import dataclasses
import enum
import random
import socket
from collections.abc import Callable, Mapping, Sequence
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from typing import Annotated, Any, Generic, Literal, NamedTuple, NewType, NotRequired, Protocol, TypedDict, TypeVar
from uuid import UUID, uuid4

import attrs
import msgspec
import pytest
import typing_extensions
from hypothesis import given, settings
from hypothesis import strategies as st

from replog.service.values.annotations import Resolver
from replog.service.values.value_codecs import Mismatch, pack, unpack

T = TypeVar("T")
UserId = NewType("UserId", int)


class Color(enum.Enum):
    RED = 1
    GREEN = "g"


class Access(enum.Flag):
    READ = 1
    WRITE = 2


@attrs.frozen
class Line:
    sku: str
    _count: int = 1
    tags: frozenset[str] = attrs.Factory(frozenset)


@dataclasses.dataclass(frozen=True, kw_only=True)
class Tree:
    color: Color
    children: tuple[Tree, ...] = ()
    weight: float = 0.0


class Price(msgspec.Struct, frozen=True):
    amount: Decimal = Decimal(0)
    notes: list[str] = []


@dataclasses.dataclass(frozen=True)
class Page(Generic[T]):
    items: list[T]


class Point(NamedTuple):
    x: int
    y: int = 0


class Options(TypedDict):
    depth: NotRequired[int]


DECIMALS = st.decimals(allow_nan=False)
LINES = st.builds(Line, st.text(), st.integers(0, 2), st.frozensets(st.text(max_size=2)))
TREES = st.recursive(
    st.builds(Tree, color=st.sampled_from(Color), weight=st.sampled_from([0.0, -0.0, 1.5])),
    lambda trees: st.builds(Tree, color=st.just(Color.RED), children=st.lists(trees, max_size=2).map(tuple)),
    max_leaves=4,
)
VALUES: list[tuple[Any, st.SearchStrategy[Any]]] = [
    *((hint, st.from_type(hint)) for hint in (bool, str, bytes, UUID, date, datetime, time, timedelta, Color)),
    (int, st.integers() | st.sampled_from([2**64, -(2**63) - 1, 10**40])),
    (Annotated[UserId, "note"], st.integers()),
    (Access, st.sampled_from([Access(0), Access.READ | Access.WRITE])),
    (Literal[1, True, "a", None], st.sampled_from([1, True, "a", None])),
    (Line, LINES),
    (Tree, TREES),
    (Price, st.builds(Price, DECIMALS | st.just(Decimal("0.00")), st.lists(st.text()))),
    (Page[Point], st.builds(Page, st.lists(st.builds(Point, st.integers(), st.integers())))),
    (Options, st.fixed_dictionaries({}, optional={"depth": st.integers()})),
    (Line | Tree | float | int | bool | None, LINES | TREES | st.sampled_from([1.0, 1, True, None])),
    (dict[tuple[int, str], set[date]], st.dictionaries(st.tuples(st.integers(), st.text()), st.sets(st.dates()))),
    (Any, st.recursive(st.none() | DECIMALS | st.text(), lambda one: st.lists(one) | st.tuples(one), max_leaves=4)),
]


def encode(hint: Any, value: object) -> bytes:
    return pack(Resolver(globals()).shape(hint, "value").unstructure(value))


def decode(hint: Any, data: bytes, *, is_strict: bool = False) -> Any:
    return Resolver(globals(), is_strict=is_strict).shape(hint, "value").structure(unpack(data))


@pytest.mark.slow
@pytest.mark.parametrize(("hint", "values"), VALUES, ids=[str(hint) for hint, _ in VALUES])
@settings(derandomize=True, max_examples=25)
@given(data=st.data())
def test_a_value_survives_a_round_trip(hint: Any, values: st.SearchStrategy[Any], data: st.DataObject) -> None:
    value = data.draw(values)
    decoded = decode(hint, encode(hint, value))
    assert (decoded, type(decoded)) == (value, type(value))
    assert encode(hint, decoded) == encode(hint, value)


def test_a_value_that_only_compares_equal_to_the_default_is_kept() -> None:
    assert str(decode(Price, encode(Price, Price(Decimal("0.00")))).amount) == "0.00"
    assert str(decode(Tree, encode(Tree, Tree(color=Color.RED, weight=-0.0))).weight) == "-0.0"


@pytest.mark.parametrize("seed", range(20))
def test_the_order_of_insertion_does_not_change_the_encoding(seed: int) -> None:
    draw = random.Random(seed)
    items = [(draw.randrange(1000) * 64, "x" * draw.randrange(3)) for _ in range(20)]

    def encodings() -> list[bytes]:
        order = draw.sample(items, len(items))
        numbers = [number for number, _ in order]
        return [
            encode(set[int], set(numbers)),
            encode(Mapping[tuple[int, str], frozenset[int]], dict.fromkeys(order, frozenset(numbers))),
            encode(Any, {item: set(numbers) for item in order}),
        ]

    assert encodings() == encodings()


def test_field_order_class_kind_and_added_defaults_do_not_change_the_encoding() -> None:
    @dataclasses.dataclass(frozen=True)
    class Later:
        y: int
        x: int
        note: str = ""
        history: list[int] = dataclasses.field(default_factory=list)
        labels: tuple[str, ...] = dataclasses.field(default_factory=lambda: ("new",))
        price: Price = dataclasses.field(default_factory=Price)

    assert encode(Later, Later(2, 1)) == encode(Point, Point(1, 2)) == b"\x82\xa1x\x01\xa1y\x02"


def test_a_default_that_varies_is_always_stored_and_never_computed_by_a_replica() -> None:
    @attrs.frozen
    class Event:
        id: UUID = attrs.Factory(uuid4)
        day: date = attrs.Factory(date.today)

    assert unpack(encode(Event, Event())).keys() == {"id", "day"}
    with pytest.raises(TypeError, match="lacks the required field day"):
        decode(Event, pack({}))


def test_only_a_strict_decoder_refuses_unknown_fields() -> None:
    data = pack({"items": [{"x": 1, "z": 2}]})
    assert decode(Page[Point], data) == Page([Point(1)])
    with pytest.raises(TypeError, match="no field z"):
        decode(Page[Point], data, is_strict=True)


@pytest.mark.parametrize(
    ("hint", "value", "path"),
    [
        (int, "5", ""),
        (int, True, ""),
        (int, 1.0, ""),
        (str, None, ""),
        (bytes, "a", ""),
        (Decimal, 1.5, ""),
        (date, datetime(2030, 1, 1), ""),
        (Color, "g", ""),
        (Literal[1], True, ""),
        (Sequence[str], "abc", ""),
        (tuple[int, int], (1,), ""),
        (int | str, b"", ""),
        (Line, {"sku": "a"}, ""),
        (Line, attrs.make_class("Longer", ["extra"], bases=(Line,), kw_only=True, frozen=True)(sku="a", extra=1), ""),
        (Options, {"other": 1}, ""),
        (Any, object(), ""),
        (dict[str, list[Line]] | None, {"k": [Line("a"), Line(5)]}, "['k'][1].sku"),  # type: ignore[arg-type]
    ],
)
def test_a_value_of_the_wrong_type_is_refused_with_its_location(hint: Any, value: object, path: str) -> None:
    with pytest.raises(Mismatch) as raised:
        encode(hint, value)
    assert raised.value.path == path


@pytest.mark.parametrize("hint", [object, socket.socket, Callable[[], int], list[complex], type[int], T, Page[set]])
def test_an_unsupported_annotation_names_its_field(hint: Any) -> None:
    outer = dataclasses.make_dataclass("Outer", [("inner", hint), ("last", complex)])
    field = "last" if hint == Page[set] else "inner"
    with pytest.raises(TypeError, match=rf"Outer\.{field} has the unsupported type"):
        Resolver({}).shape(outer, "value")


def test_decoded_records_do_not_share_a_mutable_default() -> None:
    @attrs.frozen
    class Offer:
        price: Price = attrs.field(default=Price())

    data = encode(Offer, Offer(Price(notes=[])))
    decode(Offer, data).price.notes.append("changed")
    assert (data, decode(Offer, data).price.notes) == (pack({}), [])


@attrs.frozen
class Cents:
    amount: int = attrs.field(converter=lambda euros: euros * 100)


@dataclasses.dataclass(frozen=True)
class Salted:
    user: str
    password: dataclasses.InitVar[str]


@dataclasses.dataclass(frozen=True)
class Hashed:
    password: dataclasses.InitVar[str] = ""
    digest: str = dataclasses.field(init=False)

    def __post_init__(self, password: str) -> None:
        object.__setattr__(self, "digest", password[::-1])


@dataclasses.dataclass(frozen=True, init=False)
class Doubled:
    count: int

    def __init__(self, count: int) -> None:
        object.__setattr__(self, "count", 2 * count)


@pytest.mark.parametrize("value", [Cents(5), Salted("ann", "secret"), Hashed("secret"), Doubled(1)], ids=type)
def test_a_record_that_would_decode_to_another_value_is_refused(value: object) -> None:
    with pytest.raises(TypeError, match=f"{type(value).__name__} cannot be encoded"):
        encode(list[type(value)], [value])


def test_a_record_may_normalise_and_derive_its_fields() -> None:
    @attrs.frozen
    class Tagged:
        tags: tuple[str, ...] = attrs.field(converter=lambda tags: tuple(sorted(tags)))
        count: int = attrs.field(init=False, default=attrs.Factory(lambda self: len(self.tags), takes_self=True))
        cache: object = attrs.field(init=False, factory=object, eq=False)

    assert decode(Tagged, encode(Tagged, Tagged(["b", "a"]))) == Tagged(["a", "b"])


def test_a_base_class_has_its_own_type_arguments() -> None:
    @dataclasses.dataclass(frozen=True)
    class Grid(Page[list[T]]):
        corner: T

    assert decode(Grid[int], encode(Grid[int], Grid([[1]], 2))) == Grid([[1]], 2)


def test_the_typed_dict_of_typing_extensions_is_supported() -> None:
    class Size(typing_extensions.TypedDict):
        width: int

    assert decode(Size, encode(Size, {"width": 1})) == {"width": 1}


Json = int | list["Json"]


@pytest.mark.parametrize(
    "hint", [Json, Literal[Color.RED, "RED"], dict[Sequence[int], int], set[tuple[int, list[int] | None]]]
)
def test_an_annotation_whose_values_cannot_be_decoded_names_its_field(hint: Any) -> None:
    with pytest.raises(TypeError, match=r"the field Outer\.inner"):
        Resolver(globals()).shape(dataclasses.make_dataclass("Outer", [("inner", hint)]), "value")


def test_an_immutable_default_is_decoded_as_itself() -> None:
    @attrs.frozen
    class Note:
        tags: Sequence[str] = ()

    assert decode(Note, encode(Note, Note())).tags == ()


def test_a_field_that_the_constructor_does_not_take_is_computed_again() -> None:
    @attrs.frozen
    class Basket:
        prices: list[int] = attrs.field(converter=list)
        total: int = attrs.field(init=False, default=attrs.Factory(lambda self: sum(self.prices), takes_self=True))

    basket = Basket([1])
    basket.prices.append(2)
    assert decode(Basket, encode(Basket, basket)).total == 3


def test_protocols_and_bases_without_arguments_take_the_variables_of_the_subclass() -> None:
    class Holder(Protocol[T]):
        pass

    @dataclasses.dataclass(frozen=True)
    class Sheet(Page, Holder[T]):
        pass

    assert decode(Sheet[Point], encode(Sheet[Point], Sheet([Point(1)]))) == Sheet([Point(1)])
