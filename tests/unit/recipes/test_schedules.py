"""Each due time of a queue's schedule gives one job."""

import json
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import attrs
import msgspec
import pytest

import replog
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.outcomes import Replies
from replog.apply.timers import timer_runner
from replog.recipes import Queue, Schedule
from replog.recipes.parts import schedules
from replog.service.calls.method_lookup import method_of
from replog.testing import Sandbox
from tests.unit.node.drivers import Drivers

from .sandboxes import outage, unfinalized

BERLIN = ZoneInfo("Europe/Berlin")
HOUR, DAY = timedelta(hours=1), timedelta(days=1)


@attrs.frozen
class Report:
    kind: str


class App(replog.Service):
    reports = Queue[Report]()
    other = Queue[int]()

    @replog.command
    def subscribe(self, cron: str) -> datetime:
        return self.reports.schedule("direct", cron, Report("direct"))


SALES = Report("sales")


def drain(sandbox: Sandbox) -> list[str]:
    kinds = []
    while job := sandbox.call(App.reports.take):
        sandbox.call(App.reports.ack, job.id, job.attempt)
        kinds.append(job.value.kind)
    return kinds


@pytest.mark.slow
def test_a_daily_schedule_gives_one_job_on_each_day_of_a_year_with_daylight_saving() -> None:
    sandbox = Sandbox(App())
    due = sandbox.call(App.reports.schedule, "nightly", "30 2 * * *", SALES, zone=BERLIN)
    assert due == datetime(2030, 1, 1, 1, 30, tzinfo=UTC)
    assert sandbox.call(App.reports.schedules) == [Schedule("nightly", "30 2 * * *", SALES, "Europe/Berlin", due)]
    sandbox.advance(365 * DAY)
    assert (sandbox.call(App.reports.counts)["ready"], sandbox.call(App.other.schedules)) == (365, [])


def test_repeating_the_call_before_at_and_after_a_due_time_adds_and_skips_no_job() -> None:
    sandbox, instant = Sandbox(App()), timedelta(milliseconds=1)
    for step, expected in ((HOUR - instant, []), (instant, ["sales"]), (instant, []), (HOUR, ["sales"])):
        sandbox.call(App.reports.schedule, "hourly", "@hourly", SALES)
        sandbox.advance(step)
        sandbox.restart()
        assert drain(sandbox) == expected


def test_repeating_the_call_keeps_a_job_whose_timer_is_overdue(monkeypatch: pytest.MonkeyPatch) -> None:
    sandbox = Sandbox(App())
    sandbox.call(App.reports.schedule, "hourly", "@hourly", SALES)
    outage(sandbox, HOUR)
    with monkeypatch.context() as patch:
        patch.setattr(timer_runner, "TIMERS_PER_SLOT_MAX", 0)
        sandbox.call(App.reports.schedule, "hourly", "@hourly", Report("new"))
    assert drain(sandbox) == ["sales"]


def test_the_times_that_an_outage_missed_give_one_job() -> None:
    sandbox = Sandbox(App())
    sandbox.call(App.reports.schedule, "hourly", "@hourly", SALES)
    outage(sandbox, 10.5 * HOUR)
    assert drain(sandbox) == ["sales"]
    assert sandbox.call(App.reports.schedules)[0].due == sandbox.now + HOUR / 2


def test_a_schedule_can_be_replaced_and_removed() -> None:
    sandbox = Sandbox(App())
    sandbox.call(App.reports.schedule, "name", "@hourly", SALES)
    sandbox.call(App.reports.schedule, "name", "@daily", Report("new"))
    sandbox.advance(DAY)
    assert [sandbox.call(App.reports.unschedule, "name") for _ in range(2)] == [True, False]
    assert (sandbox._applier.summary().timers_pending, sandbox.call(App.reports.schedules), drain(sandbox)) == (
        0,
        [],
        ["new"],
    )


