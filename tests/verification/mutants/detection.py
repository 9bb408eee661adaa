"""Find out whether a scenario, a test or the simulator catches one mutant.

A witness is a seed, scenario or test that fails with the mutant and passes without it. Every run checks both. The
previous witness only decides which check runs first.
"""

import os
import re
import resource
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Collection
from functools import cache
from pathlib import Path

import msgspec

from .mutation import ROOT, Mutant, apply_mutant

SEEDS_MAX = 2_000
SEEDS_FIRST = 25
"""Most mutants fail within this many seeds, which take less time than the scenarios."""
SEEDS_AFTER_SCENARIO_MAX = 200
"""The number of seeds to try if a scenario has already caught the mutant, or if the mutant is equivalent."""
SCENARIOS = "tests/verification/scenarios/test_scenarios.py"
ROLES = "tests/unit/paxos"
_TESTS_S_MAX = 600.0
"""Tests that exceed this time have caught the mutant. The longest file normally takes a minute."""
_SEED_S_MAX = 300
"""A seed that exceeds this time has caught an endless loop. A seed normally takes a few seconds at most.

The search as a whole has no limit. A search that finds nothing takes longest, and must not count as an endless loop.
"""
_MEMORY_BYTES_MAX = 4 * 2**30
_PYTEST_OPTIONS = ("-q", "-x", "-p", "no:cacheprovider", "-p", "no:replog", "--assert=plain", "--tb=line")
_OUT_OF_DATE = re.compile(
    r"NameError|ImportError|ModuleNotFoundError|AttributeError: (?!'NoneType')"
    r"|TypeError: .*(keyword argument|positional argument|not callable)"
)
"""Errors from a mutant that uses a name which no longer exists. They do not count as catching it."""
_SIMULATE = """
import signal, sys
for seed in range(int(sys.argv[1]), int(sys.argv[2])):
    print(seed, flush=True)
    signal.alarm(int(sys.argv[4]))
    from tests.simulator import run_seed  # after the alarm, because a mutant may hang in the import
    result = run_seed(seed, changes=sys.argv[3] == "members")
    if result.violation is not None:
        print("", *result.violation, sep="\\t", flush=True)
        break
"""
"""Prints each seed as it starts. A violation follows as its checker and its message, each after a tab."""
_RUN_LISTED = """
import sys, pytest
listed = set(sys.stdin.read().splitlines())
class Selection:
    def pytest_collection_modifyitems(self, items):
        items[:] = [item for item in items if item.nodeid in listed]
pytest.main(sys.argv[1:], plugins=[Selection()])
"""
"""Runs the tests that its input lists. pytest itself would run none if one of them no longer existed."""


Witness = int | str
"""A seed, or the pytest id of a scenario or a test."""


class Verdict(msgspec.Struct, frozen=True):
    """The result for one mutant."""

    mutant: str
    area: str
    pitfall: int
    checker: str
    """The simulator's checker that failed, or empty."""
    first_seed: int | None
    scenario: str
    """The pytest id of the first scenario that failed, or empty."""
    test: str
    """The pytest id of the first test that failed, or empty."""
    witness: Witness | None
    """The check that counts: a scenario or a seed, or a test if the mutant names its own tests."""
    is_caught: bool
    """Whether there is a witness that passes without the mutant."""
    equivalent: str
    """Why no check can catch the mutant, or empty."""
    seconds: float

    @property
    def is_right(self) -> bool:
        """Whether the mutant was caught, or is equivalent and was not caught."""
        return self.is_caught != bool(self.equivalent)


def judge(
    mutant: Mutant,
    area: str,
    original: Path,
    *,
    first: Witness | None = None,
    all_checks: bool = False,
    passing: Collection[str] = (),
) -> Verdict:
    """Run the checks that should catch one mutant, in a temporary copy of the source.

    Args:
        original: The unchanged source, from ``copy_program``.
        first: The check to run first, if it is one of those that count for this mutant.
        all_checks: Continue after the first failure, and also run the unit tests of the Paxos roles.
        passing: Tests that are known to pass in ``original``, from ``passing_tests``.
    """
    began_s = time.monotonic()
    seed, checker, scenario, test = None, "", "", ""
    files = with_system_tests(mutant.tests) or (SCENARIOS,)
    known = (first,) if isinstance(first, str) and first.partition("::")[0] in files else ()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        apply_mutant(mutant, original, folder)
        if mutant.tests:
            test = next(filter(None, (_failed_test(folder, tests) for tests in known + files)), "")
        else:
            if known:
                scenario = _failed_test(folder, *known)
            elif isinstance(first, int):
                seed, checker = _first_violation(folder, range(first, first + 1), area)
            if not checker and (all_checks or not scenario):
                seed, checker = _first_violation(folder, range(SEEDS_FIRST), area)
            if not scenario and (all_checks or not checker):
                scenario = _failed_test(folder, SCENARIOS)
            if all_checks:
                test = _failed_test(folder, ROLES)
            if not checker and (all_checks or not scenario):
                seeds_max = SEEDS_AFTER_SCENARIO_MAX if scenario or mutant.equivalent else SEEDS_MAX
                seed, checker = _first_violation(folder, range(SEEDS_FIRST, seeds_max), area)
    witness = (test if mutant.tests else scenario) or seed
    is_caught = witness is not None and (witness in passing or _passes(witness, original, area))
    seconds = round(time.monotonic() - began_s, 1)
    return Verdict(
        mutant.name, area, mutant.pitfall, checker, seed, scenario, test, witness, is_caught, mutant.equivalent, seconds
    )


