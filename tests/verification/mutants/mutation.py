"""Describe a mutant as text replacements, and apply it to a copy of the package."""

import compileall
import os
import shutil
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[3]
_COPIED = ("replog", "tests")
_LINKED = ("shop_sm", "bench", "examples", "docs")
"""Directories that tests import or read, but that no mutant changes."""


class Change(NamedTuple):
    """Replace ``old`` with ``new``. ``old`` must occur exactly once in ``path``, which is relative to the package."""

    path: str
    old: str
    new: str


class Mutant(NamedTuple):
    """One deliberate bug.

    Attributes:
        name: What the broken program does.
        pitfall: Its number in docs/internals/pitfalls.md, or 0.
        changes: The text replacements.
        equivalent: Why the change does not affect behaviour, or empty. An equivalent mutant is not counted.
        tests: The test files that must catch it. If empty, the scenarios or the simulator must.
    """

    name: str
    pitfall: int
    changes: tuple[Change, ...]
    equivalent: str = ""
    tests: tuple[str, ...] = ()


UNCHECKED = Change("../tests/simulator/swarm.py", "are_invariants_checked=True", "are_invariants_checked=False")
"""Disables the core's own invariant checks, because an outside check must catch each mutant."""


def copy_program(folder: Path) -> None:
    """Copy and compile the unchanged package and its tests, so that the checkout may change during the run."""
    for name in _COPIED:
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    shutil.copy(ROOT / "pyproject.toml", folder)
    for name in _LINKED:
        (folder / name).symlink_to(ROOT / name)
    _change(UNCHECKED, folder)
    for name in _COPIED:
        compileall.compile_dir(folder / name, quiet=1)


def apply_mutant(mutant: Mutant, original: Path, folder: Path) -> None:
    """Hard-link the files of ``original`` into ``folder``, and replace those that the mutant changes.

    Raises:
        ValueError: The mutant's text does not match.
    """
    hidden = shutil.ignore_patterns(".*")
    shutil.copytree(original, folder, symlinks=True, dirs_exist_ok=True, ignore=hidden, copy_function=os.link)
    for change in mutant.changes:
        _change(change, folder)


def _change(change: Change, folder: Path) -> None:
    path = folder / "replog" / change.path
    text = path.read_text()
    if text.count(change.old) != 1:  # otherwise it would look like a surviving mutant
        raise ValueError(f"{change.path} must contain this text exactly once: {change.old}")
    path.unlink()  # it may be a hard link to the original
    path.write_text(text.replace(change.old, change.new))
    for compiled in path.parent.glob(f"__pycache__/{path.stem}.*"):  # Python compares only size and time in seconds
        compiled.unlink()
