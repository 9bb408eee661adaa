"""Read single key presses from a terminal or a pipe while a command runs.

The terminal is switched to cbreak mode only while the command is in the foreground. In the background, the terminal's
input and settings belong to the shell.
"""

import os
import signal
import stat
import sys
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress

import trio

from replog.process.operating_system import can_read_keys, read_single_keys, save_terminal

_RETRY_S = 0.5


def can_be_steered() -> bool:
    """Return whether standard input can deliver key presses, that is, whether it is a terminal, a pipe or a socket."""
    if not can_read_keys():
        return False
    with suppress(OSError, ValueError):
        kind = os.fstat(sys.stdin.fileno()).st_mode
        return os.isatty(sys.stdin.fileno()) or stat.S_ISFIFO(kind) or stat.S_ISSOCK(kind)
    return False


async def typed_keys() -> AsyncIterator[str]:
    """Yield each character from standard input until EOF. Yield nothing unless it is a terminal, pipe or socket."""
    if not can_be_steered():
        return
    descriptor = sys.stdin.fileno()
    with _single_keys(descriptor) as take_terminal:
        while True:
            if not take_terminal():
                await trio.sleep(_RETRY_S)
                continue
            await trio.lowlevel.wait_readable(descriptor)
            try:
                typed = os.read(descriptor, 64)
            except OSError:  # the process was moved to the background while waiting
                await trio.sleep(_RETRY_S)
                continue
            if not typed:
                return
            for key in typed.decode(errors="replace"):
                yield key


@contextmanager
def _single_keys(descriptor: int) -> Iterator[Callable[[], bool]]:
    """Yield a function that returns whether keys can be read now, and enables cbreak mode on a terminal if so.

    The terminal's settings are restored on exit.
    """
    if not os.isatty(descriptor):
        yield lambda: True
        return
    restore = save_terminal(descriptor)
    on_background_read = signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # or a background read would stop the process

    def take() -> bool:
        if not _is_in_foreground(descriptor):
            return False
        read_single_keys(descriptor)
        return True

    try:
        yield take
    finally:
        if _is_in_foreground(descriptor):
            restore()
        signal.signal(signal.SIGTTIN, on_background_read)


def _is_in_foreground(descriptor: int) -> bool:
    try:
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    except OSError:
        return False
