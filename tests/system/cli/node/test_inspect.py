"""``replog inspect`` and ``replog verify`` on intact and corrupt data directories.

These tests start processes. The others are in ``tests/unit/cli/node/test_inspect.py``.
"""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from replog.storage.datadir.layout import STATE_FOLDER
from tests.system.faults.directories import ROOT, quick_path
from tests.unit.cli.conftest import Replog
from tests.unit.cli.node.test_inspect import directory

__all__ = ["directory", "quick_path"]


WRITE_WITHOUT_END = """
import os, pathlib, sys, threading
from replog.storage.datadir.layout import open_directory
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from tests.unit.cli.node.test_inspect import record

def end_with_the_test():
    sys.stdin.read()
    os._exit(0)

threading.Thread(target=end_with_the_test, daemon=True).start()
store = open_directory(pathlib.Path(sys.argv[1])).open_log()
store.recover()
slot = 31
while True:
    store.write([LogWrite(None, (record(slot),), Slot(slot - 3))])
    store.compact(Slot(slot - 3000), slots_max=4)
    if slot == 3000:
        print("started", flush=True)
    slot += 1
"""
LOOKS = 30


@pytest.mark.slow
def test_inspect_and_verify_work_with_a_concurrent_writer(replog: Replog, directory: Path) -> None:
    """With a concurrent writer, both commands see a consistent log, and ``inspect`` reports the writer's pid."""
    shutil.rmtree(directory / STATE_FOLDER)
    command = [sys.executable, "-c", WRITE_WITHOUT_END, str(directory)]
    with subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as child:
        try:
            assert child.stdout is not None
            assert child.stdout.readline() == "started\n"
            chosen = []
            for _look in range(LOOKS):
                fields = replog("inspect", directory, "--json").fields
                assert fields["holder"] == str(child.pid)
                assert [slot["status"] for slot in fields["log"]["slots"][-4:]] == ["chosen", *["accepted"] * 3]
                chosen.append(fields["log"]["chosen_through"])
                assert replog("verify", directory, "--json").fields["findings"] == []
        finally:
            child.kill()
    assert chosen == sorted(chosen)
    assert chosen[-1] > chosen[0]
