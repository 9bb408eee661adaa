"""The counts and times of each method of a typed service, from the applier to the metrics and the status."""

import itertools
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import msgspec
import pytest

import replog
from replog.apply.execution.method_counters import CountsByKind, MethodCounts
from replog.apply.idempotency_table import encode_keyed
from replog.apply.repairs import TimerRepair
from replog.client.admin.status_poll import poll_cluster
from replog.node.monitoring.method_statistics import RECENT_SPANS, MethodStatistics
from replog.node.monitoring.status_provider import encode_status_part, metrics
from replog.operations.admin.method_activity import cluster_methods
from replog.service.calls.method_lookup import method_of
from replog.service.values.value_codecs import pack
from replog.testing import Sandbox
from tests.unit.node.in_process_cluster import running_cluster
from tests.unit.node.machines import Ledger
from tests.unit.service.billing import SandboxClient


class App(replog.Service):
    notes = replog.Table[int, str]()

    @replog.command
    def write(self, text: str) -> None:
        self.notes[0] = _checked(text)

    @replog.command
    def fill(self) -> None:
        for key in range(200):
            self.notes[key] = "text"
        self.after(timedelta(seconds=1), self.write, "later")

    @replog.query
    def read(self, text: str) -> int:
        count = sum(1 for _ in self.notes.scan())
        return count + len(_checked(text))


def _checked(text: str) -> str:
    if text.startswith("reject"):
        raise replog.Rejected(text)
    if text.startswith("fail"):
        raise ValueError(text)
    if text.startswith("overflow"):
        raise RecursionError
    return text


def counted(counts: CountsByKind) -> dict[tuple[str, str], tuple[int, int, int]]:
    return {
        (kind, name): (one.calls, one.rejections, one.failures) for kind in counts for name, one in counts[kind].items()
    }


def test_each_call_is_counted_once_by_its_outcome() -> None:
    sandbox = Sandbox(App())
    for method, text in itertools.product((App.write, App.read), ("reject", "ok", "fail", "ok", "overflow")):
        with suppress(replog.Rejected, replog.CommandFailed):
            sandbox.call(method, text)
    found = counted(sandbox._applier.counters.take_method_counts())
    assert found == {("command", "write"): (5, 1, 2), ("query", "read"): (5, 1, 2)}
    assert counted(sandbox._applier.counters.take_method_counts()) == {}


def test_a_repeat_of_an_idempotency_key_counts_for_its_method() -> None:
    sandbox = Sandbox(App())
    for _ in range(2):
        sandbox.submit(encode_keyed(method_of(App.write).encode_call(("reject",), {}), "key", ""))
    assert counted(sandbox._applier.counters.take_method_counts()) == {("command", "write"): (2, 2, 0)}


async def test_a_refused_repair_is_no_rejection_of_the_next_command() -> None:
    sandbox = Sandbox(App())
    await SandboxClient(sandbox).submit(msgspec.msgpack.encode(TimerRepair(b"no such timer", "etag")))
    sandbox.call(App.write, "ok")
    found = counted(sandbox._applier.counters.take_method_counts())
    assert found == {("command", "(repair)"): (1, 1, 0), ("command", "write"): (1, 0, 0)}


def test_a_caller_cannot_add_a_name() -> None:
    sandbox = Sandbox(App())
    for request in (pack(("secret", {})), b"secret"):
        with pytest.raises(replog.CommandFailed):
            sandbox.submit(request)
    sandbox.query(pack(("?tables", {})))
    sandbox.query(pack(("?query", {"method": "read", "request": method_of(App.read).encode_call(("ok",), {})})))
    assert counted(sandbox._applier.counters.take_method_counts()) == {
        ("command", "(unknown)"): (2, 0, 2),
        ("query", "(built-in)"): (1, 0, 0),
        ("query", "read"): (1, 0, 0),
    }


