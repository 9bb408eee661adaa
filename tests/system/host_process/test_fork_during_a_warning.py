"""A fork returns while another thread writes one of replog's warnings, and both processes can log afterwards."""

import subprocess
import sys

import pytest

PROGRAM = """
import faulthandler, os, signal, sys, threading
from replog.process import logger
import logging

faulthandler.dump_traceback_later(60, exit=True)
is_writing, is_forking, has_forked = threading.Event(), threading.Event(), threading.Event()

class Stderr:
    def write(self, text):
        if not is_writing.is_set():
            is_writing.set()
            is_forking.wait()
            {in_write}
        sys.stdout.write(text)

    def flush(self):
        sys.stdout.flush()

class Announcing:
    def __init__(self, lock):
        self.lock, self.release = lock, lock.release

    def acquire(self, **options):
        is_forking.set()
        return self.lock.acquire(**options)

    def __enter__(self):
        self.lock.acquire()

    def __exit__(self, *_):
        self.lock.release()

logger.FORK_WAIT_S = {wait_s}
logger._fallback_lock = Announcing(logger._fallback_lock)
sys.stderr = Stderr()
writer = threading.Thread(target=logger.Logger("parent").warning, args=["first"])
writer.start()
is_writing.wait()
if not (child := os.fork()):
    signal.alarm(60)
    logger.Logger("child").warning("in_child")
    os._exit(0)
has_forked.set()
writer.join()
last = threading.Thread(target=logger.Logger("parent").warning, args=["in_parent"])
last.start()
last.join()
sys.exit(os.waitpid(child, 0)[1] != 0)
"""


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize(
    ("in_write", "wait_s"),
    [("logging.getLogger('stderr')", 3_600), ("has_forked.wait()", 0.01)],
    ids=["stderr leads to logging", "stderr blocks"],
)
def test_a_fork_does_not_hang(in_write, wait_s):
    program = PROGRAM.format(in_write=in_write, wait_s=wait_s)
    done = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert all(event in done.stdout for event in ("first", "in_child", "in_parent"))
    assert "Exception ignored" not in done.stdout
