"""Closed and misused clients raise errors instead of hanging, and the program's own exceptions pass unchanged.

These tests start processes. The others are in ``tests/unit/client/test_close_and_misuse.py``.
"""

import os
import subprocess
import sys

import pytest


def in_a_process(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-c", program, *arguments], capture_output=True, text=True, timeout=30.0, check=True
    )


@pytest.mark.slow
def test_an_unclosed_blocking_client_does_not_block_interpreter_exit() -> None:
    """An unclosed blocking client does not keep the interpreter from exiting."""
    program = """
import replog.blocking
kept = replog.blocking.connect(["127.0.0.1:9"])
client = kept.__enter__()
try:
    client.submit(b"a", timeout=0.1)
except replog.Unavailable:
    print("done")
"""
    assert in_a_process(program).stdout.strip() == "done"


@pytest.mark.slow
def test_a_blocking_client_can_be_finalized_in_its_own_thread() -> None:
    """The garbage collector can finalize an unreferenced client in the client's own thread, which then ends."""
    program = """
import gc, replog.blocking
class Kept: pass
kept = Kept()
kept.itself, kept.block = kept, replog.blocking.connect(["127.0.0.1:9"])
runner = kept.block.__enter__()._runner
gc.disable()
del kept
runner._loop.call_soon_threadsafe(gc.collect)
runner._thread.join(10)
print("lives" if runner._thread.is_alive() else "ended")
"""
    ended = in_a_process(program)
    assert (ended.stdout.strip(), ended.stderr) == ("ended", "")


@pytest.mark.slow
def test_a_call_during_interpreter_shutdown_raises() -> None:
    """A call from ``__del__`` during interpreter shutdown raises instead of hanging the program.

    The client's thread may have ended by then, so nothing would answer the call.
    """
    program = """
import replog.blocking
client = replog.blocking.connect(["127.0.0.1:9"]).__enter__()
class Told:
    def __del__(self):
        client.submit(b"a", timeout=0.1)
told = Told()
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=30.0, check=True)
    assert "the interpreter is shutting down" in ended.stderr


@pytest.mark.slow
def test_an_inherited_async_client_raises_in_a_forked_child() -> None:
    """In a forked child, an inherited async client raises, because the connection belongs to the parent."""
    program = """
import os, trio, replog
async def main():
    async with replog.connect(["127.0.0.1:9"]) as client:
        child = os.fork()
        if not child:
            try:
                await client.submit(b"a", timeout=0.1)
            except RuntimeError as error:
                print(error, flush=True)
            os._exit(0)
        os.waitpid(child, 0)
trio.run(main)
"""
    assert "fork" in in_a_process(program).stdout


@pytest.mark.slow
def test_blocking_connect_raises_if_no_file_descriptor_is_left() -> None:
    """``connect`` raises instead of hanging if no file descriptor is left for the client's event loop."""
    program = """
import os, resource
from replog import blocking
with blocking.connect(["127.0.0.1:9"]):
    pass
resource.setrlimit(resource.RLIMIT_NOFILE, (len(os.listdir("/proc/self/fd")) - 1, 4096))
try:
    with blocking.connect(["127.0.0.1:9"]):
        pass
except OSError as error:
    print(error, flush=True)
"""
    assert "Too many open files" in in_a_process(program).stdout


@pytest.mark.slow
def test_ctrl_c_interrupts_follow_while_it_connects() -> None:
    """Ctrl-C raises ``KeyboardInterrupt`` while ``follow`` is connecting to a listener with a full backlog."""
    program = """
import os, signal, socket, threading
from replog import blocking
listener = socket.create_server(("127.0.0.1", 0), backlog=0)
waiting = [socket.socket() for _ in range(3)]
for other in waiting:
    other.setblocking(False)
    other.connect_ex(listener.getsockname())
with blocking.connect(["127.0.0.1:%d" % listener.getsockname()[1]]) as client:
    threading.Timer(0.2, os.kill, (os.getpid(), signal.SIGINT)).start()
    try:
        next(client.follow())
    except BaseException as error:
        print(type(error), flush=True)
"""
    assert "KeyboardInterrupt" in in_a_process(program).stdout


def test_a_process_that_only_imports_the_client_may_fork() -> None:
    """A process that has imported the client can fork, and the child exits normally."""
    child = os.fork()
    if not child:
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0
