"""A deploy, a rollback or an activation that would break pending timers is refused, and changes nothing."""

from __future__ import annotations

import enum
from datetime import timedelta
from decimal import Decimal
from typing import Any, Literal

import attrs
import msgspec
import pytest

import replog
from replog.apply.deploys.state_compatibility_check import DESCRIPTION_KEY
from replog.apply.deploys.versions import FULL_PREPARATIONS, NEWEST_CLUSTER_VERSION
from replog.apply.execution import state_access
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.service.schema import timer_check
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import unfinalized

DAY = timedelta(days=1)
Plan = enum.Enum("Plan", ["FREE", "PAID"])
OnlyFree = enum.Enum("Plan", ["FREE"])
Reordered = enum.Enum("Plan", ["PAID", "FREE"])
Mode = enum.Flag("Mode", ["READ", "WRITE", "RUN"])
Swapped = enum.Flag("Mode", ["READ", "RUN", "WRITE"])


@attrs.frozen
class Node:
    size: int = 1
    children: tuple[Node, ...] = ()


@attrs.frozen
class LargerNode:
    size: int = 2
    children: tuple[LargerNode, ...] = ()


def service(signature: str, timers: str = "", *, kind: str = "command", index: str = "", **keywords: Any) -> Any:
    """Return a service with the method ``signature``. ``start`` sets a timer for each tuple in ``timers``."""
    names = {**globals(), "Decimal": Decimal, "Literal": Literal, "keywords": keywords}
    exec(
        f"""
class Trials(replog.Service, **keywords):
    fired = replog.Table[int, bool]()
    {index}

    @replog.command
    def start(self) -> None:
        for arguments in [{timers}]:
            self.after(DAY, self.{signature.partition("(")[0]}, *arguments)

    @replog.{kind}
    def {signature.replace("(", "(self, ", 1)} -> None:
        self.fired[len(self.fired)] = True

    @replog.query
    def count(self) -> int:
        return len(self.fired)
""",
        names,
    )
    return names["Trials"]


def started(cls: Any) -> Sandbox:
    sandbox = Sandbox(cls())
    sandbox.call(cls.start)
    return sandbox


def fired(sandbox: Sandbox, cls: Any) -> int:
    sandbox.advance(2 * DAY)
    return sandbox.call(cls.count)


