"""Child processes that end with this one, however that went: the kernel sees to it.

It kills them when the *thread* that started them ends. So one thread starts them all, and lives as long as the process:
one of a ``ThreadPoolExecutor`` would end with the main thread, which others may outlive.
"""

from __future__ import annotations

import ctypes
import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any, Final

_PR_SET_PDEATHSIG: Final = 1
_libc = ctypes.CDLL(None)
_Starter = SimpleQueue[Callable[[], None]]
"""What is put in there, one thread does."""
_starters: dict[int, _Starter] = {}


def start_child(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """What ``subprocess.Popen`` does and raises, for a process that is not to outlive this one."""
    started: Future[subprocess.Popen[bytes]] = Future()

    def start() -> None:
        try:
            started.set_result(subprocess.Popen(command, preexec_fn=_end_with_parent, **options))
        except BaseException as error:
            started.set_exception(error)

    _starter(os.getpid()).put(start)
    try:
        return started.result()
    except BaseException:  # its own error, or what the handler of a signal raised
        started.add_done_callback(_end_unwanted)
        raise


def end_children(processes: Iterable[subprocess.Popen[bytes]], timeout_s: float) -> None:
    """Politely first, each with so much time; one that is stopped can't hear before it goes on."""
    running = [process for process in processes if process.poll() is None]
    for process in running:
        process.send_signal(signal.SIGTERM)
        process.send_signal(signal.SIGCONT)
    for process in running:
        try:
            process.wait(timeout_s)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()


def _starter(process: int) -> _Starter:
    """That of the one thread; a forked child has none of its parent's. Of two that are made at once the one that comes
    late is never asked: a lock might be held for ever in a forked child."""
    return _starters.get(process) or _starters.setdefault(process, _new_starter())


def _new_starter() -> _Starter:
    starter = _Starter()
    threading.Thread(target=_start_forever, args=(starter,), name="replog children", daemon=True).start()
    return starter


def _start_forever(starter: _Starter) -> None:
    while True:
        starter.get()()


def _end_with_parent() -> None:
    """In the child, before it becomes the command."""
    _libc.prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)


def _end_unwanted(started: Future[subprocess.Popen[bytes]]) -> None:
    """Whoever asked for it was interrupted, and would never end it."""
    if started.exception() is None:
        started.result().kill()
