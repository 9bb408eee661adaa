"""Whether anybody notices one bug: stories, tests, the simulator.

A witness is a seed, a story or a test that fails with the bug and passes without it, under the same conditions. Both
are seen in every run; who was the witness the last time only decides who is asked first.
"""

from __future__ import annotations

import os
import re
import resource
import subprocess
import sys
import tempfile
import time
from functools import cache
from pathlib import Path

import msgspec

from .planting import Mutant, plant

SEEDS_MAX = 2_000
SEEDS_FIRST = 25
"""Most bugs show in so many lives already, which takes less time than the stories."""
SEEDS_BESIDE_A_STORY_MAX = 200
"""Where a story has noticed the bug, or nobody can, the simulator is asked for so long whether it does, too."""
STORIES = "tests/verification/scenarios/test_scenarios.py"
ROLES = "tests/unit/paxos"
_TESTS_S_MAX = 600.0
"""Tests that take longer with a bug in the program have noticed it: the longest file takes a minute."""
_SEEDS_S_MAX = 1_800.0
"""Lives that take longer have noticed a bug that loops: 2,000 of them take some minutes."""
_MEMORY_BYTES_MAX = 4 * 2**30
_PYTEST_OPTIONS = ("-q", "-x", "-p", "no:cacheprovider", "-p", "no:replog", "--assert=plain", "--tb=line")
_OUT_OF_DATE = re.compile(
    r"NameError|AttributeError: (?!'NoneType')|TypeError: .*(keyword argument|positional argument|not callable)"
)
"""What comes of a bug whose text names something that the program has no more: nobody has noticed the bug by that."""
_SIMULATE = """
import sys
from replog.sim import run_seed
for seed in range(int(sys.argv[1]), int(sys.argv[2])):
    result = run_seed(seed, changes=sys.argv[3] == "members")
    if result.violation is not None:
        print(seed, *result.violation, sep="\\t", flush=True)
        break
"""


Witness = int | str
"""A seed, or pytest's name of a story or a test."""


class Verdict(msgspec.Struct, frozen=True):
    """What became of one bug."""

    mutant: str
    area: str
    pitfall: int
    checker: str
    """The simulator's checker that noticed, or empty."""
    first_seed: int | None
    story: str
    """The first story that ended otherwise, as pytest names it, or empty."""
    test: str
    """The first test that failed, as pytest names it, or empty."""
    witness: Witness | None
    """Who counts: a story or a seed; where a bug is none of the core's, a test of its place."""
    is_caught: bool
    """There is a witness, and it passes without the bug."""
    equivalent: str
    """Why nobody can notice, or empty."""
    seconds: float

    @property
    def is_right(self) -> bool:
        """Caught where it can be, and only there."""
        return self.is_caught != bool(self.equivalent)


def judge(
    mutant: Mutant, area: str, sound: Path, *, first: Witness | None = None, by_everybody: bool = False
) -> Verdict:
    """Run against one bug what is to notice it; nothing in the tree is touched.

    Parameters
    ----------
    sound: the program without a bug, see ``copy_program``.
    first: who is asked before all others, if it is one of those that are to notice.
    by_everybody: go on after somebody has noticed, and ask the tests of the roles, too.
    """
    began_s = time.monotonic()
    seed, checker, story, test = None, "", "", ""
    files = mutant.tests or (STORIES,)
    known = (first,) if isinstance(first, str) and first.partition("::")[0] in files else ()
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        plant(mutant, sound, folder)
        if mutant.tests:
            test = next(filter(None, (_failed_test(folder, tests) for tests in known + files)), "")
        else:
            if known:
                story = _failed_test(folder, *known)
            elif isinstance(first, int):
                seed, checker = _first_violation(folder, range(first, first + 1), area)
            if not checker and (by_everybody or not story):
                seed, checker = _first_violation(folder, range(SEEDS_FIRST), area)
            if not story and (by_everybody or not checker):
                story = _failed_test(folder, STORIES)
            if by_everybody:
                test = _failed_test(folder, ROLES)
            if not checker and (by_everybody or not story):
                seeds_max = SEEDS_BESIDE_A_STORY_MAX if story or mutant.equivalent else SEEDS_MAX
                seed, checker = _first_violation(folder, range(SEEDS_FIRST, seeds_max), area)
    witness = (test if mutant.tests else story) or seed
    is_caught = witness is not None and _passes(witness, sound, area)
    seconds = round(time.monotonic() - began_s, 1)
    return Verdict(
        mutant.name, area, mutant.pitfall, checker, seed, story, test, witness, is_caught, mutant.equivalent, seconds
    )


@cache
def _passes(witness: Witness, folder: Path, area: str) -> bool:
    if isinstance(witness, int):
        return _first_violation(folder, range(witness, witness + 1), area)[0] is None
    return not _failed_test(folder, witness)


def _failed_test(folder: Path, tests: str) -> str:
    """The first of ``tests`` that fails in ``folder``, or nothing; ``tests`` itself if they don't end.

    Raises
    ------
    RuntimeError: they did not run. That a single test is not there any more is no error.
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
            preexec_fn=_bounded,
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


def _bounded() -> None:
    """A bug may make a test gather messages for ever. Not by its address space: commands would warn of that."""
    resource.setrlimit(resource.RLIMIT_DATA, (_MEMORY_BYTES_MAX, _MEMORY_BYTES_MAX))


def _first_violation(folder: Path, seeds: range, area: str) -> tuple[int | None, str]:
    try:
        done = subprocess.run(
            [sys.executable, "-c", _SIMULATE, str(seeds.start), str(seeds.stop), area],
            cwd=folder,
            env=_environment(folder),
            capture_output=True,
            text=True,
            check=False,
            timeout=_SEEDS_S_MAX,
            preexec_fn=_bounded,
        )
    except subprocess.TimeoutExpired:
        return seeds.start, "a life that does not end"
    if done.stdout.strip():
        seed, checker, sentence = done.stdout.split("\t", 2)
        return (None, "") if _OUT_OF_DATE.search(sentence) else (int(seed), checker)
    if done.returncode != 0:
        raise RuntimeError(f"the simulator did not run: {done.stderr}")
    return None, ""
