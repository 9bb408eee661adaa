"""Graceful shutdown on SIGINT, SIGTERM and SIGHUP.

The first signal cancels the command. A later SIGINT or SIGTERM forces the exit, unless it arrives within
``DEBOUNCE_S``: ``timeout`` and similar tools signal the process and then its whole group. A repeated SIGHUP never
forces the exit, because a closing terminal may send several. Under ``nohup``, SIGHUP does not stop the command.

Without a terminal, SIGHUP conventionally means "reload". It must not stop the process there, because a supervisor that
restarts only on failure would leave it down. ``command_start`` detects this case and ignores SIGHUP.
"""

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import TYPE_CHECKING

from replog.command_start import exit_on_signal
from replog.process.operating_system import SIGHUP, block_signals, register_at_fork

from .printing import flush_or_discard, print_note

if TYPE_CHECKING:
    import trio

type Handler = Callable[[int, FrameType | None], object]

DEBOUNCE_S = 0.5
"""Signals that arrive within this time of the first one count as the same shutdown request."""
_STOP_SIGNALS = {signal.SIGINT, signal.SIGTERM, SIGHUP}
_scopes: list[trio.CancelScope] = []
"""The cancel scopes that a stop signal cancels. The list is cleared in a forked child."""


_before = threading.local()
"""The function that restores the forking thread's signal mask after the fork."""


def _block_signals() -> None:
    """Block the stop signals before a fork, so that the child receives none until it has reset its handlers."""
    if _scopes:
        _before.unblock = block_signals(_STOP_SIGNALS)


def _unblock_signals() -> None:
    if _scopes:
        _before.unblock()


def _reset_handlers_in_child() -> None:
    """Restore the default signal handlers in a forked child, then unblock the signals."""
    if _scopes:
        for number in (signal.SIGTERM, SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        _unblock_signals()
        _scopes.clear()


register_at_fork(before=_block_signals, after_in_parent=_unblock_signals, after_in_child=_reset_handlers_in_child)


@contextmanager
def cleaning_up_on_termination() -> Iterator[None]:
    """Treat SIGTERM, and the SIGHUP of a closed terminal, like Ctrl-C, so that a job removes its temporary files.

    After the block has unwound, the process ends by the same signal, as shells and supervisors expect.
    """
    if threading.current_thread() is not threading.main_thread():
        yield
        return
    received: list[tuple[int, float]] = []
    pid = os.getpid()

    def on_signal(number: int, frame: FrameType | None) -> None:
        is_forced = False
        if received and number == signal.SIGTERM:
            _, first_received_s = received[0]
            is_forced = time.monotonic() - first_received_s >= DEBOUNCE_S
        if is_forced or os.getpid() != pid:
            exit_on_signal(number)
        if not received:
            received.append((number, time.monotonic()))
            interrupt = signal.getsignal(signal.SIGINT)  # trio's handler defers the exception to a safe point
            (interrupt if callable(interrupt) else signal.default_int_handler)(signal.SIGINT, frame)

    numbers = [signal.SIGTERM]
    if signal.getsignal(SIGHUP) is signal.SIG_DFL:
        numbers.append(SIGHUP)
    before = {number: signal.signal(number, on_signal) for number in numbers}
    try:
        with _sigint_handled():
            yield
    finally:
        if received:
            print_note(("stopped:", "bold red"), f" interrupted by {signal.Signals(received[0][0]).name}")
            flush_or_discard()
            exit_on_signal(received[0][0])
        for number, handler in before.items():
            signal.signal(number, handler)


@contextmanager
def _sigint_handled() -> Iterator[None]:
    """Block SIGINT instead of ignoring it, as a shell's background job does. trio installs its handler only then."""
    if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
        yield
        return
    unblock = block_signals({signal.SIGINT})
    signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        yield
    finally:
        signal.signal(signal.SIGINT, signal.SIG_IGN)
        unblock()


@contextmanager
def stopped_by_signals(
    *,
    on_stop: Callable[[str], None] | None = None,
    next_one: Handler | None = None,
    on_hangup: Callable[[], None] | None = None,
) -> Iterator[None]:
    """Cancel the block on the first stop signal (SIGINT, SIGTERM or SIGHUP). Its cleanup has no time limit.

    Args:
        on_stop: Called with the name of the first signal.
        next_one: The handler for a later SIGINT or SIGTERM. None selects the previous handler.
        on_hangup: Called for a SIGHUP that does not stop the command, as when there is no terminal.
    """
    import trio

    token = trio.lowlevel.current_trio_token()
    scope = trio.CancelScope()

    def stop(number: int) -> None:
        if on_stop is not None:
            on_stop(signal.Signals(number).name)
        scope.cancel()

    def on_signal(number: int, _frame: FrameType | None) -> None:
        """Handle a signal. Python calls this between bytecodes, so it runs even while the event loop is stuck."""
        if number == SIGHUP and on_hangup is not None and not is_hangup_an_end:
            token.run_sync_soon(on_hangup)
            return
        before[SIGHUP] = signal.SIG_IGN
        signal.signal(SIGHUP, signal.SIG_IGN)
        first_s = time.monotonic()

        def force_exit(number: int, _frame: FrameType | None) -> None:
            if time.monotonic() - first_s >= DEBOUNCE_S:
                signal.signal(number, next_one or before[signal.Signals(number)])
                signal.raise_signal(number)

        for forcing in (signal.SIGINT, signal.SIGTERM):
            signal.signal(forcing, force_exit)
        token.run_sync_soon(stop, number)

    before = {number: signal.getsignal(number) for number in _STOP_SIGNALS}
    is_hangup_an_end = before[SIGHUP] is signal.SIG_DFL
    for number in _STOP_SIGNALS:
        if number != SIGHUP or is_hangup_an_end or on_hangup is not None:
            signal.signal(number, on_signal)
    _scopes.append(scope)
    try:
        with scope:
            yield
    finally:
        if scope in _scopes:
            _scopes.remove(scope)
        for number, handler in before.items():
            signal.signal(number, handler)
