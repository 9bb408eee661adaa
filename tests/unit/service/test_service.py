"""Services: dispatch, rejections, timers, parts, and the mistakes that a definition can contain."""

from __future__ import annotations

import dataclasses
import enum
import functools
import types
from collections.abc import Iterator
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from typing import Any, Generic, TypeVar

import attrs
import pytest

import replog
from replog.service.calls import rejections
from replog.service.values.value_codecs import pack
from replog.testing import InvariantViolated, Sandbox

from .flags import Conflict, Flag, Flags

T = TypeVar("T")
HOUR = timedelta(hours=1)


def test_commands_queries_and_a_timer() -> None:
    flags = Sandbox(Flags())
    assert flags.call(Flags.set, "dark", "on", expect=0, ttl=HOUR) == Flag("on", 1)
    assert flags.call(Flags.set, value="on", name="beta") == Flag("on", 1)
    assert flags.call(Flags.having, "on") == ["beta", "dark"]
    flags.advance(HOUR - timedelta(milliseconds=1))
    assert flags.call(Flags.get, "dark") == Flag("on", 1)
    flags.advance(timedelta(milliseconds=1))
    assert flags.call(Flags.get, "dark") is None
    assert flags.call(Flags.having, "on") == ["beta"]


def test_a_cancelled_timer_does_not_run_even_with_a_long_argument() -> None:
    flags = Sandbox(Flags())
    names = ["x" * 400 + end for end in "ab"]
    for name in names:
        flags.call(Flags.set, name, "on", ttl=HOUR)
    flags.call(Flags.set, names[0], "on")
    flags.advance(HOUR)
    assert flags.call(Flags.having, "on") == names[:1]


@pytest.mark.parametrize(
    ("args", "kwargs", "message"),
    [
        (("a", 5), {}, "Flags.set: value must be str, not int"),
        (("a",), {}, "missing a required argument: 'value'"),
        (("a", "b"), {"timeout": 3}, "unexpected keyword argument 'timeout'"),
        (("a", "b"), {"name": "c"}, "multiple values"),
        (("a", "b", 1, HOUR, 5), {}, "too many positional"),
    ],
)
def test_wrong_arguments_never_reach_the_log(args: Any, kwargs: Any, message: str) -> None:
    flags = Sandbox(Flags())
    before = flags.digest
    with pytest.raises(TypeError, match=message):
        flags.call(Flags.set, *args, **kwargs)
    assert flags.digest == before


@pytest.mark.parametrize("method", ["set", Flags.apply, Flags.flags, Flags, None, print])
def test_only_decorated_methods_can_be_called(method: Any) -> None:
    with pytest.raises(TypeError, match="is not a command or query"):
        Sandbox(Flags()).call(method)


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"\xc1",
        b"\x91" * 5000,
        pack(["nothing", {}]),
        pack(["?methods", {}]),
        pack(["set", {"name": "a"}]),
        pack(["set", {"name": "a", "value": 5}]),
        pack(["set", {"name": "a", "value": "b", "self": 1}]),
    ],
)
def test_malformed_bytes_get_an_error_reply(payload: bytes) -> None:
    flags = Sandbox(Flags())
    with pytest.raises(replog.CommandFailed):
        flags.submit(payload)
    assert flags.call(Flags.get, "a") is None


def test_a_command_cannot_be_sent_as_a_query() -> None:
    with pytest.raises(replog.CommandFailed, match="is a command"):
        Sandbox(Flags()).query(pack(["set", {"name": "a", "value": "b"}]))


class Reason(enum.Enum):
    CLOSED = 1


class Short(replog.Rejected):
    def __init__(self, *, missing: Decimal) -> None:
        super().__init__(f"{missing} are missing")
        self.missing = missing


@attrs.frozen
class Declined(replog.Rejected):
    reason: Reason


DETAILS = ("x" * 100_000, Flag("on", 1), Reason.CLOSED, {"at": [(datetime(2030, 1, 1, tzinfo=UTC), 2**70)]}, None)


class Mistakes(Flags):
    @replog.command
    def reject(self, kind: str) -> None:
        self.set("kept", "changed")
        self.set("new", "on", ttl=HOUR)
        raise {
            "details": Conflict(*DETAILS),
            "own constructor": Short(missing=Decimal("1.50")),
            "attrs": Declined(Reason.CLOSED),
            "unsendable": Conflict(object()),
            "bug": ZeroDivisionError(),
        }.get(kind, replog.Rejected(kind))

    @replog.command
    def assign(self) -> None:
        self.cache = 1

    @replog.command
    def wrong_result(self) -> int:
        self.set("new", "on")
        return "5"  # type: ignore[return-value]

    @replog.query
    def writing(self) -> None:
        self.flags["new"] = Flag("on", 1)

    @replog.command
    def timer_on_a_query(self) -> None:
        self.after(HOUR, self.get, "a")

    @replog.command
    def naive_time(self) -> None:
        self.at(datetime(2031, 1, 1), self.expire, "a")


