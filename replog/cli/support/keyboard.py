"""Keys that steer a command while it runs: typed at a terminal, or written into a pipe.

A terminal is asked for single keys only while the command is in its foreground: in the background its keys are the
shell's, and so are its settings.
"""

from __future__ import annotations

import os
import signal
import stat
import sys
import termios
import tty
from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import contextmanager, suppress

import trio

_LOOK_AGAIN_S = 0.5


def can_be_steered() -> bool:
    """Whether anybody could type, or write, anything on standard input."""
    with suppress(OSError, ValueError):
        kind = os.fstat(sys.stdin.fileno()).st_mode
        return os.isatty(sys.stdin.fileno()) or stat.S_ISFIFO(kind) or stat.S_ISSOCK(kind)
    return False


async def typed_keys() -> AsyncIterator[str]:
    """Each key, until standard input ends; none where nobody can type."""
    if not can_be_steered():
        return
    descriptor = sys.stdin.fileno()
    with _single_keys(descriptor) as take_terminal:
        while True:
            if not take_terminal():
                await trio.sleep(_LOOK_AGAIN_S)
                continue
            await trio.lowlevel.wait_readable(descriptor)
            try:
                typed = os.read(descriptor, 64)
            except OSError:  # it was put into the background while it waited
                await trio.sleep(_LOOK_AGAIN_S)
                continue
            if not typed:
                return
            for key in typed.decode(errors="replace"):
                yield key


@contextmanager
def _single_keys(descriptor: int) -> Iterator[Callable[[], bool]]:
    """Lends what says whether keys may be read, having seen to it that they come without a newline."""
    if not os.isatty(descriptor):
        yield lambda: True
        return
    before = termios.tcgetattr(descriptor)
    on_background_read = signal.signal(signal.SIGTTIN, signal.SIG_IGN)  # or reading there would stop this process

    def take() -> bool:
        if not _is_in_foreground(descriptor):
            return False
        if termios.tcgetattr(descriptor)[3] & termios.ICANON:
            tty.setcbreak(descriptor, termios.TCSANOW)
        return True

    try:
        yield take
    finally:
        if _is_in_foreground(descriptor):
            termios.tcsetattr(descriptor, termios.TCSANOW, before)
        signal.signal(signal.SIGTTIN, on_background_read)


def _is_in_foreground(descriptor: int) -> bool:
    try:
        return os.tcgetpgrp(descriptor) == os.getpgrp()
    except OSError:
        return False
