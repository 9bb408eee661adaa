"""Child processes that end with the process that started them, and not before.

These tests start processes. The others are in ``tests/unit/local_cluster/test_subprocesses.py``.
"""

import os
import signal
import subprocess
import sys
import threading

import pytest
import trio

from replog.local_cluster import start_child

SLEEPS = [sys.executable, "-c", "import time; print('runs', flush=True); time.sleep(60)"]


def test_a_child_outlives_the_thread_that_started_it() -> None:
    """A child survives the thread that started it, such as a fixture's thread or one that restarts a killed node."""
    started: list[subprocess.Popen[bytes]] = []
    thread = threading.Thread(target=lambda: started.append(start_child(SLEEPS, stdout=subprocess.PIPE)))
    thread.start()
    thread.join()
    with started[0] as child:
        assert child.stdout is not None
        assert child.stdout.readline() == b"runs\n"
        with pytest.raises(subprocess.TimeoutExpired):
            child.wait(0.2)
        child.kill()


def test_a_child_does_not_outlive_its_parent() -> None:
    """A child dies with its parent, even if the parent is itself a forked process and is killed with SIGKILL."""
    reader, writer = os.pipe()
    start_child(["true"]).wait()
    parent = os.fork()
    if not parent:
        start_child(SLEEPS, stdout=writer)
        signal.pause()
    os.close(writer)
    with open(reader, "rb") as said:
        assert said.readline() == b"runs\n"
        os.kill(parent, signal.SIGKILL)
        assert said.read() == b""  # EOF: every process that held the pipe has exited
    os.waitpid(parent, 0)


HAS_A_CLUSTER = """
import os, sys, trio, replog

async def main():
    async with replog.local_cluster(replicas=1, state_machine="shop_sm:Shop") as cluster:
        if not os.fork():
            sys.exit()
        os.wait()
        print(await cluster.leader(), cluster.log_path("n1").exists())
    print(cluster.folder.exists(), flush=True)
    os._exit(0)  # the child has unwound the shared event loop, so trio.run might never return

trio.run(main)
"""


@pytest.mark.slow
def test_a_cluster_survives_a_forked_child_exiting_its_context_manager() -> None:
    """The nodes and the temporary folder belong to the parent, and are cleaned up only when it leaves the block."""
    done = subprocess.run(
        [sys.executable, "-c", HAS_A_CLUSTER], capture_output=True, text=True, timeout=60, check=False
    )
    assert done.stdout == "n1 True\nFalse\n", done.stderr


OUTLIVES_MAIN = """
import subprocess, sys, threading
from replog.local_cluster import start_child

def work():
    children = [start_child(sys.argv[1:])]
    threading.main_thread().join()
    children.append(start_child(sys.argv[1:]))
    for child in children:
        try:
            print("ended with", child.wait(0.3))
        except subprocess.TimeoutExpired:
            print("runs")

threading.Thread(target=work).start()
"""


@pytest.mark.slow
def test_a_child_outlives_the_main_thread() -> None:
    """Children keep running after the main thread ends, so another thread can still use a cluster."""
    said = subprocess.run([sys.executable, "-c", OUTLIVES_MAIN, "sleep", "60"], stdout=subprocess.PIPE, timeout=30)
    assert said.stdout.split() == [b"runs", b"runs"]


def test_start_child_raises_file_not_found_for_a_missing_program() -> None:
    """``start_child`` raises ``FileNotFoundError`` for a missing program, as ``subprocess`` does."""
    with pytest.raises(FileNotFoundError):
        start_child(["/nowhere/at/all"])


def test_ctrl_c_during_a_poll_does_not_block_later_waits() -> None:
    """``Popen.poll`` holds a lock. If an interrupt leaked that lock, the cleanup would wait forever."""
    child = start_child([sys.executable, "-c", "input()"], stdin=subprocess.PIPE)

    def interrupt_after_acquire(_frame: object, event: str, function: object) -> None:
        if event == "c_return" and getattr(function, "__name__", "") == "acquire":
            sys.setprofile(None)
            signal.raise_signal(signal.SIGINT)

    async def poll() -> None:
        sys.setprofile(interrupt_after_acquire)
        child.poll()
        await trio.lowlevel.checkpoint()

    with pytest.raises(KeyboardInterrupt):
        trio.run(poll)
    child.communicate(b"\n", timeout=60)
    assert child.returncode == 0