FOUND_BY_THE_STRICT_CHECK = [
    ("_expire(tree: Node)", "(Node(5),)", "_expire(tree: Any)"),
    ("_expire(users: list[str])", "(['str', 'ann'],)", "_expire(users: Any)"),
    ("_expire(users: dict[str, int])", "({},)", "_expire(users: Any)"),
    ("_expire(users: Any)", "('ann',)", "_expire(users: list[str])"),
    ("_expire(days: list[int])", "([3, 1, 3],)", "_expire(days: set[int])"),
    ("_expire(days: list[list[int]])", "([[3, 1], [3, 2]],)", "_expire(days: dict[int, int])"),
    ("_expire(days: list[str] | int)", "([],)", "_expire(days: list[Any])"),
    ("_expire(mode: Mode)", "(Mode.READ | Mode.WRITE,)", "_expire(mode: Swapped)"),
    ("_expire(mode: Mode = Mode.WRITE)", "()", "_expire(mode: Swapped = Swapped.RUN)"),
    ("_expire(days: int = 1)", "()", "_expire(days: timedelta = timedelta(microseconds=1))"),
    ("_expire(user: int)", "(1,), (2**53 + 1,)", "_expire(user: float)"),
    ("_expire(users: list[int])", "([-(2**53) - 1],)", "_expire(users: list[float | None])"),
    ("_expire(plan: Plan)", "(Plan.FREE,)", "_expire(plan: str)"),
]
BREAKING = [
    *FOUND_BY_THE_STRICT_CHECK,
    ("_expire(user: str)", "('ann',)", "_end(user: str)"),
    ("_expire(user: str)", "('ann',)", "_expire(name: str)"),
    ("_expire(user: str)", "('ann',)", "_expire(user: int)"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str | int)"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str, reason: str)"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str = 'ann')"),
    ("_expire(user: str)", "('ann',)", "_expire(user: Decimal)"),
    ("_expire(user: str)", "('ann',), ('zoe',)", "_expire(user: Literal['ann'])"),
    ("_expire(user: str | None)", "('ann',), (None,)", "_expire(user: str)"),
    ("_expire(days: int = 1)", "()", "_expire(days: int = 2)"),
    ("_expire(days: int = 1)", "()", "_expire(days: int)"),
    ("_expire(days: int)", "(3,)", "_expire(days: timedelta)"),
    ("_expire(days: float)", "(1.5,)", "_expire(days: int)"),
    ("_expire(plans: dict[str, list[Plan]])", "({'a': [Plan.PAID]},)", "_expire(plans: dict[str, list[OnlyFree]])"),
    ("_expire(tree: Node)", "(Node(5, (Node(),)),)", "_expire(tree: LargerNode)"),
    ("_expire(user: str)", "('a' * 500,)", "_end(user: str)"),
]
HARMLESS = [
    ("_expire(mode: Mode)", "(Mode.READ,)", "_expire(mode: Swapped)"),
    ("_expire(plan: Plan)", "(Plan.FREE,)", "_expire(plan: Reordered)"),
    ("_expire(user: int)", "(2**60,)", "_expire(user: float)"),
    ("_expire(days: set[int])", "({3, 1},)", "_expire(days: frozenset[int])"),
    ("_expire(days: list[int] | None)", "([3, 1],)", "_expire(days: tuple[int, int])"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str, reason: str = '')"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str | None)"),
    ("_expire(user: str)", "('ann',)", "_expire(user: str = 'bob')"),
    ("_expire(user: str)", "('ann',)", "_expire(user: Literal['ann'])"),
    ("_expire(user: str, days: int = 1)", "('ann',)", "_expire(user: str)"),
    ("_expire(user: str, days: int)", "('ann', 1)", "_expire(days: int, user: str)"),
    ("_expire(days: int = 1)", "(3,)", "_expire(days: int = 2)"),
    ("_expire(days: list[int])", "([3],)", "_expire(days: tuple[float, ...])"),
    ("_expire(plan: Plan)", "(Plan.FREE,)", "_expire(plan: OnlyFree)"),
    ("_expire(tree: Node)", "(Node(5, (Node(6),)),)", "_expire(tree: LargerNode)"),
]


@pytest.mark.parametrize(("old", "timers", "new"), BREAKING)
def test_a_deploy_that_breaks_a_timer_is_refused_and_changes_nothing(old: str, timers: str, new: str) -> None:
    sandbox = started(before := service(old, timers))
    described, pending = sandbox._store.get_record(DESCRIPTION_KEY), sandbox._applier.summary().timers_pending
    for _ in range(2):
        with pytest.raises(replog.SchemaChanged, match="pending timers call _expire") as raised:
            sandbox.restart(service(new)())
    assert "zoe" not in str(raised.value)  # a node logs the message
    assert sandbox._store.get_record(DESCRIPTION_KEY) == described
    sandbox.restart(before())
    assert fired(sandbox, before) == pending
    sandbox.restart(service(new)())


@pytest.mark.parametrize(("old", "timers", "new"), BREAKING)
def test_an_activation_that_breaks_a_timer_is_refused_and_changes_nothing(old: str, timers: str, new: str) -> None:
    sandbox = started(before := service(old, timers))
    sandbox.restart(service(new, version=2, previous=before)())
    digest, pending = sandbox.digest, sandbox._applier.summary().timers_pending
    with pytest.raises(replog.SchemaChanged, match="pending timers call _expire"):
        sandbox.upgrade()
    assert sandbox.digest == digest
    assert fired(sandbox, before) == pending
    sandbox.upgrade()
    assert sandbox._applier.versions.machine == 2


