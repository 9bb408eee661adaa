"""Logs where a state machine's ``apply`` or ``query`` raised an exception.

A logged traceback has the file, line and function of each frame, and the type of each exception in the chain. It has no
local variables and no exception messages, because both can contain payload data. The caller receives the message.

Only the leader captures the traceback of a command. Capturing must therefore not affect the replicated outcome: it runs
no code of the state machine, keeps no frame alive and never raises.
"""

import math
import os
from collections.abc import Callable
from itertools import dropwhile, groupby
from typing import Any, Final

from replog.errors import IndexNotReady
from replog.paxos.ballot import Slot

TRACEBACK_WINDOW_S: Final = 60.0
TRACEBACKS_PER_WINDOW_MAX: Final = 10
CHAIN_LENGTH_MAX: Final = 8
TRACEBACK_LINES_MAX: Final = 60
"""Frame lines per exception. A longer traceback loses its middle."""

EXPECTED_ATTRIBUTE: Final = "_replog_is_expected"
"""Marks an exception with which library code refuses a call in normal operation. It is not logged."""

_PACKAGE_PREFIX: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep
_CAUSE: Final = "The above exception was the direct cause of the following exception:"
_CONTEXT: Final = "During handling of the above exception, another exception occurred:"
_MEMBER: Final = "The above exception is the first one in the following exception group:"

# An exception class can override these attributes. The built-in descriptors bypass such overrides.
_traceback_of: Final = vars(BaseException)["__traceback__"].__get__
_cause_of: Final = vars(BaseException)["__cause__"].__get__
_context_of: Final = vars(BaseException)["__context__"].__get__
_suppresses_context: Final = vars(BaseException)["__suppress_context__"].__get__
_members_of: Final = vars(BaseExceptionGroup)["exceptions"].__get__
_name_of: Final = vars(type)["__qualname__"].__get__

type _Frame = tuple[str, int, str]
"""File, line and function."""
type Trace = tuple[tuple[str, tuple[_Frame, ...], str], ...]
"""An exception and then its causes. Each has its type name, its frames, and the sentence that links it to its cause."""


def capture(error: BaseException) -> Trace:
    """Copy the locations out of an exception and its causes. Return an empty trace if memory runs out."""
    try:
        return _capture(error)
    except MemoryError:
        return ()


def is_expected(error: BaseException) -> bool:
    """Return whether an exception has ``EXPECTED_ATTRIBUTE``, or only makes its caller wait for an index."""
    if type(error) is IndexNotReady:
        return True
    return type(error) in (LookupError, TypeError) and EXPECTED_ATTRIBUTE in vars(error)


def _capture(error: BaseException) -> Trace:
    """Return the class name and the stack of ``error`` and of each exception chained to it, without their frames."""
    chain = []
    seen: list[int] = []
    current: BaseException | None = error
    while current is not None and len(seen) < CHAIN_LENGTH_MAX and id(current) not in seen:
        seen.append(id(current))
        frames = []
        entry = _traceback_of(current)
        while entry is not None:
            code = entry.tb_frame.f_code
            frames.append((code.co_filename, entry.tb_lineno, code.co_name))
            entry = entry.tb_next
        kind = type(current)
        cause = _cause_of(current)
        link = _CAUSE
        if cause is None and issubclass(kind, BaseExceptionGroup):
            cause = _members_of(current)[0]
            link = _MEMBER
        elif cause is None and not _suppresses_context(current):
            cause = _context_of(current)
            link = _CONTEXT
        name = str.__str__(_name_of(kind))  # a copy, if the name is of a str subclass with methods of its own
        chain.append((name, tuple(frames), link))
        current = cause
    return tuple(chain)


def format_trace(trace: Trace) -> str:
    """Format a trace as Python does, with the first cause at the top."""
    lines: list[str] = []
    for name, frames, link in reversed(trace):
        if lines:
            lines += ["", link, ""]
        lines += ["Traceback (most recent call last):", *_frame_lines(frames), name]
    return "\n".join(lines)


