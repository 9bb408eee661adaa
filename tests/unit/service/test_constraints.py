"""Callers check the constraints of arguments. Commands never do, and stored rows that violate them stay readable."""

import dataclasses
import json
import math
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from random import Random
from typing import Annotated, Any, Generic, NotRequired, TypedDict, TypeVar
from uuid import UUID, uuid4

import annotated_types as at
import attrs
import pydantic
import pytest
from msgspec import Meta, Struct

import replog
from replog.recipes import Queue
from replog.service.calls.method_lookup import method_of
from replog.service.tools.json import json_form
from replog.service.values.value_codecs import pack, unpack
from replog.sim import ServiceWorkload
from replog.testing import Sandbox

from .cluster_versions import finalize, unfinalized
from .test_pydantic_models import echo_service, echoed

T = TypeVar("T")
Positive = Annotated[int, Meta(gt=0)]
NAIVE, AWARE = datetime(2030, 1, 1), datetime(2030, 1, 1, tzinfo=UTC)


class Line(Struct, frozen=True):
    quantity: Positive
    discount: Positive = 0


@dataclasses.dataclass(frozen=True)
class Box(Generic[T]):
    item: T


@dataclasses.dataclass(frozen=True)
class Node:
    size: int
    children: "tuple[Annotated[Node, at.Predicate(lambda node: node.size > 0)], ...]" = ()


class Options(TypedDict):
    depth: NotRequired[Annotated[int, at.Le(3)]]


def not_root(name: str) -> str:
    if name == "root":
        raise ValueError("is reserved")
    return name.upper()


GENERATED = [
    (Positive, 1, 0),
    (Annotated[int, Meta(ge=2000, lt=3000, multiple_of=7)], 2002, 2003),
    (Annotated[float, Meta(le=1)], 1.0, math.nan),
    (Annotated[float, at.Interval(gt=0.1, lt=0.2)], 0.15, 0.2),
    (Annotated[float, at.MultipleOf(0.1)], 0.3, 0.35),
    (Annotated[Decimal, at.Ge(0.01)], Decimal("0.01"), Decimal("NaN")),
    (Annotated[Decimal, at.MultipleOf(Decimal("0.05"))], Decimal("1.15"), Decimal("1E+999999999")),
    (Annotated[date, at.Gt(date(2040, 1, 1))], date.max, date(2040, 1, 1)),
    (Annotated[timedelta, at.Lt(timedelta(0))], -timedelta(1), timedelta(0)),
    (Annotated[datetime, at.Ge(AWARE)], AWARE, NAIVE),
    (Annotated[datetime, Meta(tz=True)], AWARE, NAIVE),
    (Annotated[datetime, at.Timezone(None)], NAIVE, AWARE),
    (Annotated[datetime, at.Timezone(UTC)], AWARE, datetime.fromisoformat("2030-01-01T00:00+01:00")),
    (pydantic.AwareDatetime, AWARE, NAIVE),
    (Annotated[str, Meta(min_length=8)], "12345678", "1234567"),
    (Annotated[bytes, at.MaxLen(1)], b"a", b"ab"),
    (Annotated[str, Meta(pattern="^a")], "ab", "ba"),
    (Annotated[str, pydantic.Field(pattern=r"^\p{L}+$")], "é", "a\n"),
    (Annotated[str, pydantic.StringConstraints(strip_whitespace=True, min_length=1)], "a", " "),
    (Annotated[str, pydantic.AfterValidator(not_root)], "ANN", "root"),
    (at.LowerCase[str], "a", "A"),
    (at.IsNotNan[float], 1.0, math.nan),
    (pydantic.FiniteFloat, 1.0, math.inf),
    (pydantic.condecimal(decimal_places=2), Decimal("1.25"), Decimal("1.255")),
    (pydantic.conlist(int, min_length=5), [1] * 5, [1]),
    (Annotated[int | None, pydantic.Field(gt=0)], None, 0),
    (Annotated[int | str, at.Gt(0), at.MinLen(1)], "a", ""),
    (Annotated[int | str, at.Gt(0), at.MinLen(1)] | None, 1, 0),
    (pydantic.PositiveInt | pydantic.NegativeInt, -1, 0),
    (list[Positive] | list[Annotated[int, at.Lt(0)]], [-1], [1, -1]),
    (dict[Positive, str], {1: ""}, {0: ""}),
    (tuple[Box[int], Box[Positive]], (Box(0), Box(1)), (Box(1), Box(0))),
    (tuple[Box[Positive], Box[int]], (Box(1), Box(0)), (Box(0), Box(1))),
    (Line, Line(1), Line(1, -1)),
    (Node, Node(0, (Node(1),)), Node(1, (Node(1, (Node(0),)),))),
    (Options, {"depth": 3}, {"depth": 4}),
]


@pytest.mark.parametrize(("hint", "valid", "invalid"), [*GENERATED, (pydantic.UUID4, uuid4(), UUID(int=1))])
def test_a_caller_refuses_a_violation_and_changes_no_value(hint: Any, valid: Any, invalid: Any) -> None:
    assert echoed(hint, valid) == valid
    with pytest.raises(ValueError, match="echo: value"):
        echoed(hint, invalid)


@pytest.mark.parametrize("hint", [hint for hint, _, _ in GENERATED])
def test_the_simulator_finds_values_that_meet_the_constraints(hint: Any) -> None:
    service, random = echo_service(hint), Random(0)
    method, workload = method_of(service.echo), ServiceWorkload(service)
    for _ in range(10):
        given = unpack(workload.command(random, 0, 0))[1]
        method.structure(given)
        method.encode_arguments(given)


