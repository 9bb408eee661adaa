"""A sandbox runs commands as a leader does, and warns of what would differ on a cluster."""

import logging
import os
import random
import sys
import time
import uuid
import warnings
from dataclasses import dataclass, field
from datetime import UTC, datetime, timedelta
from typing import Any
from zoneinfo import ZoneInfo

import pytest

import replog
from replog.recipes import Queue
from replog.testing import InvariantViolated, Sandbox

DAY = timedelta(days=1)


class Notes(replog.Service):
    notes = replog.Table[str, str]()

    @replog.command
    def write(self) -> int:
        self.notes["a"] = "x"
        self.notes["b"] = "y"
        self.after(DAY, self.write)
        return 1


def digest_of(notes: dict[str, str], delay: timedelta = DAY, reply: int = 1) -> bytes:
    class Build(Notes):
        @replog.command
        def write(self) -> int:
            self.notes.update(notes)
            self.after(delay, self.write)
            return reply

    sandbox = Sandbox(Notes())
    sandbox.restart(Build())
    sandbox.call(Notes.write)
    return sandbox.digest


def test_the_digest_covers_writes_timers_and_replies_but_not_the_code() -> None:
    original = Sandbox(Notes())
    original.call(Notes.write)
    same = {"b": "y", "a": "x"}
    assert digest_of(same) == original.digest
    others = [digest_of({"a": "x", "b": "z"}), digest_of(same, delay=2 * DAY), digest_of(same, reply=2)]
    assert len({original.digest, *others}) == 4


class Bulky(replog.Service):
    blobs = replog.Table[int, bytes]()

    @replog.command
    def plan(self) -> None:
        for number in range(12):
            self.after(timedelta(0), self._store, number)

    @replog.command
    def _store(self, number: int) -> None:
        self.blobs[number] = bytes(900_000)

    @replog.command
    def count(self) -> int:
        return len(self.blobs)


def test_a_call_behind_timers_that_fill_a_batch_still_runs() -> None:
    sandbox = Sandbox(Bulky())
    sandbox.call(Bulky.plan)
    assert sandbox.call(Bulky.count) > 0
    sandbox.advance(timedelta(0))
    assert sandbox.call(Bulky.count) == 12


def test_timers_run_late_after_a_downtime() -> None:
    class Alarm(replog.Service):
        rung = replog.Table[None, datetime]()

        @replog.command
        def set(self) -> None:
            self.after(DAY, self._ring)

        @replog.command
        def _ring(self) -> None:
            self.rung[None] = self.now

    sandbox = Sandbox(Alarm())
    start = sandbox.now
    sandbox.call(Alarm.set)
    sandbox.restart(downtime=3 * DAY)
    assert sandbox.rows(Alarm.rung) == {None: start + 3 * DAY}


def indexed_by(function: Any, kind: str) -> tuple[Sandbox, Any]:
    class Indexed(replog.Service):
        rows = replog.Table[int, int]()
        by_value = getattr(rows, kind)(function)

        @replog.command
        def put(self) -> None:
            self.rows[1] = int(time.time())  # a command may
            self.rows.page(1, where=lambda *_: time.time() > 0)

    return Sandbox(Indexed()), Indexed.put


@pytest.mark.parametrize(
    ("function", "kind"),
    [
        (lambda row: row < time.time(), "index"),
        (lambda row: random.random(), "index"),
        (lambda row: os.environ.get("REGION"), "index"),
        (lambda row: datetime.fromtimestamp(row).date(), "index"),
        (lambda row: (uuid.uuid4() for _ in range(2)), "index_each"),
    ],
)
def test_an_impure_index_function_of_a_first_version_is_reported(function: Any, kind: str) -> None:
    sandbox, put = indexed_by(function, kind)
    with pytest.warns(replog.NondeterminismWarning, match="in an index function"):
        sandbox.call(put)


def test_an_index_function_may_name_a_time_zone() -> None:
    sandbox, put = indexed_by(lambda row: datetime.fromtimestamp(row, ZoneInfo.no_cache("Asia/Tokyo")).date(), "index")
    sandbox.call(put)


@dataclass(frozen=True)
class Stamped:
    at: float = field(default_factory=time.time)


