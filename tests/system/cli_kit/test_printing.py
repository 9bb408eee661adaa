"""Printed data is never interpreted as markup or control sequences, and a failed print does not hide a result.

These tests start processes. The others are in ``tests/unit/cli_kit/test_printing.py``.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.slow
@pytest.mark.parametrize("full", ["/dev/full", "closed"])
def test_an_unwritable_stdout_does_not_fail_a_completed_command(full: str, tmp_path: Path) -> None:
    """An unwritable stdout does not fail a command whose work is done, and never causes a traceback.

    A command whose only job is to print exits with 2 on a full disk.
    """
    prints = "from replog.cli.kit import *; import sys; sys.exit(run(lambda _: {}, []))"
    told = "exec('with reporting_result(): print_text(\"told\")')"
    for program, code in ((prints.format(told), 0), (prints.format("print_text('asked')"), 2)):
        command = f'exec {sys.executable} -c "$0" {">/dev/full" if full == "/dev/full" else ">&-"}'
        ended = subprocess.run(["sh", "-c", command, program], capture_output=True, text=True, cwd=tmp_path)
        assert ended.returncode == (code if full == "/dev/full" else 0), ended.stderr
        assert "Traceback" not in ended.stderr
        assert "defect" not in ended.stderr


@pytest.mark.slow
def test_a_refusal_is_still_reported_if_stdout_is_unwritable(tmp_path: Path) -> None:
    """If a refusal cannot be written to stdout, stderr and the exit code still say that the command was refused."""
    program = (
        "import sys; from shop_sm.cli.output import present; from shop_sm.results import Malformed\n"
        "sys.exit(present(Malformed(), '', is_refused=True, as_json=True))"
    )
    command = f'exec {sys.executable} -c "$0" > /dev/full'
    ended = subprocess.run(["sh", "-c", command, program], capture_output=True, text=True)
    assert (ended.returncode, ended.stderr) == (
        4,
        "the command was refused and changed nothing, but the result could not be written to stdout: "
        "No space left on device\n",
    )


def test_closed_standard_descriptors_are_reserved(tmp_path: Path) -> None:
    """Closed standard descriptors are reserved. Otherwise a data file could become stdout and receive messages."""
    program = (
        "import os, sys; from replog.cli.kit import run\n"
        "run(lambda _: os.write(1, b'spoiled') and os.write(2, b'spoiled') and open('data', 'w').write('good'), [])"
    )
    command = f'exec {sys.executable} -c "$0" <&- >&- 2>&-'
    subprocess.run(["sh", "-c", command, program], cwd=tmp_path, check=True, env={**os.environ})
    assert (tmp_path / "data").read_text() == "good"
