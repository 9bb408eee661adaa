"""Each test is in the directory that suits it, and each check is in a tier."""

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


def test_every_check_runs_in_ci_or_in_make_exhaustive() -> None:
    """A check that nothing runs stops working unnoticed."""
    makefile = (ROOT / "Makefile").read_text().replace("\\\n", "")
    rules = re.findall(r"^([a-z][\w-]*):([^#\n]*).*\n((?:\t.*\n)*)", makefile, re.MULTILINE)
    runs = {name: " ".join([needs, *re.findall(r"\$\(MAKE\)(.*)", recipe)]).split() for name, needs, recipe in rules}
    in_ci = re.findall(r"^[^#\n]*\bmake (.*)", (ROOT / ".ci/run").read_text(), re.MULTILINE)
    reached = ["exhaustive", *" ".join(in_ci).split()]
    for name in reached:
        reached.extend(runs.get(name, ()))
    no_checks = {"help", "demo", "bench", "map", "clean"}
    parts_of_others = {"quick", "unit", "types-linux"}
    assert {name for name, _, recipe in rules if recipe} - set(reached) == no_checks | parts_of_others
