"""``--shard-files`` runs every test once, and a shard that is lost fails the run."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from .imports import ROOT

pytestmark = pytest.mark.slow

FILE_COUNT = 12
CONFTEST = """
from tests import pickled_reports, shards

def pytest_configure(config):
    config.pluginmanager.register(pickled_reports)
    shards.configure(config, ("test_1",))
"""
RECORDING_TEST = """
import os

def test_it():
    with open("runs", "a") as runs:
        runs.write(f"{__name__} {os.environ['PYTEST_XDIST_WORKER']}\\n")
"""


def run_sharded(folder: Path) -> subprocess.CompletedProcess[str]:
    (folder / "pytest.ini").touch()
    (folder / "conftest.py").write_text(CONFTEST)
    for number in range(FILE_COUNT):
        (folder / f"test_{number}.py").write_text(RECORDING_TEST)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-p", "xdist", "-n", "3"]
    environment = {**os.environ, "PYTHONPATH": str(ROOT), "PYTEST_ADDOPTS": ""}
    return subprocess.run(command, cwd=folder, env=environment, capture_output=True, text=True, check=False)


def test_each_file_runs_once_and_every_worker_has_some(tmp_path: Path) -> None:
    done = run_sharded(tmp_path)
    assert done.returncode == pytest.ExitCode.OK, done.stdout
    modules, workers = zip(*map(str.split, (tmp_path / "runs").read_text().splitlines()), strict=True)
    assert sorted(modules) == sorted(f"test_{number}" for number in range(FILE_COUNT))
    assert set(workers) == {"gw0", "gw1", "gw2"}
    assert len({worker for module, worker in zip(modules, workers, strict=True) if module.startswith("test_1")}) == 1


@pytest.mark.parametrize(
    "source",
    [
        "def test_it(): assert False",
        "import missing",
        "import os; os._exit(0)",
        "import os\ndef test_it(): os._exit(0)",
    ],
    ids=["failure", "collection error", "crash in the collection", "crash in a test"],
)
def test_a_fault_in_one_shard_fails_the_run(source: str, tmp_path: Path) -> None:
    (tmp_path / "test_faulty.py").write_text(source)
    done = run_sharded(tmp_path)
    assert done.returncode == pytest.ExitCode.TESTS_FAILED, done.stdout
    assert "_exit" in source or "test_faulty.py:1" in done.stdout