def test_a_command_can_set_a_schedule() -> None:
    sandbox = Sandbox(App())
    assert sandbox.call(App.subscribe, "@daily") == sandbox.now + DAY
    with pytest.raises(replog.CommandFailed, match="the hour"):
        sandbox.call(App.subscribe, "0 25 * * *")


def test_the_limit_refuses_only_new_schedules(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(schedules, "SCHEDULES_MAX", 2)
    sandbox = Sandbox(App())
    for name in "aba":
        sandbox.call(App.reports.schedule, name, "@daily", SALES)
    with pytest.raises(replog.Rejected, match="at most 2"):
        sandbox.call(App.reports.schedule, "c", "@daily", SALES)


@pytest.mark.parametrize(
    ("arguments", "kind", "named"),
    [
        (("61 * * * *", SALES), ValueError, "cron .* the minute"),
        (("0 0 30 2 *", SALES), ValueError, "cron .* never matches"),
        ((None, SALES), TypeError, "cron must be"),
        (("@daily", 1), TypeError, "value must be"),
        (("@daily", SALES, "Mars/Olympus"), TypeError, "zone must be"),
    ],
)
def test_bad_input_is_refused_at_the_caller(arguments: tuple[object, ...], kind: type[Exception], named: str) -> None:
    with pytest.raises(kind, match=named):
        method_of(App.reports.schedule).encode_call(("name", *arguments), {})


def test_the_command_line_names_a_zone() -> None:
    sandbox = Sandbox(App())

    def encoded(cron: str, zone: str) -> object:
        arguments = {"name": "n", "cron": cron, "value": "1", "zone": zone}
        request = msgspec.msgpack.encode(("?encode", {"method": "other.schedule", "arguments": arguments}))
        return msgspec.msgpack.decode(sandbox.query(request))

    assert "no such time zone" in encoded("@daily", "Mars/Olympus")
    assert "the minute" in encoded("61 * * * *", "UTC")
    sandbox.submit(encoded("0 9 * * *", "Asia/Tokyo")[1])
    request = {"method": "other.schedules", "request": method_of(App.other.schedules).encode_call((), {})}
    (shown,) = json.loads(sandbox.query(msgspec.msgpack.encode(("?query", request))))["result"]
    assert (shown["zone"], shown["due"]) == ("Asia/Tokyo", "2030-01-02T00:00:00+00:00")


def test_the_methods_fail_until_the_upgrade_is_finalized() -> None:
    sandbox, reports = unfinalized(App()), App.reports
    calls = (reports.schedule, "n", "@daily", SALES), (reports.unschedule, "n"), (reports._push_scheduled, "n")
    for call in (*calls, (reports.schedules,)):
        with pytest.raises(replog.CommandFailed, match="LookupError"):
            sandbox.call(*call)


@pytest.mark.slow
@pytest.mark.parametrize("fails_at_s", [119.9, 120.0, 120.1])
def test_a_failover_around_the_due_time_gives_one_job(fails_at_s: float) -> None:
    cluster = Drivers(3, lambda _clock: App(), founding_version=NEWEST_CLUSTER_VERSION)
    old, counts = cluster.leader(), method_of(App.reports.counts)

    def wait_until(time_s: float) -> None:
        while cluster.clock.now_s < time_s:
            end_s = min(time_s, cluster.clock.now_s + 5)
            cluster.until(lambda: cluster.clock.now_s >= end_s)  # noqa: B023

    old.submit(method_of(App.reports.schedule).encode_call(("minutely", "* * * * *", SALES), {"zone": BERLIN}))
    cluster.until(lambda: old.received(Replies))
    wait_until(fails_at_s)
    old.is_partitioned = True
    wait_until(125)
    old.is_partitioned = False
    wait_until(130)
    replies = [node.driver.applier.query(counts.encode_call((), {})) for node in cluster.nodes]
    assert [counts.decode_reply(reply)["ready"] for reply in replies] == [1, 1, 1]
