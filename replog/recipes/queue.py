"""``Queue``: a work queue with leases, retries and a dead-letter list.

A job is ``delayed``, ``ready``, ``taken`` or ``dead``, until a worker acknowledges it. One timer per job ends its delay
or its lease. Idle workers watch the count of ready jobs.
"""

from __future__ import annotations

from datetime import datetime, timedelta
from itertools import islice
from typing import Any, Generic, Literal

import attrs
from typing_extensions import TypeVar

from replog import blocking
from replog.client import Client
from replog.service.context import allow_on_full_disk, next_id
from replog.service.methods import command, query
from replog.service.service import Part
from replog.service.table import Table

from .leases import DURATION_MAX, Link, seconds_of
from .queue_client import ERROR_LENGTH_MAX, Deliveries
from .queue_client import Delivery as Delivery

T = TypeVar("T", default=Any)


JobState = Literal["delayed", "ready", "taken", "dead"]


@attrs.frozen
class Job(Generic[T]):
    """A job in a ``Queue``.

    Attributes:
        id: A number that is unique in the queue and the same in every attempt. Use it as an idempotency key.
        value: What was pushed.
        state: ``"delayed"``, ``"ready"``, ``"taken"`` or ``"dead"``.
        attempt: How many times the job has been taken. It identifies the current lease.
        failures: How many attempts have failed or expired since the job was pushed or requeued.
        error: Why the last attempt failed.
        until: When the delay or the lease ends, in log time.
        taker: The id that was passed to ``take``, while ``withdraw`` can undo that call.
    """

    id: int
    value: T
    state: JobState
    attempt: int = 0
    failures: int = 0
    error: str = ""
    until: datetime | None = None
    taker: str = ""


