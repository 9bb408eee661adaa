"""mypy and pyright accept programs on typed services, and reject the planted mistakes."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from .imports import ROOT

PLANTED = ROOT / "tests/repository/typing/services.py"
PROGRAMS = [
    PLANTED,
    ROOT / "tests/unit/service/flags.py",
    *(path for path in sorted(ROOT.glob("examples/*.py")) if "replog.Service" in path.read_text()),
]
CHECKERS = {"mypy": ["--strict", "--no-pretty"], "pyright": ["--pythonpath", sys.executable]}


@pytest.mark.slow
@pytest.mark.parametrize("checker", CHECKERS)
def test_exactly_the_planted_mistakes_are_reported(checker: str) -> None:
    done = subprocess.run(
        [sys.executable, "-m", checker, *CHECKERS[checker], *map(str, PROGRAMS)],
        cwd=ROOT,
        env={**os.environ, "PYRIGHT_PYTHON_IGNORE_WARNINGS": "1"},  # no check for a newer release over the network
        capture_output=True,
        text=True,
        check=False,
    )
    found = re.findall(r"^\s*(\S+\.py):(\d+)(?::\d+ -|:) error", done.stdout, re.MULTILINE)
    lines = enumerate(PLANTED.read_text().splitlines(), 1)
    planted = {(PLANTED.name, number) for number, line in lines if line.endswith("  # mistake")}
    assert planted
    assert {(Path(path).name, int(number)) for path, number in found} == planted, done.stdout + done.stderr
