"""A value comes back equal and with its own classes, or is refused. Cluster version 10 keeps the earlier results."""

from __future__ import annotations

import contextlib
import dataclasses
import enum
import itertools
import threading
import weakref
from collections.abc import Iterable
from datetime import UTC, date, datetime, time, timedelta, timezone
from decimal import Decimal
from typing import (
    Annotated,
    Any,
    Generic,
    Literal,
    NamedTuple,
    NotRequired,
    ReadOnly,
    TypeAliasType,
    TypedDict,
    TypeVar,
    Union,
)
from uuid import UUID, uuid4
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pydantic
import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

import replog
from replog.service.values.annotations import Resolver
from replog.service.values.value_codecs import Mismatch, pack, unpack
from replog.testing import Sandbox

from .cluster_versions import finalize, in_command, unfinalized
from .random_records import Access, Color, Size, Word

T = TypeVar("T", default=int)
U = TypeVar("U", default=list[T])
BERLIN = ZoneInfo("Europe/Berlin")


def round_trip(hint: Any, value: Any) -> Any:
    shape = Resolver(globals()).shape(hint, "value")
    return shape.structure(unpack(pack(shape.unstructure(value))))


class Point(NamedTuple):
    x: int


@dataclasses.dataclass(frozen=True)
class Box(Generic[T]):
    item: T


Typed = tuple[Any, st.SearchStrategy[Any]]
"""An annotation, and its values."""
ZONES = st.sampled_from([None, UTC, BERLIN, timezone(-timedelta(seconds=1)), timezone(timedelta(microseconds=1))])
SCALARS: list[Typed] = [
    *((hint, st.from_type(hint)) for hint in (bool, str, bytes, UUID, date, timedelta, Color, Size, Word)),
    (type(None), st.none()),
    (int, st.integers(-2, 2) | st.integers(2**53, 2**70)),
    (float, st.floats(allow_nan=False) | st.just(1.0)),
    (Decimal, st.decimals(allow_nan=False)),
    (datetime, st.datetimes(datetime(2, 1, 1), datetime(9998, 1, 1), timezones=ZONES)),
    (time, st.times(timezones=ZONES)),
    (Access, st.sampled_from([Access(0), Access.READ | Access.WRITE])),
    (Literal[1, True, "a"], st.sampled_from([1, True, "a"])),
    (Point, st.builds(Point, st.integers())),
]
DYNAMIC: Typed = (Any, st.recursive(st.integers() | st.text() | st.dates(), lambda one: st.lists(one) | st.tuples(one)))
_numbers = itertools.count()


def _record(kind: int, hint: Any) -> Any:
    name = f"Record{next(_numbers)}"
    return [
        lambda: dataclasses.make_dataclass(name, [("a", hint)], frozen=True),
        lambda: attrs.make_class(name, {"a": attrs.field(type=hint)}, frozen=True),
        lambda: msgspec.defstruct(name, [("a", hint)], frozen=True),
        lambda: NamedTuple(name, [("a", hint)]),
        lambda: TypedDict(name, {"a": hint}),
        lambda: pydantic.create_model(name, a=(pydantic.SkipValidation[hint], ...)),
    ][kind]()


CONTAINERS = [
    lambda hint, values: (list[hint], st.lists(values, max_size=2)),
    lambda hint, values: (tuple[hint, ...], st.lists(values, max_size=2).map(tuple)),
    lambda hint, values: (tuple[hint], st.tuples(values)),
    lambda hint, values: (dict[str, hint], st.fixed_dictionaries({"a": values})),
    lambda hint, values: (Box[hint], st.builds(Box, values)),
]


@st.composite
def types(draw: st.DrawFn, depth: int = 2) -> Typed:
    form = draw(
        st.sampled_from(["scalar", "set", "container", "record", "union", "lookalikes"] if depth else ["scalar"])
    )
    if form == "scalar":
        return draw(st.sampled_from([*SCALARS, DYNAMIC]))
    if form == "set":
        cls, (hint, values) = draw(st.sampled_from([set, frozenset])), draw(st.sampled_from(SCALARS))
        return cls[hint], st.lists(values, max_size=2).map(cls)
    one, other, wrap = draw(types(depth - 1)), draw(types(depth - 1)), draw(st.sampled_from(CONTAINERS))
    if form == "container":
        return wrap(*one)
    if form == "record":
        cls = _record(draw(st.integers(0, 5)), one[0])
        return cls, st.builds(lambda value: cls(a=value), one[1])
    members = [one, other] if form == "union" else [wrap(*member) for member in (one, other, *SCALARS[10:12], DYNAMIC)]
    return Union[tuple(hint for hint, _ in members)], st.one_of([values for _, values in members])  # noqa: UP007


