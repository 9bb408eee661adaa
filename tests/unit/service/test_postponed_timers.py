"""Until the activation, a timer or job that fails only because of a migration is kept, and runs after a rollback."""

from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta

import pytest

import replog
from replog import testing
from replog.recipes import Queue
from replog.testing import Sandbox

MINUTE = timedelta(minutes=1)


@dataclass(frozen=True)
class Text:
    code: str


@dataclass(frozen=True)
class Number:
    code: int


def up(old):
    if old.code == "rejected":
        raise replog.Rejected(old.code)
    if old.code == "missing":
        raise KeyError(old.code)
    return Number(int(old.code))


def down(new):
    if new.code == 13:
        raise ValueError("unlucky")
    return Text(None if new.code == 14 else str(new.code))


def service(row, version):
    class Codes(replog.Service, version=version):
        rows = replog.Table[int, row]()
        done = replog.Table[str, int]()
        jobs = Queue[row]()
        checks = Queue[int]()
        if version == 2:
            rows.migrate(to=2, old=Text, up=up, down=down)
            jobs.migrate(to=2, old=Text, up=up, down=down)

        def _count(self, name: str) -> None:
            self.done[name] = self.done.get(name, 0) + 1

        @replog.command
        def put(self, value: row) -> None:
            self.rows[0] = value

        @replog.command
        def later(self, name: str) -> None:
            self.after(MINUTE, getattr(self, name), *([self.rows[0]] if name == "argument" else []))

        @replog.command
        def other(self) -> None:
            self._count("other")

        @replog.command
        def read(self) -> None:
            self._count("read")
            self.rows[0]

        @replog.command
        def scan(self) -> None:
            self._count("scan")
            list(self.rows.values())

        @replog.command
        def pop(self) -> None:
            if self.rows.pop(0, None):
                self._count("pop")

        @replog.command
        def catch(self) -> None:
            with suppress(ValueError), self.atomic():
                self.rows[0]
                self._count("catch")

        @replog.command
        def argument(self, value: row) -> None:
            self._count("argument")

        @replog.command
        def increment(self) -> None:
            self._count("increment")
            self.rows[0] = row(type(code := self.rows[0].code)(int(code) + 1))

        @replog.command
        def check(self) -> None:
            if not str(self.rows[0].code).startswith("0"):
                raise replog.Rejected("no leading zero")
            self._count("check")

        @jobs.on_dead
        def _buried(self, job) -> None:
            self._count("buried")

        @checks.on_done
        def _checked(self, job) -> None:
            self.read()

        @checks.on_dead
        def _given_up(self, job) -> None:
            self.scan()

    return Codes


Old, New = service(Text, 1), service(Number, 2)


def deployed(code, *timers):
    sandbox = Sandbox(Old())
    sandbox.call(Old.put, Text(code))
    for name in timers:
        sandbox.call(Old.later, name)
    sandbox.restart(New())
    return sandbox


def progress(sandbox):
    return dict(sandbox.rows(Old.done)), sandbox._applier.summary().timers_pending


@pytest.mark.slow
@pytest.mark.parametrize(
    ("code", "name"),
    [
        ("x", "read"),
        ("x", "scan"),
        ("x", "catch"),
        ("x", "argument"),
        ("rejected", "read"),
        ("missing", "pop"),
        ("12", "increment"),
        ("13", "increment"),
        ("07", "increment"),
        ("07", "check"),
    ],
)
def test_a_timer_tries_again_each_minute_and_runs_once_after_a_rollback(code, name):
    sandbox = deployed(code, name, "other")
    sandbox.advance(3 * MINUTE)
    assert progress(sandbox) == ({"other": 1}, 1)
    assert ["stays pending" in str(error) for error in sandbox.timer_failures] == [True] * 3
    sandbox.restart(Old())
    sandbox.advance(3 * MINUTE)
    assert progress(sandbox) == ({"other": 1, name: 1}, 0)


def test_a_timer_runs_after_its_row_is_repaired():
    sandbox = deployed("x", "read")
    sandbox.advance(MINUTE)
    sandbox.call(Old.put, Text("1"))
    sandbox.advance(MINUTE)
    assert progress(sandbox) == ({"read": 1}, 0)


def test_a_timer_that_down_refuses_runs_after_the_activation():
    sandbox = deployed("12", "increment")
    sandbox.advance(MINUTE)
    sandbox.upgrade()
    sandbox.advance(MINUTE)
    assert (progress(sandbox), sandbox.rows(New.rows)) == (({"increment": 1}, 0), {0: Number(13)})


def test_a_timer_that_the_old_code_would_fail_too_is_not_kept():
    sandbox = deployed("7", "check")
    sandbox.advance(MINUTE)
    assert (progress(sandbox), list(map(type, sandbox.timer_failures))) == (({}, 0), [replog.Rejected])


def test_cluster_version_11_keeps_its_results(monkeypatch):
    monkeypatch.setattr(testing, "NEWEST_CLUSTER_VERSION", 11)
    sandbox = deployed("x", "read", "catch")
    sandbox.advance(MINUTE)
    assert (progress(sandbox), list(map(type, sandbox.timer_failures))) == (({}, 0), [ValueError])


@pytest.mark.slow
def test_a_job_that_up_refuses_blocks_no_other_and_runs_after_a_rollback():
    sandbox = Sandbox(Old())
    for code in ("x", "1"):
        sandbox.call(Old.jobs.push, Text(code))
    sandbox.restart(New())
    job = sandbox.call(Old.jobs.take)
    assert job.value == Text("1")
    assert sandbox.call(Old.jobs.ack, job.id, job.attempt)
    sandbox.advance(3 * MINUTE)
    assert sandbox.call(Old.jobs.take) is None
    sandbox.restart(Old())
    sandbox.advance(MINUTE)
    job = sandbox.call(Old.jobs.take)
    assert (job.value, job.failures, sandbox.rows(Old.done)) == (Text("x"), 0, {})


def test_a_handler_that_fails_in_a_timer_runs_after_a_rollback():
    sandbox = deployed("x")
    sandbox.call(Old.checks.push, 1)
    while sandbox.call(Old.checks.take):
        sandbox.advance(2 * MINUTE)
    sandbox.restart(Old())
    sandbox.advance(MINUTE)
    assert progress(sandbox) == ({"scan": 1}, 0)


def test_a_handler_that_fails_in_a_call_can_be_repeated_after_a_rollback():
    sandbox = deployed("x")
    sandbox.call(Old.checks.push, 1)
    job = sandbox.call(Old.checks.take)
    sandbox.call(Old.checks.ack, job.id, job.attempt)
    sandbox.restart(Old())
    assert sandbox.call(Old.checks.requeue, job.id)
    assert progress(sandbox) == ({"read": 1}, 0)
