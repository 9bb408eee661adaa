"""The exceptions with which a worker's block decides about the next attempt at its job."""

from datetime import timedelta


class DoNotRetry(Exception):
    """Raise it in a job's block to make the job dead at once, whatever attempts it has left."""


class RetryAfter(Exception):
    """Raise it in a job's block to choose the delay before the next attempt.

    Args:
        delay: Replaces the queue's backoff, and may exceed ``backoff_max``. Zero or less means no delay.
        reason: Becomes part of ``Job.error``.
        is_failure: With False, the attempt does not count towards ``attempts_max``, so the job can be postponed any
            number of times. Use it to wait out a rate limit.
    """

    is_failure = True  # a subclass may set ``delay`` without calling ``__init__``

    def __init__(self, delay: timedelta, reason: str = "", *, is_failure: bool = True) -> None:
        if not isinstance(delay, timedelta):
            raise TypeError(f"delay must be a datetime.timedelta, not {type(delay).__name__}")
        super().__init__(delay, reason)
        self.delay = delay
        self._reason = reason
        self.is_failure = is_failure

    def __str__(self) -> str:
        return f"{self.delay.total_seconds():g} s" + (f", {self._reason}" if self._reason else "")
