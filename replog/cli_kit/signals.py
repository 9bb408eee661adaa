"""Signals that end a command in order: from a keyboard, a supervisor, or a terminal that is closed.

A terminal that is closed may send more than one hangup, so only another SIGINT or SIGTERM hurries; and not one that
comes with the first, since ``timeout`` and others tell a process, and then the group that it is in. Where whoever
started the command had hangups ignored (``nohup``), they stay so. Where there is no terminal a hangup is somebody's
word, and by custom it means: read your files again. It ends nothing there: a supervisor that is told to start again
what has failed would leave it at that. ``command_start`` sees which it is, and has hangups passed over.
"""

from __future__ import annotations

import os
import signal
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import FrameType
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    import trio

Handler = Callable[[int, FrameType | None], object]

ONE_WISH_S = 0.5
"""Signals that come this close together say one thing."""
_HEARD = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}
_waiting: list[trio.CancelScope] = []
"""Who is to be cancelled by them; nobody in a child that is forked off."""


_before = threading.local()
"""What the thread that forks lets in otherwise."""


def _hold_signals() -> None:
    """One that is sent to a child as soon as it is there waits until it has ways of its own."""
    if _waiting:
        _before.mask = signal.pthread_sigmask(signal.SIG_BLOCK, _HEARD)


def _let_signals_in() -> None:
    if _waiting:
        signal.pthread_sigmask(signal.SIG_SETMASK, _before.mask)


def _end_by_signals() -> None:
    """In the child: they do what they do to any process."""
    if _waiting:
        for number in (signal.SIGTERM, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        signal.signal(signal.SIGINT, signal.default_int_handler)
        _let_signals_in()
        _waiting.clear()


os.register_at_fork(before=_hold_signals, after_in_parent=_let_signals_in, after_in_child=_end_by_signals)


@contextmanager
def stopped_by_signals(
    *,
    on_stop: Callable[[str], None] | None = None,
    next_one: Handler | None = None,
    on_hangup: Callable[[], None] | None = None,
) -> Iterator[None]:
    """The first of them cancels what is inside, which then has the time that it needs.

    Parameters
    ----------
    on_stop: told the name of the first.
    next_one: what the next SIGINT or SIGTERM does; None: what it did before.
    on_hangup: called by hangups that are not to end anything.
    """
    import trio

    token = trio.lowlevel.current_trio_token()
    scope = trio.CancelScope()

    def stop(number: int) -> None:
        if on_stop is not None:
            on_stop(signal.Signals(number).name)
        scope.cancel()

    def hear(number: int, _frame: FrameType | None) -> None:
        """Between two bytecodes, so also while a command hangs and the event loop hears nothing."""
        if number == signal.SIGHUP and on_hangup is not None and not is_hangup_an_end:
            token.run_sync_soon(on_hangup)
            return
        before[signal.SIGHUP] = signal.SIG_IGN
        signal.signal(signal.SIGHUP, signal.SIG_IGN)
        first_s = time.monotonic()

        def hurry(number: int, _frame: FrameType | None) -> None:
            if time.monotonic() - first_s >= ONE_WISH_S:
                signal.signal(number, next_one or before[signal.Signals(number)])
                signal.raise_signal(number)

        for hurrying in (signal.SIGINT, signal.SIGTERM):
            signal.signal(hurrying, hurry)
        token.run_sync_soon(stop, number)

    before = {number: signal.getsignal(number) for number in _HEARD}
    is_hangup_an_end = before[signal.SIGHUP] is signal.SIG_DFL
    for number in _HEARD:
        if number != signal.SIGHUP or is_hangup_an_end or on_hangup is not None:
            signal.signal(number, hear)
    _waiting.append(scope)
    try:
        with scope:
            yield
    finally:
        if scope in _waiting:
            _waiting.remove(scope)
        for number, handler in before.items():
            signal.signal(number, handler)
