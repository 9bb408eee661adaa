"""The pytest plugin, in a pytest run of its own."""

import os
import subprocess
import sys
import sysconfig
import tomllib
from functools import partial
from pathlib import Path

import pytest

from tests.repository.imports import ROOT

pytestmark = pytest.mark.slow

PROJECT = """
import sys

def test_the_plugin_has_imported_nothing():
    loaded = {name for name in sys.modules if name.startswith("replog.")}
    assert loaded == {"replog.pytest_plugin"}

def test_the_cluster(replog_cluster):
    from bank import Bank
    cluster = replog_cluster(Bank)
    client = cluster.client.with_options(timeout=120)
    client.call(Bank.add, 5)
    cluster.kill(leader := cluster.leader())
    cluster.start(leader)
    assert (len(cluster.endpoints), client.call(Bank.add, 1)) == (3, 6)

def test_the_simulator(replog_sim):
    from bank import Bank
    replog_sim(Bank, seeds=range(1, 2))
"""
BANK = """
import replog

class Bank(replog.Service):
    total = replog.Table[None, int]()

    @replog.command
    def add(self, amount: int) -> int:
        self.total[None] = self.total.get(None, 0) + amount
        return self.total[None]

    @replog.invariant
    def is_small(self):
        return self.total.get(None, 0) < 20
"""


@pytest.mark.processes
def test_the_fixtures_work_and_are_loaded_lazily(tmp_path: Path) -> None:
    (tmp_path / "test_project.py").write_text(PROJECT)
    (tmp_path / "bank.py").write_text(BANK)
    plugin = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["entry-points"]["pytest11"]["replog"]
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "-p", plugin, f"--basetemp={tmp_path / 'inner'}"],
        cwd=tmp_path,
        env={**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert "1 failed, 2 passed" in done.stdout, done.stdout + done.stderr
    assert "FAILED test_project.py::test_the_simulator" in done.stdout
    assert "sandbox.call(Bank.add, amount=" in done.stdout


@pytest.mark.processes
def test_the_printed_replay_command_repeats_the_failure_from_the_project_root(tmp_path: Path) -> None:
    (tmp_path / "tests").mkdir()
    test = "def test_it(replog_sim):\n    replog_sim(Bank, seeds=range(1, 2), steps=300)\n"
    (tmp_path / "tests" / "test_bank.py").write_text(BANK + test)
    path = os.pathsep.join([sysconfig.get_path("scripts"), os.environ["PATH"]])
    environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1", "PATH": path}
    run = partial(subprocess.run, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False)
    printed = run([sys.executable, "-m", "pytest", "-q", "-p", "replog.pytest_plugin", "tests"]).stdout
    command = printed.partition("\nreplay: ")[2].partition("\n")[0]
    assert "--state-machine test_bank:Bank --steps 300" in command, printed
    replayed = run(["sh", "-c", command])
    assert "sandbox.call(Bank.add, amount=" in replayed.stdout, replayed.stderr
