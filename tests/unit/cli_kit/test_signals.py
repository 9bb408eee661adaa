"""Signals that a command waits for."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator

import pytest
import trio

from replog.cli_kit.signals import stopped_by_signals
from replog.command_start import pass_over


@pytest.fixture(autouse=True)
def hangups() -> Iterator[None]:
    """Restore the SIGHUP handler. A stopping command leaves it ignored, which later subprocesses would inherit."""
    before = signal.getsignal(signal.SIGHUP)
    yield
    signal.signal(signal.SIGHUP, before)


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


async def test_the_first_signal_cancels_and_the_handlers_are_restored() -> None:
    """The SIGINT and SIGTERM handlers are restored. SIGHUP stays ignored, as a closing terminal may send several."""
    before = signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)
    with trio.fail_after(20.0), stopped_by_signals():
        signal.raise_signal(signal.SIGTERM)
        await trio.sleep_forever()
    assert (signal.getsignal(signal.SIGINT), signal.getsignal(signal.SIGTERM)) == before
    assert signal.getsignal(signal.SIGHUP) is signal.SIG_IGN


@pytest.mark.parametrize(("is_there", "first"), [(True, "SIGHUP"), (False, "SIGTERM")])
async def test_sighup_is_a_stop_request_only_with_a_terminal(is_there: bool, first: str) -> None:
    """Without a terminal, SIGHUP is not a stop request. An archiver that exited with 0 would not be restarted."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL if is_there else pass_over)
    told: list[str] = []
    with trio.fail_after(20.0), stopped_by_signals(on_stop=told.append):
        signal.raise_signal(signal.SIGHUP)
        signal.raise_signal(signal.SIGTERM)
        await trio.sleep_forever()
    assert told == [first]


@pytest.mark.parametrize("hang", ["while True: pass", "time.sleep(60.0)"])
def test_a_second_signal_ends_a_process_with_a_blocked_event_loop(hang: str) -> None:
    """A blocked event loop cannot act on the first signal, so the second signal ends the process."""
    program = f"""
import time, trio
from replog.cli_kit import signals
from replog.cli_kit.signals import stopped_by_signals
from replog.command_start import end_at_once
signals.DEBOUNCE_S = 0.0
async def main():
    with stopped_by_signals(next_one=end_at_once):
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


async def test_a_signal_right_after_the_first_does_not_interrupt_cleanup() -> None:
    """Signals right after the first do not interrupt cleanup. ``timeout`` signals the process, then its group."""
    is_closed = False
    with trio.fail_after(20.0), stopped_by_signals():
        try:
            signal.raise_signal(signal.SIGTERM)
            await trio.sleep_forever()
        finally:
            signal.raise_signal(signal.SIGTERM)
            signal.raise_signal(signal.SIGINT)
            is_closed = True
    assert is_closed
