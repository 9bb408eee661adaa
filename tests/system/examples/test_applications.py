"""The three example applications, run as their README says: three real processes, one of which is killed or fails."""

import ast
import http.client
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import closing
from datetime import timedelta
from functools import partial
from pathlib import Path
from typing import Any

import pytest

import replog
import replog.blocking
from examples import accounts_v2
from examples.feature_flags import Flags
from examples.scheduler import Scheduler
from replog.testing import Sandbox
from tests.polling import wait_until
from tests.ports import reserved_ports

pytestmark = [pytest.mark.slow, pytest.mark.processes]

EXAMPLES = Path(__file__).parents[3] / "examples"
DEADLINE_S = 120.0
NODES = ("n1", "n2", "n3")
UNREACHABLE = (OSError, replog.Unavailable)
wait_for = partial(wait_until, deadline_s=DEADLINE_S, interval_s=0.1, ignoring=UNREACHABLE)


class Deployment:
    """Three formatted data directories with a configuration file, and the processes that run on them."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        ports = reserved_ports(6)
        self.members = {node: f"127.0.0.1:{port}" for node, port in zip(NODES, ports[:3], strict=True)}
        self.http_ports = dict(zip(NODES, ports[3:], strict=True))
        self.processes: dict[str, subprocess.Popen[bytes]] = {}
        lines = [f'{node} = "{address}"' for node, address in self.members.items()]
        (folder / "cluster.toml").write_text("\n".join(["[members]", *lines]))
        for node in NODES:
            replog.format_directory(folder / node, node=node, members=NODES, cluster="examples")
        self._environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
        self._environment["PYTHONPATH"] = os.pathsep.join([str(EXAMPLES), str(EXAMPLES.parent)])

    def start(self, node: str, *arguments: str) -> None:
        with (self.folder / f"{node}.log").open("ab") as log:
            environment = {**self._environment, "REPLOG_DATA_DIR": node}
            command = [sys.executable, *arguments]
            self.processes[node] = subprocess.Popen(command, cwd=self.folder, env=environment, stdout=log, stderr=log)

    def stop(self, node: str, how: signal.Signals) -> int:
        process = self.processes[node]
        process.send_signal(how)
        return process.wait(DEADLINE_S)

    def log(self, node: str) -> str:
        return (self.folder / f"{node}.log").read_text()

    def replog(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        environment = {**self._environment, "REPLOG_ENDPOINTS": ",".join(self.members.values())}
        command = [sys.executable, "-m", "replog", *arguments]
        return subprocess.run(
            command, cwd=self.folder, env=environment, capture_output=True, text=True, timeout=DEADLINE_S, check=False
        )

    def leader(self) -> str:
        with replog.blocking.connect(list(self.members.values())) as client:
            return wait_for(lambda: client.status().leader)


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    deployment = Deployment(tmp_path)
    yield deployment
    for node in deployment.processes:
        deployment.stop(node, signal.SIGKILL)
        print(node, deployment.log(node), sep="\n")


@pytest.mark.parametrize(("name", "lines_max"), [("feature_flags", 61), ("scheduler", 29), ("accounts_v2", 24)])
def test_an_application_is_no_longer_than_with_pysyncobj(name: str, lines_max: int) -> None:
    """Blank lines, comments and docstrings do not count."""
    source = (EXAMPLES / f"{name}.py").read_text()
    docstrings = {
        number
        for node in ast.walk(ast.parse(source))
        if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)
        for number in range(node.lineno, (node.end_lineno or 0) + 1)
    }
    lines = [line.strip() for number, line in enumerate(source.splitlines(), 1) if number not in docstrings]
    assert sum(1 for line in lines if line and not line.startswith("#")) <= lines_max


# --- feature flags ---


def request(port: int, method: str, path: str) -> tuple[int, Any]:
    with closing(http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)) as connection:
        connection.request(method, path)
        response = connection.getresponse()
        return response.status, json.loads(response.read())


class Events:
    """A client of the watch endpoint that keeps a copy of the flags."""

    def __init__(self, port: int, last_id: str = "") -> None:
        self._connection = http.client.HTTPConnection("127.0.0.1", port, timeout=DEADLINE_S)
        self._connection.request("GET", "/watch", headers={"Last-Event-ID": last_id} if last_id else {})
        self._response = self._connection.getresponse()
        self.last_id = last_id
        self.flags: dict[str, Any] = {}

    def read_until(self, flags: dict[str, Any]) -> None:
        while self.flags != flags or not self.last_id:
            line = self._response.readline().decode()
            assert line, "the stream has ended"
            field, _, value = line.strip().partition(": ")
            if field == "id":
                self.last_id = value
            elif field == "data":
                batch = json.loads(value)
                merged = batch["changes"] if batch["reset"] else self.flags | batch["changes"]
                self.flags = {name: flag for name, flag in merged.items() if flag is not None}

    def close(self) -> None:
        self._response.close()
        self._connection.close()


def start_flags(deployment: Deployment) -> dict[str, int]:
    ports = deployment.http_ports
    for node, port in ports.items():
        deployment.start(node, "-m", "uvicorn", "feature_flags:app", f"--port={port}", "--timeout-graceful-shutdown=1")
    for port in ports.values():
        wait_for(lambda port=port: request(port, "GET", "/flags/dark")[0] == 404)  # type: ignore[misc]
    return ports


def test_feature_flags_survive_a_killed_leader(deployment: Deployment) -> None:
    ports = start_flags(deployment)
    on, off = {"value": "on", "revision": 1}, {"value": "off", "revision": 2}
    assert request(ports["n1"], "PUT", "/flags/dark?value=on&expect=0") == (200, on)
    assert request(ports["n2"], "PUT", "/flags/dark?value=off&expect=0") == (409, {"detail": "dark has revision 1"})
    assert [request(port, "GET", "/flags/dark") for port in ports.values()] == [(200, on)] * 3

    leader = deployment.leader()
    first, second = (node for node in NODES if node != leader)
    with closing(Events(ports[first])) as events:
        events.read_until({"dark": on})
        deployment.stop(leader, signal.SIGKILL)
        assert request(ports[second], "PUT", "/flags/dark?value=off&expect=1") == (200, off)
        assert request(ports[first], "GET", "/flags/dark") == (200, off)
        events.read_until({"dark": off})
        with closing(Events(ports[second], events.last_id)) as resumed:
            resumed.flags = events.flags
            assert request(ports[first], "DELETE", "/flags/dark") == (200, None)
            resumed.read_until({})
        deployment.stop(first, signal.SIGTERM)
    assert "Application shutdown complete" in deployment.log(first)


def test_a_flag_that_is_deleted_and_set_again_repeats_no_revision() -> None:
    flags = Sandbox(Flags())
    seen = flags.call(Flags.set, "dark", "on")
    flags.call(Flags.delete, "dark")
    flags.call(Flags.set, "dark", "off", expect=0)
    with pytest.raises(replog.Rejected):
        flags.call(Flags.set, "dark", "on", expect=seen.revision)


def test_a_failed_replica_ends_uvicorn_although_a_response_is_streaming(deployment: Deployment) -> None:
    ports = start_flags(deployment)
    with closing(Events(ports["n3"])) as events, replog.blocking.connect(list(deployment.members.values())) as client:
        events.read_until({})
        client.change_members(["n1", "n2"], timeout=DEADLINE_S)
        assert deployment.processes["n3"].wait(DEADLINE_S) == replog.MemberRemoved.exit_code
    assert "the embedded replica failed: MemberRemoved" in deployment.log("n3")


def test_a_last_event_id_that_is_not_a_cursor_starts_with_a_snapshot(deployment: Deployment) -> None:
    port = start_flags(deployment)["n1"]
    status, flag = request(port, "PUT", "/flags/dark?value=on")
    assert status == 200
    with closing(Events(port, "17")) as events:
        events.flags = {"stale": flag}
        events.read_until({"dark": flag})


# --- scheduler ---


def test_the_scheduler_runs_each_job_once_across_a_killed_leader(deployment: Deployment) -> None:
    def reports() -> dict[int, int]:
        """Return the fence that each report was written with, by job id."""
        texts = {int(path.stem.removeprefix("report-")): path.read_text() for path in deployment.folder.glob("*.txt")}
        return {number: int(text.split()[1]) for number, text in sorted(texts.items()) if text}

    for node in NODES:
        deployment.start(node, str(EXAMPLES / "scheduler.py"))
    wait_for(lambda: len(reports()) >= 2)
    leader = deployment.leader()
    deployment.stop(leader, signal.SIGKILL)
    before = reports()
    wait_for(lambda: reports().keys() >= set(range(min(before), max(before) + 4)))
    assert max(reports().values()) > max(before.values())
    assert [node for node, process in deployment.processes.items() if process.poll() is not None] == [leader]


def test_a_scheduled_job_stops_when_its_entry_expires() -> None:
    scheduler = Sandbox(Scheduler())
    scheduler.call(Scheduler.schedule, "report", timedelta(minutes=1), ttl=timedelta(minutes=3.5))
    scheduler.advance(timedelta(hours=1))
    assert sum(scheduler.call(Scheduler.due.counts).values()) == 3


@pytest.mark.parametrize(("minutes", "runs"), [(10, 6), (20, 2)])
def test_scheduling_a_job_again_keeps_one_timer(minutes: int, runs: int) -> None:
    scheduler = Sandbox(Scheduler())
    scheduler.call(Scheduler.schedule, "report", timedelta(minutes=10), ttl=timedelta(minutes=15))
    scheduler.advance(timedelta(minutes=9))
    scheduler.call(Scheduler.schedule, "report", timedelta(minutes=minutes), ttl=timedelta(minutes=55))
    scheduler.advance(timedelta(hours=2))
    assert sum(scheduler.call(Scheduler.due.counts).values()) == runs


# --- accounts ---


def test_version_2_of_the_accounts_is_deployed_node_by_node(deployment: Deployment) -> None:
    accounts = accounts_v2.Accounts

    def serve(node: str, module: str) -> None:
        deployment.start(node, "-m", "replog", "serve", "--config=cluster.toml", f"--state-machine={module}:Accounts")

    for node in NODES:
        serve(node, "accounts_v1")
    options = replog.ClientOptions(timeout_s=DEADLINE_S)
    with replog.blocking.connect(list(deployment.members.values()), options=options) as client:
        assert client.call(accounts.add, "ann", 5) == 5
        leader = deployment.leader()
        for count, node in enumerate(sorted(NODES, key=lambda node: node != leader), 1):
            deployment.stop(node, signal.SIGKILL if node == leader else signal.SIGTERM)
            serve(node, "accounts_v2")
            wait_for(lambda: deployment.replog("status").returncode == 0)
            assert client.call(accounts.add, "bob", -1) == -count  # Version 1 allows an overdraft.
        with pytest.raises(replog.ReplogError, match="version 2"):
            client.call(accounts.freeze, "ann")

        wait_for(lambda: deployment.replog("upgrade", "activate", "2").returncode == 0)
        assert client.call(accounts.add, "ann", 1) == 6
        with pytest.raises(replog.Rejected, match="too low"):
            client.call(accounts.add, "bob", -1)
        assert deployment.replog("call", "freeze", "name=ann").returncode == 0
        with pytest.raises(replog.Rejected, match="frozen"):
            client.call(accounts.add, "ann", 1)
