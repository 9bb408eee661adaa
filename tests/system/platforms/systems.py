"""Run Python as another operating system would: by imitation, or for Windows under Wine if ``WINE_PYTHON`` is set."""

import os
import subprocess
import sys
from collections.abc import Mapping
from pathlib import Path

import replog
from tests.fork_server import ForkedPopen

IMITATION = Path(__file__).parent / "imitation"
ROOT = Path(replog.__file__).parent.parent
DEADLINE_S = 280
WINE_PYTHON = os.environ.get("WINE_PYTHON")
"""The path of a ``python.exe`` that has replog's dependencies."""


def variables(system: str) -> dict[str, str]:
    return {"IMITATED_SYSTEM": system, "PYTHONPATH": os.pathsep.join((str(IMITATION), str(ROOT)))}


def start(system: str, *arguments: object, environment: Mapping[str, str] = {}) -> subprocess.Popen[str]:
    """Start Python with pipes for its three standard streams.

    For the imitation of Windows, ``-m MODULE`` is forked from a server that has not imported replog.
    """
    command, added = [sys.executable], variables(system)
    if system == "windows" and WINE_PYTHON:
        command, added = ["wine", WINE_PYTHON], {"PYTHONPATH": f"{IMITATION.with_name('wine')};{ROOT}"}
    pipe = subprocess.PIPE
    env = {**os.environ, "WINEDEBUG": "-all", **added, **environment}
    popen = ForkedPopen if system == "windows" and not WINE_PYTHON else subprocess.Popen
    return popen([*command, *map(str, arguments)], env=env, stdin=pipe, stdout=pipe, stderr=pipe, text=True)


def python(
    system: str, *arguments: object, environment: Mapping[str, str] = {}, stdin: str = ""
) -> subprocess.CompletedProcess[str]:
    """Run Python to its end."""
    with start(system, *arguments, environment=environment) as process:
        try:
            stdout, stderr = process.communicate(stdin, DEADLINE_S)
        finally:
            process.kill()
    return subprocess.CompletedProcess(process.args, process.returncode, stdout, stderr)
