"""Ends a call of the application that has run for too long, also in a loop that touches no state (S2).

``sys.monitoring`` events are off until then. Their callbacks raise at the loops and calls of the application's code, so
replog's frames see only an exception from a callee. A call into C is out of reach until it returns.

The first exception comes where it harms least: at the end of a loop's body, outside ``__enter__`` and ``__exit__``.
Cleanup code then runs undisturbed for a moment. After that every loop and call raises, so no ``except`` keeps it going.
"""

import inspect
import time
from contextlib import suppress
from sys import monitoring
from threading import get_ident
from traceback import walk_stack
from types import CodeType, FrameType
from typing import Any, Final

from replog.apply.checks.call_sites import is_interruptible_file, is_standard
from replog.apply.execution.running_call import RunningCall, TimeLimitExceeded
from replog.process.call_clock import THREAD

LOOP_WAIT_S: Final = 0.2
"""How long the first exception waits for a loop. A recursion has none."""
CLEANUP_S: Final = 0.5
"""How long ``__exit__``, ``finally`` and ``except`` may run. Both times together are below ``GRACE_S``."""
_EVENTS: Final = monitoring.events
_TOOLS: Final = (4, 3, 5, 2, 1, 0)
"""The ids of ``sys.monitoring``. No kind of tool has reserved the first two."""
_CONTEXT_METHODS: Final = ("__enter__", "__exit__")


class CallInterrupt:
    """Makes the calls of one node raise while they are ``overdue``. Use it from another thread."""

    def __init__(self, call: RunningCall) -> None:
        self._call = call
        self._tool: int | None = None
        """The tool id in ``sys.monitoring`` while the events are on."""
        self._first_event_s: float | None = None
        """When the first event arrived after the events were turned on."""
        self._first_raise_s: float | None = None
        """When ``TimeLimitExceeded`` was first raised. The call then has ``CLEANUP_S`` until it is raised again."""

    def begin(self) -> None:
        """Turn the events on. Do nothing if other tools use all ids of ``monitoring``."""
        self._first_event_s = self._first_raise_s = None
        if self._tool is None and (tool := _claim_tool()) is not None:
            self._tool = tool
            monitoring.register_callback(tool, _EVENTS.JUMP, self._on_jump)
            monitoring.register_callback(tool, _EVENTS.PY_START, self._on_call)
            monitoring.set_events(tool, _EVENTS.JUMP | _EVENTS.PY_START)

    def end(self) -> None:
        """Turn the events off, because they slow every thread down."""
        if self._tool is not None:
            monitoring.free_tool_id(self._tool)
        self._tool = None

    def _on_jump(self, _code: CodeType, source: int, target: int) -> None:
        """Interrupt a loop of the application, or of a function of the standard library that it has called."""
        if target <= source and self._is_overdue_thread():
            frame = _monitored_frame()
            while is_standard(frame) and frame.f_back is not None:
                frame = frame.f_back
            self._raise_if_due(frame, is_loop=True)

    def _on_call(self, *_: object) -> None:
        if self._is_overdue_thread():
            self._raise_if_due(_monitored_frame(), is_loop=False)

    def _is_overdue_thread(self) -> bool:
        return bool(self._call.overdue) and self._call.note[THREAD] == get_ident()

    def _raise_if_due(self, frame: FrameType, *, is_loop: bool) -> None:
        if not is_interruptible_file(frame.f_code.co_filename):
            return
        now_s = time.monotonic()
        if self._first_event_s is None:
            self._first_event_s = now_s
        if self._first_raise_s is not None:
            is_due = now_s >= self._first_raise_s + CLEANUP_S
        else:
            is_due = now_s >= self._first_event_s + LOOP_WAIT_S or (is_loop and not _is_in_context_method(frame))
        if is_due:
            self._first_raise_s = self._first_raise_s or now_s
            raise TimeLimitExceeded(self._call.overdue)


def _monitored_frame() -> FrameType:
    """Return the frame whose event has called the callback that calls this function."""
    own: Any = inspect.currentframe()
    frame: FrameType = own.f_back.f_back
    del own  # a frame that refers to itself would keep its callers until the next garbage collection
    return frame


def _is_in_context_method(innermost: FrameType) -> bool:
    return any(frame.f_code.co_name in _CONTEXT_METHODS for frame, _ in walk_stack(innermost))


def _claim_tool() -> int | None:
    for tool in _TOOLS:
        with suppress(ValueError):
            monitoring.use_tool_id(tool, "replog")
            return tool
    return None
