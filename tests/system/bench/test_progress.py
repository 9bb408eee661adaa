"""Tests that progress goes to stderr and does not capture stdout."""

import sys

import pytest

from tests.terminal import run_on_terminal

PROGRAM = """
from bench.progress import progress
with progress("title", 1) as step:
    step("a window")
    print("a figure")
"""


@pytest.mark.slow
@pytest.mark.processes
def test_figures_go_to_stdout_while_a_terminal_shows_the_progress() -> None:
    """``--json > file`` works when stderr is a terminal."""
    done = run_on_terminal([sys.executable, "-c", PROGRAM])
    assert (done.returncode, done.stdout) == (0, "a figure\n"), done.stderr
    assert "a window" in done.stderr
