"""An environment with the oldest Python of the previous release, for the rolling upgrade of Python.

The interpreter comes from ``PATH``, from pyenv, or from conda-forge through micromamba. The environment is kept inside
this one, and has the dependencies that the previous release has pinned.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

VERSION = "3.11"
_FOLDER = Path(sys.prefix) / f"compat-python-{VERSION}"


def oldest_python(release: Path) -> Path:
    """Return the interpreter of the environment, after creating or updating it for the source tree ``release``."""
    python = _FOLDER / "venv/bin/python"
    if not _is_wanted(python):
        base = next(filter(_is_wanted, _interpreters()), None)
        assert base is not None, f"put python{VERSION}, pyenv with it, or micromamba on PATH"
        subprocess.run([base, "-m", "venv", "--clear", python.parents[1]], check=True)
    install = [python, "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--require-hashes"]
    subprocess.run([*install, "-r", release / "constraints/core.txt"], check=True)
    return python


def _interpreters() -> Iterator[Path]:
    """Yield the paths that may have the interpreter. The last one is installed from conda-forge when it is reached."""
    for folder in os.get_exec_path():
        yield Path(folder, f"python{VERSION}")
    if shutil.which("pyenv"):
        root = subprocess.run(["pyenv", "root"], capture_output=True, text=True, check=True).stdout.strip()
        yield from sorted(Path(root).glob(f"versions/{VERSION}.*/bin/python"))
    if shutil.which("micromamba"):
        prefix = _FOLDER / "conda"
        subprocess.run(
            ["micromamba", "create", "-qy", "-p", prefix, "-c", "conda-forge", f"python={VERSION}"], check=True
        )
        yield prefix / "bin/python"


def _is_wanted(python: Path) -> bool:
    """Return whether ``python`` runs and has the version. A pyenv shim of an unselected version does not run."""
    if not python.exists():
        return False
    answer = subprocess.run([python, "--version"], capture_output=True, text=True, check=False)
    return answer.stdout.startswith(f"Python {VERSION}.")