def test_the_simulator_asks_for_values_that_it_cannot_find() -> None:
    class Parcels(replog.Service):
        @replog.command
        def send(self, postcode: Annotated[str, Meta(pattern="^[0-9]{5}$")]) -> None: ...

        @replog.command
        def wait(self) -> None: ...

    with pytest.raises(replog.ConfigError, match="send: postcode must match"):
        ServiceWorkload(Parcels)
    ServiceWorkload(Parcels, values={"postcode": ["12345"]})


def test_other_metadata_is_ignored() -> None:
    assert echoed(Annotated[int, "note", {"gt": 5}, at.Unit("m"), pydantic.Field(strict=True), Meta(title="")], 1) == 1


class Shop(replog.Service):
    lines = replog.Table[int, Line]()
    jobs = Queue[Line]()

    @replog.command
    def order(self, lines: dict[str, list[Line]]) -> None: ...

    @replog.command
    def store(self, line: Line) -> Line:
        self.lines[1] = line
        return self.lines[1]

    @replog.command
    def store_later(self, quantity: int) -> None:
        self.after(timedelta(0), self.store, Line(quantity))


def test_the_error_names_the_place_and_the_limit() -> None:
    with pytest.raises(ValueError, match=r"Shop.order: lines\['a'\]\[1\].quantity must be greater than 0, not -5"):
        Sandbox(Shop()).call(Shop.order, {"a": [Line(1), Line(-5)]})
    with pytest.raises(ValueError, match="quantity"):
        Sandbox(Shop()).call(Shop.jobs.push, Line(0))


def test_a_logged_call_a_timer_a_row_and_a_result_are_not_checked() -> None:
    shop = Sandbox(Shop())
    reply = shop.submit(pack(("store", {"line": {"quantity": -5}}))).reply
    assert method_of(Shop.store).decode_reply(reply) == Line(-5)
    shop.call(Shop.store_later, -1)
    shop.advance(timedelta(0))
    assert shop.timer_failures == []


def test_the_node_checks_the_arguments_of_the_command_line() -> None:
    request = pack(("?encode", {"method": "store", "arguments": {"line": json.dumps({"quantity": 0})}}))
    assert "line.quantity must be greater than 0" in unpack(Sandbox(Shop()).query(request))


def _mail_class(kind: str, is_strict: bool) -> Any:
    def validate(to: str) -> None:
        if is_strict and "@" not in to:
            raise ValueError("not an address")

    class Body:
        def __post_init__(self) -> None:
            validate(self.to)

    if kind == "attrs":

        @attrs.frozen
        class Mail:
            to: str = attrs.field(validator=lambda _mail, _field, to: validate(to))
            copies: list[str] = attrs.Factory(list)
            urgent: bool = False

    elif kind == "msgspec":

        class Mail(Struct, frozen=True):
            to: str
            copies: list[str] = []
            urgent: bool = False
            __post_init__ = Body.__post_init__

    else:

        @(pydantic.dataclasses.dataclass if kind == "pydantic" else dataclasses.dataclass)(frozen=True)
        class Mail(Body):
            to: str
            copies: list[str] = dataclasses.field(default_factory=list)
            urgent: bool = False

    return Mail


def _outbox(kind: str, is_strict: bool) -> tuple[Any, Any]:
    mail = _mail_class(kind, is_strict)

    class Outbox(replog.Service):
        mails = replog.Table[int, mail]()
        by_address = mails.index(lambda one: one.to)

        @replog.command
        def put(self, key: int, one: mail) -> None:
            self.mails[key] = one

        @replog.command
        def move(self, key: int, to: int) -> mail:
            return self.mails.setdefault(to, self.mails.pop(key))

        @replog.command
        def delete(self, key: int) -> None:
            del self.mails[key]

        @replog.query
        def addressed(self) -> list[mail]:
            return [one for _, one in self.by_address.scan()]

    return Outbox, mail


@pytest.mark.parametrize("kind", ["attrs", "dataclass", "msgspec", "pydantic"])
def test_a_row_that_a_stricter_validator_refuses_can_be_read_moved_and_deleted(kind: str) -> None:
    (old, old_mail), (new, new_mail) = _outbox(kind, False), _outbox(kind, True)
    sandbox = Sandbox(old())
    for key in (1, 2):
        sandbox.call(old.put, key, old_mail("nobody"))
    sandbox.restart(new())
    moved = sandbox.call(new.move, 1, 3)
    assert (type(moved), moved.to, moved.copies, moved.urgent) == (new_mail, "nobody", [], False)
    with pytest.raises((ValueError, replog.CommandFailed), match="not an address"):
        sandbox.call(new.put, 4, moved)
    row = new.mails._codec.row
    assert json_form.to_json(row, moved)["to"] == "nobody"
    with pytest.raises(json_form.JsonError, match="not an address"):
        json_form.from_json(row, {"to": "nobody"})
    sandbox.call(new.put, 2, new_mail("a@b"))
    assert [one.to for one in sandbox.call(new.addressed)] == ["a@b", "nobody"]
    sandbox.call(new.delete, 3)
    assert sandbox.call(new.addressed) == [new_mail("a@b")]


def test_such_a_row_fails_a_command_until_the_upgrade_is_finalized() -> None:
    (old, old_mail), (new, _) = _outbox("dataclass", False), _outbox("dataclass", True)
    sandbox = unfinalized(old())
    for key in range(17):  # a starting node decodes the first rows
        sandbox.call(old.put, key, old_mail("a@b" if key < 16 else "nobody"))
    sandbox.restart(new())
    with pytest.raises(replog.CommandFailed, match="not an address"):
        sandbox.call(new.delete, 16)
    finalize(sandbox)
    sandbox.call(new.delete, 16)
