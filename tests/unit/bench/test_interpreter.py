"""Tests of interpreter build detection, the ``--python`` option and the help output."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from bench.app import COMMANDS, build_app
from bench.python_build import build_of, chosen

ROOT = Path(__file__).parents[3]
PLAIN = {"CONFIG_ARGS": "'--enable-shared'", "PGO_PROF_USE_FLAG": "-fprofile-use -fprofile-correction"}


def test_the_option_of_a_profile_guided_build_is_recognized() -> None:
    """A build counts as profile-guided if it was configured with ``--enable-optimizations``."""
    guided = {**PLAIN, "CONFIG_ARGS": "'--enable-optimizations' '--with-lto'"}
    found = build_of("CPython 3.11.7", guided, distribution="")
    assert found.is_profile_guided
    assert found.has_lto
    assert found.words == "CPython 3.11.7 with PGO"
    assert build_of("CPython 3.11.7", PLAIN, distribution="").words == "CPython 3.11.7 without PGO"


def test_debians_pgo_build_is_recognized_by_its_empty_profile_flags() -> None:
    """Debian's PGO build is recognised by its empty profile flags, since it has no configure option."""
    stripped = {**PLAIN, "PGO_PROF_USE_FLAG": ""}
    assert build_of("CPython 3.11.2", stripped, distribution="debian").is_profile_guided
    assert not build_of("CPython 3.11.2", PLAIN, distribution="debian").is_profile_guided
    assert not build_of("CPython 3.11.2", stripped, distribution="").is_profile_guided


@pytest.mark.parametrize(
    ("words", "path"),
    [
        (["codec", "--python", "/usr/bin/python3"], "/usr/bin/python3"),
        (["codec", "--python=/usr/bin/python3", "--json"], "/usr/bin/python3"),
        (["codec", "--json"], ""),
        (["codec", "--python"], ""),
        ([], ""),
    ],
)
def test_the_python_option_is_read_before_argument_parsing(words: list[str], path: str) -> None:
    """``--python`` is read before parsing, because the parser must run in the chosen interpreter too."""
    assert chosen(words) == path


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


def test_every_command_summary_fits_on_one_help_line(capsys: pytest.CaptureFixture[str]) -> None:
    """Each command's summary fits on one line of an 80-column help page."""
    build_app()(["--help"])
    said = capsys.readouterr().out
    for _group, name, _target, summary in COMMANDS:
        assert any(name in line and summary in line for line in said.splitlines()), name


def test_shared_options_have_help_texts(capsys: pytest.CaptureFixture[str]) -> None:
    """The shared options have help texts too."""
    build_app(["reads"])(["reads", "--help"])
    said = " ".join(capsys.readouterr().out.split())
    for option, words in {
        "--rounds": "Number of times each",
        "--data": "Directory for the clusters",
        "--python": "Python interpreter",
    }.items():
        assert option in said
        assert words in said
