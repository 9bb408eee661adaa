"""A node's Prometheus metrics, health probes and events."""

import ast
import errno
import inspect
import os
import re
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace

import pytest
import trio

from replog.node.event_log import EventMemory
from replog.node.monitoring import metrics as metrics_module
from replog.node.monitoring import sampler
from replog.node.monitoring import status as report_module
from replog.node.monitoring.health import live_checks, ready_checks
from replog.node.monitoring.metrics import METRICS
from replog.node.monitoring.prometheus import BOUNDS_US, Family, exposition
from replog.node.monitoring.status_provider import encode_status_part, metrics
from replog.paxos.effects import LogWrite
from replog.paxos.status import PeerStatus, ReplicaStatus
from replog.process import operating_system
from replog.storage.log.group_commit import GroupCommit, WriterStatistics
from replog.support.histogram import Histogram
from replog.wire.status import Activity
from tests.loop_clock import pass_time
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, Member, running_cluster

LINE = re.compile(r'[a-z_]+(\{[a-z]+="[^"]*"(,le="[^"]+")?\}|\{le="[^"]+"\})? [-+0-9.e]+')


def test_metric_names_and_descriptions_follow_the_conventions() -> None:
    """Each metric has a unique name, the prefix ``replog`` or ``process``, and a sentence as its description."""
    assert len({metric.name for metric in METRICS}) == len(METRICS)
    assert {metric.name.partition("_")[0] for metric in METRICS} == {"replog", "process"}
    assert {metric.meaning[-1] for metric in METRICS} == {"."}


def test_every_core_and_log_statistic_is_exposed() -> None:
    """Every statistic of the Paxos core and the log writer is exposed in the metrics or in the node's status."""
    modules = (ast.parse(inspect.getsource(module)) for module in (metrics_module, report_module))
    read = {node.attr for module in modules for node in ast.walk(module) if isinstance(node, ast.Attribute)}
    fields = {name for kind in (ReplicaStatus, PeerStatus, WriterStatistics) for name in kind.__struct_fields__}
    assert fields - read == {"oldest_write_at_s"}  # exposed as `oldest_write_age_s`


@pytest.mark.slow
async def test_every_metric_is_exported_in_valid_syntax(tmp_path: Path) -> None:
    """The leader and the followers export every metric in valid syntax, and the counters match the workload."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit_many([b"a", b"b"])
        await client.query(b"a")
        follower = (await cluster.followers())[0]
        async with cluster.client(follower.number) as other:
            await other.query(b"a")  # the follower refuses, and the client retries on the leader
        for member in cluster.members:
            text = metrics(member.node)
            assert {line.split()[2] for line in text.splitlines() if line.startswith("# TYPE")} == {
                metric.name for metric in METRICS
            }
            values = [line for line in text.splitlines() if not line.startswith("#")]
            assert [line for line in values if not LINE.fullmatch(line)] == []
        text = metrics((await cluster.leader()).node)
        assert "replog_is_leader 1\n" in text
        assert "replog_commands_applied_total 2\n" in text
        assert 'replog_reads_total{consistency="linearizable"} 2\n' in text
        assert sample(follower, 'replog_reads_total{consistency="linearizable"}') == 0
        assert 'replog_submissions_total{outcome="overloaded"} 0\n' in text


@pytest.mark.slow
async def test_the_memory_metric_is_omitted_if_it_cannot_be_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If the process cannot read its memory usage, the node omits that metric and still exports others."""

    def hidden(name: str, **_: object) -> None:
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT), name)

    async with running_cluster(tmp_path, count=1) as cluster:
        node = cluster[1].node
        assert "\nprocess_resident_memory_bytes " in metrics(node)
        monkeypatch.setattr(operating_system, "open", hidden, raising=False)
        text = metrics(node)
    assert "\nprocess_resident_memory_bytes " not in text
    assert "\nprocess_cpu_seconds_total " in text


