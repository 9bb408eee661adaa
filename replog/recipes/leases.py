"""What the state machines and the clients of locks and jobs share: ``LeaseLost``, and the checks of durations."""

from datetime import timedelta
from typing import Final

from replog.errors import Rejected

DURATION_MAX: Final = timedelta(days=365_000)
"""Longer durations, such as ``timedelta.max``, count as this one, so that their end fits a ``datetime``."""


class LeaseLost(Rejected):
    """The lease on a lock or a job has ended, so another client may have it."""


def duration_checked(name: str, duration: timedelta) -> timedelta:
    """Return a command's duration, limited to ``DURATION_MAX``. Reject the command if it is zero or negative."""
    if duration <= timedelta(0):
        raise Rejected(f"{name} must be positive, not {duration.total_seconds():g} seconds")
    return min(duration, DURATION_MAX)


def seconds_of(name: str, duration: object) -> float:
    """Validate a duration on the caller's side, and return it in seconds."""
    if not isinstance(duration, timedelta):
        raise TypeError(f"{name} must be a datetime.timedelta, not {type(duration).__name__}")
    if duration <= timedelta(0):
        raise ValueError(f"{name} must be positive, not {duration.total_seconds():g} seconds")
    return min(duration, DURATION_MAX).total_seconds()
