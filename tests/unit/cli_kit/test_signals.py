"""Signals that a command waits for."""

import signal
from collections.abc import Iterator

import pytest
import trio

from replog.cli.kit.signals import stopped_by_signals
from replog.command_start import ignore_signal


@pytest.fixture(autouse=True)
def hangups() -> Iterator[None]:
    """Restore the SIGHUP handler. A stopping command leaves it ignored, which later subprocesses would inherit."""
    before = signal.getsignal(signal.SIGHUP)
    yield
    signal.signal(signal.SIGHUP, before)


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
    signal.signal(signal.SIGHUP, signal.SIG_DFL if is_there else ignore_signal)
    told: list[str] = []
    with trio.fail_after(20.0), stopped_by_signals(on_stop=told.append):
        signal.raise_signal(signal.SIGHUP)
        signal.raise_signal(signal.SIGTERM)
        await trio.sleep_forever()
    assert told == [first]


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
