"""``Restarter`` runs ``process.stuck_call_restart`` for a node that owns its process (S5, S6).

It also has ``faulthandler`` write the stack of a crash or of a stuck call to a file, which the next start reads.

A signal could not end a stuck call, because user code never runs on the main thread. ``faulthandler``'s timeout would
kill a process that was only frozen. A watching child cannot kill a container's first process.
"""

import faulthandler
import os
import signal
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent import interpreters
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from typing import Final

from replog.process.logger import Logger
from replog.process.operating_system import register_at_fork, set_parent_death_signal
from replog.process.process_ownership import ProcessStart
from replog.process.stuck_call_restart import DUMP_SIGNAL
from replog.process.thread_start import start_thread

_SCRIPT: Final = """
import sys
sys.path[:] = path
from replog.process.stuck_call_restart import restart_if_stuck
restart_if_stuck(*arguments)
"""

log = Logger(__name__)


class Restarter:
    """Restarts this process as ``start`` describes, if the call in ``note`` is stuck. A process has at most one."""

    def __init__(self, start: ProcessStart, note: memoryview, limit_s: float) -> None:
        self._start = start
        self._note = note
        self._limit_s = limit_s
        self._terminated = -1
        """A descriptor that becomes readable at a stop signal, or -1 outside of ``running``."""
        self._interpreter = ExitStack()
        self._lock = threading.Lock()
        """Held while the interpreter is paused for a fork, or is stopping."""

    @contextmanager
    def running(self, stack_path: Path) -> Iterator[None]:
        """Watch the note during the block. Enter it on the thread that runs the calls, whose stack may overflow."""
        with ExitStack() as stack:
            try:
                stack.enter_context(_dumping_stacks(stack_path))
            except OSError:  # the disk may be full, and ``DUMP_SIGNAL`` would end a process that has no handler
                stack.enter_context(_dumping_stacks(Path(os.devnull)))
            self._terminated = stack.enter_context(_noting_stop_signals())
            self._start_interpreter()
            stack.callback(self._stop)
            register_at_fork(before=self._pause, after_in_parent=self._resume, after_in_child=self._leave_child)
            yield

    def _start_interpreter(self) -> None:
        """Start the subinterpreter, and wait until it no longer needs this interpreter's GIL."""
        own, other = socket.socketpair()
        thread = start_thread("replog restarter", lambda: self._run_interpreter(other))
        self._interpreter.enter_context(own)
        self._interpreter.callback(thread.join)
        self._interpreter.callback(own.shutdown, socket.SHUT_WR)
        own.recv(1)

    def _run_interpreter(self, owner: socket.socket) -> None:
        start = self._start
        set_parent_death_signal(start.parent_death_signal)  # the new program inherits that of this thread
        restart = start.folder, start.command, start.environment, start.ignores_hangup
        arguments = self._note, self._limit_s, owner.fileno(), self._terminated, restart
        try:
            with owner, closing(interpreters.create()) as interpreter:
                interpreter.prepare_main(path=tuple(map(str, sys.path)), arguments=arguments)
                interpreter.exec(_SCRIPT)
        except Exception as error:
            log.warning("restarter_failed", reason=str(error))

    def _stop(self) -> None:
        with self._lock:
            self._terminated = -1
            self._interpreter.close()

    def _pause(self) -> None:
        """Stop the interpreter before a fork, because the child would crash beside it."""
        self._lock.acquire()
        self._interpreter.close()

    def _resume(self) -> None:
        try:
            if self._terminated >= 0:
                self._start_interpreter()
        finally:
            self._lock.release()

    def _leave_child(self) -> None:
        """Keep a crash of a forked child out of its parent's file."""
        self._terminated = -1
        faulthandler.disable()
        self._lock.release()


@contextmanager
def _dumping_stacks(path: Path) -> Iterator[None]:
    """Write the stack to a new file at a crash, and at ``DUMP_SIGNAL``."""
    with open(path, "wb") as file:
        faulthandler.enable(file, c_stack=False)
        faulthandler.register(DUMP_SIGNAL, file, all_threads=False)
        try:
            yield
        finally:
            faulthandler.unregister(DUMP_SIGNAL)
            faulthandler.disable()


@contextmanager
def _noting_stop_signals() -> Iterator[int]:
    """Yield a descriptor that a stop signal makes readable. Unlike a Python handler, ``faulthandler`` needs no GIL."""
    with ExitStack() as stack:
        reader, writer = os.pipe()
        stack.callback(os.close, reader)
        stack.callback(os.close, writer)
        os.set_blocking(writer, False)
        for number in (signal.SIGTERM, signal.SIGINT):
            faulthandler.register(number, writer, all_threads=False, chain=True)
            stack.callback(faulthandler.unregister, number)
        yield reader