def test_a_rejection_rolls_back_writes_and_timers_and_keeps_its_arguments() -> None:
    sandbox = Sandbox(Mistakes())
    sandbox.call(Mistakes.set, "kept", "on", ttl=2 * HOUR)
    with pytest.raises(Conflict) as raised:
        sandbox.call(Mistakes.reject, "details")
    assert raised.value.args == DETAILS
    assert sandbox.call(Mistakes.having, "on") == ["kept"]
    sandbox.advance(2 * HOUR)
    assert (sandbox.call(Mistakes.get, "kept"), sandbox.timer_failures) == (None, [])


def test_a_rejection_keeps_its_attributes() -> None:
    sandbox = Sandbox(Mistakes())
    with pytest.raises(Short, match=r"1\.50 are missing") as short:
        sandbox.call(Mistakes.reject, "own constructor")
    with pytest.raises(Declined) as declined:
        sandbox.call(Mistakes.reject, "attrs")
    assert (short.value.missing, declined.value.reason) == (Decimal("1.50"), Reason.CLOSED)


def test_a_rejection_decodes_to_the_methods_class_or_the_base_class() -> None:
    homonym = type("Conflict", (replog.Rejected,), {"__module__": "elsewhere"})
    codec = vars(Flags.set)["_replog_method"]
    with pytest.raises(Conflict) as raised:
        Sandbox(Flags()).call(Flags.set, "a", "b", expect=7)
    assert not isinstance(raised.value, homonym)
    with pytest.raises(replog.Rejected) as unknown:
        codec.decode_reply(pack([1, ["Newer", ["tuple", [["int", 3]]], ["dict", []], 1]]))
    assert (type(unknown.value), unknown.value.rejection_name, unknown.value.args) == (replog.Rejected, "Newer", (3,))


@pytest.mark.parametrize(
    ("call", "cause", "message"),
    [
        ((Mistakes.reject, "bug"), ZeroDivisionError, "ZeroDivisionError"),
        ((Mistakes.reject, "unsendable"), TypeError, "cannot be sent to the caller"),
        ((Mistakes.assign,), AttributeError, "not replicated"),
        ((Mistakes.wrong_result,), TypeError, "the result must be int"),
        ((Mistakes.writing,), TypeError, "a query cannot write"),
        ((Mistakes.timer_on_a_query,), TypeError, "a timer must run a @replog.command"),
        ((Mistakes.naive_time,), TypeError, "time zone"),
    ],
)
def test_a_bug_in_a_method_fails_the_call_with_its_traceback(call: Any, cause: type[Exception], message: str) -> None:
    sandbox = Sandbox(Mistakes())
    with pytest.raises(replog.CommandFailed, match=message) as raised:
        sandbox.call(*call)
    assert isinstance(raised.value.__cause__, cause)
    assert raised.value.__cause__.__traceback__ is not None
    assert sandbox.call(Mistakes.get, "new") is None


def test_a_table_cannot_be_used_outside_a_call() -> None:
    with pytest.raises(RuntimeError, match=r"client\.call"):
        Flags().set("a", "b")


class Ticker(replog.Service):
    ticks = replog.Table[datetime, str]()

    @replog.command
    def tick(self, label: str = "tick", every: timedelta = HOUR) -> None:
        self.ticks[self.now] = label
        self.after(every, self.tick, label, every=every)

    @replog.command
    def stop(self) -> list[datetime]:
        self.cancel(self.tick)
        return list(self.ticks)

    @replog.command
    def fail_at(self, when: datetime) -> None:
        self.at(when, self.fail)

    @replog.command
    def fail(self) -> None:
        raise ZeroDivisionError


def test_each_timer_runs_at_its_own_time_and_a_failure_blocks_no_other() -> None:
    ticker = Sandbox(Ticker())
    start = ticker.now
    ticker.call(Ticker.tick)
    ticker.call(Ticker.fail_at, start + HOUR)
    ticker.advance(2.5 * HOUR)
    ticker.call(Ticker.stop)  # arguments that equal their defaults name the same timer
    ticker.advance(2 * HOUR)
    assert ticker.call(Ticker.stop) == [start, start + HOUR, start + 2 * HOUR]
    assert list(map(type, ticker.timer_failures)) == [ZeroDivisionError]


def test_the_sandbox_survives_session_expiry_and_refuses_to_rewind_time() -> None:
    flags = Sandbox(Flags())
    for revision in (1, 2, 3):
        assert flags.call(Flags.set, "a", "b").revision == revision
        flags.advance(timedelta(days=400))
        flags.restart()
    with pytest.raises(ValueError, match="backwards"):
        flags.advance(-HOUR)


