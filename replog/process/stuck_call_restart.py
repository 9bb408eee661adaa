"""Restarts the process if the application's running call cannot be interrupted (S5).

Such a call may hold the GIL, so this file runs in a subinterpreter, which has its own. That interpreter cannot load
replog's libraries. No import may be lazy, because loading an extension module needs the main interpreter's GIL.
"""

import ctypes
import os
import select
import signal
from contextlib import suppress
from typing import Final

from replog.process.call_clock import GIVEN_UP, GRACE_S, POLL_S_MAX, THREAD, CallClock

DUMP_SIGNAL: Final[int] = getattr(signal, "SIGVTALRM", 0)  # Windows has none, and runs no node
"""Makes ``faulthandler`` write the stack of the thread that receives it."""
_DUMP_S: Final = 0.1
_EXIT_CODE: Final = 3
"""A supervisor restarts a node that exits with this code."""


def restart_if_stuck(
    note: memoryview,
    limit_s: float,
    owner: int,
    terminated: int,
    start: tuple[bytes, tuple[bytes, ...], tuple[bytes, ...], bool],
) -> None:
    """Replace this process with a new one if a call outlasts its limit by ``GRACE_S``.

    Args:
        owner: A socket. This function writes to it when it is ready, and returns when it becomes readable.
        terminated: A descriptor that is readable if the process has been told to stop. It then exits instead.
        start: The arguments of ``_execute``.
    """
    clock = CallClock(note)
    os.write(owner, b".")
    while clock.read() < limit_s + GRACE_S:
        if _is_readable(owner, POLL_S_MAX):
            return
    note[GIVEN_UP] = clock.began
    try:
        signal.pthread_kill(note[THREAD], DUMP_SIGNAL)
        if not _is_readable(terminated, _DUMP_S):
            _execute(*start)
    finally:
        os._exit(_EXIT_CODE)


def _is_readable(descriptor: int, wait_s: float) -> bool:
    poller = select.poll()
    poller.register(descriptor, select.POLLIN)
    return bool(poller.poll(1000 * wait_s))


def _execute(folder: bytes, command: tuple[bytes, ...], environment: tuple[bytes, ...], ignores_hangup: bool) -> None:
    """Run ``command`` under this process id, with only the standard streams. A subinterpreter has no ``os.execve``."""
    library = ctypes.CDLL(None)
    for descriptor in map(int, os.listdir("/dev/fd")):
        with suppress(OSError):
            os.set_inheritable(descriptor, descriptor <= 2)
    if ignores_hangup:
        library.signal(signal.SIGHUP, ctypes.c_void_p(signal.SIG_IGN))
    os.chdir(folder)
    library.execve(command[0], _array_of(command), _array_of(environment))


def _array_of(words: tuple[bytes, ...]) -> ctypes.Array[ctypes.c_char_p]:
    return (ctypes.c_char_p * (len(words) + 1))(*words)
