"""``Queue``: a work queue with leases, retries and a dead-letter list.

A job is ``delayed``, ``ready``, ``taken`` or ``dead``, until a worker acknowledges it. One timer per job ends its delay
or its lease. Idle workers watch the count of ready jobs.
"""

from __future__ import annotations

import secrets
import traceback
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator
from contextlib import (
    AbstractAsyncContextManager,
    AbstractContextManager,
    asynccontextmanager,
    contextmanager,
    suppress,
)
from datetime import datetime, timedelta
from functools import partial
from itertools import islice
from types import TracebackType
from typing import Any, Final, Generic, Literal, NoReturn, Self

import anyio
import attrs
from typing_extensions import TypeVar

from replog import blocking
from replog.client import Client
from replog.errors import ReplogError
from replog.process.logger import Logger
from replog.service.methods import command, query
from replog.service.service import Part
from replog.service.table import Table

from .leases import DURATION_MAX, LeaseLost, Link, Renewal, RoundTrips, seconds_of

T = TypeVar("T", default=Any)

log = Logger(__name__)

JobState = Literal["delayed", "ready", "taken", "dead"]
ERROR_LENGTH_MAX: Final = 1000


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
        job_id = self._last_id[None] = self._last_id.get(None, 0) + 1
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
        if job := self._last_taken_by(taker):
            failures = job.failures if job.state == "taken" else job.failures - 1
            error = job.error if failures or job.state == "taken" else ""
            self._store(job, attrs.evolve(job, state="ready", failures=failures, error=error, taker=""))
        return job is not None

    @command
    def extend(self, id: int, attempt: int) -> bool:
        """Renew a worker's lease on job ``id``. Return False if delivery number ``attempt`` has already ended."""
        if job := self._taken(id, attempt):
            self._store(job, job, self._lease)
        return job is not None

    @command
    def ack(self, id: int, attempt: int) -> bool:
        """Remove a finished job. Return False if the attempt has ended, so the job may run again."""
        if job := self._taken(id, attempt):
            self._remove(job)
        return job is not None

    @command
    def fail(self, id: int, attempt: int, error: str = "") -> bool:
        """Retry a job after its backoff, or move it to the dead-letter list. Return False if the attempt has ended."""
        if job := self._taken(id, attempt):
            # Microseconds, because the product can exceed the range of timedelta.
            unit = timedelta.resolution
            backoff_us = min(self._backoff // unit * 2 ** min(job.failures, 64), self._backoff_max // unit)
            self._count_failure(attrs.evolve(job, taker=""), error[:ERROR_LENGTH_MAX], backoff_us * unit)
        return job is not None

    @command
    def release(self, id: int, attempt: int) -> bool:
        """Make a taken job ready again without counting a failure. Return False if the attempt has ended."""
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


class Deliveries(Generic[T]):
    """An endless iterator, async or blocking, over the jobs that one worker takes."""

    def __init__(self, queue: Queue[T], link: Link) -> None:
        self._queue, self._link = queue, link

    def __aiter__(self) -> Self:
        self._link.expect(is_blocking=False)
        return self

    def __iter__(self) -> Self:
        self._link.expect(is_blocking=True)
        return self

    def __next__(self) -> Delivery[T]:
        request = _JobRequest(self._queue, self._link)
        try:
            return self._link.block_on(request.wait())
        except BaseException:
            # This thread waits for the withdrawal, because Ctrl-C closes the client next.
            with suppress(ReplogError):
                self._link.block_on(request.withdraw())
            raise

    async def __anext__(self) -> Delivery[T]:
        request = _JobRequest(self._queue, self._link)
        try:
            return await request.wait()
        except BaseException:
            await request.withdraw()
            raise


class _JobRequest(Generic[T]):
    """A worker's request for one job. Its id lets the worker give back a job whose id it never received."""

    def __init__(self, queue: Queue[T], link: Link) -> None:
        self._queue, self._link, self._taker = queue, link, secrets.token_hex(8)
        self._may_have_job = False

    async def wait(self) -> Delivery[T]:
        """Take a job, as soon as one is ready."""
        queue, link, lease_s = self._queue, self._link, self._queue._lease.total_seconds()
        round_trips = RoundTrips("lease", lease_s)

        async def take() -> tuple[float, Job[T] | None]:
            return anyio.current_time(), await link.client.call(queue.take, self._taker)

        while True:
            self._may_have_job = True
            sent_s, job = await link.retry(take)
            if job is None:
                self._may_have_job = False
                await link.wait_for(queue._counts.only("ready"), bool)
                continue
            if round_trips.check(sent_s):
                extend = partial(link.client.call, queue.extend, job.id, job.attempt)
                return Delivery(queue, link, job, Renewal(link, extend, lease_s, sent_s), self.withdraw)

    async def withdraw(self) -> None:
        """Give back the job, if any. A client's commands run in order, so this follows a ``take`` in flight."""
        if self._may_have_job:
            await self._link.give_back(partial(self._link.client.call, self._queue.withdraw, self._taker))


class Delivery(Generic[T]):
    """One attempt at a job, used as a context manager that renews the job's lease.

    - If the block finishes, the job is acknowledged.
    - If it raises an ``Exception``, the exception is logged and suppressed, and the job is retried after its backoff.
    - If it is cancelled or interrupted, the job becomes ready again at once.
    - If the lease is lost, an async block is cancelled; a blocking block runs on and can test ``is_lost``.

    The lease is renewed only inside the block. If it has ended before, entering raises ``LeaseLost``.

    Attributes:
        id: The job's id, which is the same in every attempt.
        value: What was pushed.
        attempt: The number of this attempt, from 1.
    """

    def __init__(
        self,
        queue: Queue[T],
        link: Link,
        job: Job[T],
        renewal: Renewal,
        withdraw: Callable[[], Coroutine[Any, Any, None]],
    ) -> None:
        self.id, self.value, self.attempt = job.id, job.value, job.attempt
        self._queue, self._link, self._renewal = queue, link, renewal
        self._withdraw, self._is_used = withdraw, False
        self._async_block: AbstractAsyncContextManager[None]
        self._block: AbstractContextManager[None]

    @property
    def is_lost(self) -> bool:
        """Whether the lease has ended, so that another worker may have the job."""
        return self._renewal.is_lost

    async def __aenter__(self) -> Self:
        self._begin(is_blocking=False)
        if self.is_lost:
            await self._refuse()
        self._async_block = self._worked_on_async()
        await self._async_block.__aenter__()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return bool(await self._async_block.__aexit__(kind, error, traceback))

    def __enter__(self) -> Self:
        self._begin(is_blocking=True)
        if self.is_lost:
            self._link.block_on(self._refuse())
        self._block = self._worked_on()
        self._block.__enter__()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool:
        return bool(self._block.__exit__(kind, error, traceback))

    def _begin(self, *, is_blocking: bool) -> None:
        self._link.expect(is_blocking=is_blocking)
        if self._is_used:
            raise RuntimeError("a job can be entered only once; take the next one from jobs()")
        self._is_used = True

    async def _refuse(self) -> NoReturn:
        """Give back a job that was never started, and raise ``LeaseLost``."""
        await self._withdraw()
        raise LeaseLost(
            f"the lease on job {self.id} ended before its block was entered; take a job only when it can start"
        )

    @asynccontextmanager
    async def _worked_on_async(self) -> AsyncIterator[None]:
        is_finished, failure = False, None
        try:
            async with self._renewal.cancelling():
                yield
                is_finished = True
        except Exception as error:
            failure = error
        finally:
            await self._report(is_finished, failure)

    @contextmanager
    def _worked_on(self) -> Iterator[None]:
        is_finished, failure = False, None
        try:
            with self._renewal.in_background():
                yield
                is_finished = True
        except Exception as error:
            failure = error
        finally:
            with suppress(ReplogError):
                self._link.block_on(self._report(is_finished, failure))

    async def _report(self, is_finished: bool, failure: Exception | None) -> None:
        """Tell the queue how the attempt ended. If that fails, the lease expires and the job runs again."""
        queue, link = self._queue, self._link
        if failure is not None:
            log.warning("job_failed", job=self.id, attempt=self.attempt, exc_info=failure)
            text = traceback.format_exception_only(failure)[0].strip()[:ERROR_LENGTH_MAX]
            report = partial(
                link.client.call, queue.fail, self.id, self.attempt, text.encode(errors="replace").decode()
            )
        else:
            report = partial(link.client.call, queue.ack if is_finished else queue.release, self.id, self.attempt)
        if not await link.give_back(report) and is_finished:
            with anyio.CancelScope(deadline=self._renewal.deadline_s), suppress(ReplogError):
                await link.retry(report)
