"""Tables behave like sorted dictionaries, and indexes agree with their tables."""

from __future__ import annotations

import random
from collections.abc import Callable
from datetime import datetime, timedelta, tzinfo
from decimal import Decimal
from typing import Any

import attrs
import pytest

import replog
from replog.testing import Sandbox


@attrs.frozen
class User:
    email: str | None
    age: int


class Tables(replog.Service):
    users = replog.Table[tuple[str, int], User]()
    by_email = users.index(lambda user: user.email, unique=True)
    by_age = users.index(lambda user: (user.age // 10, user.age))
    lists = replog.Table[str, list[int]]()
    lists_too = replog.Table[str, None]()
    nested = replog.Table[str, tuple[list[int], int]]()


def run(body: Callable[[Tables], object]) -> None:
    """Run ``body`` as a command, and raise what it raises."""

    class Running(Tables):
        @replog.command
        def run(self) -> None:
            body(self)

    try:
        Sandbox(Running()).call(Running.run)
    except replog.CommandFailed as failed:
        raise failed.__cause__ from None  # type: ignore[misc]


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_table_and_its_indexes_follow_a_model(seed: int) -> None:
    draw = random.Random(seed)

    def body(self: Tables) -> None:
        model: dict[tuple[str, int], User] = {}
        for _ in range(150):
            key = (draw.choice(["a", "ab", "b"]), draw.randint(-3, 3))
            user = User(draw.choice([None, *"uvwxyz", "long" * 200, "long" * 200 + "er"]), draw.randint(-15, 25))
            if draw.random() < 0.3:
                assert self.users.pop(key, None) == model.pop(key, None)
            elif user.email and any(other.email == user.email and at != key for at, other in model.items()):
                with pytest.raises(replog.Duplicate):
                    self.users[key] = user
            else:
                self.users[key] = model[key] = user
            rows = sorted(model.items(), key=lambda row: row[0])
            assert list(self.users.items()) == rows
            assert (len(self.users), bool(self.users), key in self.users) == (len(model), bool(model), key in model)
            assert list(self.users.scan(prefix=("a",))) == [row for row in rows if row[0][0] == "a"]
            between = [row for row in reversed(rows) if ("ab",) <= row[0] < key]
            assert list(self.users.scan(start=("ab",), stop=key, reverse=True)) == between
            assert list(self.by_email.find(user.email)) == [row for row in rows if row[1].email == user.email]
            by_age = sorted(rows, key=lambda row: row[1].age)
            assert list(self.by_age.scan(start=(-1,), stop=(1, 15))) == [r for r in by_age if -10 <= r[1].age < 15]
            assert list(self.by_age.scan(prefix=(0,))) == [row for row in by_age if 0 <= row[1].age < 10]
        self.users.clear()
        assert not [*self.users, *self.by_age.scan(), *self.by_email.scan()]

    run(body)


def test_none_is_a_valid_row_and_tables_sharing_a_name_prefix_are_isolated() -> None:
    def body(self: Tables) -> None:
        self.lists_too["a"] = None
        assert (dict(self.lists_too), dict(self.lists)) == ({"a": None}, {})
        assert self.lists.get("k" * 1000) is None

    run(body)


def test_a_changed_row_must_be_stored_again() -> None:
    def stored(self: Tables) -> None:
        self.lists["a"] = [1]
        self.lists["a"] += [2]
        numbers = self.lists["a"]
        numbers.append(3)
        self.lists["a"] = numbers
        assert self.lists["a"] == [1, 2, 3]

    run(stored)
    with pytest.raises(TypeError, match=r"changed lists\['a'\] in place"):
        run(lambda self: self.lists.setdefault("a", []).append(1))


@pytest.mark.parametrize(
    ("body", "error", "message"),
    [
        (lambda self: self.lists["a"], KeyError, "a"),
        (lambda self: self.lists.__delitem__("a"), KeyError, "a"),
        (lambda self: self.lists.get(1), TypeError, "a key of the table lists must be str"),
        (lambda self: self.lists.scan(start=1), TypeError, "a key of the table lists must be str"),
        (lambda self: self.lists.update(a=["1"]), TypeError, r"lists\[...\]\[0\] must be int"),
        (lambda self: self.lists.update({"k" * 1000: []}), ValueError, "at most 494 bytes"),
        (lambda self: self.by_age.find([1]), TypeError, "the index by_age"),
    ],
)
def test_misuse_is_reported(body: Any, error: type[Exception], message: str) -> None:
    with pytest.raises(error, match=message):
        run(body)


def _change_after_storing(self: Tables) -> None:
    self.lists["a"] = numbers = []
    numbers.append(1)


def _store_another_copy(self: Tables) -> None:
    self.lists["a"] = []
    self.lists["a"].append(1)
    self.lists["a"] = self.lists["a"]


@pytest.mark.parametrize("body", [_change_after_storing, _store_another_copy])
def test_another_write_of_the_key_does_not_hide_a_lost_change(body: Any) -> None:
    with pytest.raises(TypeError, match=r"changed lists\['a'\] in place"):
        run(body)


def test_a_changed_row_may_be_stored_as_part_of_a_new_one_or_be_deleted() -> None:
    def body(self: Tables) -> None:
        self.nested["a"] = ([], 0)
        numbers, _ = self.nested["a"]
        numbers.append(2)
        self.nested["a"] = (numbers, self.nested["a"][1] + 1)
        numbers, count = self.nested["a"]
        numbers.append(1)
        self.nested["a"] = (sorted(numbers), count)
        assert self.nested["a"] == ([1, 2], 1)
        self.nested["a"][0].clear()
        self.nested.pop("a")

    run(body)


def test_an_index_iterator_does_not_see_later_writes() -> None:
    def body(self: Tables) -> None:
        rows = [(("a", number), User(None, 1)) for number in range(3)]
        self.users.update(rows)
        first = self.by_age.scan()
        self.users["a", 1] = User(None, 50)
        second = self.by_age.scan()
        self.users["a", 1] = User(None, 60)
        del self.users["a", 2]
        assert list(first) == rows
        assert list(second) == [rows[0], rows[2], (("a", 1), User(None, 50))]
        assert list(self.by_age.scan()) == [rows[0], (("a", 1), User(None, 60))]

    run(body)


def test_a_row_may_be_read_twice_or_archived_before_its_change_is_stored() -> None:
    def body(self: Tables) -> None:
        self.lists["a"] = [1, 2]
        numbers = self.lists["a"]
        numbers.append(sum(self.lists["a"]))
        self.lists["a"] = numbers[-2:]
        self.lists["old"] = numbers = self.lists["a"]
        numbers.append(4)
        self.lists["a"] = numbers
        assert dict(self.lists) == {"a": [2, 3, 4], "old": [2, 3]}

    run(body)


class Repeating(tzinfo):
    """A zone in which every local time occurs twice, an hour apart, as when the clocks are put back."""

    def utcoffset(self, value: datetime | None) -> timedelta:
        return timedelta(hours=-value.fold)


class Caseless(str):
    __hash__ = str.__hash__

    def __eq__(self, other: object) -> bool:
        return self.lower() == str(other).lower()


EARLIER = datetime(2030, 10, 27, tzinfo=Repeating())


@pytest.mark.parametrize("wrap", [lambda value: value, lambda value: (1, value)], ids=["alone", "in a tuple"])
@pytest.mark.parametrize(
    "values", [(EARLIER, EARLIER.replace(fold=1)), (Caseless("a"), Caseless("A")), (0.1, Decimal.from_float(0.1))]
)
def test_an_entry_moves_between_equal_values_with_different_encodings(values: tuple[Any, Any], wrap: Any) -> None:
    class Choices(replog.Service):
        rows = replog.Table[str, int]()
        by_value = rows.index(lambda row: wrap(values[row]))

        @replog.command
        def change(self) -> list[list[tuple[str, int]]]:
            self.rows["key"] = 0
            self.rows["key"] = 1
            return [list(self.by_value.find(wrap(value))) for value in values]

    assert values[0] == values[1]
    assert Sandbox(Choices()).call(Choices.change) == [[], [("key", 1)]]


def test_a_row_is_indexed_as_it_is_read_back() -> None:
    class Prices(replog.Service):
        rows = replog.Table[str, float]()
        by_text = rows.index(str)

        @replog.command
        def store(self) -> list[tuple[str, float]]:
            self.rows["key"] = 1
            return list(self.by_text.find("1.0"))

    assert Sandbox(Prices()).call(Prices.store) == [("key", 1.0)]


def test_a_change_to_a_scanned_row_must_be_stored() -> None:
    def body(self: Tables) -> None:
        self.lists["key"] = []
        for row in self.lists.values():
            row.append(1)

    with pytest.raises(TypeError, match="in place"):
        run(body)
