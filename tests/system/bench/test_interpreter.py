"""Tests of interpreter build detection, the ``--python`` option and the help output.

These tests start processes. The others are in ``tests/unit/bench/test_interpreter.py``.
"""

import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]


def run_with(python: str, *words: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "bench", "codec", "--python", python, *words]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=120, check=False)


@pytest.mark.processes
@pytest.mark.parametrize("python", ["/nowhere/python", "/bin/true", "/bin/false"])
def test_an_unusable_interpreter_is_rejected_without_a_traceback(python: str) -> None:
    """An unusable interpreter is rejected before any measurement, without a traceback."""
    done = run_with(python)
    assert done.returncode == 4
    assert python in done.stderr
    assert "Traceback" not in done.stderr


@pytest.mark.long
@pytest.mark.processes
def test_the_benchmark_re_executes_in_the_given_interpreter(tmp_path: Path) -> None:
    """The benchmark re-executes under a symlink to this interpreter, whose path appears in the result file."""
    link = tmp_path / "python-by-another-name"
    link.symlink_to(Path(sys.executable).resolve())
    done = run_with(
        str(link), "--commands", "1", "--rounds", "1", "--seconds", "0.001", "--results", str(tmp_path), "--json"
    )
    assert done.returncode == 0, done.stderr
    (path,) = tmp_path.glob("*-codec.json")
    assert '"interpreter"' in path.read_text()
    assert str(link) in path.read_text()


@pytest.mark.parametrize(("command", "package"), [("reads", "psutil"), ("plot", "matplotlib")])
def test_a_package_that_is_missing_is_named(command: str, package: str) -> None:
    """The error names the missing package and how to install it, since replog does not depend on it."""
    program = (
        f"import sys; sys.modules[{package!r}] = None; import bench.app; sys.exit(bench.app.command([{command!r}]))"
    )
    done = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert done.returncode == 4
    assert package in done.stderr
    assert "make env" in done.stderr
    assert "Traceback" not in done.stderr
