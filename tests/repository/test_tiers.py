"""Each test is in the directory and the make target that suit it."""

from __future__ import annotations

import re

import pytest

from tests.tiers import KEPT, SLOW, is_slow

from .imports import ROOT, files

STARTS_A_PROCESS = re.compile(
    r"sys\.executable|subprocess\.(run|Popen|check_)|os\.fork\(|mark\.processes|\blocal_cluster\(|(run|open)_process\("
)


@pytest.mark.parametrize("entry", SLOW + KEPT)
def test_an_entry_of_the_slow_tests_names_a_test(entry: str) -> None:
    path, _, name = entry.partition("[")[0].partition("::")
    assert (ROOT / path).exists()
    assert not name or f"def {name}" in (ROOT / path).read_text()


def test_an_exception_stays_in_make_test() -> None:
    assert all(entry.startswith(SLOW) and not is_slow(entry) for entry in KEPT)
    assert all(map(is_slow, SLOW))


def test_no_unit_test_starts_a_process() -> None:
    """Such a test belongs under ``tests/system``."""
    tests = (path for path in files("tests/unit") if path.name.startswith("test_"))
    assert not [str(path.relative_to(ROOT)) for path in tests if STARTS_A_PROCESS.search(path.read_text())]