@pytest.mark.parametrize("is_versioned", [False, True])
@pytest.mark.parametrize(("old", "timers", "new"), HARMLESS)
def test_a_change_that_no_timer_notices_is_accepted(old: str, timers: str, new: str, is_versioned: bool) -> None:
    sandbox = started(before := service(old, timers))
    sandbox.upgrade((after := service(new, version=2, previous=before) if is_versioned else service(new))())
    assert fired(sandbox, after) == 1


@pytest.mark.parametrize(("old", "timers", "new"), FOUND_BY_THE_STRICT_CHECK)
def test_below_cluster_version_12_an_activation_gives_the_result_of_release_0_3(
    old: str, timers: str, new: str
) -> None:
    before = service(old, timers)
    sandbox = unfinalized(before(), 11)
    sandbox.call(before.start)
    sandbox.restart(service(new, version=2, previous=before)())
    sandbox._apply(ActivateMachine(2, 1))  # a stored slot, which no trial precedes
    assert sandbox._applier.versions.machine == 2


def reminders(count_max: int) -> Any:
    @attrs.frozen
    class Batch:
        count: int

        def __attrs_post_init__(self) -> None:
            if self.count > count_max:
                raise ValueError("the batch is too large")

    class Reminders(replog.Service):
        Argument = Batch

        @replog.command
        def remind(self, batch: Batch) -> None:
            self.after(DAY, self.remind, batch)

    return Reminders


@pytest.mark.parametrize(("create", "is_kept"), [(Sandbox, True), (unfinalized, False)])
def test_a_stricter_validator_refuses_callers_but_not_pending_timers(create: Any, is_kept: bool) -> None:
    old, new = reminders(9), reminders(1)
    sandbox = create(old())
    sandbox.call(old.remind, old.Argument(5))
    sandbox.restart(new())
    with pytest.raises(replog.CommandFailed, match="too large"):
        sandbox.call(old.remind, old.Argument(6))
    sandbox.advance(3 * DAY)
    assert (sandbox._applier.summary().timers_pending, len(sandbox.timer_failures)) == ((1, 0) if is_kept else (0, 1))


def test_a_command_with_timers_cannot_become_a_query() -> None:
    with pytest.raises(replog.SchemaChanged):
        started(service("_expire(user: str)", "('ann',)")).restart(service("_expire(user: str)", kind="query")())


def test_a_rollback_is_refused_once_a_timer_uses_the_addition() -> None:
    first, second = service("_expire(user: str)"), service("_expire(user: str, days: int = 1)", "('ann', 2)")
    sandbox = Sandbox(first())
    for cls in (second, first, second):
        sandbox.restart(cls())
    sandbox.call(second.start)
    with pytest.raises(replog.SchemaChanged, match=r"arguments\.days was removed"):
        sandbox.restart(first())


def as_release_0_2_stores_it(sandbox: Sandbox) -> None:
    tables = msgspec.json.decode(sandbox._store.get_record(DESCRIPTION_KEY))
    del tables["0"]
    sandbox._store.put_record(DESCRIPTION_KEY, msgspec.json.encode(tables))


@pytest.mark.parametrize("broken_by", ["_end(user: str)", "_expire(user: int)", "_expire(name: str)"])
def test_timers_that_were_already_broken_stop_neither_a_node_nor_an_activation(broken_by: str) -> None:
    sandbox = started(service("_expire(user: str)", "('ann',)"))
    as_release_0_2_stores_it(sandbox)
    for _ in range(2):
        sandbox.restart(service(broken_by)())
    last = service(broken_by.replace(")", ", days: bytes)"))
    sandbox.restart(last())
    sandbox.upgrade(service("_other()", version=2, previous=last)())
    assert (sandbox._applier.versions.machine, sandbox._applier.summary().timers_pending) == (2, 1)


