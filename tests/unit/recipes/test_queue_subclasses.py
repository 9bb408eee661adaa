"""A subclass of ``Queue`` keeps its own tables, and workers and schedules go through the methods that it overrides."""

from datetime import timedelta

import pytest

import replog
from replog.recipes import Job, Queue
from replog.testing import Sandbox

HOUR = timedelta(hours=1)


class Narrow(Queue[str]):
    """Holds at most two ready jobs, runs one at a time, and renews no lease."""

    keys = replog.Table[str, int]()

    def push(self, value: str, delay: timedelta | None = None) -> int:
        if self.counts()["ready"] >= 2:
            raise replog.Rejected("the queue is full")
        self.keys[value] = super().push(value, delay)
        return self.keys[value]

    def take(self, taker: str = "") -> Job[str] | None:
        return None if self.counts()["taken"] else super().take(taker)

    def extend(self, id: int, attempt: int) -> bool:
        return False


class App(replog.Service):
    mail = Narrow()


mail = App.mail


@pytest.fixture
def app() -> Sandbox:
    app = Sandbox(App())
    for value in "ab":
        app.call(mail.push, value)
    return app


def test_a_worker_gets_its_jobs_from_the_overridden_take(app: Sandbox) -> None:
    assert app.call(mail._next, "me", "host:7").id == 1
    assert app.call(mail.get, 1).worker == "host:7"
    assert app.call(mail._next, "you", "") is None
    app.call(mail.ack, 1, 1)
    assert app._applier.summary().timers_pending == 0  # the second worker is not idle, because nothing would wake it
    assert app.call(mail._next, "you", "").id == 2


def test_a_worker_renews_through_the_overridden_extend(app: Sandbox) -> None:
    app.call(mail._next, "me", "")
    assert app.call(mail._renew, 1, 1) is None


def test_a_schedule_reports_a_rejected_job_and_goes_on(app: Sandbox) -> None:
    app.call(mail.schedule, "hourly", "@hourly", "c")
    app.advance(1.5 * HOUR)
    assert len(app.timer_failures) == 1
    app.call(mail.discard, 1)
    app.advance(HOUR)
    assert [job.value for job in app.call(mail.scan)] == ["b", "c"]
