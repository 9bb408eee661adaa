"""Queries have a clock, a ``KV`` hides its expired keys, and no scan stops silently at its default limit."""

from datetime import datetime, timedelta
from typing import Any

import pytest

import replog
from replog.apply.deploys.versions import CALL_TIMES, UNCUT_SCANS
from replog.apply.limits import TIMERS_PER_SLOT_MAX
from replog.recipes import KV, Queue, RevisionMismatch
from replog.service.calls.method_lookup import method_of
from replog.testing import Sandbox
from tests.simulator import run_seed
from tests.unit.service.cluster_versions import unfinalized

SECOND = timedelta(seconds=1)


class Clock(replog.Service):
    kv = KV[str]()

    @replog.query
    def time(self) -> datetime:
        return self.now

    @replog.command
    def hold(self, key: bool) -> None:
        self.kv.put(str(key), "held", timedelta(milliseconds=30))


class App(Clock):
    mail = Queue[int](attempts_max=1)
    seen = replog.Table[int, str | None]()

    @replog.command
    def fill(self, count: int) -> None:
        for number in range(count):
            self.kv.put(f"{number:04}", "")

    @replog.command
    def kill(self, count: int) -> None:
        for number in range(count):
            self.mail.push(number)
            job = self.mail.take()
            self.mail.fail(job.id, job.attempt, "")

    @replog.command
    def call(self, part: str, method: str, arguments: list[Any]) -> Any:
        result = getattr(getattr(self, part), method)(*arguments)
        return len(result) if isinstance(result, (list, dict)) else result

    @replog.command
    def plan(self) -> None:
        for number in range(TIMERS_PER_SLOT_MAX * 2):  # enough for the slots of one call
            self.after(SECOND, self.look, number)
        self.kv.put("token", "ann", 2 * SECOND)

    @replog.command
    def look(self, number: int) -> None:
        self.seen[0] = self.kv.get("token")


def after_outage(sandbox: Sandbox) -> Sandbox:
    """Let the key expire while so many timers are due before its own that the next command runs first."""
    sandbox.call(App.plan)
    sandbox._time_ms += 3000
    return sandbox


def test_a_query_has_the_time_also_between_commands_and_in_the_log():
    sandbox = Sandbox(App())
    sandbox.advance(SECOND)
    assert sandbox.call(App.time) == sandbox.now
    request = method_of(App.time).encode_call((), {})
    assert sandbox.submit(request).reply == sandbox.query(request)
    applied = sandbox.now
    sandbox._time_ms -= 5000  # the node's clock steps back
    assert sandbox.call(App.time) == applied
    earlier = unfinalized(App(), CALL_TIMES - 1)
    assert earlier.call(App.time) == earlier.now
    with pytest.raises(replog.CommandFailed, match="now is not available in a query, which runs outside the log"):
        earlier.submit(request)


def test_an_invariant_has_no_time():
    class Checked(Clock):
        @replog.invariant
        def is_early(self) -> bool:
            return self.now.year < 3000

    with pytest.raises(AssertionError, match="not available in an invariant"):
        Sandbox(Checked()).call(Checked.hold, True)


@pytest.mark.slow
@pytest.mark.parametrize("cluster_version", [CALL_TIMES - 1, CALL_TIMES])
def test_a_query_finds_no_expired_key(cluster_version):
    sandbox = after_outage(unfinalized(App(), cluster_version))
    found = sandbox.call(App.kv.get, "token"), sandbox.call(App.kv.entry, "token"), sandbox.call(App.kv.scan)
    assert (found, list(sandbox.rows(App.kv))) == ((None, None, {}), ["token"])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "arguments", "earlier", "result"),
    [
        ("get", ["token"], "ann", None),
        ("scan", [], 1, 0),
        ("delete", ["token"], True, False),
        ("compare_and_set", ["token", "ann", "bob"], True, False),
        ("compare_and_set", ["token", None, "bob"], False, True),
    ],
)
def test_a_command_finds_no_expired_key_but_an_earlier_timer_does(method, arguments, earlier, result):
    for cluster_version, expected in ((CALL_TIMES - 1, earlier), (CALL_TIMES, result)):
        sandbox = after_outage(unfinalized(App(), cluster_version))
        assert sandbox.call(App.call, "kv", method, arguments) == expected
        assert sandbox.rows(App.seen) == {0: "ann"}


@pytest.mark.slow
def test_an_expired_key_has_no_revision_and_its_timer_spares_the_next_value():
    with pytest.raises(RevisionMismatch):
        after_outage(Sandbox(App())).call(App.kv.put, "token", "bob", expect=1)
    sandbox = after_outage(Sandbox(App()))
    sandbox.call(App.kv.put, "token", "bob", expect=0)
    sandbox.advance(SECOND)
    assert sandbox.rows(App.kv) == {"token": "bob"}


@pytest.mark.slow
@pytest.mark.parametrize(
    ("part", "method", "fill", "default"),
    [("kv", "scan", App.fill, 1000), ("mail", "scan", App.kill, 100), ("mail", "dead", App.kill, 100)],
)
def test_a_scan_without_a_limit_is_complete_or_rejected(part, method, fill, default):
    scan = getattr(getattr(App, part), method)
    sandbox, earlier = Sandbox(App()), unfinalized(App(), UNCUT_SCANS - 1)
    sandbox.call(fill, default)
    assert len(sandbox.call(scan)) == default
    for one in (sandbox, earlier):
        one.call(fill, default + 1)
        assert len(one.call(scan, limit=default)) == default
        with pytest.raises(replog.Rejected, match="pass a limit"):
            one.call(scan)
    assert earlier.call(App.call, part, method, []) == default
    with pytest.raises(replog.Rejected, match="pass a limit"):
        sandbox.call(App.call, part, method, [])


@pytest.mark.slow
def test_the_simulator_accepts_queries_that_read_the_time():
    results = [run_seed(seed, state_machine=f"{__name__}:Clock", steps=1500) for seed in (1, 2)]
    assert [result.violation for result in results] == [None, None]
