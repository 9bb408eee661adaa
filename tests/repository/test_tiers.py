"""Each test is in the directory that suits it, and each check is in a tier."""

import re
import subprocess
import sys

import pytest

from tests.simulator.scheduler import Scheduler
from tests.simulator.swarm import MEMBERSHIP_CHANGE_RATE
from tests.verification.mutants.__main__ import read_witnesses
from tests.verification.mutants.catalogue import CATALOGUE

from .imports import ROOT, files

STARTS_A_PROCESS = re.compile(
    r"sys\.executable|subprocess\.(run|Popen|check_)|os\.fork\(|mark\.processes|\blocal_cluster\(|(run|open)_process\("
)


def test_no_unit_test_starts_a_process() -> None:
    """Such a test belongs under ``tests/system``."""
    tests = (path for path in files("tests/unit") if path.name.startswith("test_"))
    assert not [str(path.relative_to(ROOT)) for path in tests if STARTS_A_PROCESS.search(path.read_text())]


@pytest.mark.slow
def test_ci_runs_every_seed_that_catches_a_mutant() -> None:
    """A seed catches its mutant only with the membership that ``make mutants`` gives it."""
    pattern = r"\$\(SIMULATE\) --seeds (\d+):(\d+)(?: --membership (\w+))?$"
    runs = set()
    for first, end, membership in re.findall(pattern, (ROOT / "Makefile").read_text(), re.MULTILINE):
        for seed in range(int(first), int(end)):
            is_drawn = Scheduler(seed).stream("membership changes").random() < MEMBERSHIP_CHANGE_RATE
            runs.add((seed, membership == "changing" if membership else is_drawn))
    witnesses = read_witnesses()
    needed = {(witnesses.get(one.name), area == "members") for area, mutants in CATALOGUE.items() for one in mutants}
    assert {(seed, is_changing) for seed, is_changing in needed if isinstance(seed, int)} <= runs


@pytest.mark.slow
def test_ci_runs_every_test_that_catches_a_mutant() -> None:
    """CI skips the tests marked ``long``, so the test that ``witnesses.json`` names for a mutant must not be one."""
    witnesses = {one for one in read_witnesses().values() if isinstance(one, str)}
    paths = sorted({one.partition("::")[0] for one in witnesses})
    collect = [sys.executable, "-m", "pytest", "--collect-only", "--verbosity=-1", "--assert=plain", "-m", "long"]
    listed = subprocess.run([*collect, *paths], cwd=ROOT, capture_output=True, text=True, check=True).stdout
    long_tests = {line for line in listed.splitlines() if "::" in line}
    assert long_tests, listed
    assert not witnesses & long_tests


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
