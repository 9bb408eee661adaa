"""A row whose contents are the same objects as before has the same encoding, whatever a command has done to it."""

import copy
import dataclasses
import random
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal
from types import SimpleNamespace
from typing import Any

import attrs
import pytest

import replog
from replog import testing
from replog.apply.deploys.versions import CHECKED_DOWN_WRITES
from replog.service.tables.row_contents import contents_lister, has_contents
from replog.service.values.annotations import Resolver
from replog.service.values.record_kinds import nested_values
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
VALUES = (0, 1, True, 0.0, -0.0, Decimal("1.0"), Decimal("1.00"), "a", None, ..., NOON, [], {}, ())


@attrs.frozen
class Line:
    price: Decimal
    tags: list[str]
    reserved: float = attrs.field(default=0.0)


@dataclass(frozen=True)
class Order:
    lines: list[Line]
    early: list[int]
    late: Sequence[int]
    grid: tuple[list[float], ...]
    times: dict[str, list[datetime]]
    counts: dict[int, int]
    spare: Line | None


@dataclass(frozen=True)
class Derived:
    numbers: list[int]
    notes: list[str] = field(init=False, default_factory=list)


def new_order() -> Order:
    first, second, spare = (Line(Decimal("1.0"), ["a"] * count) for count in range(3))
    return Order([first, second], [1, 1], [1], ([0.0], []), {"a": [NOON], "b": []}, {0: 1, 1: 0}, spare)


def change(rng: random.Random, row: object) -> None:
    """Change a random list, dict or record within a row. The new value may be equal, or have a wrong type."""
    inside = nested_values(row)
    value = rng.choice([*VALUES, NOON.astimezone(timezone(timedelta(hours=1))), *map(copy.copy, inside[1:])])
    target = rng.choice([one for one in inside if isinstance(one, list | dict | Line | Order)])
    if isinstance(target, dict):
        key = rng.choice([*target, "c", 2])
        target[key] = target.pop(rng.choice(list(target))) if rng.random() < 0.5 else value
    elif not isinstance(target, list):
        fields = attrs.fields(Line) if isinstance(target, Line) else dataclasses.fields(Order)
        object.__setattr__(target, rng.choice(fields).name, value)
    elif target and rng.random() < 0.4:
        rng.choice([one for one in inside if isinstance(one, list)]).insert(0, target.pop())
    else:
        at = rng.randrange(len(target) + 1)
        target[at : at + rng.randrange(2)] = [value]


def test_the_same_contents_have_the_same_encoding() -> None:
    shape = Resolver({}).shape(Order, "a row")
    list_contents = contents_lister(shape)
    unchanged = 0
    for rng in map(random.Random, range(1500)):
        row = new_order()
        encoded = pack(shape.unstructure(row))
        contents = list_contents(row)
        assert has_contents(row, contents, list_contents)
        change(rng, row)
        if has_contents(row, contents, list_contents):
            unchanged += 1
            assert pack(shape.unstructure(row)) == encoded
    assert unchanged > 5


@pytest.mark.parametrize(
    ("hint", "row"), [(set[int], {1}), (Iterable[int], iter([1])), (Any, [1]), (list[int] | str, [1]), (Derived, None)]
)
def test_other_types_are_encoded_again(hint: Any, row: Any) -> None:
    row = row or Derived([])
    list_contents = contents_lister(Resolver({}).shape(hint, "a row"))
    assert not has_contents(row, list_contents(row), list_contents)


def test_a_lookalike_record_and_an_appended_end_marker_are_changes() -> None:
    list_contents = contents_lister(Resolver({}).shape(list[Line], "a row"))
    lines: list[Any] = [Line(Decimal(1), [])]
    contents = list_contents(lines)
    lines[0] = SimpleNamespace(**attrs.asdict(lines[0], recurse=False))
    assert not has_contents(lines, contents, list_contents)

    list_contents = contents_lister(Resolver({}).shape(list[int], "a row"))
    numbers: list[Any] = [1]
    contents = list_contents(numbers)
    numbers.append(...)
    assert not has_contents(numbers, contents, list_contents)


def test_a_deeply_nested_type_can_be_a_row() -> None:
    hint: Any = int
    for _ in range(100):
        hint = list[hint] | None
    assert contents_lister(Resolver({}).shape(hint, "a row"))(None) == [None]


class Orders(replog.Service):
    orders = replog.Table[int, Order]()

    @replog.command
    def replace_price_after_storing(self, price: Decimal) -> None:
        order = self.orders[1] = new_order()
        order.lines[0] = Line(price, [])


def test_a_command_fails_only_if_the_assigned_row_has_another_encoding() -> None:
    sandbox = Sandbox(Orders())
    sandbox.call(Orders.replace_price_after_storing, Decimal("1.0"))
    with pytest.raises(replog.CommandFailed, match="in place"):
        sandbox.call(Orders.replace_price_after_storing, Decimal("1.00"))


def without_last(numbers: list[int]) -> list[int]:
    numbers.pop()
    return numbers


class Lists(replog.Service, version=2, min_version=1):
    lists = replog.Table[int, list[int]]()
    lists.migrate(to=2, old=list[int], up=lambda numbers: [*numbers, 0], down=without_last)

    @replog.command
    def store(self) -> None:
        self.lists[1] = [1, 2, 0]


def test_a_down_that_changes_its_row_fails_the_command(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", CHECKED_DOWN_WRITES - 1)
    with pytest.raises(replog.CommandFailed, match="in place"):
        Sandbox(Lists(), version=1).call(Lists.store)
