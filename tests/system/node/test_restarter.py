"""When a served node may restart its process (S5)."""

import subprocess
import sys

import pytest

from replog.process import process_ownership

STUCK = """
import os, sys, time
from pathlib import Path
from replog.apply.execution.running_call import RunningCall
from replog.node.runtime.restarter import Restarter
from replog.process.process_ownership import ProcessStart

command = os.fsencode(sys.executable), b"-c", b"print('restarted')"
call = RunningCall()
with Restarter(ProcessStart.of_this_process()._replace(command=command), call.note, 0.01).running(Path(sys.argv[1])):
    call.run(1, b"", 0, time.sleep, 100)
"""


def test_a_node_restarts_although_it_cannot_create_the_file_for_the_stack(tmp_path):
    words = [sys.executable, "-c", STUCK, tmp_path / "missing" / "stack"]
    ended = subprocess.run(words, capture_output=True, text=True, timeout=120, check=False)
    assert (ended.returncode, ended.stdout) == (0, "restarted\n")


@pytest.mark.parametrize("debugger", [None, "pydevd"])
def test_a_node_under_a_debugger_does_not_restart(monkeypatch, debugger):
    monkeypatch.setattr(process_ownership, "_start", None)
    process_ownership.allow_restart()
    monkeypatch.setattr(sys.monitoring, "get_tool", {sys.monitoring.DEBUGGER_ID: debugger}.get)
    assert (process_ownership.restartable_start() is None) == bool(debugger)
