"""Until the activation, no command erases a value that a migration's ``down`` cannot restore."""

from dataclasses import dataclass, replace
from datetime import timedelta

import pytest

import replog
from replog import testing
from replog.apply.deploys.versions import ROUND_TRIP_CHECKS
from replog.apply.repairs import RowImport
from replog.testing import Sandbox
from tests.unit.service.billing import operator


@dataclass(frozen=True)
class Noted:
    visits: int
    note: str


@dataclass(frozen=True)
class Row:
    visits: int


class Old(replog.Service):
    rows = replog.Table[int, Noted]()

    @replog.command
    def put(self, key: int, row: Noted) -> None:
        self.rows[key] = row

    @replog.command
    def put_later(self, key: int, row: Noted) -> None:
        self.after(timedelta(1), self.put, key, row)


def up(old):
    if old.visits == 0:
        raise ValueError("never visited")
    return Row(abs(old.visits))


class New(replog.Service, version=2):
    rows = replog.Table[int, Row]()
    rows.migrate(to=2, old=Noted, up=up, down=lambda new: Noted(new.visits, ""))
    totals = replog.Table[int, int]()

    @replog.command
    def put(self, key: int, row: Row) -> None:
        self.rows[key] = row

    @replog.command
    def put_later(self, key: int, row: Row) -> None:
        self.after(timedelta(1), self.put, key, row)

    @replog.command
    def visit(self, key: int) -> None:
        self.rows[key] = replace(self.rows[key], visits=self.rows[key].visits + 1)

    @replog.command
    def reset(self, key: int) -> None:
        self.rows[key] = Row(1)

    @replog.command
    def move(self, key: int) -> None:
        self.rows[key + 100] = self.rows.pop(key)

    @replog.command
    def count_and_delete(self, key: int) -> None:
        self.totals[key] = self.rows.pop(key).visits


NOTED, PLAIN, NARROWED, UNREADABLE = range(4)


@pytest.fixture(params=[ROUND_TRIP_CHECKS, testing.NEWEST_CLUSTER_VERSION])
def each_check(request, monkeypatch):
    """Run the test at cluster version 12 and at the newest one.

    Version 12 looks for lost values when the command ends. Later versions look at each write.
    """
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", request.param)


def deployed():
    sandbox = Sandbox(Old())
    for key, row in enumerate([Noted(1, "call first"), Noted(1, ""), Noted(-1, ""), Noted(0, "")]):
        sandbox.call(Old.put, key, row)
    sandbox.restart(New())
    return sandbox


@pytest.mark.parametrize(
    "call",
    [
        (New.visit, NOTED),
        (New.visit, NARROWED),
        (New.reset, NOTED),
        (New.move, NOTED),
        (Old.put, 9, Noted(1, "new")),
        (Old.put_later, 9, Noted(1, "new")),
    ],
)
def test_a_command_that_would_lose_a_value_fails_until_the_activation(call, each_check):
    sandbox = deployed()
    sandbox.call(New.reset, UNREADABLE)
    before = sandbox.rows(b"")
    with pytest.raises(replog.CommandFailed, match="previous="):
        sandbox.call(*call)
    assert (sandbox.rows(b""), sandbox._applier.summary().timers_pending) == (before, 0)
    sandbox.upgrade()
    sandbox.call(*call)


@pytest.mark.parametrize(
    "call", [(New.visit, PLAIN), (New.move, PLAIN), (New.count_and_delete, NOTED), (Old.put, 9, Noted(1, ""))]
)
def test_a_command_that_loses_nothing_runs(call, each_check):
    deployed().call(*call)


def test_a_timer_that_would_lose_a_value_waits_and_runs_after_a_rollback():
    sandbox = Sandbox(Old())
    sandbox.call(Old.put, NOTED, Noted(1, "call first"))
    sandbox.call(Old.put_later, NOTED, Noted(2, "called"))
    sandbox.restart(New())
    before = sandbox.rows(b"")
    sandbox.advance(timedelta(1, minutes=3))
    assert (sandbox.rows(b""), sandbox._applier.summary().timers_pending) == (before, 1)
    sandbox.restart(Old())
    sandbox.advance(timedelta(minutes=1))
    assert (dict(sandbox.rows(Old.rows)), sandbox._applier.summary().timers_pending) == ({NOTED: Noted(2, "called")}, 0)


def test_a_timer_whose_argument_up_cannot_convert_stops_the_activation():
    sandbox = Sandbox(Old())
    for key, row in enumerate([Noted(1, "call first"), Noted(0, "")]):
        sandbox.call(Old.put_later, key, row)
    with pytest.raises(replog.CommandFailed, match=r"1 row or timer.* calls put.*never visited"):
        sandbox.upgrade(New())
    sandbox.restart(Old())
    sandbox.advance(timedelta(2))
    assert len(sandbox.rows(Old.rows)) == 2


async def overwrite(repairs, key, how):
    repair = (await repairs.plan_row("rows", str(key), '{"visits": 5}')).repair
    batch = RowImport("rows", [(repair.key, repair.row, repair.etag)], repair.version)
    await repairs.submit(repair if how == "set" else batch, "")


@pytest.mark.parametrize("how", ["set", "import"])
async def test_an_operator_cannot_overwrite_a_value_that_a_rollback_needs(how):
    sandbox = deployed()
    before, (_, repairs) = sandbox.rows(b""), operator(sandbox)
    with pytest.raises(replog.Refused, match="down="):
        await overwrite(repairs, NOTED, how)
    assert sandbox.rows(b"") == before
    for key in (PLAIN, UNREADABLE, 9):
        await overwrite(repairs, key, how)
    sandbox.upgrade()
    await overwrite(repairs, NOTED, how)


async def test_cluster_version_11_keeps_its_results(monkeypatch):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    deployed().call(New.visit, NOTED)
    await overwrite(operator(deployed())[1], NOTED, "set")


@pytest.mark.parametrize("down", [lambda tags: tags[:1], lambda tags: [*tags, "c"]])
def test_a_list_that_reads_back_shorter_or_longer_is_refused(down):
    class Tagged(replog.Service, version=2):
        tags = replog.Table[int, list[str]]()
        tags.migrate(to=2, old=list[str], up=list, down=down)

        @replog.command
        def tag(self) -> None:
            self.tags[1] = ["a", "b"]

    with pytest.raises(replog.CommandFailed, match="would lose"):
        Sandbox(Tagged(), version=1).call(Tagged.tag)