def spelled(value: Any) -> Any:
    """Return a form of the value in which its classes and UTC offsets count for equality."""
    if isinstance(value, (datetime, time)):
        return value.replace(tzinfo=None), value.tzinfo is None, value.utcoffset()
    if isinstance(value, (set, frozenset)):
        return type(value), {spelled(item) for item in value}
    if isinstance(value, dict):
        return dict, {key: spelled(item) for key, item in value.items()}
    if isinstance(value, (list, tuple)):
        return type(value), *map(spelled, value)
    return type(value), spelled(value.item) if isinstance(value, Box) else spelled(value.a) if hasattr(
        value, "a"
    ) else value


@pytest.mark.slow
@settings(derandomize=True, max_examples=400, deadline=None, suppress_health_check=list(HealthCheck))
@given(data=st.data())
def test_a_value_of_any_supported_type_comes_back_as_it_was_or_is_refused(data: st.DataObject) -> None:
    hint, values = data.draw(types())
    value = data.draw(values)
    try:
        decoded = round_trip(hint, value)
    except Mismatch:
        assert "Europe/Berlin" in repr(value) or "microseconds=1)" in repr(value)
    else:
        assert spelled(decoded) == spelled(value)


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (list[int] | list[float], [2**60 + 1, 7]),
        (list[int] | list[float], [1.0]),
        (list[Any] | list[Point], [Point(1)]),
        (list[str] | list[Word], [Word.A]),
        (list[int | str] | list[float | bytes], [1]),
        (list[frozenset[int]] | list[set[int]], [{1}]),
        (Box[float] | Box[int], Box(1)),
    ],
)
def test_a_union_picks_the_member_that_keeps_the_value(hint: Any, value: Any) -> None:
    assert spelled(round_trip(hint, value)) == spelled(value)


def test_a_union_does_not_lose_the_items_of_an_iterator() -> None:
    assert round_trip(Iterable[int] | Iterable[str], iter("ab")) == ["a", "b"]


class Precise(datetime):
    def __eq__(self, other: object) -> bool:
        return type(other) is Precise


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (float, 2**53 + 1),
        (list[int] | list[float], [2**53 + 1, 0.5]),
        (Box[time], Box(time(9, tzinfo=BERLIN))),
        (Any, time(9, tzinfo=BERLIN)),
        (datetime, Precise(2030, 1, 1)),
    ],
)
def test_a_value_that_would_change_is_refused_from_cluster_version_11_on(hint: Any, value: Any) -> None:
    with in_command(10):
        round_trip(hint, value)
    with in_command(11), pytest.raises(Mismatch):
        round_trip(hint, value)


@pytest.mark.parametrize("offset_us", [1, -1, 500_000, -999_999, 1_000_001, -3_600_000_001])
@pytest.mark.parametrize("naive", [datetime(2030, 1, 1), datetime.max, time(9), time(0, 0, 0, 5)])
def test_every_python_keeps_a_fractional_utc_offset_from_cluster_version_16_on(naive: Any, offset_us: int) -> None:
    value = naive.replace(tzinfo=timezone(timedelta(microseconds=offset_us)))
    cls, text = type(value), value.isoformat()
    for hint, wrap in ((cls, lambda one: one), (Box[cls], Box), (list[cls | None], lambda one: [one])):
        shape = Resolver(globals()).shape(hint, "value")
        with in_command(16):
            plain = shape.unstructure(wrap(value))
            assert text in repr(plain)
            assert repr(shape.structure(plain)) == repr(wrap(value))
        with in_command(15):
            assert repr(shape.structure(plain)) == repr(wrap(cls.fromisoformat(text)))
        assert repr(shape.structure(plain)) == repr(wrap(value))  # in a client


def test_a_long_reply_keeps_a_utc_offset_of_less_than_a_second() -> None:
    times = [datetime(2030, 1, 1, tzinfo=timezone(timedelta(microseconds=count))) for count in range(50)]

    class Clock(replog.Service):
        @replog.query
        def read(self) -> list[datetime]:
            return times

    assert [one.utcoffset() for one in Sandbox(Clock()).call(Clock.read)] == [one.utcoffset() for one in times]


def test_a_client_sends_no_utc_offset_that_its_python_would_lose_below_cluster_version_16() -> None:
    value = time(9, tzinfo=timezone(timedelta(microseconds=1)))
    is_lost = time.fromisoformat(value.isoformat()).utcoffset() != value.utcoffset()
    with pytest.raises(Mismatch) if is_lost else contextlib.nullcontext():
        assert round_trip(time, value).utcoffset() == value.utcoffset()


def test_a_time_in_a_repeated_hour_keeps_its_instant() -> None:
    repeated = datetime(2030, 10, 27, 2, 30, fold=1, tzinfo=BERLIN)
    assert round_trip(datetime, repeated) == repeated.astimezone(UTC)


