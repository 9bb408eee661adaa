"""Runs a ``replog`` command under strace: ``traced_command.py STRACE_OPTION... -- WORD...``.

strace attaches to this process, so that the process can come from the fork server and its imports are not traced.
"""

import ctypes
import os
import subprocess
import sys
import tempfile
import time
from itertools import count
from pathlib import Path

from replog.command_start import run_command

_PR_SET_PTRACER = 0x59616D61
_ANY_PROCESS = ctypes.c_ulong(-1)
_numbers = count()


def attach(options: list[str]) -> None:
    ctypes.CDLL(None).prctl(_PR_SET_PTRACER, _ANY_PROCESS, 0, 0, 0)  # Yama lets only a parent trace otherwise
    tracer = subprocess.Popen(["strace", "--quiet=all", "-f", "-y", "-p", str(os.getpid()), *options])
    while "TracerPid:\t0\n" in Path("/proc/self/status").read_text():
        assert tracer.poll() is None, "strace could not attach"
        time.sleep(0.001)


def numbered_folder(_suffix: object, prefix: str | None, _place: object) -> str:
    """Replace ``mkdtemp``. strace selects calls by their exact path, so each run needs the same names."""
    folder = Path(tempfile.gettempdir(), f"{prefix}{next(_numbers)}")
    folder.mkdir(mode=0o700)
    return str(folder)


if __name__ == "__main__":
    separator = sys.argv.index("--")
    attach(sys.argv[1:separator])
    sys.argv = ["replog", *sys.argv[separator + 1 :]]
    tempfile.mkdtemp = numbered_folder
    tempfile.tempdir = os.environ["TMPDIR"]
    run_command("replog.cli.app")
