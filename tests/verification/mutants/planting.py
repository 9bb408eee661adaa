"""A known bug as text, and a copy of the package with the bug in it."""

from __future__ import annotations

import compileall
import shutil
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
_COPIED = ("replog", "tests")
_BESIDE = ("shop_sm", "bench", "examples", "docs")
"""What tests of the edges import or read; nothing is planted there."""


class Change(NamedTuple):
    """Replace ``old``, which stands exactly once in ``path`` (below the package), by ``new``."""

    path: str
    old: str
    new: str


class Mutant(NamedTuple):
    """One bug.

    Parameters
    ----------
    name: what the broken program does.
    pitfall: the numbered mistake it repeats, or 0 for one of our own.
    changes: the bug as text.
    equivalent: empty, or why the changed program does the same: such a one is explained and not counted.
    tests: the files of tests that are to notice it; none where the stories and the simulator are.
    """

    name: str
    pitfall: int
    changes: tuple[Change, ...]
    equivalent: str = ""
    tests: tuple[str, ...] = ()


UNCHECKED = Change("sim/swarm.py", "are_invariants_checked=True", "are_invariants_checked=False")
"""The simulated core does not compare what it keeps with itself: the question is whether somebody outside notices."""


def copy_program(folder: Path) -> None:
    """The package and its tests without a bug, compiled once for all: the tree may change while bugs are judged."""
    for name in _COPIED:
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", folder)
    for name in _BESIDE:
        (folder / name).symlink_to(ROOT / name)
    _change(UNCHECKED, folder)
    for name in _COPIED:
        compileall.compile_dir(folder / name, quiet=1)


def plant(mutant: Mutant, sound: Path, folder: Path) -> None:
    """A copy of the program in ``sound`` with the bug in it. Raises ``ValueError`` if the bug does not fit."""
    shutil.copytree(sound, folder, symlinks=True, dirs_exist_ok=True, ignore=shutil.ignore_patterns(".*"))
    for change in mutant.changes:
        _change(change, folder)


def _change(change: Change, folder: Path) -> None:
    path = folder / "replog" / change.path
    text = path.read_text()
    if text.count(change.old) != 1:  # judged all the same, it would look like a bug that nobody notices
        raise ValueError(f"{change.path} does not have this text once: {change.old}")
    path.write_text(text.replace(change.old, change.new))
    for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python would go by size and second
        compiled.unlink()
