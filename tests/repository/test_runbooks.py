"""Follow the main runbooks in docs/operate with real processes, using the commands and files on the pages.

Each host 10.0.0.N becomes a loopback port and a working directory. The shop becomes the example counter.
"""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import textwrap
from collections.abc import Iterator
from datetime import UTC, datetime
from functools import partial
from pathlib import Path

import pytest

from tests.polling import wait_until
from tests.ports import reserved_ports

from .imports import ROOT
from .test_operate_pages import PAGES, blocks

pytestmark = [pytest.mark.processes, pytest.mark.long, pytest.mark.timeout(900)]
wait_for = partial(wait_until, deadline_s=900, interval_s=0.5)


def section(page: str, heading: str) -> str:
    return PAGES[page].split(f"\n## {heading}\n")[1].split("\n## ")[0]


def steps(page: str, heading: str) -> list[str]:
    """Return the ``replog`` commands in the shell blocks of a section."""
    return re.findall(r"^ *(replog [^#\n]+)", "".join(blocks(section(page, heading), "sh")), re.MULTILINE)


class Hosts:
    """Four pretend hosts that share a backup directory."""

    def __init__(self, root: Path) -> None:
        self.root = root
        self.processes: list[subprocess.Popen[str]] = []
        self.endpoints = "10.0.0.1:7101,10.0.0.2:7101,10.0.0.3:7101"
        self._ports = reserved_ports(4)
        for host in range(1, 5):
            (root / str(host)).mkdir()

    def _localize(self, text: str) -> str:
        text = re.sub(r"10\.0\.0\.(\d):7101", lambda match: f"127.0.0.1:{self._ports[int(match[1]) - 1]}", text)
        text = text.replace("/var/lib/replog", "data").replace("/backups", str(self.root / "backups"))
        return text.replace("shop_sm:Shop", "counter:Counter")

    def configure(self, host: int, page: str, heading: str) -> None:
        (sample,) = blocks(section(page, heading), "toml")
        (self.root / str(host) / "replica.toml").write_text(self._localize(textwrap.dedent(sample)))

    def start(self, host: int, command: str, stderr: int | None = None) -> subprocess.Popen[str]:
        environment = {name: value for name, value in os.environ.items() if not name.startswith("REPLOG_")}
        environment |= {"REPLOG_ENDPOINTS": self._localize(self.endpoints), "PYTHONPATH": str(ROOT / "examples")}
        words = [sys.executable, "-m", *shlex.split(self._localize(command))]
        process = subprocess.Popen(
            words, cwd=self.root / str(host), env=environment, stdout=subprocess.PIPE, stderr=stderr, text=True
        )
        self.processes.append(process)
        return process

    def run(self, host: int, command: str) -> str:
        process = self.start(host, command)
        output, _ = process.communicate()
        assert process.returncode == 0, (command, output)
        return output

    def join(self, host: int, join: str, serve: str) -> None:
        """Run ``join``, and start the node when the command asks for that."""
        joining = self.start(host, join, stderr=subprocess.STDOUT)
        assert joining.stdout is not None
        assert any("replog serve" in line for line in joining.stdout)
        self.start(host, serve)
        joining.communicate()
        assert joining.returncode == 0

    def is_healthy(self) -> bool:
        return bool(json.loads(self.start(1, "replog status --json").communicate()[0])["verdict"] == "healthy")

    def kill_all(self) -> None:
        for process in self.processes:
            if process.returncode is None:
                process.kill()
                process.communicate()


@pytest.fixture
def hosts(tmp_path: Path) -> Iterator[Hosts]:
    made = Hosts(tmp_path)
    yield made
    made.kill_all()


def test_deploy_replace_a_node_and_restore_to_a_point_in_time(hosts: Hosts) -> None:
    init, serve_without_file, _, check, serve = steps("deploy", "Start three nodes")
    nodes = {}
    for host in (1, 2, 3):
        hosts.run(host, init.replace("--node n1", f"--node n{host}"))
        hosts.configure(host, "deploy", "Start three nodes")
        hosts.run(host, check)
        nodes[host] = hosts.start(host, serve if host == 2 else serve_without_file)
    wait_for(hosts.is_healthy)
    hosts.run(1, "replog submit 5 --timeout 120")
    for command in steps("backup", "Take backups"):
        hosts.run(1, command)
    archive, prune = steps("backup", "Archive the log")
    hosts.start(1, f"{archive} --every 1")

    nodes[3].kill()
    nodes[3].communicate()
    hosts.configure(4, "membership", "Replace a dead node")
    hosts.join(4, *steps("membership", "Replace a dead node"))
    hosts.endpoints = hosts.endpoints.replace("10.0.0.3", "10.0.0.4")
    wait_for(hosts.is_healthy)

    hosts.run(1, "replog submit 10 --timeout 120")
    target = datetime.now(UTC).isoformat()
    mistake = json.loads(hosts.run(1, "replog submit 1000 --timeout 120 --json"))["slot"]
    wait_for(lambda: json.loads(hosts.run(1, "replog status --json"))["saved"]["archived_through"] >= mistake)
    hosts.run(1, prune)
    hosts.kill_all()
    for host in (1, 2, 3):
        (hosts.root / f"{host}/data").rename(hosts.root / f"{host}/data-before")

    *checks, restore = steps("backup", "Restore to a point in time")
    for command in checks:
        hosts.run(1, command)
    (backup,) = (hosts.root / "backups").glob("*.backup")
    hosts.run(1, re.sub(r"--time \S+", f"--time {target}", restore.replace("FILE", backup.name)))
    _, serve, join = steps("backup", "Restore")
    hosts.endpoints = hosts.endpoints.replace("10.0.0.4", "10.0.0.3")
    hosts.start(1, serve)
    assert hosts.run(1, "replog query '' --timeout 120") == "15\n"
    for host in (2, 3):
        hosts.join(host, join.replace("10.0.0.2", f"10.0.0.{host}"), serve)
    wait_for(hosts.is_healthy)


def test_make_a_staging_cluster_from_a_snapshot_of_a_running_node(hosts: Hosts) -> None:
    init, *_, serve = steps("deploy", "Start three nodes")
    nodes = {}
    for host in (1, 2, 3):
        hosts.run(host, init.replace("--node n1", f"--node n{host}"))
        hosts.configure(host, "deploy", "Start three nodes")
        nodes[host] = hosts.start(host, serve)
    wait_for(hosts.is_healthy)
    hosts.run(1, "replog submit 5 --timeout 120")
    wait_for(lambda: hosts.run(1, "replog query '' --stale --endpoints 10.0.0.2:7101") == "5\n")
    nodes[2].send_signal(signal.SIGSTOP)
    shutil.copytree(hosts.root / "2/data", hosts.root / "4/snapshot")
    nodes[2].send_signal(signal.SIGCONT)

    settings = (hosts.root / "2/replica.toml").read_text().partition("[members]")[0]
    (hosts.root / "4/staging.toml").write_text(settings + hosts._localize('[members]\nn2 = "10.0.0.4:7101"\n'))
    *recovery, serve_staging = steps("copies", "Make a staging cluster")
    for command in recovery:
        hosts.run(4, command.replace("/mnt/snapshot", "snapshot"))
    hosts.start(4, serve_staging)
    hosts.run(4, "replog submit 100 --timeout 120 --endpoints 10.0.0.4:7101")
    assert hosts.run(4, "replog query '' --timeout 120 --endpoints 10.0.0.4:7101") == "105\n"
    assert hosts.run(1, "replog query '' --timeout 120") == "5\n"
    assert hosts.is_healthy()
