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

lazy import trio

from replog.command_start import exit_on_signal
from replog.process.operating_system import SIGHUP, block_signals, register_at_fork

from .printing import flush_or_discard, print_note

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


class _StopHandlers:
    """The signal handlers of one ``stopped_by_signals`` block, which describes the arguments.

    Python calls a handler between two bytecodes, so it runs even while the event loop is stuck. It therefore leaves the
    callbacks and the cancellation to the event loop.
    """

    def __init__(
        self, on_stop: Callable[[str], None], next_one: Handler | None, on_hangup: Callable[[], None] | None
    ) -> None:
        self._on_stop = on_stop
        self._next_one = next_one
        self._token = trio.lowlevel.current_trio_token()
        self.scope = trio.CancelScope()
        self._previous = {number: signal.getsignal(number) for number in _STOP_SIGNALS}
        """The handlers that ``uninstall`` restores. After a stop signal, SIGHUP stays ignored."""
        self._is_hangup_an_end = self._previous[SIGHUP] is signal.SIG_DFL
        self._on_hangup = on_hangup
        self._first_signal_s = 0.0
        """When the first stop signal arrived. It is set before ``_on_later_signal`` becomes a handler."""

    def install(self) -> None:
        signal.signal(signal.SIGINT, self._on_first_signal)
        signal.signal(signal.SIGTERM, self._on_first_signal)
        if self._is_hangup_an_end or self._on_hangup is not None:
            signal.signal(SIGHUP, self._on_first_signal)

    def uninstall(self) -> None:
        for number, handler in self._previous.items():
            signal.signal(number, handler)

    def _on_first_signal(self, number: int, _frame: FrameType | None) -> None:
        if number == SIGHUP and self._on_hangup is not None and not self._is_hangup_an_end:
            self._token.run_sync_soon(self._on_hangup)
            return
        self._previous[SIGHUP] = signal.SIG_IGN
        signal.signal(SIGHUP, signal.SIG_IGN)
        self._first_signal_s = time.monotonic()
        for forcing in (signal.SIGINT, signal.SIGTERM):
            signal.signal(forcing, self._on_later_signal)
        self._token.run_sync_soon(self._stop, number)

    def _on_later_signal(self, number: int, _frame: FrameType | None) -> None:
        """Force the exit by passing the signal on, unless it is part of the first shutdown request."""
        if time.monotonic() - self._first_signal_s >= DEBOUNCE_S:
            signal.signal(number, self._next_one or self._previous[signal.Signals(number)])
            signal.raise_signal(number)

    def _stop(self, number: int) -> None:
        self._on_stop(signal.Signals(number).name)
        self.scope.cancel()


@contextmanager
def stopped_by_signals(
    *,
    on_stop: Callable[[str], None] = lambda _name: None,
    next_one: Handler | None = None,
    on_hangup: Callable[[], None] | None = None,
) -> Iterator[None]:
    """Cancel the block on the first stop signal (SIGINT, SIGTERM or SIGHUP). Its cleanup has no time limit.

    Args:
        on_stop: Called with the name of the first signal.
        next_one: The handler for a later SIGINT or SIGTERM. None selects the previous handler.
        on_hangup: Called for a SIGHUP that does not stop the command, as when there is no terminal.
    """
    handlers = _StopHandlers(on_stop, next_one, on_hangup)
    handlers.install()
    scope = handlers.scope
    _scopes.append(scope)
    try:
        with scope:
            yield
    finally:
        if scope in _scopes:
            _scopes.remove(scope)
        handlers.uninstall()