def test_every_kind_of_parameter_and_wrapping_decorators() -> None:
    def doubled(function: Any) -> Any:
        @functools.wraps(function)
        def wrapper(*args: Any, **kwargs: Any) -> Any:
            return 2 * function(*args, **kwargs)

        return wrapper

    class Kinds(replog.Service):
        @doubled
        @replog.query
        def join(self, first: str = "-", /, *rest: int, method: str = "", **more: Decimal) -> str:
            return f"{first}{rest}{method}{more};"

    sandbox = Sandbox(Kinds())
    assert sandbox.call(Kinds.join, "a", 1, 2, method="m", z=Decimal(1)) == 2 * "a(1, 2)m{'z': Decimal('1')};"
    assert sandbox.call(Kinds.join) == 2 * "-(){};"


def test_overrides_and_mixins() -> None:
    class Counting:
        counts = replog.Table[str, int]()

        @replog.query
        def count(self, name: str) -> int:
            return self.counts[name]

    class Loud(Counting, Flags):
        def set(self, name: str, value: str, expect: int | None = None, ttl: timedelta | None = None) -> Flag:
            self.counts[name] = self.counts.get(name, 0) + 1
            return super().set(name, value.upper(), expect, ttl)

    loud = Sandbox(Loud())
    assert [loud.call(method, "a", "on").value for method in (Loud.set, Flags.set)] == ["ON", "ON"]
    assert loud.call(Loud.count, "a") == 2
    assert Sandbox(Flags()).call(Flags.set, "a", "on").value == "on"


class Early(replog.Service):
    rows: replog.Table[str, DefinedLater] = replog.Table()

    @replog.command
    def put(self, row: DefinedLater) -> DefinedLater:
        return self.rows.setdefault("a", row)


@dataclasses.dataclass(frozen=True)
class DefinedLater:
    number: int


def test_annotations_may_name_later_and_local_classes() -> None:
    class Local(enum.Enum):
        ONE = 1

    @attrs.frozen
    class Row:
        local: Local

    class Inner(replog.Service):
        rows = replog.Table[int, "Row"]()

        @replog.command
        def put(self, row: Row) -> Row:
            return self.rows.setdefault(1, row)

    assert Sandbox(Early()).call(Early.put, DefinedLater(1)) == DefinedLater(1)
    assert Sandbox(Inner()).call(Inner.put, Row(Local.ONE)) == Row(Local.ONE)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ("@replog.command\n def run(self, speed): ...", "the parameter speed needs a type annotation"),
        ("@replog.command\n def run(self, speed: complex): ...", "the parameter speed has the unsupported type"),
        ("@replog.query\n def run(self) -> object: ...", "the result has the unsupported type"),
        ("@replog.command\n def run(self, speed: 'Missing'): ...", "name 'Missing' is not defined"),
        ("@replog.command\n async def run(self): ...", "no async def"),
        ("@staticmethod\n @replog.command\n def run(speed: int): ...", "must be an ordinary method"),
        ("@replog.command\n def apply(self): ...", "a name that replog.Service uses"),
        ("@replog.command(since=2)\n def run(self): ...", "version=2"),
        ("version = 2", "class keyword"),
        ("rows = replog.Table()", "needs a key type and a row type"),
        ("rows = replog.Table[list[int], int]()", "the key of the table rows has the unsupported type"),
        ("rows = replog.Table[str, tuple[Thawed, ...]]()", "Thawed, which must be frozen"),
        ("rows = replog.Table[str, int]()\n more = replog.Table[str, int](name='rows')", "two tables named rows"),
        ("by_size = replog.Table[str, int]().index(abs)", "must be an attribute of the same class"),
    ],
)
def test_a_mistake_in_a_definition_is_reported_before_any_call(body: str, message: str) -> None:
    names = {"replog": replog, "Thawed": dataclasses.make_dataclass("Thawed", [("size", int)])}
    instantiation = "\nWrong()" if "Missing" in body else ""
    with pytest.raises(TypeError, match=message):
        exec(f"class Wrong(replog.Service):\n {body}{instantiation}", names)


class Stack(replog.Part, Generic[T]):
    items = replog.Table[int, T]()
    by_text = items.index(str)

    def __init__(self, size_max: int) -> None:
        self.size_max = size_max

    @replog.command
    def push(self, item: T) -> int:
        self.items[len(self.items)] = item
        return len(list(self.by_text.find(str(item))))

    @replog.invariant
    def is_bounded(self) -> bool:
        return len(self.items) <= self.size_max


class Pair(replog.Part):
    left = Stack[int](9)


