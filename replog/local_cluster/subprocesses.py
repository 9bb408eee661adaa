"""Start child processes that the kernel kills when this process exits, however it exits.

The kernel kills a child when the *thread* that started it ends. So one daemon thread starts all children. A
``ThreadPoolExecutor`` thread would not do: it ends with the main thread, which other threads may outlive.

Only Linux has this call. On macOS, children outlive a process that is killed with SIGKILL.
"""

import os
import signal
import subprocess
import threading
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import Future
from queue import SimpleQueue
from typing import Any

import trio

from replog.process.operating_system import parent_death_hook

_Starter = SimpleQueue[Callable[[], None]]
"""A queue of functions that the starter thread runs."""
_starters: dict[int, _Starter] = {}


class _Child(subprocess.Popen[bytes]):
    """A child process whose ``poll`` is safe against Ctrl-C under trio.

    ``Popen.poll`` takes a lock outside its ``try`` block. A ``KeyboardInterrupt`` at that point leaves the lock held,
    and every later ``wait`` then blocks forever.
    """

    @trio.lowlevel.enable_ki_protection
    def poll(self) -> int | None:
        return super().poll()


def start_child(command: Sequence[str], **options: Any) -> subprocess.Popen[bytes]:
    """Start a process like ``subprocess.Popen``, but make the kernel kill it when this process exits."""
    started: Future[subprocess.Popen[bytes]] = Future()

    def start() -> None:
        try:
            started.set_result(_Child(command, preexec_fn=parent_death_hook(), **options))
        except BaseException as error:
            started.set_exception(error)

    _starter(os.getpid()).put(start)
    try:
        return started.result()
    except BaseException:  # Popen's error, or an exception from a signal handler
        started.add_done_callback(_end_unwanted)
        raise


def end_children(processes: Iterable[subprocess.Popen[bytes]], timeout_s: float) -> None:
    """Send SIGTERM and SIGCONT to each process, and kill any that has not exited after ``timeout_s``."""
    running = list(processes)  # ``Popen`` sends no signal to a process that has exited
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
    """Return the queue of this process's starter thread, creating the thread if needed. A forked child gets its own.

    Two racing callers may each create a thread, and one then stays idle. A lock could stay held forever in a forked
    child.
    """
    return _starters.get(process) or _starters.setdefault(process, _new_starter())


def _new_starter() -> _Starter:
    starter = _Starter()
    threading.Thread(target=_start_forever, args=(starter,), name="replog children", daemon=True).start()
    return starter


def _start_forever(starter: _Starter) -> None:
    while True:
        starter.get()()


def _end_unwanted(started: Future[subprocess.Popen[bytes]]) -> None:
    """Kill a child whose caller was interrupted and so would never stop it."""
    if started.exception() is None:
        started.result().kill()
