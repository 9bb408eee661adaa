"""A non-blocking replacement for stderr, so that logging can never stall or crash a node.

The log's reader may exit, stop reading or run out of disk space. Lines are therefore queued in a bounded buffer and
written by a background thread. Lines that do not fit, or whose write fails, are dropped and counted. After a write
succeeds again, the next line is followed by a ``log_lines_lost`` event with the count, which is also a node counter. If
the thread cannot be started, the caller writes as much as the descriptor accepts without blocking.

The sink never raises. It blocks only at process exit, for at most ``EXIT_FLUSH_S``.
"""

import atexit
import codecs
import contextlib
import errno
import io
import os
import select
import sys
import threading
from collections import deque
from collections.abc import Callable
from typing import Final

from replog.process.resource_limits import LOG_LINES_LOST as LOST
from replog.process.resource_limits import losses
from replog.process.thread_start import start_thread

BYTES_MAX: Final = 4 * 2**20
"""The default limit on buffered log output."""
EXIT_FLUSH_S: Final = 1.0
"""How long the process waits at exit for buffered lines to be written."""
_PIPE_BUF: Final[int] = getattr(select, "PIPE_BUF", 512)  # Windows has none; 512 is the least that POSIX allows
_PAUSE_S: Final = 0.5
"""The delay after a write error before the next attempt. A full disk may have free space by then."""


class LogSink(io.TextIOBase):
    """A thread-safe text stream that buffers its input and writes it to a file descriptor in order.

    Args:
        descriptor: The file descriptor to write to. The sink does not close it.
        bytes_max: The buffer limit. Writes that would exceed it are dropped.
        encoding: The output encoding. Characters that it cannot represent are backslash-escaped.
    """

    def __init__(self, descriptor: int, *, bytes_max: int = BYTES_MAX, encoding: str = "utf-8") -> None:
        self._descriptor = descriptor
        self._encoding = encoding
        self._encoder = codecs.getincrementalencoder(encoding)("backslashreplace")
        self._bytes_max = bytes_max
        self._waiting: deque[bytes] = deque()
        self._waiting_bytes = 0
        self._changed = threading.Condition()
        self._is_ending = False
        self._is_gone = False
        self._last_write_succeeded = False
        self._unreported_count = 0
        self._is_reporting = False
        self.on_lost: Callable[[int], object] = lambda _count: None
        """Called with the number of dropped lines once writes succeed again, so that the loss can be logged."""
        self._thread: threading.Thread | None = None
        """The writer thread, or None while the process is unable to start one."""
        self._ensure_writer()

    # --- a text stream ---

    @property
    def encoding(self) -> str:  # type: ignore[override]
        return self._encoding

    def writable(self) -> bool:
        return True

    def isatty(self) -> bool:
        return os.isatty(self._descriptor)

    def fileno(self) -> int:
        return self._descriptor

    def flush(self) -> None:
        """Do nothing. Buffered text is written in the background."""

    def write(self, text: str) -> int:
        unreported_count = 0
        with self._changed:
            data = self._encoder.encode(text)
            if self._is_gone or self._waiting_bytes + len(data) > self._bytes_max:
                self._lose(data)
            else:
                self._waiting.append(data)
                self._waiting_bytes += len(data)
                self._changed.notify()
                self._ensure_writer()
                if (
                    self._unreported_count
                    and self._last_write_succeeded
                    and not self._is_reporting
                    and text.endswith("\n")
                ):
                    unreported_count = self._unreported_count
                    self._unreported_count = 0
                    self._is_reporting = True
        if unreported_count:
            with contextlib.suppress(Exception):
                self.on_lost(unreported_count)
            self._is_reporting = False
        return len(text)

    def leave(self) -> None:
        """Flush the buffer at process exit, waiting at most ``EXIT_FLUSH_S``."""
        with self._changed:
            self._is_ending = True
            self._changed.notify()
            self._ensure_writer()
        if self._thread is not None:
            self._thread.join(EXIT_FLUSH_S)

    # --- writing ---

    def _lose(self, data: bytes) -> None:
        count = max(1, data.count(b"\n"))
        self._unreported_count += count
        losses[LOST] += count

    def _ensure_writer(self) -> None:
        """Start the writer thread if there is none. If that fails, write from the calling thread without blocking."""
        if self._thread is not None:
            return
        try:
            self._thread = start_thread("log", self._write_forever)
        except RuntimeError:
            self._write_without_blocking()

    def _write_without_blocking(self) -> None:
        """Write as much as the descriptor accepts without blocking, and leave the rest for the next call.

        ``select`` guarantees only ``PIPE_BUF`` bytes of space in a pipe, so no single write is larger.
        """
        with contextlib.suppress(OSError, ValueError):
            while self._waiting and select.select([], [self._descriptor], [], 0)[1]:
                line = self._waiting.popleft()
                data = line[:_PIPE_BUF]
                rest = line[_PIPE_BUF:]
                if rest:
                    self._waiting.appendleft(rest)
                self._waiting_bytes -= len(data)
                self._write_all(data)

    def _write_forever(self) -> None:
        while True:
            with self._changed:
                while not self._waiting and not self._is_ending:
                    self._changed.wait()
                if not self._waiting:
                    return
                data = b"".join(self._waiting)
                self._waiting.clear()
            error = self._write_all(data)
            with self._changed:
                self._waiting_bytes -= len(data)
                self._last_write_succeeded = not error
                self._is_gone = error in (errno.EPIPE, errno.EBADF)
                if self._is_gone:
                    self._drop_waiting()
                    return
                if error:
                    self._changed.wait_for(lambda: self._is_ending, _PAUSE_S)

    def _drop_waiting(self) -> None:
        for data in self._waiting:
            self._lose(data)
        self._waiting.clear()
        self._waiting_bytes = 0

    def _write_all(self, data: bytes) -> int:
        """Write all of ``data`` and return 0. On failure, count the unwritten lines as lost and return the errno."""
        left = memoryview(data)
        while left:
            try:
                left = left[os.write(self._descriptor, left) :]
            except BlockingIOError:
                with contextlib.suppress(OSError, ValueError):
                    select.select([], [self._descriptor], [], _PAUSE_S)
            except OSError as error:
                with self._changed:
                    self._lose(bytes(left))
                return error.errno or errno.EIO
        return 0


def log_through_sink() -> LogSink:
    """Replace ``sys.stderr`` with a ``LogSink`` for the rest of the process, and return the sink."""
    sink = LogSink(2, encoding=getattr(sys.stderr, "encoding", None) or "utf-8")
    sys.stderr = sink
    atexit.register(sink.leave)
    return sink


def open_standard_streams() -> None:
    """Open ``/dev/null`` in place of a closed stdin, stdout or stderr.

    Otherwise a file opened later, possibly a node's Paxos log, would get that descriptor and receive printed output.
    """
    for number, name, mode in ((0, "stdin", "r"), (1, "stdout", "w"), (2, "stderr", "w")):
        try:
            os.fstat(number)
        except OSError:
            os.open(os.devnull, os.O_RDWR)  # gets the lowest free descriptor
        if getattr(sys, name) is None:
            setattr(sys, name, open(number, mode, encoding="utf-8", closefd=False))  # noqa: SIM115 - stays open