class Clocks(replog.Service):
    times = replog.Table[None, datetime]()
    jobs = Queue[str]()

    @replog.command
    def wall(self) -> None:
        datetime.now(UTC)

    @replog.command
    def default(self) -> None:
        Stamped()

    @replog.query
    def read_wall(self) -> float:
        return time.time()

    @replog.command
    def log(self) -> datetime:
        return self.now

    @replog.query
    def read_log(self) -> datetime:
        return self.now

    @replog.command
    def deadline(self) -> None:
        self.at(datetime(2031, 1, 1, tzinfo=UTC), self.wall)

    @replog.command
    def borrowed_wall(self) -> None:
        logging.getLogger(__name__).warning("a log record has a time")
        uuid.uuid7()
        time.monotonic()

    @replog.command
    def borrowed_log(self) -> None:
        self.jobs.push("later", DAY)
        self.after(DAY, self.wall)


def warnings_of(sandbox: Sandbox, *methods: Any) -> list[str]:
    with warnings.catch_warnings(record=True, action="always") as caught:
        for method in methods * 2:
            sandbox.call(method)
            sandbox.restart()
    return [str(one.message) for one in caught]


@pytest.mark.parametrize("wall", [Clocks.wall, Clocks.default, Clocks.read_wall])
@pytest.mark.parametrize("log", [Clocks.log, Clocks.read_log, Clocks.deadline])
def test_a_service_with_two_clocks_gets_one_warning(wall: Any, log: Any) -> None:
    [message] = warnings_of(Sandbox(Clocks(), now=datetime(2020, 1, 1, tzinfo=UTC)), wall, log)
    assert "now=" in message


def test_the_clocks_of_libraries_and_recipes_give_no_warning() -> None:
    assert not warnings_of(Sandbox(Clocks()), Clocks.borrowed_wall, Clocks.log)
    assert not warnings_of(Sandbox(Clocks()), Clocks.wall, Clocks.borrowed_log)


def test_a_sandbox_that_starts_at_the_real_time_gives_no_warning() -> None:
    sandbox = Sandbox(Clocks(), now=datetime.now(UTC))
    sandbox.advance(30 * DAY)
    assert not warnings_of(sandbox, Clocks.wall, Clocks.log)


def test_an_invariant_that_fails_because_of_the_clocks_gives_the_warning() -> None:
    class Past(replog.Service):
        times = replog.Table[None, datetime]()

        @replog.command
        def note(self) -> None:
            self.times[None] = self.now

        @replog.invariant
        def is_past(self) -> bool:
            return self.times[None] <= datetime.now(UTC)

    with pytest.warns(UserWarning, match="now="), pytest.raises(InvariantViolated):
        Sandbox(Past(), now=datetime(2200, 1, 1, tzinfo=UTC)).call(Past.note)


class Settings(replog.Service):
    @replog.command
    def warn(self) -> None:
        warnings.warn("this is outdated", DeprecationWarning, stacklevel=1)

    @replog.command
    def recurse(self, levels: int) -> int:
        def count(left: int) -> int:
            return left and 1 + count(left - 1)

        return count(levels)

    @replog.command
    def lower_limits(self) -> None:
        sys.setrecursionlimit(100)
        sys.set_int_max_str_digits(700)


def test_a_command_has_the_programs_warning_filters() -> None:
    with warnings.catch_warnings(action="error"), pytest.raises(replog.CommandFailed) as failed:
        Sandbox(Settings()).call(Settings.warn)
    assert type(failed.value.__cause__) is DeprecationWarning
    with pytest.warns(DeprecationWarning, match="outdated"):
        Sandbox(Settings()).call(Settings.warn)


def test_a_command_has_the_programs_limits_and_cannot_keep_them_changed() -> None:
    limit, digits = sys.getrecursionlimit(), sys.get_int_max_str_digits()
    sandbox = Sandbox(Settings())
    sys.setrecursionlimit(5000)
    try:
        sandbox.call(Settings.lower_limits)
        assert (sys.getrecursionlimit(), sys.get_int_max_str_digits()) == (5000, digits)
        assert sandbox.call(Settings.recurse, 3000) == 3000
    finally:
        sys.setrecursionlimit(limit)
