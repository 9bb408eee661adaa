"""Tests that progress goes to stderr and does not capture stdout."""

import os
import pty
import subprocess
import sys

import pytest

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
    terminal, end = pty.openpty()
    try:
        done = subprocess.run([sys.executable, "-c", PROGRAM], stdout=subprocess.PIPE, stderr=end, check=True)
        assert b"a window" in os.read(terminal, 65_536)
    finally:
        os.close(terminal)
        os.close(end)
    assert done.stdout == b"a figure\n"
