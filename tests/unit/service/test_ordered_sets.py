"""The sets in a service's arguments and rows iterate in the same order under every hash seed."""

from __future__ import annotations

import copy
import dataclasses
import enum
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from typing import Any, NamedTuple
from uuid import UUID

import attrs
import msgspec
import pytest

import replog
from replog.apply.deploys.versions import CLUSTER_VERSION_10
from replog.service.values.annotations import Resolver
from replog.service.values.ordered_sets import OrderedFrozenSet, OrderedSet
from replog.testing import Sandbox

from .cluster_versions import unfinalized

WORDS = ["egg", "fig", "ham", "jam", "oil", "rye", "tea"]
Word = enum.Enum("Word", "egg fig ham jam")
Mode = enum.Flag("Mode", "read write run")


@attrs.frozen
class Basket:
    items: frozenset[str] = frozenset(WORDS)


@dataclasses.dataclass(frozen=True)
class Line:
    item: str


class Tag(msgspec.Struct, frozen=True):
    name: str


class Pair(NamedTuple):
    name: str
    tags: frozenset[str]


Item = Word | Mode | Basket | Line | Tag | Pair | None
ITEMS: set[Item] = {None, *Word, Mode(0), Mode.read | Mode.run, Mode.write}
ITEMS |= {one for word in WORDS for one in (Basket(frozenset({word, "x"})), Line(word), Tag(word))}
ITEMS |= {Pair("same", frozenset({word, "x"})) for word in WORDS}
SCALARS: set[Any] = {None, True, 2, 2.5, Decimal("2.75"), float("nan"), "a", "b", b"a", b"b", ("a", None), ("a", 1)}
SCALARS |= {one for n in range(1, 6) for one in (date(2030, 1, n), time(n), timedelta(n), UUID(int=n))}
SCALARS |= {datetime(2030, 1, n, tzinfo=zone) for n in range(1, 4) for zone in (None, UTC)}


class Pantry(replog.Service):
    shelves = replog.Table[str, set[str]]()
    baskets = replog.Table[str, Basket]()

    @replog.command
    def store(self, items: set[str]) -> list[str]:
        self.shelves["top"], self.baskets["default"] = items, Basket()
        return list(items)

    @replog.query
    def stored(self) -> list[list[str]]:
        return [list(self.shelves["top"]), list(self.baskets["default"].items)]

    @replog.command
    def describe(self, items: frozenset[Item], anything: Any) -> str:
        return f"{items} {anything}"

    @replog.command
    def are_built_in(self, items: set[int], frozen: frozenset[int]) -> bool:
        return (type(items), type(frozen)) == (set, frozenset)

    @replog.command
    def echo(self, items: set[str]) -> set[str]:
        return items


def print_results() -> None:
    sandbox = Sandbox(Pantry())
    print(sandbox.call(Pantry.store, set(WORDS)), sandbox.call(Pantry.stored))
    print(sandbox.call(Pantry.describe, frozenset(ITEMS), {"nested": [SCALARS]}), sandbox.digest.hex())


@pytest.mark.parametrize(("built_in", "cls"), [(set, OrderedSet), (frozenset, OrderedFrozenSet)])
def test_sets_that_are_derived_from_an_ordered_set_are_ordered(built_in: Any, cls: Any) -> None:
    numbers, other = built_in(range(-40, 40, 3)), built_in([-1, -2, -4, 2, 1000, -1000])
    ordered = cls(numbers)
    for derive in (
        lambda one: one | other,
        lambda one: other | one,
        lambda one: one & other,
        lambda one: other & one,
        lambda one: one - other,
        lambda one: other - one,
        lambda one: one ^ other,
        lambda one: other ^ one,
        lambda one: one.union(other, [7]),
        lambda one: one.intersection(other),
        lambda one: one.difference(other),
        lambda one: one.symmetric_difference(other),
        lambda one: one.copy(),
        copy.copy,
        copy.deepcopy,
    ):
        assert list(derive(ordered)) == sorted(derive(numbers))
    with pytest.raises(TypeError):
        ordered | [1]


def test_an_ordered_set_looks_like_a_built_in_one() -> None:
    for items in ([], ["a"]):
        assert (repr(OrderedSet(items)), repr(OrderedFrozenSet(items))) == (repr(set(items)), repr(frozenset(items)))
    assert {frozenset(WORDS): 1}[OrderedFrozenSet(WORDS)] == 1


def test_pop_returns_each_item_once_while_the_set_changes() -> None:
    items = OrderedSet(WORDS)
    assert items.pop() == "egg"
    assert copy.copy(items).pop() == "fig"
    items.discard("ham")
    items.add("ale")
    assert [items.pop() for _ in range(len(items))] == ["fig", "jam", "oil", "rye", "tea", "ale"]
    with pytest.raises(KeyError):
        items.pop()


def test_an_ordered_set_is_encoded_like_a_built_in_one() -> None:
    for hint in (set[str] | frozenset[str], Any):
        shape = Resolver({}).shape(hint, "a test")
        assert shape.unstructure(OrderedSet(WORDS)) == shape.unstructure(set(WORDS))
        assert shape.unstructure(OrderedFrozenSet(WORDS)) == shape.unstructure(frozenset(WORDS))


def test_a_caller_gets_a_built_in_set() -> None:
    assert type(Sandbox(Pantry()).call(Pantry.echo, {"a"})) is set


def test_below_cluster_version_11_a_service_gets_built_in_sets(monkeypatch: pytest.MonkeyPatch) -> None:
    assert not Sandbox(Pantry()).call(Pantry.are_built_in, {1}, frozenset({1}))
    monkeypatch.setattr("replog.testing.NEWEST_CLUSTER_VERSION", CLUSTER_VERSION_10)
    assert Sandbox(Pantry()).call(Pantry.are_built_in, {1}, frozenset({1}))


HASH_ORDER = frozenset({8, 1})


@attrs.frozen
class Route:
    stops: tuple[frozenset[int], ...]


class Defaults(replog.Service):
    seen = replog.Table[int, str]()

    @replog.command
    def plain(self, stops: frozenset[int] = HASH_ORDER) -> str:
        return self.seen.setdefault(len(self.seen), str(list(stops)))

    @replog.command
    def nested(self, skipped: int = 0, route: Route = Route((HASH_ORDER,)), /, *rest: int) -> str:
        return str(list(route.stops[0]))

    @replog.command
    def mutable(self, *, stops: set[int] = {8, 1}) -> str:  # noqa: B006
        return str([stops.pop(), *stops])

    @replog.command
    def indirect(self) -> str:
        self.after(timedelta(0), self.plain, HASH_ORDER)
        return self.nested()


@pytest.mark.parametrize("method", [Defaults.plain, Defaults.nested, Defaults.mutable, Defaults.indirect])
def test_a_set_in_a_default_is_ordered_from_cluster_version_12_on(method: Any) -> None:
    sandbox = Sandbox(Defaults())
    assert [sandbox.call(method), sandbox.call(method)] == ["[1, 8]", "[1, 8]"]
    sandbox.advance(timedelta(0))
    assert set(sandbox.rows(Defaults.seen).values()) <= {"[1, 8]"}
    assert unfinalized(Defaults(), 11).call(Defaults.plain) == "[8, 1]"
