"""The tests do not depend on their caller's settings or on the load of the machine."""

import os
import subprocess
import sys
import time

import pytest
import trio

from replog.node.monitoring.event_loop_stalls import EventLoopStalls
from replog.process.logger import Logger
from tests.slow_machine import without_delay_reports

CALLER = """
import os, signal, sys
numbers = [signal.SIGHUP, signal.SIGINT, signal.SIGQUIT, signal.SIGTERM, signal.SIGUSR1]
for number in numbers:
    signal.signal(number, signal.SIG_IGN)
signal.pthread_sigmask(signal.SIG_BLOCK, numbers)
os.umask(0o077)
os.execv(sys.executable, [sys.executable, "-m", "pytest", *sys.argv[1:]])
"""
CHILD = """
import os, signal
ignored = {number for number in signal.valid_signals() if signal.getsignal(number) is signal.SIG_IGN}
assert ignored == {signal.SIGPIPE, signal.SIGXFSZ}, ignored
assert not signal.pthread_sigmask(signal.SIG_BLOCK, ())
assert os.umask(0) == 0o022
assert not {"REPLOG_ENDPOINTS", "NO_COLOR"} & os.environ.keys()
"""


@pytest.mark.processes
def test_a_child_process_starts_with_defaults() -> None:
    subprocess.run([sys.executable, "-c", CHILD], check=True)


@pytest.mark.slow
@pytest.mark.processes
@pytest.mark.parametrize("workers", ["0", "1"])
def test_the_settings_of_the_caller_do_not_reach_child_processes(workers: str) -> None:
    test = f"{__file__}::{test_a_child_process_starts_with_defaults.__name__}"
    done = subprocess.run(
        [sys.executable, "-c", CALLER, "-n", workers, "-p", "no:cacheprovider", test],
        env={**os.environ, "REPLOG_ENDPOINTS": "127.0.0.1:1", "NO_COLOR": "1"},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


async def test_a_stalled_event_loop_does_not_use_up_a_deadline() -> None:
    with trio.fail_after(0.1):
        time.sleep(0.2)  # noqa: ASYNC251 - the stall under test
        await trio.lowlevel.checkpoint()


async def test_a_deadline_expires_while_tasks_are_always_runnable() -> None:
    with pytest.raises(trio.TooSlowError), trio.fail_after(0.01):  # noqa: PT012 - the loop is what times out
        while True:
            await trio.lowlevel.checkpoint()


def test_only_reports_of_delays_are_removed_from_an_output(capsys: pytest.CaptureFixture[str]) -> None:
    stalls = EventLoopStalls(log := Logger("replog.node.server").bind(node="n1"))
    stalls.on_turn(0.107, 1.0, 6)
    stalls.before_turn(2.0, 3.0)
    log.warning("slot_damaged", slot=6)
    *delays, damage = capsys.readouterr().err.splitlines(keepends=True)
    assert len(delays) == 2
    assert without_delay_reports("".join([*delays, damage, "3 of 4 seeds after 10 s\n", "done\n"])) == f"{damage}done\n"