@pytest.mark.slow
async def test_the_disk_with_the_least_free_space_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The log and the state may be on separate disks, and either one stops the node when it is full."""
    free = {"log": 9, "state": 5, "n1": 7}

    def look(folder: Path) -> SimpleNamespace:
        return SimpleNamespace(f_bavail=free[folder.name], f_frsize=4096, f_blocks=10 * free[folder.name])

    for name in ("log", "state"):
        (tmp_path / "n1" / name).mkdir(parents=True)
    monkeypatch.setattr(os, "statvfs", look)
    async with running_cluster(tmp_path, count=1) as cluster:
        await eventually(lambda: cluster[1].node.sampler.disk_free_bytes == 5 * 4096, "it has looked")
        assert cluster[1].node.sampler.disk_size_bytes == 50 * 4096


def test_histogram_buckets_are_cumulative() -> None:
    """Bucket counts are cumulative. The sum is exact, because averages are computed from its differences."""
    held = Histogram()
    for value_us in (10, 100, 5_000, 10**9):
        held.add(value_us)
    lines = exposition([Family("a_seconds", "histogram", "A.", "", {"": held.quantiles()})]).splitlines()[2:]
    counts = [int(line.split()[1]) for line in lines[: len(BOUNDS_US)]]
    assert counts == [sum(value < bound for value in (10, 100, 5_000, 10**9)) for bound in BOUNDS_US]
    assert lines[-3:] == ['a_seconds_bucket{le="+Inf"} 4', "a_seconds_sum 1000.00511", "a_seconds_count 4"]


def test_label_values_are_escaped() -> None:
    """Quotes, backslashes and newlines are escaped, so text cannot break the exposition format."""
    text = exposition([Family("a", "gauge", "A\nB.", "of", {'"\\\n': 1})])
    assert text == '# HELP a A\\nB.\n# TYPE a gauge\na{of="\\"\\\\\\n"} 1\n'


def sample(member: Member, name: str) -> float:
    """Return the current value of one of a member's metrics."""
    return next(float(line.split()[1]) for line in metrics(member.node).splitlines() if line.startswith(f"{name} "))


@pytest.mark.slow
async def test_the_clock_metrics_show_a_doubted_step_and_log_time_that_is_ahead(tmp_path: Path, monkeypatch) -> None:
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        leader, time_ns, year_s = await cluster.leader(), time.time_ns, 365 * 86_400
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() + year_s * 10**9)
        await eventually(lambda: not leader.node.status().is_clock_right, "the step is reported")
        assert sample(leader, "replog_clock_offset_seconds") == pytest.approx(year_s, rel=0.01)
        monkeypatch.setattr(time, "time_ns", lambda: time_ns() - year_s * 10**9)
        await eventually(
            lambda: sample(leader, "replog_log_time_ahead_seconds") == pytest.approx(year_s, rel=0.01), "it is ahead"
        )


def is_ready(member: Member) -> bool:
    return not any(check.problem for check in ready_checks(member.node, is_strict=True))


@pytest.mark.slow
async def test_a_node_without_a_quorum_is_live_but_not_ready(tmp_path: Path) -> None:
    """A node without a quorum is live but not ready, and gives the reason. It is ready again when a peer returns."""
    async with running_cluster(tmp_path) as cluster:
        member = (await cluster.followers())[0]
        await eventually(lambda: is_ready(member), "it hears a leader with a quorum")
        others = [other for other in cluster.members if other is not member]
        for other in others:
            await other.crash()
        await eventually(lambda: any(check.problem for check in ready_checks(member.node)), "it misses a leader")
        assert {check.name: check.problem for check in ready_checks(member.node)}["leader"] == "it knows of no leader"
        assert not [check for check in live_checks(member.node) if check.problem]
        await others[0].start()
        await eventually(lambda: is_ready(member), "it is ready again")


@pytest.mark.slow
async def test_a_crashed_peers_reported_lag_keeps_growing(tmp_path: Path) -> None:
    """The leader computes a crashed peer's lag from its last reported position, so the lag keeps growing.

    An operator can therefore see that the peer will need a snapshot before it returns.
    """
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await cluster.wait_until_connected()  # a peer that has never answered has no lag metric
        leader, gone = await cluster.leader(), (await cluster.followers())[0]
        lag = f'replog_peer_lag_slots{{node="n{gone.number}"}}'
        await eventually(lambda: sample(leader, lag) == 0, "it has said how far it is")
        await gone.crash()
        for payload in (b"a", b"b", b"c"):
            await client.submit(payload)
        await eventually(lambda: not leader.node.replica.status().peers[gone.number].is_heard, "it is missed")
        assert sample(leader, lag) >= 3


