"""Signals that a command waits for.

These tests start processes. The others are in ``tests/unit/cli_kit/test_signals.py``.
"""

import os
import signal
import subprocess
import sys
import time

import pytest

from replog.cli.kit.signals import stopped_by_signals
from tests.unit.cli_kit.test_signals import hangups

pytestmark = pytest.mark.slow

__all__ = ["hangups"]


async def test_sigterm_kills_a_newly_forked_child() -> None:
    """SIGTERM kills a child immediately after the fork. A state machine may terminate a child and wait for it."""
    with stopped_by_signals():
        for _ in range(20):
            child = os.fork()
            if child == 0:
                time.sleep(60.0)  # noqa: ASYNC251 - no loop runs in the child
                os._exit(0)
            os.kill(child, signal.SIGTERM)
            assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == -signal.SIGTERM  # noqa: ASYNC222 - at once


@pytest.mark.parametrize("hang", ["while True: pass", "time.sleep(60.0)"])
def test_a_second_signal_ends_a_process_with_a_blocked_event_loop(hang: str) -> None:
    """A blocked event loop cannot act on the first signal, so the second signal ends the process."""
    program = f"""
import time, trio
from replog.cli.kit import signals
from replog.cli.kit.signals import stopped_by_signals
from replog.command_start import exit_on_signal
signals.DEBOUNCE_S = 0.0
async def main():
    with stopped_by_signals(next_one=exit_on_signal):
        print("hangs", flush=True)
        {hang}
trio.run(main)
"""
    with subprocess.Popen([sys.executable, "-c", program], stdout=subprocess.PIPE, text=True) as process:
        try:
            assert process.stdout is not None
            assert process.stdout.readline() == "hangs\n"
            process.send_signal(signal.SIGINT)
            process.send_signal(signal.SIGTERM)
            assert process.wait(120) == -signal.SIGTERM
        finally:
            process.kill()
