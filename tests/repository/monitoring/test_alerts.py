"""The alert rules pass their tests, use existing metrics, and fire on a real cluster.

``promtool`` comes with Debian's package prometheus; ``.ci/run`` installs it. Without it, those tests are skipped.
"""

import json
import os
import re
import shutil
import signal
import subprocess
from collections.abc import Awaitable, Callable, Iterator, Sequence
from pathlib import Path

import pytest
import trio
import yaml

from replog import ask_status, local_cluster
from replog.node.monitoring.metrics import METRICS
from tests.system.processes.conftest import network
from tests.system.processes.load import MACHINE, STABLE_LEADER
from tests.system.processes.namespaces import Network, address, namespace_cluster, run_inside

__all__ = ["network"]

FOLDER = Path(__file__).parents[3] / "docs/monitoring"
PROMTOOL = shutil.which("promtool")
NAME = re.compile(r"\b(?:replog|process)_[a-z_]+")
SAMPLE = re.compile(r"^([a-z_]+)(?:\{(.*)\})? (\S+)$", re.MULTILINE)

needs_promtool = pytest.mark.skipif(PROMTOOL is None, reason="there is no promtool here: apt-get install prometheus")


def promtool(*words: object) -> None:
    assert PROMTOOL is not None
    done = subprocess.run([PROMTOOL, *map(str, words)], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


@pytest.mark.parametrize("name", ["alerts.yml", "alerts_test.yml", "dashboard.json"])
def test_monitoring_files_name_only_existing_metrics(name: str) -> None:
    """A metric that is renamed takes its alerts and its panels along."""
    known = {metric.name for metric in METRICS}
    known |= {
        metric.name + end for metric in METRICS if metric.kind == "histogram" for end in ("_bucket", "_sum", "_count")
    }
    assert set(NAME.findall((FOLDER / name).read_text())) <= known


def test_dashboard_panels_have_a_query_a_title_and_a_distinct_position() -> None:
    """Every panel asks something, and none lies on another."""
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    places = [(panel["gridPos"]["x"], panel["gridPos"]["y"]) for panel in panels]
    assert len(set(places)) == len(panels) > 10
    assert all(panel["targets"] and panel["title"] for panel in panels)


def test_stat_panels_use_instant_queries() -> None:
    """With a range query, a stat panel keeps the last value of a cluster that is down."""
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    stats = [panel for panel in panels if panel["type"] == "stat"]
    assert {(target["instant"], target["range"]) for panel in stats for target in panel["targets"]} == {(True, False)}
    assert all(panel["fieldConfig"]["defaults"]["noValue"] for panel in stats)


def test_every_alert_fires_in_a_test() -> None:
    alerts = set(re.findall(r"- alert: (\w+)", (FOLDER / "alerts.yml").read_text()))
    assert alerts == set(re.findall(r'alertname="(\w+)"', (FOLDER / "alerts_test.yml").read_text()))


@needs_promtool
def test_prometheus_accepts_every_dashboard_query(tmp_path: Path) -> None:
    """Each expression of each panel, with what Grafana puts in for its variables."""
    panels = json.loads((FOLDER / "dashboard.json").read_text())["panels"]
    asked = [target["expr"].replace("$__rate_interval", "1m") for panel in panels for target in panel["targets"]]
    rules = [{"record": f"panel:{number}", "expr": one} for number, one in enumerate(asked)]
    path = tmp_path / "panels.json"
    path.write_text(json.dumps({"groups": [{"name": "panels", "rules": rules}]}))
    promtool("check", "rules", path)


@pytest.mark.slow
@needs_promtool
def test_the_alert_rules_pass_their_unit_tests(tmp_path: Path) -> None:
    """Each alert fires when it should, and no other does.

    The rules are evaluated once for each sample, because evaluating a whole day minute by minute takes long.
    """
    tests = yaml.safe_load((FOLDER / "alerts_test.yml").read_text())["tests"]
    for interval in {test["interval"] for test in tests}:
        chosen = [test for test in tests if test["interval"] == interval]
        rules = {"rule_files": [str(FOLDER / "alerts.yml")], "evaluation_interval": interval, "tests": chosen}
        path = tmp_path / f"{interval}.json"
        path.write_text(json.dumps(rules))
        promtool("test", "rules", path)


@pytest.mark.slow
@pytest.mark.long
@needs_promtool
def test_the_alert_rules_pass_their_unit_tests_when_evaluated_every_minute() -> None:
    promtool("test", "rules", FOLDER / "alerts_test.yml")


Samples = dict[str, str]
"""What one node says, by series; empty if it is down."""


async def scraped(page: str) -> Samples:
    """On a connection of the caller's own thread: another one may live in another network."""
    host, port = page.split(":")
    try:
        async with await trio.open_tcp_stream(host, int(port)) as stream:
            await stream.send_all(f"GET /metrics HTTP/1.1\r\nHost: {page}\r\nConnection: close\r\n\r\n".encode())
            text = b"".join([data async for data in stream]).decode()
    except OSError, trio.BrokenResourceError:
        return {}
    return {f"{name}{{{labels}}}": value for name, labels, value in SAMPLE.findall(text) if "_bucket" not in name}


ROOM_BYTES = 16 * 2**20
"""With less than this a disk is full."""


def has_space(samples: Samples) -> bool:
    return samples.get("replog_storage_full{}") == "0" and float(samples["replog_disk_free_bytes{}"]) > ROOM_BYTES


def is_full(samples: Samples) -> bool:
    return samples["replog_storage_full{}"] == "1" and float(samples["replog_disk_free_bytes{}"]) < ROOM_BYTES


def is_healthy(nodes: Sequence[Samples]) -> bool:
    """All are up and have room, one of them leads all, and nobody waits for anything."""
    leaders = [samples.get("replog_is_leader{}") for samples in nodes]
    return sorted(map(str, leaders)) == ["0", "0", "1"] and all(
        has_space(samples)
        and samples["replog_has_quorum{}"] == "1"
        and samples["replog_apply_behind_seconds{}"] == "0.0"
        for samples in nodes
    )


class Monitor:
    """Scrapes all nodes; each look counts as a minute of what the rules are given.

    The nodes need ``STABLE_LEADER``. Otherwise a short stall of one node looks like minutes without a quorum.
    """

    def __init__(self, pages: dict[str, str]) -> None:
        self.pages = pages
        self.looks: list[dict[str, Samples]] = []

    async def look(self) -> list[Samples]:
        found = {name: await scraped(page) for name, page in self.pages.items()}
        self.looks.append(found)
        return list(found.values())

    async def until(self, holds: Callable[[Sequence[Samples]], bool]) -> None:
        """Look until the nodes say so; what they said on the way counts for nothing."""
        with trio.fail_after(60):
            while not holds(await self.look()):
                self.looks.pop()
                await trio.sleep(0.05)

    async def see(self, minutes: int) -> int:
        """Returns the minute of the last look."""
        for _ in range(minutes):
            await self.look()
        return len(self.looks) - 1

    def series(self) -> dict[str, str]:
        """As ``promtool`` takes them; what is missing is stale."""
        told: dict[str, list[str]] = {}
        for number, found in enumerate(self.looks):
            for node, samples in found.items():
                for key, value in {**samples, "up{}": str(int(bool(samples)))}.items():
                    name, _, labels = key.rstrip("}").partition("{")
                    where = ",".join(filter(None, [f'job="shop",instance="{node}"', labels]))
                    values = told.setdefault(f"{name}{{{where}}}", [])
                    values += ["stale"] * (number - len(values))
                    values.append(value)
        return {name: " ".join(values) for name, values in told.items()}

    async def judge(
        self,
        path: Path,
        begin: Callable[[], Awaitable[object]],
        shows: Callable[[Sequence[Samples]], bool],
        end: Callable[[], Awaitable[object]],
        alerts: dict[str, int],
    ) -> None:
        """Nothing fires before the trouble ``begin``s; ``alerts`` do, and no other, when it has lasted for twenty
        minutes; nothing is left of them after its ``end``."""
        self.looks.clear()
        await self.until(is_healthy)
        minutes: dict[int, dict[str, int]] = {await self.see(3): {}}
        await begin()
        await self.until(shows)
        minutes[await self.see(20)] = alerts
        await end()
        await self.until(is_healthy)
        minutes[await self.see(10)] = {}
        self.check(path, minutes)

    def check(self, path: Path, minutes: dict[int, dict[str, int]]) -> None:
        """Which alerts fire at which minute, as the rules see what the nodes said."""
        test = {
            "interval": "1m",
            "input_series": [{"series": name, "values": values} for name, values in self.series().items()],
            "promql_expr_test": [expected(minute, alerts) for minute, alerts in minutes.items()],
        }
        rules = {"rule_files": [str(FOLDER / "alerts.yml")], "evaluation_interval": "1m", "tests": [test]}
        path.write_text(json.dumps(rules))  # JSON is YAML
        promtool("test", "rules", path)


def expected(minute: int, alerts: dict[str, int]) -> dict[str, object]:
    """These alerts fire at that minute, each for so many, and no other."""
    samples = [{"labels": f'{{alertname="{name}"}}', "value": count} for name, count in alerts.items()]
    return {
        "expr": 'count by (alertname) (ALERTS{alertstate="firing"})',
        "eval_time": f"{minute}m",
        "exp_samples": samples,
    }


@pytest.mark.slow
@needs_promtool
@pytest.mark.processes
async def test_alerts_fire_when_the_leader_is_killed(tmp_path: Path) -> None:
    """What three real nodes say before, while and after the leader is dead, through the real rules."""
    settings = {**STABLE_LEADER, "admin": {"address": "127.0.0.1:0"}}
    async with local_cluster(state_machine=MACHINE, settings=settings) as cluster:
        monitor = Monitor({name: (await ask_status(cluster.endpoint(name))).admin_address for name in cluster.nodes})
        leader = await cluster.leader()

        async def kill() -> None:
            cluster.kill(leader, signal.SIGKILL)

        async def start() -> None:
            await cluster.start(leader)
            monitor.pages[leader] = (await ask_status(cluster.endpoint(leader))).admin_address

        await monitor.judge(
            tmp_path / "kill.json",
            kill,
            lambda nodes: "1" in [samples.get("replog_is_leader{}") for samples in nodes],
            start,
            {"ReplogNodeDown": 1, "ReplogOneFailureAway": 1},
        )


@pytest.mark.slow
@needs_promtool
@pytest.mark.processes
@pytest.mark.network_namespace
def test_alerts_fire_during_a_partition(tmp_path: Path, network: Network) -> None:
    """Nodes on machines of their own, which hear nobody for a while."""

    async def program() -> None:
        settings = {**STABLE_LEADER, "admin": {"address": "0.0.0.0:7180"}}
        async with namespace_cluster(tmp_path, network, settings) as cluster:
            await Monitor({name: f"{address(int(name[1:]))}:7180" for name in cluster.nodes}).judge(
                tmp_path / "partition.json",
                lambda: trio.to_thread.run_sync(network.isolate),
                lambda nodes: {samples["replog_has_quorum{}"] for samples in nodes} == {"0"},
                lambda: trio.to_thread.run_sync(network.heal),
                {"ReplogNoLeader": 1, "ReplogNoQuorum": 1, "ReplogOneFailureAway": 1},
            )

    run_inside(network, program)


@pytest.fixture
def small_disk(tmp_path: Path) -> Iterator[Path]:
    """One that is quickly full."""
    disk = tmp_path / "disk"
    disk.mkdir()
    done = subprocess.run(["mount", "-t", "tmpfs", "-o", "size=96m", "tmpfs", disk], capture_output=True, text=True)
    if done.returncode:
        pytest.skip(f"can't mount a disk of its own: {done.stderr.strip()}")
    yield disk
    subprocess.run(["umount", "--lazy", disk], check=True)


@pytest.mark.slow
@needs_promtool
@pytest.mark.processes
async def test_alerts_fire_when_the_disk_is_full(tmp_path: Path, small_disk: Path) -> None:
    """Somebody else fills it, and leaves."""
    filler = small_disk / "filler"
    settings = {**STABLE_LEADER, "admin": {"address": "127.0.0.1:0"}, "log": {"reserve_bytes": 8 * 2**20}}

    async def fill() -> None:
        with filler.open("wb") as file:
            free = os.statvfs(small_disk)
            os.posix_fallocate(file.fileno(), 0, free.f_bavail * free.f_frsize - 4 * 2**20)

    async with local_cluster(state_machine=MACHINE, settings=settings, data_dir=small_disk / "cluster") as cluster:
        monitor = Monitor({name: (await ask_status(cluster.endpoint(name))).admin_address for name in cluster.nodes})
        await monitor.judge(
            tmp_path / "full.json",
            fill,
            lambda nodes: all(map(is_full, nodes)),
            lambda: trio.to_thread.run_sync(filler.unlink),
            {"ReplogStorageFull": 3, "ReplogStorageFilling": 3},
        )