def _frame_lines(frames: tuple[_Frame, ...]) -> list[str]:
    """Format the frames, except for replog's own frames that lead to the state machine."""
    shown = tuple(dropwhile(lambda frame: frame[0].startswith(_PACKAGE_PREFIX), frames)) or frames
    lines = []
    for (file, line, function), run in groupby(shown):
        lines.append(f'  File "{file}", line {line}, in {function}')
        if repeats := len(list(run)) - 1:
            lines.append(f"  [Previous line repeated {repeats} more times]")
    if (excess := len(lines) - TRACEBACK_LINES_MAX) > 0:
        half = TRACEBACK_LINES_MAX // 2
        lines[half:-half] = [f"  [{excess} lines omitted]"]
    return lines


class _RateLimit:
    """Limits logging per time window: each distinct traceback once, and ``TRACEBACKS_PER_WINDOW_MAX`` in total."""

    def __init__(self, clock: Callable[[], float]) -> None:
        self._clock = clock
        self._window_ends_s = -math.inf
        self._admitted: list[Trace] = []
        """The distinct tracebacks that were logged in the current window."""
        self._suppressed_count = 0
        """The number of tracebacks that were not logged since the last one that was."""

    def admit(self, trace: Trace) -> int | None:
        """Return None to suppress this traceback; otherwise how many were suppressed since the last logged one."""
        if (now_s := self._clock()) >= self._window_ends_s:
            self._window_ends_s = now_s + TRACEBACK_WINDOW_S
            self._admitted.clear()
        if not trace or len(self._admitted) >= TRACEBACKS_PER_WINDOW_MAX or trace in self._admitted:
            self._suppressed_count += 1
            return None
        self._admitted.append(trace)
        suppressed, self._suppressed_count = self._suppressed_count, 0
        return suppressed


class TracebackLog:
    """Writes the events ``apply_failed``, ``timer_failed`` and ``query_failed``, each with its own rate limit.

    Args:
        log: The node's ``EventLog``.
        clock: Returns monotonic seconds. Any thread may call it.
        leader_since: Returns the first slot of this node's current ballot, or None if the node is not the leader.
    """

    def __init__(self, log: Any, clock: Callable[[], float], leader_since: Callable[[], Slot | None]) -> None:
        self._log = log
        self._leader_since = leader_since
        self._command_limit = _RateLimit(clock)
        self._timer_limit = _RateLimit(clock)
        self._query_limit = _RateLimit(clock)
        self.pending: list[tuple[Trace, Slot, int, str, int]] = []
        """Trace, slot, offset, timer method and suppressed count of each failed command that ``flush`` will log."""

    def covers(self, slot: Slot) -> bool:
        """Return whether to log tracebacks for ``slot``: only if this node proposed it as the current leader.

        A slot that is replayed after a restart is always older, so it is not logged again.
        """
        first_slot = self._leader_since()
        return first_slot is not None and slot >= first_slot

    def add_command(self, trace: Trace, slot: Slot, offset: int, timer: str = "") -> None:
        """Queue a failed command for ``flush``, so that the host's logger never runs in the context of a command.

        ``timer`` is the method, if a timer ran it. A timer's name is never logged, because it holds keys or arguments.
        """
        if (suppressed := (self._timer_limit if timer else self._command_limit).admit(trace)) is not None:
            self.pending.append((trace, slot, offset, timer, suppressed))

    def flush(self) -> None:
        """Write an event for each queued command failure."""
        pending, self.pending = self.pending, []
        for trace, slot, offset, timer, suppressed in pending:
            if timer:
                self._log.warning("timer_failed", slot=slot, offset=offset, name=timer, **_fields(trace, suppressed))
            else:
                self._log.warning("apply_failed", slot=slot, offset=offset, **_fields(trace, suppressed))

    def log_query(self, error: BaseException) -> None:
        """Log the traceback of a failed query, subject to the rate limit. The event is dropped if memory runs out."""
        try:
            trace = capture(error)
            if (suppressed := self._query_limit.admit(trace)) is not None:
                self._log.warning("query_failed", **_fields(trace, suppressed))
        except MemoryError:
            return


class SilentTracebackLog(TracebackLog):
    """Logs nothing. It serves an applier that runs without a node."""

    def __init__(self) -> None:
        super().__init__(log=None, clock=float, leader_since=lambda: None)

    def log_query(self, error: BaseException) -> None:
        pass


def _fields(trace: Trace, suppressed: int) -> dict[str, Any]:
    """Build the log event fields for a traceback. structlog's console renderer prints ``stack`` on lines of its own."""
    return {"error": trace[0][0], "suppressed": suppressed, "stack": format_trace(trace)}