def test_a_timer_counts_as_its_command_and_a_plain_state_machine_counts_nothing() -> None:
    sandbox, plain = Sandbox(App()), Sandbox(Ledger())
    sandbox.call(App.fill)
    sandbox.advance(timedelta(seconds=2))
    plain.submit(b"a")
    assert counted(sandbox._applier.counters.take_method_counts()).keys() == {("command", "fill"), ("command", "write")}
    assert counted(plain._applier.counters.take_method_counts()) == {}


def test_a_long_query_is_one_call_with_the_time_of_its_slices() -> None:
    sandbox = Sandbox(App())
    sandbox.call(App.fill)
    applier, request = sandbox._applier, method_of(App.read).encode_call(("ok",), {})
    applier._reads.clock, applier._loop.methods.clock = itertools.count().__next__, itertools.count().__next__
    applier.queries.long.begin(1, request)
    slices = 1 + sum(1 for _ in iter(lambda: applier.queries.long.resume(1) is None, False))
    assert slices > 1
    assert applier.counters.take_method_counts()["query"] == {"read": MethodCounts(1, 0, 0, slices, slices)}


def test_a_slot_names_its_slowest_methods_first() -> None:
    sandbox = Sandbox(App())
    sandbox.call(App.fill)
    slot, counters = sandbox._applier.applied_through, sandbox._applier._loop.methods
    assert sandbox._applier.counters.slowest_methods(slot) == ["fill"]
    counters.slots.append((slot + 1, {"a": 1, "b": 4, "c": 2, "d": 3}))
    assert (counters.slowest_in(slot + 1), counters.slowest_in(slot + 2)) == (["b", "d", "c"], [])


def test_a_failure_stays_in_the_report_after_its_minute() -> None:
    pending = [{"command": {"bad": MethodCounts(2, 0, 1, 3.0, 2.0), "good": MethodCounts(1, 0, 0, 9.0, 9.0)}}]
    statistics = MethodStatistics(lambda: pending.pop() if pending else {}, lambda: 0.0)
    counts = pending.pop()
    statistics.begin_span()
    pending.append(counts)
    assert [(one.method, one.calls, one.longest_ms) for one in statistics.report()] == [
        ("bad", 2, 2000),
        ("good", 1, 9000),
    ]
    for _ in range(RECENT_SPANS):
        statistics.begin_span()
    assert [(one.method, one.calls, one.failures_since_start) for one in statistics.report()] == [("bad", 0, 1)]
    assert statistics.totals()["command", "good"].calls == 1


@pytest.mark.slow
async def test_a_cluster_reports_its_methods_and_no_user_data(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: App()) as cluster, cluster.client() as client:
        first = await cluster.leader()
        for text in ("ok secret", "reject secret", "fail secret"):
            with suppress(replog.Rejected, replog.CommandFailed):
                await client.call(App.write, text)
        await cluster.wait_until_converged()
        for member in cluster.members:
            async with cluster.client(member.number) as near:
                await near.query(method_of(App.read).encode_call(("secret",), {}), consistency="stale")
        assert [member for member in cluster.members if 'method="write"' in metrics(member.node)] == [first]
        text = metrics(first.node)
        assert 'replog_method_calls_total{kind="command",method="write"} 3\n' in text
        assert 'replog_method_rejections_total{kind="command",method="write"} 1\n' in text
        assert 'replog_method_failures_total{kind="command",method="write"} 1\n' in text
        await client.transfer_leadership()
        await client.call(App.write, "ok secret")
        assert "secret" not in text + "".join(encode_status_part(one.node, "").decode() for one in cluster.members)
        observation = await poll_cluster([cluster.members[0].address], timeout_s=30)
    assert [(one.method, one.calls, one.failures) for one in cluster_methods(observation)] == [
        ("write", 4, 1),
        ("read", 3, 0),
    ]
    assert ["write"] in [slot.methods for status in observation.statuses.values() for slot in status.slow]
