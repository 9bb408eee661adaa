"""A directory that has lost data or belongs to another node is refused, with the file's name and the next step.

These tests start processes. The others are in ``tests/unit/storage/log/test_refusals.py``.
"""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from replog.errors import Refused
from replog.storage.datadir.layout import (
    LOCK_FILE,
    LOG_FOLDER,
    open_directory,
)
from tests.system.faults.directories import ROOT
from tests.unit.storage.log.test_refusals import directory, overwrite_in_place, refusal, run_and_stop, start

pytestmark = pytest.mark.slow

__all__ = ["directory"]

HOLD = """
import pathlib, sys
from replog.storage.datadir.layout import open_directory
held = open_directory(pathlib.Path(sys.argv[1]))
print("held", flush=True)
sys.stdin.read()
"""

KILLED = """
import os, pathlib, signal, sys
from replog.storage.datadir.layout import open_directory
from replog.storage.log.space import LogLimits
from replog.paxos.effects import LogWrite
from tests.system.faults.acknowledged import ballot_of
store = open_directory(pathlib.Path(sys.argv[1])).open_log(LogLimits(reserve_bytes=0, journal=sys.argv[3] == "True"))
assert not store.recover().damaged_reason
store.write([LogWrite(ballot_of(int(sys.argv[2])), (), None)])
os.kill(os.getpid(), signal.SIGKILL)
"""


def run_and_kill(path: Path, promise: int, *, is_journaled: bool) -> None:
    """Run a process that opens the log, writes a promise and kills itself."""
    arguments = [sys.executable, "-c", KILLED, path, str(promise), str(is_journaled)]
    assert subprocess.run(arguments, cwd=ROOT, check=False).returncode == -signal.SIGKILL


@pytest.mark.parametrize("is_journaled", [True, False])
def test_a_log_rollback_is_detected_after_a_kill(directory: Path, tmp_path: Path, *, is_journaled: bool) -> None:
    """The node detects the rollback whether the copy was made after a clean stop or after a kill.

    The log that a killed process left is itself trusted.
    """
    run_and_stop(directory)
    for promise in (2, 3):
        older, newest = tmp_path / f"older-{promise}", tmp_path / f"newest-{promise}"
        shutil.copytree(directory / LOG_FOLDER, older)
        run_and_kill(directory, promise, is_journaled=is_journaled)
        shutil.copytree(directory / LOG_FOLDER, newest)
        overwrite_in_place(directory / LOG_FOLDER, older)
        assert "the log was rolled back" in run_and_stop(directory)
        overwrite_in_place(directory / LOG_FOLDER, newest)


def test_a_directory_in_use_names_the_process_that_uses_it(directory: Path) -> None:
    """Two processes never share a directory, and the second one learns who the first is."""
    held = open_directory(directory)
    try:
        done = subprocess.run(
            [sys.executable, "-c", HOLD, directory], cwd=ROOT, capture_output=True, text=True, check=False
        )
    finally:
        held.close()
    assert done.returncode != 0
    assert f"{directory / LOCK_FILE} is held by another process (id {os.getpid()})" in done.stderr
    start(directory)


def test_the_lock_is_released_when_its_process_is_killed(directory: Path) -> None:
    """The directory lock is released when its process exits, even after SIGKILL."""
    with subprocess.Popen(
        [sys.executable, "-c", HOLD, directory], cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
    ) as child:
        assert child.stdout is not None
        assert child.stdout.readline() == "held\n"
        assert "is held by another process" in refusal(directory, Refused)
        child.send_signal(signal.SIGKILL)
    start(directory)
