"""Tests that an interrupt or error loses only the current measurement and keeps the completed ones.

These tests start processes. The others are in ``tests/unit/bench/test_ending_early.py``.
"""

import json
import subprocess
import sys
from pathlib import Path

import pytest

from bench.partial_results import INTERRUPTED
from tests.unit.bench.test_ending_early import measure

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def test_an_interrupted_run_shows_and_writes_completed_measurements(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """The exit code is that of an interrupt, and the result file records why it is incomplete."""
    assert measure(3, tmp_path) == 130
    said = capsys.readouterr()
    rows = [json.loads(line) for line in said.out.splitlines()]
    assert [(row["label"], row["rounds"]) for row in rows] == [("first", 2), ("second", 1)]
    assert INTERRUPTED in said.err
    (path,) = tmp_path.glob("*-reads.json")
    assert json.loads(path.read_text())["failures"] == [INTERRUPTED]


@pytest.mark.processes
@pytest.mark.parametrize("command", ["codec --commands 1 --seconds 0.05", "fairness --rounds 1 --seconds 0.3"])
def test_sigterm_keeps_the_result_and_removes_the_cluster_data(tmp_path: Path, command: str) -> None:
    """SIGTERM from ``kill`` or ``timeout`` removes the clusters' data, which can be gigabytes."""
    data, results = tmp_path / "data", tmp_path / "results"
    data.mkdir()
    words = [*command.split(), "--data", str(data), "--results", str(results)]
    with subprocess.Popen([sys.executable, "-m", "bench", *words], cwd=ROOT, stderr=subprocess.PIPE) as run:
        assert run.stderr is not None
        assert any(b" 2/" in line for line in run.stderr)
        run.terminate()
    assert run.returncode == 130
    assert not list(data.iterdir())
    assert len(list(results.iterdir())) == 1