@dataclasses.dataclass(frozen=True)
class Series:
    values: list[int] | list[float] = dataclasses.field(default_factory=lambda: [1])


class Alarms(replog.Service):
    @replog.command
    def set(self, ids: list[int] | list[float]) -> None:
        self.after(timedelta(1), self.ring, ids)

    @replog.command
    def unset(self, ids: list[int] | list[float]) -> None:
        self.cancel(self.ring, ids)

    @replog.command
    def ring(self, ids: list[int] | list[float]) -> None:
        raise replog.Rejected(repr(ids))


def test_defaults_and_the_names_of_timers_outlast_the_new_choice_of_members() -> None:
    assert unpack(Resolver(globals()).shape(Series, "value").fields[0].default) == ["list[float]", [1.0]]
    sandbox = unfinalized(Alarms())
    sandbox.call(Alarms.set, [1])
    finalize(sandbox)
    sandbox.call(Alarms.unset, [1])
    for ids in ([2], [2**60], [2**60 + 1]):
        sandbox.call(Alarms.set, ids)
    sandbox.advance(timedelta(1))
    assert sorted(map(str, sandbox.timer_failures)) == sorted(["[2]", f"[{2**60}]", f"[{2**60 + 1}]"])


@dataclasses.dataclass(frozen=True)
class Stamped:
    id: UUID = dataclasses.field(init=False, default_factory=uuid4)
    notes: list[str] = dataclasses.field(default_factory=list)


@attrs.frozen
class Dated:
    day: date = attrs.field(init=False, factory=date.today)


@dataclasses.dataclass
class Tagged:
    id: UUID = dataclasses.field(init=False)

    def __post_init__(self) -> None:
        self.id = uuid4()


@attrs.define
class Task:
    state: str = attrs.field(init=False, default="new")
    lock: Any = attrs.field(init=False, factory=threading.Lock)


def finished_task() -> Task:
    task = Task()
    task.state = "done"
    return task


@pytest.mark.parametrize("value", [Stamped(), Dated(), Tagged(), finished_task()], ids=type)
def test_a_field_that_would_be_made_anew_is_refused_from_cluster_version_11_on(value: Any) -> None:
    with in_command(10):
        round_trip(type(value), value)
    with in_command(11), pytest.raises(TypeError, match="init=False"):
        round_trip(type(value), value)


def test_a_default_that_the_constructor_would_replace_is_refused() -> None:
    @dataclasses.dataclass(init=False)
    class Span:
        step: int = 1

        def __init__(self, step: int = 5) -> None:
            self.step = step

    assert round_trip(Span, Span()) == Span(5)
    with pytest.raises(TypeError, match="another default for step"):
        round_trip(Span, Span(1))


def test_an_unstored_field_that_loses_nothing_is_allowed() -> None:
    assert round_trip(Task, Task()).state == "new"


def test_a_row_with_such_a_field_stays_readable() -> None:
    class Events(replog.Service):
        events = replog.Table[int, Stamped]()

        @replog.command
        def first(self) -> Stamped:
            return self.events.setdefault(1, Stamped(["a"]))

    sandbox = unfinalized(Events())
    sandbox.call(Events.first)
    finalize(sandbox)
    assert sandbox.call(Events.first).notes == ["a"]


@dataclasses.dataclass(frozen=True)
class Team:
    members: list[str]
    size_max: int = dataclasses.field(init=False, default=1)

    def __post_init__(self) -> None:
        if len(self.members) > self.size_max:
            raise ValueError("the team is full")


@pytest.mark.parametrize("create", [unfinalized, Sandbox])
def test_a_stored_row_with_such_a_field_is_validated_after_a_change_in_place(create: Any) -> None:
    class Teams(replog.Service):
        teams = replog.Table[int, Team]()

        @replog.command
        def join(self, name: str) -> None:
            team = self.teams.get(1) or Team([])
            team.members.append(name)
            self.teams[1] = team

    sandbox = create(Teams())
    sandbox.call(Teams.join, "ann")
    with pytest.raises(replog.CommandFailed, match="the team is full"):
        sandbox.call(Teams.join, "bob")


@dataclasses.dataclass
class Body:
    mass: int


class Planet(Body, enum.Enum):
    EARTH = 1
    MARS = 2


class Query(TypedDict):
    limit: Annotated[NotRequired[int], "note"]
    text: ReadOnly[NotRequired[str]]


Pair = TypeAliasType("Pair", tuple[T, U], type_params=(T, U))


@pytest.mark.parametrize(
    ("hint", "value"),
    [
        (Box[Planet], Box(Planet.MARS)),
        (Query, {}),
        (Pair, (1, [2])),
        (Pair[str], ("a", ["b"])),
        (Pair[str, int], ("", 1)),
    ],
)
def test_unusual_annotations_work(hint: Any, value: Any) -> None:
    assert round_trip(hint, value) == value