@pytest.mark.slow
async def test_strict_readiness_fails_on_the_leader_if_the_followers_disks_hang(tmp_path: Path) -> None:
    """If both followers answer heartbeats while their disks hang, the leader's readiness check reports the stall."""
    async with running_cluster(tmp_path, node={"wait_for_commit_s_max": 0.0}) as cluster:
        leader, go_on = await cluster.leader(), threading.Event()
        for follower in await cluster.followers():

            def write(writes: list[LogWrite], write: Callable[[list[LogWrite]], None] = follower.log.write) -> None:
                go_on.wait(DEADLINE_S)
                write(writes)

            follower.log.write = write  # type: ignore[method-assign]

        def problems() -> list[str]:
            return [check.name for check in ready_checks(leader.node, is_strict=True) if check.problem]

        async with cluster.client() as client, trio.open_nursery() as nursery:
            try:
                nursery.start_soon(client.submit, b"a")
                await eventually(lambda: problems() == ["chosen"], "its proposals wait")
                assert sample(leader, "replog_oldest_proposal_seconds") > 1
                assert sample(leader, "replog_oldest_write_seconds") == 0
                await eventually(
                    lambda: max(sample(member, "replog_oldest_write_seconds") for member in cluster.members) > 1,
                    "the followers' writes, which began a moment later, are as old",
                )
            finally:
                go_on.set()
        await eventually(lambda: is_ready(leader), "they are chosen")
        await eventually(lambda: sample(leader, "replog_oldest_proposal_seconds") == 0, "the session's end is, too")


@pytest.mark.slow
async def test_a_node_reports_its_recent_activity(tmp_path: Path) -> None:
    """The sampler's recent activity includes the commands, and the ``history`` and ``debug`` reports are served."""
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        await client.submit_many([b"a", b"b"])
        node = cluster[1].node
        await eventually(lambda: node.sampler.activity != Activity())
        assert node.sampler.activity.commands == 2
        assert 3 <= node.sampler.activity.slots <= node.applied_through  # with the barrier and the session's opening
        assert node.sampler.log_begins_ms > 0
        assert "replog_log_oldest_age_seconds " in metrics(node)
        assert b'"columns":["at_ms"' in encode_status_part(node, "history")
        assert b"driver_events" in encode_status_part(node, "debug")


@pytest.mark.slow
async def test_the_fsync_p99_covers_only_recent_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The reported fsync p99 covers recent writes only, so it rises and falls with the disk's current speed."""
    monkeypatch.setattr(sampler, "SAMPLE_INTERVAL_S", 0.02)
    monkeypatch.setattr(sampler, "SYNC_SPANS", 2)
    write_s, count = 0.001, GroupCommit._count
    monkeypatch.setattr(GroupCommit, "_count", lambda self, writes, _measured_s: count(self, writes, write_s))
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        member = cluster[1]

        async def write_until(holds: Callable[[float], bool]) -> float:
            """Write until the recent p99 satisfies ``holds``, and return the p99 of all writes in milliseconds."""
            with trio.fail_after(DEADLINE_S):
                while not holds(member.node.status().sync_p99_ms or 0.0):
                    await client.submit(b"a")
                    await pass_time(write_s)
            return member.node.log_port.statistics().latencies_us.at(0.99) / 1000

        for _ in range(500):
            await client.submit(b"a")
        write_s = 0.05
        assert await write_until(lambda p99_ms: p99_ms > 48) < 40
        for _ in range(12):
            await client.submit(b"a")
        write_s = 0.001
        assert await write_until(lambda p99_ms: p99_ms < 40) > 48


def test_events_are_counted_and_kept() -> None:
    """Each event is passed to the log unchanged, and ``newest`` returns the most recent event last."""
    lines: list[tuple[str, dict[str, object]]] = []

    class Log:
        def info(self, event: str, **facts: object) -> None:
            lines.append((event, facts))

        warning = info

    memory = EventMemory(Log())
    for number in range(300):
        memory.info("became_leader", number=number, what=None)
    memory.warning("stepped_down")
    assert lines[0] == ("became_leader", {"number": 0, "what": None})
    assert memory.counts == {"became_leader": 300, "stepped_down": 1}
    assert [event.event for event in memory.newest(2)] == ["became_leader", "stepped_down"]
    assert memory.newest(2)[0].facts == {"number": 299, "what": "None"}
