"""Keeps a timer pending if a migration gets in its way before the activation.

Until the activation, a class with ``down=`` converts rows in both directions. The old code converts none, so it would
run a timer for which ``up`` or ``down`` raises, or loses a value (``round_trip_check``). Such a timer has no caller who
could try again. So its writes are undone, and it is set again under the same name, as an ordinary timer that the old
code can run too. It succeeds after a rollback, a repair of the row, or the activation.

That also holds if the timer has caught the exception, as a recipe does, because it has then skipped some of its work.
Any other failure ends a timer as it does in the old code, so that the two agree during a rolling upgrade.
"""

from __future__ import annotations

from typing import Final

from replog.apply.deploys.versions import POSTPONED_TIMERS
from replog.service.calls.methods import Method
from replog.service.context import Frame, note_lossy_down

from .round_trip_check import lost_value

POSTPONED_MS: Final = 60_000
"""How long such a timer waits before it runs again."""
_TRANSIENT_ERRORS: Final = (MemoryError, RecursionError)
"""The applier retries after these, because other replicas may not have them."""


def postpone_timer(frame: Frame, method: Method, request: bytes, error: Exception) -> bool:
    """Set a timer again if its command has raised ``error`` and a conversion may be the cause. Return True if so."""
    if not frame.is_timer or frame.time_ms is None or frame.version == frame.layout.version:
        return False
    state = frame.staged
    if state.versions.cluster < POSTPONED_TIMERS or isinstance(error, _TRANSIENT_ERRORS):
        return False
    if not (problem := frame.failed_conversion or _lossy_conversion(frame, method, request)):
        return False
    assert state.timers is not None
    note_lossy_down(frame)
    state.discard_writes()
    state.schedule(state.timers.firing_name, frame.time_ms + POSTPONED_MS, request)
    report = TypeError(
        f"the timer stays pending and runs again in a minute, because version {frame.layout.version} is not active "
        f"yet and {problem}"
    )
    report.__cause__ = error
    state.report_failure(method.name, request, report)
    return True


def _lossy_conversion(frame: Frame, method: Method, request: bytes) -> str:
    try:
        what = lost_value(frame, method, request)
    except _TRANSIENT_ERRORS:
        raise
    except Exception:  # ``down`` refuses an argument, or the old types cannot read it either
        return frame.failed_conversion
    return f"down= does not restore {what}" if what else ""
