"""An environment with another minor version of Python, for the rolling upgrade of Python.

The interpreter comes from ``PATH``, from pyenv, or from conda-forge through micromamba. The environment is kept inside
this one, and has the same versions of replog's dependencies.
"""

from __future__ import annotations

import fcntl
import subprocess
import sys
from pathlib import Path

from packaging.requirements import Requirement

from tests.pythons import interpreters, version_of
from tests.repository.lowest.requirements import CORE

VERSION = "3.11" if sys.version_info[:2] == (3, 12) else "3.12"
_CONSTRAINTS = Path(__file__).parents[3] / "constraints/core.txt"
_FOLDER = Path(sys.prefix) / f"compat-python-{VERSION}"


def other_python() -> Path:
    """Return the interpreter of the environment, after creating or updating it."""
    _FOLDER.mkdir(exist_ok=True)
    with (_FOLDER / "lock").open("w") as lock:  # each worker of pytest calls this
        fcntl.flock(lock, fcntl.LOCK_EX)
        return _updated_environment()


def _updated_environment() -> Path:
    python = _FOLDER / "venv/bin/python"
    if not _is_wanted(python):
        base = next(filter(_is_wanted, interpreters(_FOLDER / "conda", VERSION)), None)
        assert base is not None, (
            f"Python {VERSION} is missing: put python{VERSION}, pyenv with it, or micromamba on PATH"
        )
        subprocess.run([base, "-m", "venv", "--clear", python.parents[1]], check=True)
    # The pins come from the file, because some packages are installed only on some Python versions.
    names = {Requirement(requirement).name for requirement in CORE}
    lines = _CONSTRAINTS.read_text().splitlines()
    pins = [line.removesuffix("\\").strip() for line in lines if line.partition("==")[0] in names]
    subprocess.run([python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", *pins], check=True)
    return python


def _is_wanted(python: Path) -> bool:
    return ".".join(map(str, version_of(python)[:2])) == VERSION
