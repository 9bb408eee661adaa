"""``replog sim`` with a user's state machine.

These tests start processes. The others are in ``tests/unit/cli/node/test_sim.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import replog
from tests.terminal import run_on_terminal
from tests.unit.cli.node.test_sim import _folder_of_my_module

pytestmark = pytest.mark.slow

__all__ = ["_folder_of_my_module"]


def test_the_simulator_runs_in_a_deleted_working_directory(tmp_path: Path) -> None:
    """The simulator runs even if the shell's working directory has been deleted."""
    gone = tmp_path / "gone"
    gone.mkdir()
    script = f"rmdir {gone} && exec {sys.executable} -m replog sim --state-machine shop_sm:Shop --seeds 0:1 --steps 30"
    environment = {**os.environ, "PYTHONPATH": str(Path(replog.__file__).parent.parent)}
    done = subprocess.run(["sh", "-c", script], cwd=gone, capture_output=True, text=True, check=False, env=environment)
    assert (done.returncode, "defect" in done.stderr) == (0, False), done.stderr


@pytest.mark.processes
def test_a_violation_is_printed_before_the_run_ends() -> None:
    """A violation and its seed are printed immediately, because Ctrl-C would skip the final report."""
    words = ["--state-machine", "module_of_mine:Broken", "--seeds", "7", "--steps", "200", "--jobs", "1"]
    environment = {**os.environ, "PYTHONPATH": str(Path(replog.__file__).parent.parent), "TERM": "xterm"}
    done = run_on_terminal([sys.executable, "-m", "replog", "sim", *words], env=environment)
    assert done.returncode == 1
    assert "seed 7" in done.stderr
    assert "a word of mine" in done.stderr
