"""A small volume, and a process that reads a state, for the tests of disk space."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.system.faults.directories import ROOT


@contextmanager
def small_disk(path: Path, size: str) -> Iterator[Path]:
    """Mount a tmpfs of the given size, or skip the test if mounting fails."""
    path.mkdir()
    done = subprocess.run(
        ["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(path)], capture_output=True, text=True, check=False
    )
    if done.returncode:
        pytest.skip(f"no tmpfs can be mounted here: {done.stderr.strip()}")
    try:
        yield path
    finally:
        subprocess.run(["umount", str(path)], check=True)


READ_BESIDE = """
import hashlib, sys
from pathlib import Path
from replog.storage.state.read_only import open_snapshot_read_only
with open_snapshot_read_only(Path(sys.argv[1])) as found:
    print("held", flush=True)
    sys.stdin.readline()
    print(found.name.hex(), found.applied_through, hashlib.sha256(found.read(0, 2**30)[0]).hexdigest())
"""


@contextmanager
def reader_process(path: Path) -> Iterator[subprocess.Popen[str]]:
    """Start a process that holds a snapshot of the state open, and reads it after a line arrives on its stdin."""
    command = [sys.executable, "-c", READ_BESIDE, str(path)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == "held\n"
        yield child