def test_a_timer_that_was_set_after_the_leaders_check_cancels_the_activation() -> None:
    sandbox = started(before := service("_expire(user: str)", "('ann',)"))
    sandbox.restart(service("_end(user: str)", version=2, previous=before)())
    versions = sandbox._applier.versions
    sandbox._apply(ActivateMachine(2, 1))
    assert sandbox._applier.versions == versions


@pytest.mark.parametrize("cluster_version", [FULL_PREPARATIONS - 1, NEWEST_CLUSTER_VERSION])
def test_a_timer_that_is_set_while_indexes_are_built_keeps_the_old_version_active(cluster_version: int) -> None:
    sandbox = unfinalized((before := service("_expire(user: str)", "('ann',)"))(), cluster_version)
    sandbox.restart(service("_end(user: str)", index="by_value = fired.index(int)", version=2, previous=before)())
    sandbox._apply(ActivateMachine(2, 1))
    sandbox.call(before.start)
    while (progress := sandbox._applier.versions.migration) and not progress.error:
        sandbox._apply(MigrateStep(2, progress.steps))
    assert sandbox._applier.versions.machine == 1
    assert fired(sandbox, before) == 1
    sandbox.upgrade()
    assert sandbox._applier.versions.machine == 2


@pytest.mark.parametrize(
    ("new", "count"),
    [
        ("_expire(user: int, days: int = 1)", 0),
        ("_expire(user: int | None, days: int = 1, reason: str = '')", 0),
        ("_expire(user: float, days: int = 1)", 50),
        ("_end(user: int)", 1),
        ("_expire(user: str)", 1),
        ("_expire(user: int)", 50),
    ],
)
def test_a_start_reads_only_the_timers_that_it_must(new: str, count: int, monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = started(service("_expire(user: int, days: int = 1)", "*((user,) for user in range(50))"))
    read, scan = [], state_access.scan_timers
    monkeypatch.setattr(state_access, "scan_timers", lambda *given: (read.append(one) or one for one in scan(*given)))
    try:
        sandbox.restart(service(new)())
    except replog.SchemaChanged:
        assert count == 1
    assert len(read) == count


def test_an_activation_at_cluster_version_11_refuses_more_timers_than_it_checks(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("replog.testing.NEWEST_CLUSTER_VERSION", 11)
    sandbox = started(before := service("_expire(user: int, days: int = 1)", "(1,), (2,), (3,)"))
    sandbox.restart(service("_expire(user: int)", version=2, previous=before)())
    monkeypatch.setattr(timer_check, "ACTIVATION_TIMERS_MAX", 2)
    with pytest.raises(replog.SchemaChanged, match="at most 2"):
        sandbox.upgrade()
    monkeypatch.setattr(timer_check, "ACTIVATION_TIMERS_MAX", 3)
    sandbox.upgrade()


def test_an_earlier_form_cannot_be_removed_while_its_timers_are_pending() -> None:
    first = service("_expire(days: int)", "(3,)")

    class Second(replog.Service, version=2, previous=first):
        fired = replog.Table[int, bool]()

        @replog.command
        def start(self) -> None:
            self.after(9 * DAY, self._expire, 48)

        @replog.command
        def _expire(self, days: int) -> None:
            self.fired[days] = True

        @replog.command(name="_expire", until=2)
        def _expire_v1(self, days: int) -> None:
            self._expire(24 * days)

    sandbox, last = started(first), service("_expire(days: int)", version=2, min_version=2)
    sandbox.upgrade(Second())
    sandbox.call(Second.start)
    with pytest.raises(replog.SchemaChanged, match="versions below 2 was removed"):
        sandbox.restart(last())
    sandbox.advance(2 * DAY)
    sandbox.restart(last())
    assert (sandbox._applier.summary().timers_pending, sandbox.call(last.count)) == (1, 1)
