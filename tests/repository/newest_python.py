"""Create an environment with the newest Python that can be found or installed, for ``make coverage``.

The environment is kept inside this one, so a later Python from conda-forge arrives after ``make clean``.
"""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

from tests.pythons import interpreters, version_of

from .imports import ROOT

_FOLDER = Path(sys.prefix) / "newest-python"


def main() -> None:
    newest = max([Path(sys.executable), *interpreters(_FOLDER / "conda")], key=version_of)
    subprocess.run([newest, "--version"], check=True)
    python = _FOLDER / "venv/bin/python"
    if version_of(python) != version_of(newest) or not python.with_name("pip").exists():
        subprocess.run([newest, "-m", "venv", "--clear", python.parents[1]], check=True)
    install = [str(python), "-m", "pip", "install", "--quiet", "--disable-pip-version-check", "--no-compile"]
    pins = ["--require-hashes", "-r", "constraints/core.txt", "-r", "constraints/dev.txt"]
    subprocess.run([*install, *pins], check=True, cwd=ROOT)
    subprocess.run([*install, "--no-deps", "--no-build-isolation", "-e", "."], check=True, cwd=ROOT)


if __name__ == "__main__":
    main()