def with_system_tests(files: tuple[str, ...]) -> tuple[str, ...]:
    """Add to each file of unit tests the file of the same name that has its tests with processes, if there is one."""
    twins = (file.replace("tests/unit/", "tests/system/") for file in files)
    return tuple(dict.fromkeys([*files, *(twin for twin in twins if (ROOT / twin).is_file())]))


def passing_tests(folder: Path, tests: Collection[str]) -> frozenset[str]:
    """Return those of ``tests`` that pass in ``folder``. They share one pytest, whose start costs more than most."""
    files = sorted({test.partition("::")[0] for test in tests})
    files = [file for file in files if (folder / file).is_file()]
    if not files:
        return frozenset()
    done = subprocess.run(
        [sys.executable, "-c", _RUN_LISTED, *_PYTEST_OPTIONS, "--maxfail=0", "-rpfE", *files],
        cwd=folder,
        env=_environment(folder),
        input="\n".join(tests),
        capture_output=True,
        text=True,
        check=False,
    )
    lines = set(done.stdout.splitlines())
    return frozenset(test for test in tests if f"PASSED {test}" in lines)


@cache
def _passes(witness: Witness, folder: Path, area: str) -> bool:
    if isinstance(witness, int):
        return _first_violation(folder, range(witness, witness + 1), area)[0] is None
    return not _failed_test(folder, witness)


def _failed_test(folder: Path, tests: str) -> str:
    """Return the first of ``tests`` that fails in ``folder``, "" if all pass, or ``tests`` itself on a timeout.

    Raises:
        RuntimeError: pytest could not run. A single test that no longer exists is not an error.
    """
    try:
        done = subprocess.run(
            [sys.executable, "-m", "pytest", *_PYTEST_OPTIONS, tests],
            cwd=folder,
            env=_environment(folder),
            capture_output=True,
            text=True,
            check=False,
            timeout=_TESTS_S_MAX,
            preexec_fn=_limit_memory,
        )
    except subprocess.TimeoutExpired:
        return tests
    if done.returncode == 0 or "ERROR: not found:" in done.stderr or _OUT_OF_DATE.search(done.stdout):
        return ""
    failed = [line for line in done.stdout.splitlines() if line.startswith(("FAILED ", "ERROR ")) and "::" in line]
    if not failed:
        raise RuntimeError(f"{tests} did not run: {done.stdout}{done.stderr}")
    return failed[0].partition(" ")[2].partition(" - ")[0]


def _environment(folder: Path) -> dict[str, str]:
    return {**os.environ, "PYTHONPATH": str(folder), "PYTHONDONTWRITEBYTECODE": "1"}


def _limit_memory() -> None:
    """Limit memory, since a mutant may queue messages forever. A limit on address space would make commands warn."""
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES_MAX, _MEMORY_BYTES_MAX))


def _first_violation(folder: Path, seeds: range, area: str) -> tuple[int | None, str]:
    done = subprocess.run(
        [sys.executable, "-c", _SIMULATE, str(seeds.start), str(seeds.stop), area, str(_SEED_S_MAX)],
        cwd=folder,
        env=_environment(folder),
        capture_output=True,
        text=True,
        check=False,
        preexec_fn=_limit_memory,
    )
    started, _, violation = done.stdout.partition("\t")
    if violation:
        checker, sentence = violation.split("\t", 1)
        return (None, "") if _OUT_OF_DATE.search(sentence) else (int(started.split()[-1]), checker)
    if done.returncode == -signal.SIGALRM:
        return int(started.split()[-1]), "the simulation did not end"
    if done.returncode != 0:
        raise RuntimeError(f"the simulator did not run: {done.stderr}")
    return None, ""
