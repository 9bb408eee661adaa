"""Keeps Ctrl-C from being lost in code that applies commands without a node.

Any exception inside ``apply`` is the command's own error, even ``KeyboardInterrupt``, because a command that raises one
must fail in the same way on every replica. A signal handler's exception would therefore be swallowed. A node keeps
signals away from commands (``node.server.Node.guarded``). All other code that runs an ``Applier`` uses one of these
context managers.
"""

import signal
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from functools import partial
from types import FrameType

type _Handler = Callable[[int, FrameType | None], object]


@contextmanager
def defer_interrupts() -> Iterator[None]:
    """Defer Ctrl-C until the end of the block. Use it if the resulting state is stored."""
    received: list[int] = []
    try:
        with _intercepted(signal.SIGINT, lambda _handler, number, _frame: received.append(number)):
            yield
    finally:
        if received:
            signal.raise_signal(signal.SIGINT)


@contextmanager
def repeat_interrupts() -> Iterator[None]:
    """Raise the exception of a SIGINT or SIGTERM handler again at the end of the block.

    The handler runs at once, so Ctrl-C also ends a command that loops forever. That command fails.
    """
    raised: list[BaseException] = []

    def record(handler: _Handler, number: int, frame: FrameType | None) -> None:
        try:
            handler(number, frame)
        except BaseException as error:
            raised.append(error)
            raise

    try:
        with _intercepted(signal.SIGINT, record), _intercepted(signal.SIGTERM, record):
            yield
    finally:
        if raised:
            raise raised[0]


@contextmanager
def _intercepted(number: int, intercept: Callable[[_Handler, int, FrameType | None], None]) -> Iterator[None]:
    """Pass a signal and its handler to ``intercept``. Do nothing outside the main thread, or without a handler."""
    handler = signal.getsignal(number)
    if not callable(handler) or threading.current_thread() is not threading.main_thread():
        yield
        return
    installed = partial(intercept, handler)
    try:
        signal.signal(number, installed)
        yield
    finally:
        if signal.getsignal(number) is installed:  # a handler may replace itself
            signal.signal(number, handler)
