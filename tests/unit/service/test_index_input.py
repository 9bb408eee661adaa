"""An index function gets a written row as it will be read back, although only some of its fields are decoded."""

import functools
import inspect
import operator
import random
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta, timezone
from decimal import Decimal

import attrs
import pytest

import replog
from replog.service.tables.index_input import WHOLE_ROW, attributes_read, index_input_decoders
from replog.service.values import keys
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox


class Priced:
    def sort_key(self) -> str:
        return str(self.price)


@dataclass(frozen=True)
class Row(Priced):
    name: str
    amount: float
    at: datetime
    tags: Sequence[str] = ()
    price: Decimal = Decimal("1.0")

    @functools.cached_property
    def title(self) -> str:
        return f"{self.name} {self.price}"

    def sort_key(self) -> str:
        return super().sort_key()


@dataclass(frozen=True)
class Nicknamed:
    name: str = "nobody"
    nickname: str = ""

    def __getattribute__(self, name: str):
        return object.__getattribute__(self, name) or object.__getattribute__(self, "name")


@attrs.frozen
class Checked:
    name: str
    tags: list[str] = attrs.field(validator=attrs.validators.max_len(1))


NOBODY = "nobody"


def rebinding(row):
    row = row.tags
    return len(row)


FUNCTIONS = [
    (lambda row: (row.name.lower(), repr(row.amount)), {"name", "amount"}),
    (lambda row: (row.at.tzname(), row.at.fold), {"at"}),
    (lambda row: repr(row.tags) if row.tags else str(row.price), {"tags", "price"}),
    (lambda row: 1, set()),
    (lambda row: row.title, {"title"}),
    (lambda row: f"{row}", {WHOLE_ROW}),
    (lambda row: (row.name, str(getattr(row, "price", None))), {"name", WHOLE_ROW}),
    (lambda row: "{row.price}".format(**locals()), {WHOLE_ROW}),
    (lambda row: tuple(str(row.price) for _ in "a"), {WHOLE_ROW}),
    (lambda *rows, other=1: rows[0].price, {WHOLE_ROW}),
    (operator.attrgetter("price"), {WHOLE_ROW}),
    (rebinding, {"tags", WHOLE_ROW}),
    (Row.sort_key, {WHOLE_ROW}),
    (lambda row: str(inspect.currentframe().f_locals), {WHOLE_ROW}),
    (lambda row: row.name is NOBODY, {"name"}),  # never true for a row that was read
]


@pytest.mark.parametrize(("function", "names"), FUNCTIONS)
def test_attributes_read(function, names) -> None:
    assert attributes_read(function, 0) == names


def test_the_key_is_not_taken_for_the_row() -> None:
    assert attributes_read(lambda key, row: (key.name, row.price), 1) == {"price"}
    assert WHOLE_ROW in attributes_read(lambda key, row: (row, key.name), 1)


def random_row(rng: random.Random) -> Row:
    zone = rng.choice([None, UTC, timezone(timedelta(hours=1), "named")])
    at = datetime(2030, 1, 1, tzinfo=zone, fold=rng.randrange(2))
    tags = rng.choice([(), [], ("a",), ["a", "b"]])
    price = Decimal(rng.choice(["1.0", "1.00", "2"]))
    return Row(rng.choice(["a", "B", NOBODY]), rng.choice([1, 1.0, -0.0]), at, tags, price)


@pytest.mark.parametrize("function", [function for function, _ in FUNCTIONS])
def test_the_entries_are_those_of_the_rows_as_they_are_read_back(function) -> None:
    class Rows(replog.Service):
        rows = replog.Table[int, Row]()
        by_value = rows.index(function)
        by_name = rows.index(lambda key, row: (row.name, key))

        @replog.command
        def fill(self) -> None:
            for seed in range(30):
                self.rows[seed % 20] = random_row(random.Random(seed))

    sandbox = Sandbox(Rows())
    sandbox.call(Rows.fill)
    rows = sandbox.rows(Rows.rows)
    expected = {Rows.by_value._position(function(row)) + keys.encode(key) for key, row in rows.items()}
    assert set(sandbox.rows(b"rows#by_value/")) == expected


@dataclass(frozen=True)
class Titled:
    title: str


def test_an_index_gets_a_row_that_has_passed_through_its_migration() -> None:
    class Rows(replog.Service, version=2, min_version=1):
        rows = replog.Table[int, Titled]()
        rows.migrate(to=2, old=str, up=Titled, down=lambda row: row.title)
        by_title = rows.index(lambda row: row.title)

        @replog.command
        def store(self) -> list[int]:
            self.rows[1] = Titled("a")
            return [key for key, _ in self.by_title.find("a")]

    assert Sandbox(Rows(), version=1).call(Rows.store) == [1]


def test_only_rows_of_plain_fields_are_decoded_in_part() -> None:
    class Rows(replog.Service):
        rows = replog.Table[int, Row]()
        by_name = rows.index(lambda key, row: row.name)
        checked = replog.Table[int, Checked]()
        checked_by_name = checked.index(lambda row: row.name)
        nicknamed = replog.Table[int, Nicknamed]()
        by_nickname = nicknamed.index(lambda row: row.nickname)

    decoders = {name: decode for (name, _), decode in index_input_decoders(Rows._replog_layout).items()}
    assert decoders["checked"] is None
    assert decoders["nicknamed"] is None
    assert vars(decoders["rows"](pack((1, {"name": "a", "amount": 1.0})))) == {"name": "a"}
