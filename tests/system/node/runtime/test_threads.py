"""Work in a thread is always awaited, except in a forked child, which has no such thread.

These tests start processes. The others are in ``tests/unit/node/runtime/test_threads.py``.
"""

import subprocess
import sys

import pytest

from tests.unit.node.in_process_cluster import DEADLINE_S

PROGRAM = """
import os, threading
import trio
import trio.testing
from replog.node.runtime.threads import worker_thread

may_end = threading.Event()

async def work():
    with worker_thread() as worker:
        await worker.run(may_end.wait)
    print("waited for", os.getpid(), flush=True)

async def main():
    async with trio.open_nursery() as nursery:
        nursery.start_soon(work)
        await trio.testing.wait_all_tasks_blocked()
        if {is_cancelled_before}:
            nursery.cancel_scope.cancel()
            await trio.lowlevel.cancel_shielded_checkpoint()
        child = os.fork()
        if not child:
            nursery.cancel_scope.cancel()
            return
        print("child", os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), flush=True)
        os._exit(0)  # the child has used the event loop, so the parent cannot rely on it

trio.run(main)
"""


@pytest.mark.slow
@pytest.mark.parametrize("is_cancelled_before", [False, True])
def test_a_forked_child_does_not_wait_for_its_parents_threads(is_cancelled_before: bool) -> None:
    """A child that returns to the event loop by mistake still exits."""
    text = PROGRAM.format(is_cancelled_before=is_cancelled_before)
    done = subprocess.run([sys.executable, "-c", text], capture_output=True, text=True, timeout=DEADLINE_S, check=False)
    assert done.stdout.splitlines() == ["child 0"], done.stderr
    assert done.returncode == 0
