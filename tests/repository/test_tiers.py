"""Each test is in the directory that suits it."""

from __future__ import annotations

import re

from .imports import ROOT, files

STARTS_A_PROCESS = re.compile(
    r"sys\.executable|subprocess\.(run|Popen|check_)|os\.fork\(|mark\.processes|\blocal_cluster\(|(run|open)_process\("
)


def test_no_unit_test_starts_a_process() -> None:
    """Such a test belongs under ``tests/system``."""
    tests = (path for path in files("tests/unit") if path.name.startswith("test_"))
    assert not [str(path.relative_to(ROOT)) for path in tests if STARTS_A_PROCESS.search(path.read_text())]