class Stacks(replog.Service):
    numbers = Stack[int](2)
    flags = Stack[Flag](9)
    one, other = Pair(), Pair()

    @replog.command
    def push_both(self, number: int) -> None:
        self.numbers.push(number)
        self.flags.push(Flag("on", number))
        raise Conflict

    @replog.invariant
    def has_no_zero(self) -> Iterator[str]:
        yield from (f"item {key} is zero" for key, item in self.one.left.items.items() if not item)


def test_each_part_has_its_own_tables_and_types() -> None:
    stacks = Sandbox(Stacks())
    with pytest.raises(Conflict):
        stacks.call(Stacks.push_both, 1)
    parts = (Stacks.numbers, Stacks.one.left, Stacks.other.left, Stacks.numbers)
    assert [stacks.call(part.push, 1) for part in parts] == [1, 1, 1, 2]
    assert stacks.call(Stacks.flags.push, Flag("on", 1)) == 1
    with pytest.raises(TypeError, match="item must be Flag"):
        stacks.call(Stacks.flags.push, 1)  # type: ignore[call-overload]
    with pytest.raises(AttributeError, match="not replicated"):
        Stacks.numbers.size_max = 3


def test_the_sandbox_checks_the_invariants_of_a_service_and_its_parts() -> None:
    with pytest.raises(InvariantViolated, match="has_no_zero: item 0 is zero"):
        Sandbox(Stacks()).call(Stacks.one.left.push, 0)
    stacks = Sandbox(Stacks())
    stacks.call(Stacks.numbers.push, 1)
    stacks.call(Stacks.numbers.push, 2)
    with pytest.raises(InvariantViolated, match=r"numbers\.is_bounded is false"):
        stacks.call(Stacks.numbers.push, 3)


def test_an_overridden_violations_method_can_read_tables() -> None:
    class Checked(Flags):
        def violations(self, view: replog.StateView) -> Iterator[str]:
            yield from self.flags

    with pytest.raises(InvariantViolated, match="dark"):
        Sandbox(Checked()).call(Checked.set, "dark", "on")


@pytest.mark.parametrize("cache", [functools.cached_property, functools.cache])
@pytest.mark.parametrize("base", [replog.Service, replog.Part])
def test_a_method_that_caches_its_result_is_refused(base: type, cache: Any) -> None:
    def define() -> None:
        class Caching(base):
            fee = cache(lambda self: 1)

        class Outer(replog.Service):
            part = Caching()

    with pytest.raises(TypeError, match=r"Caching\.fee caches"):
        define()


def test_a_rejection_keeps_the_attributes_in_its_slots() -> None:
    class TooFew(replog.Rejected):
        __slots__ = ("missing", "unset")

    class Stock(replog.Service):
        @replog.command
        def take(self) -> None:
            rejection = TooFew()
            rejection.missing = 3
            raise rejection

    with pytest.raises(TooFew) as raised:
        Sandbox(Stock()).call(Stock.take)
    assert raised.value.missing == 3


def test_rejections_with_one_name_are_told_apart_by_the_imports_or_reported() -> None:
    users, orders = modules = [types.ModuleType(name) for name in ("users", "orders")]
    for module in modules:
        module.Unknown = type("Unknown", (replog.Rejected,), {"__module__": module.__name__})
    reply = rejections.unstructure(users.Unknown(), 1)
    assert type(rejections.structure(reply, {"users": users}, [1], is_trusted=True)) is users.Unknown
    with pytest.raises(TypeError, match="rejection_name"):
        rejections.structure(reply, {"users": users, "orders": orders}, [1], is_trusted=True)


def test_a_timer_is_identified_by_the_equality_of_its_arguments() -> None:
    class Reminders(replog.Service):
        fired = replog.Table[int, str]()

        @replog.command
        def plan(self, when: datetime, key: tuple[Decimal, float], is_cancelled: bool = False) -> None:
            self.cancel(self.remind, when, key) if is_cancelled else self.after(HOUR, self.remind, when, key)

        @replog.command
        def remind(self, when: datetime, key: tuple[Decimal, float]) -> None:
            self.fired[len(self.fired)] = f"{when:%H%z} {key[0]}"

        @replog.query
        def every(self) -> list[str]:
            return list(self.fired.values())

    sandbox, when = Sandbox(Reminders()), datetime.fromisoformat("2030-01-02T10:00+02:00")
    for amount in ("1.50", "2.50"):
        sandbox.call(Reminders.plan, when, (Decimal(amount), -0.0))
    sandbox.call(Reminders.plan, when.astimezone(UTC), (Decimal("1.5"), 0), is_cancelled=True)
    sandbox.advance(HOUR)
    assert sandbox.call(Reminders.every) == ["10+0200 2.50"]
