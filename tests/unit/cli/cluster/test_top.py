"""The output of ``replog top``, ``status --slow`` and ``debug bundle``."""

import gzip
import json
import resource
import time
from pathlib import Path

import pytest
import trio
from rich.console import Console

from replog.cli.cluster.top import fields, render
from replog.client.admin.status_poll import ClusterObservation, poll_cluster
from replog.wire.status import Activity, MethodActivity, SlowSlot
from tests.unit.cli.conftest import Replog
from tests.unit.cli.fake_nodes import FakeNode, fake_cluster

BUSY = Activity(
    at_ms=1, seconds=2.0, commands=3_000, slots=100, p50_ms=4.2, p99_ms=11.0, log_write_ms=3.1, commits=90, busy=0.25
)


def observe(node: FakeNode) -> ClusterObservation:
    async def ask() -> ClusterObservation:
        return await poll_cluster([node.address], timeout_s=5.0)

    return trio.run(ask)


def text_of(sight: ClusterObservation, width: int) -> list[str]:
    console = Console(width=width, record=True, file=open("/dev/null", "w"))  # noqa: SIM115 - as long as the test
    console.print(render(sight, width=width))
    console.file.close()
    return console.export_text().splitlines()


def test_top_shows_rates_and_times() -> None:
    """Counts over a two-second window are shown as rates per second. A follower shows no command latencies."""
    with fake_cluster(3) as nodes:
        nodes[0].status = {"activity": BUSY, "answers_ms": {"n2": 1.5}}
        nodes[1].status = {"activity": Activity(at_ms=1, seconds=2.0, commands=3_000)}
        sight = observe(nodes[0])
    verdict, heading, first, second, _ = text_of(sight, 220)
    assert "HEALTHY" in verdict
    assert heading.split()[:5] == ["NODE", "ROLE", "COMMANDS/s", "p50", "p99"]
    assert first.split()[:7] == ["n1", "leader", "1,500", "4.2", "ms", "11.0", "ms"]
    assert second.split()[:5] == ["n2", "follower", "1,500", "-", "-"]
    assert "1.5 ms" in second
    assert fields(sight)["nodes"]["n1"]["commands"] == 3_000
    assert fields(sight)["members"]["n2"] == {"role": "follower", "state": "ok", "lag_slots": 0, "answers_ms": 1.5}


def test_top_adds_the_calls_of_all_nodes() -> None:
    pay = MethodActivity(method="pay", calls=4, rejections=2, failures=1, total_ms=2, longest_ms=1.5)
    with fake_cluster(3) as nodes:
        for number, node in enumerate(nodes):
            report = MethodActivity(method="[b]report", kind="query", calls=1, total_ms=30, longest_ms=30 + number)
            node.status = {"methods": [report, pay] if number else [report]}
        sight = observe(nodes[0])
    assert [" ".join(line.split()) for line in text_of(sight, 80)[-2:]] == [
        "pay command 8 4 2 0.50 ms 1.50 ms",
        "[b]report query 3 0 0 30.00 ms 32.00 ms",
    ]
    assert fields(sight)["methods"][0]["failures"] == 2


def test_top_fits_a_narrow_terminal() -> None:
    """On a narrow terminal, the least important columns are dropped first."""
    with fake_cluster(3) as nodes:
        nodes[0].status = {"activity": BUSY}
        lines = text_of(observe(nodes[0]), 70)
    (heading,) = [line for line in lines if line.startswith("NODE")]
    assert max(map(len, lines)) <= 70
    assert "p99" in heading
    assert "BUSY" not in heading


def test_the_slowest_commands_come_first(replog: Replog) -> None:
    """``status --slow`` merges the slow slots of all nodes and sorts them by total time."""
    with fake_cluster(2) as nodes:
        nodes[0].status = {
            "slow": [SlowSlot(at_ms=1, slot=7, commands=3, total_ms=20.0, quorum_ms=18.0, decisive="n2", trace="ab")]
        }
        nodes[1].status = {"slow": [SlowSlot(at_ms=2, slot=5, commands=1, total_ms=90.0, apply_ms=88.0)]}
        done = replog("status", "--slow", "--endpoints", nodes[0].address)
        told = replog("status", "--slow", "--json", "--endpoints", nodes[0].address).fields["slow"]
    rows = [line.split()[1:6] for line in done.out.splitlines()[1:]]
    assert done.out.splitlines()[2].split()[-2:] == ["n2", "ab"]
    assert rows == [["5", "1", "0", "90.0", "ms"], ["7", "3", "0", "20.0", "ms"]]
    assert [slot["slot"] for slot in told] == [5, 7]


def test_the_slowest_commands_fit_a_terminal(replog: Replog, monkeypatch: pytest.MonkeyPatch) -> None:
    """At 80 columns, minor columns are dropped so that each row fits on one line. Times are in UTC, as in logs."""
    slow = SlowSlot(at_ms=1, slot=12_345, commands=3_000, bytes=1_000_000, total_ms=20.0, quorum_ms=18.0, decisive="n2")
    monkeypatch.setenv("TZ", "Asia/Tokyo")
    time.tzset()
    try:
        with fake_cluster(1) as (node,):
            node.status = {"slow": [slow]}
            monkeypatch.setenv("COLUMNS", "80")
            heading, row = replog("status", "--slow", "--endpoints", node.address).out.splitlines()
    finally:
        monkeypatch.undo()
        time.tzset()
    assert max(len(heading), len(row)) <= 80
    assert ("BYTES" in heading, "QUORUM" in heading, row.split()[:2]) == (False, True, ["00:00:00", "12,345"])


def test_status_slow_exits_with_3_if_no_node_is_reachable(replog: Replog) -> None:
    """``status --slow`` exits with 3 and prints the reason if no node is reachable."""
    with fake_cluster(1) as (node,):
        address = node.address
    done = replog("status", "--slow", "--endpoints", address)
    assert done.code == 3
    assert "no endpoint is reachable" in done.err


def test_a_bundle_names_unresponsive_nodes_and_overwrites_no_file(replog: Replog, tmp_path: Path) -> None:
    """The command names the nodes that did not respond, and refuses to overwrite an existing file."""
    path = tmp_path / "bundle.json.gz"
    with fake_cluster(3) as nodes:
        nodes[2].mood = "hangs_up"
        done = replog("debug", "bundle", path, "--endpoints", nodes[0].address)
        again = replog("debug", "bundle", path, "--endpoints", nodes[0].address)
    assert done.code == 0
    assert done.out == f"{path}\n"
    assert "without n3" in done.err
    found = json.loads(gzip.decompress(path.read_bytes()))
    assert (found["report"]["verdict"], list(found["nodes"])) == ("degraded", ["n1", "n2"])
    assert path.stat().st_mode & 0o777 == 0o600
    assert again.code == 2


def test_a_failed_bundle_write_leaves_no_partial_file(replog: Replog, tmp_path: Path) -> None:
    """A failed write leaves no partial file that would block a retry. A file size limit simulates a full disk."""
    path = tmp_path / "bundle.json.gz"
    limits = resource.getrlimit(resource.RLIMIT_FSIZE)
    with fake_cluster(1) as (node,):
        resource.setrlimit(resource.RLIMIT_FSIZE, (100, limits[1]))
        try:
            done = replog("debug", "bundle", path, "--endpoints", node.address)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
    assert (done.code, f"error: {path}: File too large" in done.err, path.exists()) == (2, True, False)
