"""A field with ``init=False`` reads back with its value, or its record is refused."""

# ruff: noqa: RUF009

from __future__ import annotations

import itertools
import re
import threading
import time
from dataclasses import InitVar, dataclass, field
from datetime import UTC, date, datetime
from typing import Any
from uuid import UUID, uuid4

import attrs
import pydantic
import pytest
import time_machine

import replog

from .cluster_versions import finalize, in_command, unfinalized
from .test_exact_values import round_trip

assign = object.__setattr__
next_number = itertools.count(1).__next__


def hidden(**options: Any) -> Any:
    return field(init=False, compare=False, **options)


@dataclass(frozen=True)
class User:
    name: str = "ann"
    id: UUID = hidden(default_factory=uuid4)


@attrs.frozen
class AttrsUser:
    id: UUID = attrs.field(init=False, eq=False, factory=uuid4)


@pydantic.dataclasses.dataclass(frozen=True)
class PydanticUser:
    id: UUID = field(init=False, compare=False, default_factory=uuid4)


@dataclass(frozen=True)
class Numbered:
    name: str = "ann"
    _number: int | None = hidden(default=None)

    def __post_init__(self) -> None:
        assign(self, "_number", next_number())


@dataclass(frozen=True)
class Dated:
    day: date = field(init=False)

    def __post_init__(self) -> None:
        today = date.today()
        assign(self, "day", today)


@attrs.frozen
class Timed:
    hour: int = attrs.field(init=False)

    @hour.default
    def _hour(self) -> int:
        return int(time.time()) // 3600


@attrs.frozen
class FactoryDated:
    day: date = attrs.field(init=False, default=attrs.Factory(lambda self: date.today(), takes_self=True))


@dataclass
class Login:
    password: InitVar[str] = ""
    digest: str = hidden()

    def __post_init__(self, password: str) -> None:
        self.digest = password[::-1]


@dataclass
class Ticket:
    state: str = field(init=False)
    owner: str = field(init=False)
    tries: int = hidden(default=0)

    def __post_init__(self) -> None:
        self.state = "new"


def ticket(**changes: Any) -> Ticket:
    changed = Ticket()
    vars(changed).update(changes)
    return changed


NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
"""Release 0.14 accepts a field that is read from the clock only while the clock gives the same value."""
with time_machine.travel(NOON):
    LOSSY = [User(), AttrsUser(), PydanticUser(), Numbered(), Dated(), Timed(), FactoryDated(), Login("secret")]
LOSSY += [ticket(state="done"), ticket(owner="ann"), ticket(tries=1)]


@pytest.mark.parametrize("value", LOSSY, ids=lambda value: type(value).__name__)
def test_a_value_that_decoding_would_lose_is_refused_except_in_older_slots(value: Any) -> None:
    with pytest.raises(TypeError, match="init=False") as caught:
        round_trip(list[type(value)], [value])
    assert "comparison" not in str(caught.value)
    with in_command(17), time_machine.travel(NOON):
        round_trip(type(value), value)


@dataclass(frozen=True)
class Basket:
    prices: list[int]
    total: int = hidden(default=0)
    is_large: bool = hidden()
    pattern: re.Pattern[str] = hidden()
    locks: list[Any] = hidden(default_factory=lambda: [threading.Lock()])
    _cache: dict[int, int] = hidden(default_factory=dict)

    def __post_init__(self) -> None:
        assign(self, "total", sum(self.prices))
        assign(self, "is_large", self.total > date.today().year)
        assign(self, "pattern", re.compile(str(self.total)))


def test_derived_fields_helpers_and_caches_are_computed_again() -> None:
    basket = Basket([1])
    basket.prices.append(2)
    basket._cache[1] = 2
    assert round_trip(Basket, basket).total == 3
    assert round_trip(Ticket, Ticket()).state == "new"


@pytest.mark.parametrize("cls", [User, Numbered])
def test_stored_rows_stay_readable_and_no_new_one_is_written(cls: Any) -> None:
    class Users(replog.Service):
        users = replog.Table[int, cls]()

        @replog.command
        def add(self, key: int) -> None:
            self.users[key] = cls()

        @replog.command
        def move(self) -> cls:
            self.users[-1] = user = self.users.pop(0)
            return user

        @replog.query
        def page(self) -> replog.Page[int, cls]:
            return self.users.page(40)

    sandbox = unfinalized(Users(), 17)
    for key in range(20):
        sandbox.call(Users.add, key)
    finalize(sandbox, 18)
    assert sandbox.call(Users.move).name == "ann"
    assert len(sandbox.call(Users.page).rows) == 20
    with pytest.raises(replog.CommandFailed, match="init=False"):
        sandbox.call(Users.add, 20)


@dataclass(frozen=True)
class Noted:
    notes: list[str] = field(init=False, default_factory=list)


def test_a_change_in_place_of_an_unstored_list_fails_the_command() -> None:
    class Notes(replog.Service):
        rows = replog.Table[int, Noted]()

        @replog.command
        def note(self) -> None:
            self.rows.setdefault(1, Noted()).notes.append("lost")

    sandbox = unfinalized(Notes(), 17)
    sandbox.call(Notes.note)
    finalize(sandbox, 18)
    with pytest.raises(replog.CommandFailed, match="init=False"):
        sandbox.call(Notes.note)
