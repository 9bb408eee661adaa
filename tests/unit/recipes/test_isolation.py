"""A failure of the application's code inside a recipe's timer stops no schedule, lock or key's expiry."""

from datetime import timedelta

import attrs
import pytest

import replog
from replog.apply.submission_format import ActivateMachine, MigrateStep
from replog.recipes import KV, Locks, Queue
from replog.recipes.parts.isolation import TIMER_RETRY
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import finalize, unfinalized

HOUR = timedelta(hours=1)
refused: set[int] = set()


class Picky(Queue[str]):
    def push(self, value: str, delay: timedelta | None = None, *, key: str | None = None) -> int:
        job_id = super().push(value, delay)
        if value != "good":
            raise replog.Rejected if value == "rejected" else KeyError
        return job_id


class Stubborn(Locks):
    def release(self, name: str, owner: str) -> bool:
        super().release(name, owner)
        raise KeyError(name)


@attrs.frozen
class Old:
    number: int


@attrs.frozen
class New:
    number: int


def up(old: Old) -> New:
    return New(old.number // (old.number not in refused))


class App(replog.Service):
    picky = Picky()
    plain = Queue[str](attempts_max=1, lease=10 * HOUR)
    locks = Stubborn()


@pytest.mark.parametrize("value", ["rejected", "broken"])
def test_a_failed_push_of_a_schedule_changes_nothing_and_the_schedule_goes_on(value: str) -> None:
    app = Sandbox(App())
    app.call(App.picky.schedule, "s", "@hourly", value)
    app.advance(3 * HOUR)
    assert (app.call(App.picky.scan), len(app.timer_failures)) == ([], 3)
    app.call(App.picky.schedule, "s", "@hourly", "good")
    app.advance(2 * HOUR)
    assert app.call(App.picky.counts)["ready"] == 2


def test_what_an_earlier_version_has_left_stuck_recovers() -> None:
    app = unfinalized(App(), 11)
    app.call(App.picky.schedule, "s", "@hourly", "broken")
    app.call(App.locks.acquire, "door", "ann")
    app.advance(2 * HOUR)
    assert app.call(App.locks.acquire, "door", "bob") is None
    finalize(app, 12)
    assert app.call(App.locks.acquire, "door", "bob")
    assert app.call(App.picky.schedule, "s", "@hourly", "good") == app.now + HOUR


def test_a_lock_expires_although_its_release_fails() -> None:
    app = Sandbox(App())
    app.call(App.locks.acquire, "door", "ann")
    app.call(App.locks.acquire, "door", "bob", 2 * HOUR, wait=True)
    app.advance(HOUR)
    assert (app.call(App.locks.holder, "door").owner, len(app.timer_failures)) == ("bob", 1)


def test_a_timer_that_fails_runs_again() -> None:
    class Versioned(replog.Service, version=2):
        kv = KV[New]()
        kv.migrate(to=2, old=Old, up=up, down=lambda new: Old(new.number))

    app = Sandbox(Versioned(), version=1)
    app.submit(Versioned.kv._replog_methods[KV.put].earlier.encode_call(("a", Old(1), HOUR), {}))
    app._apply(ActivateMachine(2, 1))
    while app._applier.versions.machine == 1:  # the version takes effect, and the row is not migrated yet
        app._apply(MigrateStep(2, app._applier.versions.migration.steps))
    refused.add(1)
    app.advance(HOUR)
    refused.clear()
    assert (len(app.rows(Versioned.kv)), len(app.timer_failures)) == (1, 1)
    app.advance(TIMER_RETRY)
    assert app.rows(Versioned.kv) == {}


def test_a_schedule_without_overlap_skips_while_its_job_is_unfinished() -> None:
    app, queue = Sandbox(App()), App.plain

    def ids_after_two_hours() -> list[int]:
        app.call(queue.schedule, "s", "@hourly", "a", overlap=False)  # as a worker does at every start
        app.advance(2 * HOUR)
        return [job.id for job in app.call(queue.scan)]

    assert ids_after_two_hours() == [1]
    app.call(queue.take)
    assert ids_after_two_hours() == [1]
    app.call(queue.ack, 1, 1)
    assert ids_after_two_hours() == [2]
    app.call(queue.fail, 2, app.call(queue.take).attempt)
    assert ids_after_two_hours() == [2, 3]
    assert not app.call(queue.schedules)[0].overlap


class Once(Queue[str]):
    def push(self, value: str, delay: timedelta | None = None, *, key: str | None = None) -> int:
        self.unschedule("s")
        return super().push(value, delay)


@pytest.mark.slow
@pytest.mark.parametrize("cluster_version", [11, 12])
def test_an_overdue_push_may_remove_the_schedule_that_is_being_replaced(cluster_version: int) -> None:
    class Overdue(replog.Service):
        jobs = Once()

        @replog.command
        def lose_timer(self) -> None:
            self.jobs.cancel(self.jobs._push_scheduled, "s")

    app = unfinalized(Overdue(), cluster_version)
    app.call(Overdue.jobs.schedule, "s", "@hourly", "a")
    app.call(Overdue.lose_timer)
    app.advance(HOUR)
    assert app.call(Overdue.jobs.schedule, "s", "@hourly", "b") == app.now + HOUR
    assert [job.value for job in app.call(Overdue.jobs.scan)] == ["a"]