class Queue(Part, Generic[T]):
    """A queue whose jobs are delivered at least once, oldest first. ``Queue[T]()`` declares the type of the jobs.

    A command that calls ``push`` adds the job atomically with its other writes (the transactional outbox pattern).
    Workers use ``jobs``. The arguments must be the same on all replicas.

    Args:
        lease: How long a job stays taken after its worker has crashed or lost its connection.
        attempts_max: After this many failed attempts, a job moves to the dead-letter list.
        backoff: The delay before the first retry. It doubles with each failure.
        backoff_max: The longest delay before a retry.
    """

    _jobs = Table[int, Job[T]](name="jobs")
    _by_state = _jobs.index(lambda job: job.state)
    _by_taker = _jobs.index(lambda job: job.taker)
    _counts = Table[JobState, int](name="counts")
    _last_id = Table[None, int](name="last_id")

    def __init__(
        self,
        *,
        lease: timedelta = timedelta(seconds=30),
        attempts_max: int = 5,
        backoff: timedelta = timedelta(seconds=1),
        backoff_max: timedelta = timedelta(minutes=10),
    ) -> None:
        for name, duration in (("lease", lease), ("backoff", backoff), ("backoff_max", backoff_max)):
            seconds_of(name, duration)
        if type(attempts_max) is not int or attempts_max < 1:
            raise ValueError(f"attempts_max must be an int of at least 1, not {attempts_max!r}")
        self._lease, self._attempts_max = min(lease, DURATION_MAX), attempts_max
        self._backoff, self._backoff_max = backoff, min(backoff_max, DURATION_MAX)

    def jobs(self, client: Client | blocking.Client) -> Deliveries[T]:
        """Take jobs one after another, without end: ``async for job in ...: async with job: ...``.

        The iterator waits without polling, and continues through failovers. See ``Delivery`` for the block.

        Args:
            client: A client or an embedded replica. With a blocking client, use ``for`` and ``with``.

        Raises:
            ValueError: From the iterator, if ``lease`` is too short for a round trip to the cluster.
        """
        return Deliveries(self, Link(client))

    @command
    def push(self, value: T, delay: timedelta | None = None) -> int:
        """Add a job, which becomes ready at once or after ``delay``. Return its id."""
        job_id = self._last_id[None] = next_id(self._last_id.get(None, 0))
        delay = min(delay, DURATION_MAX) if delay is not None and delay > timedelta(0) else None
        self._store(None, Job(job_id, value, "delayed" if delay else "ready"), delay)
        return job_id

    @command
    def take(self, taker: str = "") -> Job[T] | None:
        """Lease the oldest ready job, or return None if there is none.

        Args:
            taker: A new unique id, which makes the call safe to repeat or to ``withdraw`` if its reply is lost. A
                repeated call renews the lease and returns the same job.
        """
        allow_on_full_disk()
        if (job := self._last_taken_by(taker)) and job.state == "taken":
            return self._store(job, job, self._lease)
        self.withdraw(taker)  # the lease of an earlier call may have expired
        for _, job in self._by_state.find("ready"):
            taken = attrs.evolve(job, state="taken", attempt=job.attempt + 1, taker=taker)
            return self._store(job, taken, self._lease)
        return None

    @command
    def withdraw(self, taker: str) -> bool:
        """Undo the ``take`` with this id, whose job was never started. Return False if there is nothing to undo.

        The job becomes ready again. If its lease has expired and no other worker has taken it, that failure is undone.
        """
        allow_on_full_disk()
        if job := self._last_taken_by(taker):
            failures = job.failures if job.state == "taken" else job.failures - 1
            error = job.error if failures or job.state == "taken" else ""
            self._store(job, attrs.evolve(job, state="ready", failures=failures, error=error, taker=""))
        return job is not None

    @command
    def extend(self, id: int, attempt: int) -> bool:
        """Renew a worker's lease on job ``id``. Return False if delivery number ``attempt`` has already ended."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._store(job, job, self._lease)
        return job is not None

    @command
    def ack(self, id: int, attempt: int) -> bool:
        """Remove a finished job. Return False if the attempt has ended, so the job may run again."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._remove(job)
        return job is not None

    @command
    def fail(self, id: int, attempt: int, error: str = "") -> bool:
        """Retry a job after its backoff, or move it to the dead-letter list. Return False if the attempt has ended."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            # Microseconds, because the product can exceed the range of timedelta.
            unit = timedelta.resolution
            backoff_us = min(self._backoff // unit * 2 ** min(job.failures, 64), self._backoff_max // unit)
            self._count_failure(attrs.evolve(job, taker=""), error[:ERROR_LENGTH_MAX], backoff_us * unit)
        return job is not None

    @command
    def release(self, id: int, attempt: int) -> bool:
        """Make a taken job ready again without counting a failure. Return False if the attempt has ended."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._store(job, attrs.evolve(job, state="ready", taker=""))
        return job is not None

    @command
    def requeue(self, id: int) -> bool:
        """Give a dead job a new set of attempts. Return False if there is no such dead job."""
        job = self._jobs.get(id)
        if job is None or job.state != "dead":
            return False
        self._store(job, attrs.evolve(job, state="ready", failures=0, taker=""))
        return True

    @command
    def discard(self, id: int) -> bool:
        """Remove a job in any state. Return False if there is no such job."""
        if job := self._jobs.get(id):
            self._remove(job)
        return job is not None

    @query
    def get(self, id: int) -> Job[T] | None:
        """Return a job, or None if it was acknowledged or discarded."""
        return self._jobs.get(id)

    @query
    def counts(self) -> dict[JobState, int]:
        """Return the number of jobs in each state."""
        return {"delayed": 0, "ready": 0, "taken": 0, "dead": 0, **self._counts}

    @query
    def dead(self, limit: int = 100) -> list[Job[T]]:
        """Return the oldest ``limit`` jobs of the dead-letter list."""
        return [job for _, job in islice(self._by_state.find("dead"), max(0, limit))]

    @command
    def _wake(self, id: int) -> None:
        allow_on_full_disk()
        job = self._jobs.get(id)
        if job is None or job.until is None or job.until > self.now:
            return
        if job.state == "taken":
            self._count_failure(job, "the lease expired", None)  # the job has already waited for the whole lease
        else:
            self._store(job, attrs.evolve(job, state="ready"))

    def _taken(self, id: int, attempt: int) -> Job[T] | None:
        job = self._jobs.get(id)
        return job if job is not None and (job.state, job.attempt) == ("taken", attempt) else None

    def _last_taken_by(self, taker: str) -> Job[T] | None:
        """Return the job that a ``take`` with this id has leased, unless its worker has reported on it."""
        return next((job for _, job in self._by_taker.find(taker)), None) if taker else None

    def _count_failure(self, job: Job[T], error: str, delay: timedelta | None) -> None:
        is_dead = job.failures + 1 >= self._attempts_max
        state: JobState = "dead" if is_dead else "delayed" if delay else "ready"
        failed = attrs.evolve(job, state=state, failures=job.failures + 1, error=error)
        self._store(job, failed, None if is_dead else delay)

    def _store(self, old: Job[T] | None, new: Job[T], duration: timedelta | None = None) -> Job[T]:
        """Store the job ``new`` in place of ``old``, and update the counts of jobs by state.

        With ``duration``, set a timer that ends the job's delay or lease after that time. Otherwise cancel its timer.
        """
        new = self._jobs[new.id] = attrs.evolve(new, until=None if duration is None else self.now + duration)
        if duration is not None:
            self.after(duration, self._wake, new.id)
        elif old is not None and old.until is not None:
            self.cancel(self._wake, new.id)
        if old is None or old.state != new.state:
            self._counts[new.state] = self._counts.get(new.state, 0) + 1
            if old is not None:
                self._counts[old.state] -= 1
        return new

    def _remove(self, job: Job[T]) -> None:
        del self._jobs[job.id]
        self._counts[job.state] -= 1
        if job.until is not None:
            self.cancel(self._wake, job.id)