def test_cluster_version_10_still_requires_a_key_that_is_optional_inside_annotated() -> None:
    with in_command(10), pytest.raises(Mismatch):
        round_trip(Query, {})


SHADOWING = """
import dataclasses, replog
from datetime import date

@dataclasses.dataclass(frozen=True)
class Flag:
    users: list[str]
    def list(self): ...

class Flags(replog.Service):
    flags: replog.Table[tuple[str, date], Flag] = replog.Table()

    @replog.command
    def set(self, names: set[str], day: date) -> None:
        self.flags.update({(name, day): Flag([]) for name in names})

    @replog.query
    def list(self) -> list[str]:
        return [name for name, _ in self.flags]

    date = replog.Table[int, int]()
"""


def test_a_member_does_not_hide_a_type_in_annotations_that_are_evaluated_lazily() -> None:
    names = {"__name__": __name__}
    exec(compile(SHADOWING, "flags.py", "exec", dont_inherit=True), names)
    flags = names["Flags"]
    sandbox = Sandbox(flags())
    sandbox.call(flags.set, {"b", "a"}, date.min)
    assert sandbox.call(flags.list) == ["a", "b"]


FORWARD = """
import dataclasses, replog

class Notes(replog.Service):
    notes: replog.Table[int, Note] = replog.Table()

    @replog.command
    def put(self, note: Note) -> Note:
        return self.notes.setdefault(1, note)

@dataclasses.dataclass(frozen=True)
class Note:
    parent: Note | None = None
"""


def test_a_lazy_annotation_may_name_a_class_that_is_defined_later() -> None:
    names: dict[str, Any] = {"__name__": __name__}
    exec(compile(FORWARD, "notes.py", "exec", dont_inherit=True), names)
    notes, note = names["Notes"], names["Note"](names["Note"]())
    assert Sandbox(notes()).call(notes.put, note) == note


@pytest.mark.parametrize("hint", [Series, Series | int, list[Series] | None])
def test_two_classes_of_one_name_are_told_apart_by_their_modules(hint: Any) -> None:
    other = dataclasses.make_dataclass("Series", [])
    other.__module__ = "app_v1"
    value = [other()] if hint == list[Series] | None else other()
    with pytest.raises(Mismatch, match=rf"must be {__name__}\.Series.*, not app_v1\.Series"):
        round_trip(hint, value)
    with in_command(10), pytest.raises(Mismatch, match=r"must be Series.*, not Series"):
        round_trip(hint, value)


def test_an_error_in_decoding_names_the_field() -> None:
    with pytest.raises(Mismatch) as raised:
        Resolver(globals()).shape(Box[Point], "value").structure({"item": {"x": "1"}})
    assert str(raised.value.of("row")).startswith("row.item.x must be int")


def test_a_literal_includes_the_values_of_a_type_alias_from_cluster_version_12_on() -> None:
    type inner = Literal["new"] | None
    type outer = Literal[inner, "paid"]
    shape = Resolver({}).shape(Literal[outer, "closed", "paid"], "value")
    assert [shape.structure(shape.unstructure(one)) for one in ("new", None, "paid")] == ["new", None, "paid"]
    with pytest.raises(Mismatch):
        shape.unstructure("outer")
    with in_command(11):
        assert shape.structure("closed") == "closed"
        with pytest.raises(Mismatch):
            shape.structure("new")


def test_a_default_from_a_type_alias_is_stored_so_that_every_cluster_version_needs_the_field() -> None:
    type alias = Literal["new"]
    order: Any = dataclasses.make_dataclass("Order", [("state", Literal[alias, "closed"], "new")])
    shape = Resolver({}).shape(order, "value")
    assert shape.structure(shape.unstructure(order())) == order()
    with in_command(11), pytest.raises(TypeError, match="lacks the required field state"):
        shape.structure({})


def test_a_scan_frees_the_rows_with_an_unstored_field_and_can_still_return_those_that_it_keeps() -> None:
    alive, numbers = weakref.WeakSet[Any](), itertools.count()

    @dataclasses.dataclass(frozen=True, eq=False)
    class Page:
        number: int = dataclasses.field(init=False)

        def __post_init__(self) -> None:
            alive.add(self)
            object.__setattr__(self, "number", next(numbers) if is_reading else 0)

    class Archive(replog.Service):
        pages = replog.Table[int, Page]()

        @replog.command
        def fill(self) -> None:
            self.pages.update(dict.fromkeys(range(500), Page()))

        @replog.query
        def scan(self) -> tuple[Page, int]:
            return self.pages[0], max(len(alive) for _ in self.pages.values())

    archive, is_reading = Sandbox(Archive()), False
    archive.call(Archive.fill)
    is_reading = True  # only a page that is known to be stored can be encoded now
    assert archive.call(Archive.scan)[1] < 50
