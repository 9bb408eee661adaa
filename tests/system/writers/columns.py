"""Typed columns with values from a seed."""

import enum
from collections.abc import Callable
from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple
from uuid import UUID

Level = enum.IntEnum("Level", ["LOW", "HIGH"])
_PIECES = (
    *"\"',;|\t\n\\ {}é€",
    "",
    "tea",
    "NA",
    "NULL",
    "None",
    "\\N",
    '"a"',
    "'b'",
    "C:\\temp",
    "a\r\nb",
    "007",
    "=1",
)


class Column(NamedTuple):
    hint: Any
    postgresql_type: str
    draw: Callable[[Random], Any]


def _text(random: Random) -> str:
    return "".join(random.choices(_PIECES, k=random.choice((1, 1, 2, 3))))


def _texts(random: Random) -> list[str]:
    return [_text(random) for _ in range(random.randrange(3))]


def _moment(random: Random) -> datetime:
    return datetime(2030, 1, 1) + timedelta(microseconds=random.randrange(10**14))


COLUMNS = {
    "text": Column(str, "text", _text),
    "int": Column(int, "int", lambda random: random.randint(-2000, 2000)),
    "bigint": Column(int, "bigint", lambda random: random.getrandbits(random.choice((54, 63)))),
    "float": Column(float, "float8", lambda random: random.randrange(-(10**4), 10**4) / 1000),
    "decimal": Column(Decimal, "numeric", lambda random: Decimal(random.randrange(10**5)).scaleb(-random.randrange(4))),
    "bool": Column(bool, "bool", lambda random: random.random() < 0.5),
    "bytes": Column(bytes, "bytea", lambda random: random.randbytes(random.randrange(9))),
    "uuid": Column(UUID, "uuid", lambda random: UUID(int=random.getrandbits(128))),
    "date": Column(date, "date", lambda random: _moment(random).date()),
    "time": Column(time, "time", lambda random: _moment(random).time()),
    "midnight": Column(datetime, "timestamp", lambda random: datetime.combine(_moment(random), time())),
    "naive": Column(datetime, "timestamp", _moment),
    "aware": Column(datetime, "timestamptz", lambda random: _moment(random).replace(tzinfo=UTC)),
    "duration": Column(timedelta, "interval", lambda random: _moment(random) - _moment(random)),
    "enum": Column(Level, "int", lambda random: random.choice(list(Level))),
    "list": Column(list[str], "text[]", _texts),
    "set": Column(frozenset[str], "text[]", lambda random: set(_texts(random))),
    "dict": Column(dict[str, int], "jsonb", lambda random: dict.fromkeys(_texts(random), 5)),
}
