"""The conversions that ``replog schema check`` writes keep the values of every kind of type."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import ModuleType
from typing import Any

import pytest

from replog.cli.cluster.schema import _lines
from replog.service.schema.description import schema_at
from replog.service.tools.schema_report.report import compare
from replog.service.tools.schema_report.schema_file import Deployed
from replog.testing import Sandbox
from tests.unit.cli.cluster.schema_advice import follow

SOURCE = """
import datetime, enum, msgspec, pydantic
from attrs import frozen
from decimal import Decimal
from typing import Any, Generic, Literal, NamedTuple, NotRequired, TypedDict, TypeVar
import replog
T = TypeVar("T")
{classes}
class Values(replog.Service):
    rows = replog.Table[str, {hint}]()

    @replog.command
    def put(self, value: {hint}, *rest: int, flag: bool = False, **more: str) -> {hint}:
        self.rows["a"] = value
        return value

    @replog.query
    def all(self) -> dict[str, {hint}]:
        return dict(self.rows.items())
"""
RECORD = "@frozen\nclass A:\n former: int\n"
MODEL = "class A(pydantic.BaseModel, frozen=True, arbitrary_types_allowed=True):\n former: int\n"
Load = Callable[[str, str], Any]


def with_version(source: str) -> str:
    """Ask for a migration. Without a new version, the advice for a renamed field is one line."""
    return source.replace("Service)", "Service, version=2)")


@pytest.fixture
def load(monkeypatch: pytest.MonkeyPatch) -> Load:
    def load(name: str, source: str) -> Any:
        monkeypatch.setitem(sys.modules, name, module := ModuleType(name))
        exec(compile(source, name, "exec", dont_inherit=True), vars(module))
        return module

    return load


@pytest.mark.slow
@pytest.mark.parametrize(
    ("classes", "hint", "value"),
    [
        (RECORD + "@frozen\nclass B:\n text: str", "A | B", "A(1)"),
        (RECORD, "A | None", "A(1)"),
        (RECORD, "list[A]", "[A(1)]"),
        (RECORD, "tuple[A, int]", "(A(1), 2)"),
        (RECORD + " children: 'tuple[A, ...]' = ()", "A", "A(1)"),
        (RECORD + " _kind: Literal['a.b', 'c == d'] = 'a.b'\n tags: frozenset[str] = frozenset('ab')", "A", "A(1)"),
        (RECORD + " extra: Any = None\n data: bytes = b'\\xff'\n limit: float = float('inf')", "A", "A(1)"),
        (RECORD + " at: datetime.datetime = datetime.datetime(2020, 1, 1, tzinfo=datetime.UTC)", "A", "A(1)"),
        ("class F(enum.Flag):\n R = 1\n W = 2\n" + RECORD + " mode: F = F.R | F.W", "A", "A(1, F.R)"),
        ("@frozen\nclass A(Generic[T]):\n former: T", "A[int]", "A(1)"),
        ("class A(TypedDict):\n former: int\n note: NotRequired[str]", "A", "{'former': 1}"),
        ("class A(TypedDict):\n former: int\n note: NotRequired[str]", "A", "{'former': 1, 'note': 'x'}"),
        ("class A(NamedTuple):\n former: int\n price: Decimal = Decimal('1.0')", "A", "A(1)"),
        ("class A(msgspec.Struct, frozen=True):\n former: int\n sizes: list[int] = []", "A", "A(1)"),
        (MODEL + " tags: frozenset[str] = frozenset()", "A", "A(former=1, tags={'x'})"),
        (RECORD.replace("A", "B") + MODEL + " other: B", "A", "A(former=1, other=B(2))"),
        ("class A(enum.Enum):\n former = 0.5\n other = 1.5", "A", "A.former"),
        ("", "Literal['former', 'other']", "'former'"),
    ],
)
def test_a_rename_within_a_type_is_converted_both_ways(classes: str, hint: str, value: str, load: Load) -> None:
    old = load("values_v1", source := SOURCE.format(classes=classes, hint=hint))
    deployed, stored = Deployed("Values", 1, schema_at(old.Values._replog_layout, 1)), eval(value, vars(old))
    sandbox = Sandbox(old.Values())
    sandbox.call(old.Values.put, stored)
    source = with_version(source.replace("former", "latter"))
    report = compare(load("values", source).Values._replog_layout, deployed)
    printed = "\n".join(_lines(report, "a file"))
    assert ("class AV1(pydantic.BaseModel" in printed) == ("pydantic" in classes)
    if "children" in classes:  # the conversion of a record inside itself is left to the user
        printed = printed.replace("TODO", "None")
    new = load("values", follow(source, printed))
    assert compare(new.Values._replog_layout, deployed).is_complete
    sandbox.restart(new.Values())
    assert sandbox.call(old.Values.put, stored, 1, 2, note="") == stored
    sandbox.upgrade()
    assert sandbox.call(old.Values.all) == {"a": stored}
    assert sandbox.call(new.Values.all) == {"a": eval(value.replace("former", "latter"), vars(new))}


def record(fields: str) -> str:
    return f"@frozen\nclass A:\n {fields}\n"


def flags(names: str) -> str:
    return f"F = enum.Flag('F', '{names}')\n" + record("mode: F")


@pytest.mark.parametrize(
    ("old", "new", "can_lose_data"),
    [
        (record("amount: Decimal"), record("cents: int"), True),
        (record("amount: float | None"), record("amount: int | None"), True),
        (record("amounts: dict[str, Decimal]"), record("amounts: dict[str, float]"), True),
        (record("cents: int"), record("amount: Decimal"), True),
        (record("cents: list[int]"), record("amounts: list[Decimal]"), True),
        (record("cents: int"), record("balance: int"), False),
        (record("id: int"), record("id: float"), True),
        (record("zip: str"), record("zip: int"), True),
        (record("tags: tuple[str, ...]"), record("tags: frozenset[str]"), True),
        (record("a: int; b: int"), record("c: int = 0; d: int = 0"), True),
        (record("cents: int; currency: str"), "A = int", True),
        ("A = int", record("name: str = ''"), True),
        (flags("READ WRITE"), flags("WRITE READ"), True),
        (flags("READ WRITE"), flags("READ CHANGE"), False),
        (record("id: int"), record("id: str"), False),
        (record("id: int"), record("id: Decimal"), False),
        (record("tags: frozenset[str]"), record("tags: tuple[str, ...]"), False),
        ("A = int", record("cents: int; currency: str = 'EUR'"), False),
    ],
)
def test_a_guess_that_can_lose_data_is_marked(old: str, new: str, can_lose_data: bool, load: Load) -> None:
    before = load("values_v1", SOURCE.format(classes=old, hint="A")).Values._replog_layout
    after = load("values", with_version(SOURCE.format(classes=new, hint="A"))).Values._replog_layout
    edits = compare(after, Deployed("Values", 1, schema_at(before, 1))).edits
    (up,) = (line for edit in edits for line in edit.code.splitlines() if "up=" in line)
    assert ("TODO(" in up) == can_lose_data, up


def test_the_guess_that_undoes_a_marked_guess_is_marked_too(load: Load) -> None:
    before = load("values_v1", SOURCE.format(classes=record("amount: Decimal"), hint="A")).Values._replog_layout
    after = load("values", SOURCE.format(classes=record("cents: int"), hint="A")).Values._replog_layout
    code = "".join(edit.code for edit in compare(after, Deployed("Values", 1, schema_at(before, 1))).edits)
    assert code.count("amount=TODO(Decimal(") == code.count("amount=") > 0, code


def test_the_advice_for_an_early_timer_of_a_new_command_asks_only_for_a_version_test(load: Load) -> None:
    source = SOURCE.format(classes="", hint="int")
    deployed = Deployed("Values", 1, schema_at(load("values_v1", source).Values._replog_layout, 1))
    source = source.replace("Service)", "Service, version=2)").replace("return value", "self.at(self.now, self.expire)")
    source += "    @replog.command(since=2)\n    def expire(self) -> None: ...\n"
    changes = compare(load("values", source).Values._replog_layout, deployed).changes
    (advice,) = (one.advice for one in changes if one.verdict == "missing")
    assert "self.version >= 2" in advice
    assert "old form" not in advice
