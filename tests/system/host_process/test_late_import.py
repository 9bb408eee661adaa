"""The late import of structlog is safe in a program that forks."""

import subprocess
import sys

import pytest

FORK_DURING_THE_IMPORT = """
import os, signal, sys, threading
from replog.process.logger import Logger

importing, forking = threading.Event(), threading.Event()

class Slow:
    def find_spec(self, name, *_):
        if name.startswith("structlog."):
            importing.set()
            forking.wait()

sys.meta_path.insert(0, Slow())
os.register_at_fork(before=forking.set)
threading.Thread(target=Logger("parent").warning, args=["first"]).start()
importing.wait()
if not (child := os.fork()):
    signal.alarm(60)
    Logger("child").warning("second")
    os._exit(0)
sys.exit(os.waitpid(child, 0)[1] != 0)
"""


@pytest.mark.slow
@pytest.mark.processes
def test_a_child_that_is_forked_during_the_import_can_log():
    done = subprocess.run([sys.executable, "-c", FORK_DURING_THE_IMPORT], capture_output=True, text=True, check=True)
    assert "second" in done.stderr
