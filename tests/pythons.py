"""Finds other Python interpreters on ``PATH`` and in pyenv, or installs one from conda-forge through micromamba."""

from __future__ import annotations

import os
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path


def interpreters(conda_prefix: Path, minor_version: str = "3.*") -> Iterator[Path]:
    """Yield the interpreters that may have a version such as ``3.12``. Check each with ``version_of``.

    The last one is the newest such version of conda-forge. It is installed in ``conda_prefix`` when it is reached.
    """
    for folder in os.get_exec_path():
        found = sorted(Path(folder).glob(f"python{minor_version}"))
        yield from (path for path in found if path.suffix[1:].isdigit())
    if shutil.which("pyenv"):
        root = subprocess.run(["pyenv", "root"], capture_output=True, text=True, check=True).stdout.strip()
        yield from sorted(Path(root).glob(f"versions/{minor_version}.*/bin/python"))
    if shutil.which("micromamba"):
        python = conda_prefix / "bin/python"
        if not version_of(python):
            create = ["micromamba", "create", "-qy", "-p", str(conda_prefix), "-c", "conda-forge"]
            subprocess.run([*create, f"python={minor_version}"], check=True)
        yield python


def version_of(python: Path) -> tuple[int, ...]:
    """Return an interpreter's version, or () if it does not run, as a pyenv shim of an unselected version does not."""
    if not python.exists():
        return ()
    answer = subprocess.run([python, "--version"], capture_output=True, text=True, check=False)
    found = re.match(r"Python (\d+)\.(\d+)\.(\d+)", answer.stdout)
    return tuple(map(int, found.groups())) if found else ()
