"""``Job``, the row of a ``Queue``, and the replies with which a queue leases a job to a worker."""

from datetime import datetime, timedelta
from typing import Any, ClassVar, Final, Literal

import attrs

from replog.errors import Rejected

JobState = Literal["delayed", "ready", "taken", "dead"]

# Commands apply these limits, so changing one needs a cluster version.
ERROR_LENGTH_MAX: Final = 1000
"""The length to which ``Queue.fail`` truncates an error."""
AHEAD_MAX: Final = 100
"""The most jobs that one command takes ahead."""
PRIORITY_MAX: Final = 100
"""The highest priority of a job. The lowest is its negative."""

EXPIRED: Final = "the lease expired"
EXPIRED_AHEAD: Final = "the lease expired after the job was taken ahead"
TIMED_OUT: Final = "the time limit was exceeded"
SUSPECT_ERRORS: Final = (EXPIRED, EXPIRED_AHEAD, TIMED_OUT)
"""The errors of a job whose lease has run out. Such a job may have crashed its worker."""


@attrs.frozen
class Job[T = Any]:
    """A job in a ``Queue``. Comparisons ignore ``worker``, ``started`` and ``releases``.

    Attributes:
        id: A number that is unique in the queue and the same in every attempt. Use it as an idempotency key.
        value: What was pushed.
        state: ``"delayed"``, ``"ready"``, ``"taken"`` or ``"dead"``.
        attempt: How many times the job has been taken. It identifies the current lease.
        failures: How many attempts have failed or expired since the job was pushed or requeued.
        error: Why the last attempt failed.
        until: When the delay or the lease ends, in log time.
        taker: The id that was passed to ``take``, while ``withdraw`` can undo that call.
        key: The key that was passed to ``push``.
        worker: The name of the worker that made the latest attempt. It is empty if the job was leased with ``take``.
        started: When the latest attempt began, in log time.
        releases: How many attempts ended with ``release`` since the job was pushed or requeued.
        failed_handler: The handler that has raised an exception for this dead job, or "". ``error`` then begins with a
            line about that exception, which has its class and message only in a query. ``requeue`` runs only the
            handler again.
        is_handled: Whether ``on_dead`` has run for this dead job, which then cannot be requeued.
        priority: The priority that was passed to ``push``.
    """

    _replog_added_fields: ClassVar = (
        *("key", "worker", "started", "releases", "_place"),
        *("failed_handler", "is_handled", "_since_ms", "priority"),
    )

    id: int
    value: T
    state: JobState
    attempt: int = 0
    failures: int = 0
    error: str = ""
    until: datetime | None = None
    taker: str = ""
    key: str | None = None
    worker: str = attrs.field(default="", eq=False)
    started: datetime | None = attrs.field(default=None, eq=False)
    releases: int = attrs.field(default=0, eq=False)
    _place: tuple[int, int] | None = attrs.field(default=None, eq=False, repr=False)
    """The place in line of a ready job that ``Queue._moved_back`` lists, among the jobs of its priority."""
    failed_handler: Literal["", "on_done", "on_dead"] = ""
    is_handled: bool = False
    _since_ms: int = attrs.field(default=0, eq=False, repr=False)
    """The log time at which the job became ready or dead, or was taken ahead. Renewing its lease resets it.

    It is 0 otherwise, and below cluster version 12.
    """
    priority: int = 0


class ResultNeeded(Rejected):
    """The queue's ``on_done`` handler needs a result, and the worker has not said that it can send one."""


@attrs.frozen
class LeasePeriod:
    """How long a worker may keep a job, counted from when it sent the command that took or renewed it.

    Attributes:
        is_last: Whether the queue's time limit ends this period, so that a renewal would add nothing.
    """

    length: timedelta
    is_last: bool = False


@attrs.frozen
class Grant:
    """A job that was leased to a worker.

    Attributes:
        row: The job as it is stored. It stays encoded, so that a worker can report a job that it cannot decode.
    """

    id: int
    attempt: int
    term: LeasePeriod
    row: bytes
