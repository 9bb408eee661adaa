"""The exceptions with which a worker's block decides about the next attempt at its job."""

from __future__ import annotations

from datetime import timedelta


class DoNotRetry(Exception):
    """Raise it in a job's block to make the job dead at once, whatever attempts it has left."""


class RetryAfter(Exception):
    """Raise it in a job's block to choose the delay before the next attempt. The attempt counts as a failure.

    Args:
        delay: Replaces the queue's backoff, and may exceed ``backoff_max``. Zero or less means no delay.
        reason: Becomes part of ``Job.error``.
    """

    def __init__(self, delay: timedelta, reason: str = "") -> None:
        if not isinstance(delay, timedelta):
            raise TypeError(f"delay must be a datetime.timedelta, not {type(delay).__name__}")
        super().__init__(delay, reason)
        self.delay, self._reason = delay, reason

    def __str__(self) -> str:
        return f"{self.delay.total_seconds():g} s" + (f", {self._reason}" if self._reason else "")
