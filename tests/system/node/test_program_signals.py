"""An exception from the host's signal handler reaches the host, and never counts as a command or disk error.

These tests start processes. The others are in ``tests/unit/node/test_program_signals.py``.
"""

import subprocess
import sys
from pathlib import Path

import pytest

from tests.unit.node.in_process_cluster import DEADLINE_S
from tests.unit.node.test_embedding import formatted

PROGRAM = """
import signal, sys, threading
import trio
from replog import ReplicaConfig, StateMachine, open_replica

handled = threading.Event()
signal.signal(signal.SIGTERM, lambda *_: (handled.set(), sys.exit(7)))
folder, address, is_struck = sys.argv[1], sys.argv[2], len(sys.argv) > 3

class Counter(StateMachine):
    _replog_is_deterministic = True  # so that the command is in the log before it runs

    def apply(self, state, command):
        total = int(state.get(b"total", b"0")) + 1
        if is_struck and command.payload == b"strike":
            while sys._current_frames()[threading.main_thread().ident].f_code.co_name != "get_events":
                handled.wait(0.01)  # trio would report an exception in its own code as an internal error
            while not handled.is_set():  # a thread that is about to block can miss a signal until it wakes
                signal.pthread_kill(threading.main_thread().ident, signal.SIGTERM)
                handled.wait(5)
        state.put(b"total", b"%d" % total)
        return b"%d" % total

    def query(self, view, request):
        return view.get(b"total", b"0")

async def main():
    async with open_replica(ReplicaConfig(data_dir=folder, members={"n1": address}), Counter()) as replica:
        for payload in (b"", b"strike", b"") if is_struck else (b"",):
            print((await replica.submit(payload)).reply.decode(), flush=True)

trio.run(main)
"""


def answers(ended: subprocess.CompletedProcess[str]) -> list[str]:
    """Return the replies that the program printed, without the replica's log lines."""
    return [line for line in ended.stdout.splitlines() if line.isdecimal()]


@pytest.mark.slow
def test_a_signal_handler_that_exits_does_not_fail_the_running_command(tmp_path: Path, unused_ports: list[int]) -> None:
    """A signal handler that exits during a command does not fail it. Its result is there after the restart."""
    config = formatted(tmp_path, 1, unused_ports[:1])
    words = [sys.executable, "-c", PROGRAM, str(config.data_dir), *config.members.values()]
    struck = subprocess.run([*words, "struck"], capture_output=True, text=True, timeout=4 * DEADLINE_S)
    assert (answers(struck), struck.returncode) == (["1"], 7), struck.stderr
    after = subprocess.run(words, capture_output=True, text=True, timeout=4 * DEADLINE_S)
    assert answers(after) == ["3"], after.stderr
