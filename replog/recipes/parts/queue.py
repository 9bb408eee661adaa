"""``Queue``: a work queue with leases, retries and a dead-letter list.

A job is ``delayed``, ``ready``, ``taken`` or ``dead``, until a worker acknowledges it. One timer per job ends its delay
or its lease.

Workers lease jobs with ``_next`` and ``_renew``, and wait in ``IdleWorkers``. Below cluster version 11, and in earlier
releases, they use ``take`` and ``extend`` and watch the count of ready jobs. Both kinds work on the same rows, so a
worker can change from one to the other at any time.

``_finish_and_take`` does the work of several ``ack``, ``_next`` and ``_exchange`` commands. A crash ends all leases of
a process, and the queue cannot tell which job has caused it. So a job whose lease has run out is a *suspect*: it is not
taken ahead, and a command that leases it leases no other job.

The command that ends a job also runs the service's handler, in a savepoint. If the handler fails, the job is dead and
names that handler, so that ``requeue`` can run it again. The exception may differ between replicas, so it is kept
outside the job's row (``row_errors``), and only queries show it.

A job is *taken ahead* (prefetched) if it is leased before a worker is free to run it. Such a job may never have
started. So no failure counts if its lease or ``time_limit`` ends before the worker has renewed it or reported anything.
Its next attempt is not taken ahead. If that next lease runs out too, the job has probably caused both crashes. Both
attempts then count as failures. If that would make the job dead, only the second counts.
"""

import hashlib
import heapq
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from datetime import datetime, timedelta
from functools import partial
from typing import Any, Final, Literal, cast, overload

import attrs
import msgspec

from replog import blocking
from replog.apply.deploys.versions import (
    DEAD_JOB_BATCHES,
    FEWER_JOB_DECODINGS,
    JOB_ADMINISTRATION,
    JOB_BATCHES,
    JOB_GRANTS,
    JOB_KEYS,
    JOB_READY_TIMES,
    JOB_SIZE_LIMIT,
    JOB_TIME_LIMITS,
    JOBS_AHEAD,
    MOVED_BACK_JOBS,
    POSTPONED_JOBS,
    QUEUE_HANDLERS,
    RESULTS_OF_OLDER_WORKERS,
    RETRY_OPTIONS,
    UNCOUNTED_JOBS_AHEAD,
    VERSIONED_JOB_RESULTS,
)
from replog.apply.limits import REPLY_BYTES_MAX
from replog.client import Client
from replog.errors import Rejected
from replog.recipes.clients.lease_link import Link
from replog.recipes.clients.queue_client import Deliveries
from replog.recipes.clients.queue_client import Delivery as Delivery
from replog.recipes.job import (
    AHEAD_MAX,
    ERROR_LENGTH_MAX,
    EXPIRED,
    EXPIRED_AHEAD,
    SUSPECT_ERRORS,
    TIMED_OUT,
    Grant,
    LeasePeriod,
    ResultNeeded,
)
from replog.recipes.job import Job as Job
from replog.recipes.job import JobState as JobState
from replog.recipes.leases import DURATION_MAX, seconds_of
from replog.recipes.queue_interface import QueueInterface
from replog.service.calls.methods import command, decode_request, query
from replog.service.context import allow_on_full_disk, current_frame, has_cluster_version, next_id
from replog.service.handlers import Handler, handler_at, mark_handler
from replog.service.service import part_name_checked
from replog.service.tables.atomic import savepoint
from replog.service.tables.down_check import reads_back, refuse, unstorable
from replog.service.tables.table import Table, row_version_checked
from replog.service.values import keys
from replog.service.values.value_codecs import NONE, Mismatch, Shape, pack, unpack
from replog.service.versions.caller_version_check import compatible_since
from replog.service.versions.converted_methods import ConvertedMethod, UnconvertedResult
from replog.service.versions.postponed_timers import POSTPONED_MS
from replog.service.versions.round_trip_check import lossy_argument

from .cluster_version_gate import added_in, not_finalized
from .idle_workers import IdleWorkers
from .isolation import retried, run_isolated
from .scan_limit import DefaultLimit, check_limit, first_rows
from .schedules import Schedules, check_priority
from .value_part import ValuePart
from .value_table import Undecodable, ValueTable

FREE_RELEASES: Final = 3
"""How many times a job can be released before that counts as a failure.

A worker's shutdown releases a job and is not the job's fault. So does a timeout around a job that always hangs, which
must not be retried indefinitely.
"""
WORKER_LENGTH_MAX: Final = 200
JOB_BYTES_MAX: Final = REPLY_BYTES_MAX - 16 * 1024
"""The largest new job. With the fields that its attempts add, it must fit in a reply, or no worker could take it."""
SET_ASIDE_MAX: Final = 100
"""The most undecodable jobs that one request for a job moves to the dead-letter list."""
BATCH_JOBS_MAX: Final = 100
"""The most dead jobs that one step of ``requeue_dead`` or ``discard_dead`` goes through."""
BATCH_WRITES_MAX: Final = 2_000
BATCH_BYTES_MAX: Final = 2**20
"""A step also ends after this many writes or bytes, so that each handler has nearly all of a command's limits."""
BATCH_PAUSE: Final = timedelta(milliseconds=1)
"""The pause between two steps. Without it, one slot would run up to 1,000 steps before any other command."""
_MOVED_BACK: Final = "moved back"
"""The index by state lists a ready job under this value if it has a priority, or was put behind the others."""
_IDS_PER_PRIORITY: Final = 10**20
"""Exceeds every job id. See ``_line_key``."""
_EARLIER_RESULT: Final = 1
"""The MessagePack extension type of a stored ``UnconvertedResult`` from a worker with an older service version."""
_ACTIVE_RESULT: Final = 2
"""The extension type of a result in the active version's type. Cluster version 12 did not record the type."""

type _Event = Literal["on_done", "on_dead"]


class Queue[T = Any, R = None](Schedules[T], ValuePart):
    """A queue whose jobs are delivered at least once, by priority and then oldest first.

    ``Queue[T]()`` declares the type of the jobs. ``Queue[T, R]()`` also declares the type of the result that a worker
    delivers to the ``on_done`` handler.

    A command that calls ``push`` adds the job atomically with its other writes (the transactional outbox pattern).
    Workers use ``jobs``. The leader's arguments apply, so give all nodes the same.

    Args:
        lease: How long a job stays taken after its worker has crashed or lost its connection.
        attempts_max: After this many failed attempts, a job moves to the dead-letter list.
        backoff: The delay before the first retry. It doubles with each failure.
        backoff_max: The longest delay before a retry.
        time_limit: How long one attempt may take. The cluster then ends the lease and counts a failure. Without it, a
            job that hangs keeps its lease as long as its worker runs.
        name: The name under which the queue is stored and called. Pass the old name when you rename the attribute.
        row_version: The version of the queue's last migration, once you have deleted its ``migrate`` line.
    """

    _replog_value_variables = (T, *Schedules.__type_params__)  # type: ignore[misc]
    _replog_value_tables = ("_jobs", "_cron_schedules")
    _replog_value_methods = ("push", "take", "get", "dead", "scan", "schedule", "schedules")
    _replog_result_table = "_unhandled_results"
    _replog_result_methods = ("complete", "_exchange")
    _replog_repair_with = ("requeue", "release", "fail", "discard")

    _jobs = ValueTable[int, Job[T]](name="jobs")
    _by_state = _jobs.index(lambda job: job.state if job._place is None else _MOVED_BACK)
    _by_taker = _jobs.index(lambda job: job.taker)
    _counts = Table[JobState, int](name="counts")
    _last_id = Table[None, int](name="last_id")
    _moved_back = Table[tuple[int, int], int](name="moved_back")
    """The ids of the ready jobs that have a priority or were put behind the others, by ``_line_key``.

    A moved job's place in line is the highest job id when it was moved, and a serial number. The job runs after the
    jobs up to that id, and before those that are pushed later. Any other job's place is its own id and 0.
    """
    _ids_by_key_hash = Table[bytes, int](name="ids_by_key_hash")
    """The ids of the jobs that have a key and are not dead, by the hash of the key."""
    _idle = IdleWorkers()
    _ready_by_time = Table[str, None](name="ready_by_time")
    """A key for each ready job, which ``_time_key`` makes. The first is that of the job that has waited longest."""
    _unhandled_results = Table[int, bytes](name="unhandled_results")
    """The encoded results of the jobs whose ``on_done`` has failed, by id."""

    def __init__(
        self,
        *,
        lease: timedelta = timedelta(seconds=30),
        attempts_max: int = 5,
        backoff: timedelta = timedelta(seconds=1),
        backoff_max: timedelta = timedelta(minutes=10),
        time_limit: timedelta | None = None,
        name: str = "",
        row_version: int = 1,
    ) -> None:
        self._replog_name = part_name_checked(name)
        self._replog_row_version = row_version_checked(row_version)
        for setting, duration in (("lease", lease), ("backoff", backoff), ("backoff_max", backoff_max)):
            seconds_of(setting, duration)
        if time_limit is not None:
            seconds_of("time_limit", time_limit)
            time_limit = min(time_limit, DURATION_MAX)
        if type(attempts_max) is not int or attempts_max < 1:
            raise ValueError(f"attempts_max must be an int of at least 1, not {attempts_max!r}")
        self._lease = min(lease, DURATION_MAX)
        self._attempts_max = attempts_max
        self._backoff = backoff
        self._backoff_max = min(backoff_max, DURATION_MAX)
        self._time_limit = time_limit

    @overload
    def on_done[F: Callable[..., object]](self, function: F, /) -> F: ...
    @overload
    def on_done[F: Callable[..., object]](self, /, *, since: int = 1) -> Callable[[F], F]: ...
    def on_done(self, function: Any = None, /, *, since: int = 1) -> Any:
        """Mark a method of the queue's class to run in the command that acknowledges a job: ``@charges.on_done``.

        The method runs once for each finished job, and may do all that a command may. If it raises an exception, its
        writes are undone, and the job is dead with ``failed_handler="on_done"``. ``on_dead`` does not run then.

        Args:
            function: A method that takes the ``Job``, and then the result if the queue declares one.
            since: The service version that adds the handler. A queue that is already deployed needs it.
        """
        mark = partial(mark_handler, part=self, event="on_done", since=since)
        return mark if function is None else mark(function)

    @overload
    def on_dead[F: Callable[..., object]](self, function: F, /) -> F: ...
    @overload
    def on_dead[F: Callable[..., object]](self, /, *, since: int = 1) -> Callable[[F], F]: ...
    def on_dead(self, function: Any = None, /, *, since: int = 1) -> Any:
        """Mark a method of the queue's class to run in the command or timer in which a job dies: ``@charges.on_dead``.

        The job's effect may have happened nevertheless. The job stays dead with ``is_handled``, unless the method
        discards it. If the method raises an exception, its writes are undone, and the job has
        ``failed_handler="on_dead"``.

        Args:
            function: A method that takes the ``Job``.
            since: The service version that adds the handler. A queue that is already deployed needs it.
        """
        mark = partial(mark_handler, part=self, event="on_dead", since=since)
        return mark if function is None else mark(function)

    def jobs(self, client: Client | blocking.Client, *, name: str | None = None, ahead: int = 0) -> Deliveries[T, R]:
        """Take jobs one after another, until ``Deliveries.stop``: ``async for job in ...: async with job: ...``.

        The iterator waits without polling, and continues through failovers. See ``Delivery`` for the block. A job whose
        value this program cannot decode is logged and counts as failed. Workers that share a client finish and take
        their jobs in shared commands.

        Args:
            client: A client, an embedded replica or a sandbox. With a blocking client, use ``for`` and ``with``.
            name: Shown as ``Job.worker``. Defaults to ``HOST:PID``.
            ahead: How many further jobs, up to 100, the command that acknowledges a job may take. That saves a command
                for each job. ``stop`` and ``break`` give unstarted jobs back. A crash costs them no attempt, so
                a job that crashes its worker may run once more than ``attempts_max``.

        Raises:
            ValueError: From the iterator, if ``lease`` or ``time_limit`` is too short for a round trip to the cluster.
        """
        return Deliveries(self, Link(client), name, ahead)

    @command
    @added_in(JOB_KEYS, "key")
    def push(self, value: T, delay: timedelta | None = None, *, key: str | None = None, priority: int = 0) -> int:
        """Add a job, and return its id.

        Args:
            value: What the worker gets.
            delay: The time until the job becomes ready. Without it, the job is ready at once.
            key: If a delayed, ready or taken job has this key, add nothing and return the id of that job.
            priority: From -100 to 100. A worker gets the oldest ready job of the highest priority.

        Raises:
            Rejected: The job has more than about 8 MiB, or the priority is out of range.
        """
        if priority:
            check_priority(priority)
        allows_handlers = has_cluster_version(QUEUE_HANDLERS)
        if not allows_handlers and (self._active_handler("on_done") or self._active_handler("on_dead")):
            raise LookupError(not_finalized("a queue with handlers"))
        if key is not None and (existing := self._ids_by_key_hash.get(_hashed(key))) is not None:
            return existing
        job_id = self._last_id[None] = next_id(self._last_id.get(None, 0))
        if delay is not None and delay > timedelta(0):
            until = self.now + min(delay, DURATION_MAX)
            job = Job(job_id, value, "delayed", until=until, key=key, priority=priority)
        else:
            since_ms = _time_ms() if has_cluster_version(JOB_READY_TIMES) else 0
            place = (job_id, 0) if priority else None
            job = Job(job_id, value, "ready", key=key, place=place, since_ms=since_ms, priority=priority)
        self._store(None, job)
        if (size := len(self._stored(job_id))) > JOB_BYTES_MAX and has_cluster_version(JOB_SIZE_LIMIT):
            self._store(job, None)  # a calling command may catch the exception
            raise Rejected(f"value must encode to at most {JOB_BYTES_MAX:,} bytes, not {size:,}; store it elsewhere")
        return job_id

    @command
    @added_in(QUEUE_HANDLERS, "has_result")
    def take(self, taker: str = "", *, has_result: bool = False) -> Job[T] | None:
        """Lease the first ready job, or return None if there is none.

        Args:
            taker: A new unique id, which makes the call safe to repeat or to ``withdraw`` if its reply is lost. A
                repeated call renews the lease and returns the same job.
            has_result: Whether the caller will end the job with ``complete``.

        Raises:
            Rejected: ``on_done`` needs a result, and a client has called this without ``has_result``.
        """
        allow_on_full_disk()
        if not has_result and current_frame("a queue").state.method == f"{self._replog_path}take":
            self._refuse_without_result()
        return self._take(taker, "")

    @command
    def withdraw(self, taker: str) -> bool:
        """Undo the ``take`` with this id, whose job was never started. Return False if there is nothing to undo.

        The job becomes ready again. If its lease has expired and no other worker has taken it, that failure is undone.
        A job whose ``on_dead`` has run stays dead.
        A job that has been taken more than three times goes behind the ready ones.
        """
        allow_on_full_disk()
        if job := self._last_taken_by(taker):
            self._undo_take(job)
        elif not self._idle.remove(taker) and (ready := self._counts.get("ready")):
            self._idle.on_ready(ready)  # this worker may have been woken for a job
        return job is not None

    @command
    def extend(self, id: int, attempt: int) -> bool:
        """Renew a worker's lease on job ``id``. Return False if delivery number ``attempt`` has already ended."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._prolong(job, job.started)
        return job is not None

    @command
    def ack(self, id: int, attempt: int) -> bool:
        """Remove a finished job. Return False if the attempt has ended, so the job may run again.

        Raises:
            Rejected: ``on_done`` needs a result, which ``complete`` delivers.
        """
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            if self._active_handler("on_done") is None:
                self._store(job, None)
            else:
                self._refuse_without_result()
                self._end_done(job, pack(None))
        return job is not None

    @command
    @added_in(QUEUE_HANDLERS)
    def complete(self, id: int, attempt: int, result: R) -> bool:
        """Acknowledge a job like ``ack``, and pass its result to ``on_done``."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._end_done(job, self._encode_result(result))
        return job is not None

    @command
    @added_in(RETRY_OPTIONS, "retry")
    @added_in(RETRY_OPTIONS, "delay")
    @added_in(POSTPONED_JOBS, "is_failure")
    def fail(
        self,
        id: int,
        attempt: int,
        error: str = "",
        *,
        retry: bool = True,
        delay: timedelta | None = None,
        is_failure: bool = True,
    ) -> bool:
        """Retry a job after its backoff, or move it to the dead-letter list. Return False if the attempt has ended.

        Args:
            id: The job.
            attempt: Its attempt that has failed.
            error: Why it has failed.
            retry: With False, the job is dead even if it has attempts left.
            delay: The time until the next attempt, in place of the backoff.
            is_failure: With False, a job that is retried does not use up one of its ``attempts_max``.
        """
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            delay = self._backoff_of(job) if delay is None else max(timedelta(0), min(delay, DURATION_MAX))
            error = error[:ERROR_LENGTH_MAX]
            if is_failure or not retry:
                self._count_failure(job, error, delay, may_retry=retry, taker="")
            elif delay:
                self._change(job, "delayed", self.now + delay, error=error, taker="")
            else:  # at its old place, it would keep the jobs behind it from running
                self._change(job, "ready", place=self._last_place(job), error=error, taker="")
        return job is not None

    @command
    def release(self, id: int, attempt: int) -> bool:
        """End an attempt, and put the job behind the ready ones. Return False if the attempt has already ended.

        The first three releases of a job count no failure. Each later one acts like ``fail``.
        """
        allow_on_full_disk()
        if (job := self._taken(id, attempt)) is None:
            return False
        releases = job.releases + 1
        if not has_cluster_version(MOVED_BACK_JOBS):
            self._change(job, "ready", taker="")
        elif releases <= FREE_RELEASES:
            self._change(job, "ready", taker="", releases=releases, place=self._last_place(job))
        else:
            error = f"the job was cancelled, interrupted or released {releases} times"
            self._count_failure(job, error, self._backoff_of(job), taker="", releases=releases)
        return True

    @command
    def requeue(self, id: int) -> bool:
        """Make a delayed or dead job ready now. A dead job gets a new set of attempts. Return False for any other job.

        If the job has a ``failed_handler``, run only that handler again, and return whether it has succeeded.

        Raises:
            Rejected: The job is dead, and its ``on_dead`` has run or a newer job with its key is unfinished.
        """
        allow_on_full_disk()
        if (job := self._jobs.get(id)) is None:
            return False
        if job.failed_handler:
            return self._repeat_handler(job)
        if job.state == "dead":
            if job.is_handled:
                raise Rejected(f"on_dead has already run for job {id}; discard it, and push a new job if you need one")
            if job.key is not None and (other := self._ids_by_key_hash.get(_hashed(job.key))) is not None:
                raise Rejected(f"job {id} has the same key as job {other}, which is unfinished; discard one of them")
            self._change(job, "ready", failures=0, releases=0, taker="")
        elif job.state == "delayed" and has_cluster_version(JOB_ADMINISTRATION):
            self._change(job, "ready")
        else:
            return False
        return True

    @command
    def discard(self, id: int) -> bool:
        """Remove a job in any state. Return False if there is no such job.

        No handler runs. A worker that runs the job loses its lease at its next renewal.
        """
        allow_on_full_disk()  # discarding frees space, so it is allowed even if this job is already gone
        if job := self._jobs.get(id):
            self._store(job, None)
        return job is not None

    @command
    @added_in(DEAD_JOB_BATCHES)
    def requeue_dead(self) -> dict[Literal["done", "skipped", "pending"], int]:
        """Requeue every job that is dead now. The call does the first 100, and timers do the others in batches.

        Returns:
            How many jobs are ``done``, how many were ``skipped`` and stay dead because ``requeue`` refused them or
            their handler failed again, and how many are still ``pending``.
        """
        return self._start_batches("requeue")

    @command
    @added_in(DEAD_JOB_BATCHES)
    def discard_dead(self) -> dict[Literal["done", "skipped", "pending"], int]:
        """Discard every job that is dead now, also those with a ``failed_handler``. It works like ``requeue_dead``."""
        return self._start_batches("discard")

    @query
    @added_in(QUEUE_HANDLERS)
    def result_of(self, id: int) -> R | None:
        """Return the result of a job whose ``on_done`` has failed, or None for any other job."""
        plain = unpack(self._unhandled_results.get(id, pack(None)))  # a handler that takes no result has got None too
        return None if plain is None else self._decode_result(plain)

    @query
    def get(self, id: int) -> Job[T] | None:
        """Return a job, or None if it was acknowledged or discarded."""
        job = self._jobs.get(id)
        return None if job is None else self._for_reply(job)

    @query
    def counts(self) -> dict[JobState, int]:
        """Return the number of jobs in each state."""
        return {"delayed": 0, "ready": 0, "taken": 0, "dead": 0, **self._counts}

    @query
    def dead(self, limit: int = DefaultLimit(100)) -> list[Job[T]]:
        """Return the oldest ``limit`` jobs of the dead-letter list.

        Raises:
            Rejected: More than 100 jobs are dead, and the call has no ``limit``.
        """
        # A command may call this query, so below version 11 a huge limit must still fail, as it does on older nodes.
        if has_cluster_version(JOB_ADMINISTRATION):
            limit = min(limit, sys.maxsize)
        return [self._for_reply(job) for _, job in first_rows(self._by_state.find("dead"), max(limit, 0))]

    @query
    @added_in(JOB_ADMINISTRATION)
    def scan(
        self, state: JobState | None = None, after: int | None = None, limit: int = DefaultLimit(100)
    ) -> list[Job[T]]:
        """Return jobs in the order of their ids.

        Args:
            state: Only jobs in this state.
            after: Only ids above this one. Pass the last id of a page to get the next page.
            limit: The most jobs to return, up to 10,000.

        Raises:
            Rejected: More than 100 jobs match, and the call has no ``limit``.
        """
        check_limit(limit)
        start = (after or 0) + 1
        match state:
            case None:
                rows = self._jobs.scan(start=start)
            case "ready":
                rows = iter(heapq.merge(self._in_state(state, start), self._in_state(_MOVED_BACK, start)))
            case _:
                rows = self._in_state(state, start)
        return [self._for_reply(job) for _, job in first_rows(rows, limit)]

    # --- the protocol of ``jobs`` ---

    def _replog_interface(self) -> QueueInterface:
        """Return the methods, settings and decoders that this queue's workers use."""
        return QueueInterface(
            name=self._replog_path.rstrip("."),
            attempts_max=self._attempts_max,
            decode_job=self._jobs._decode_row,
            result_shape=self._replog_result_shape,
            idle_row=self._idle.only,
            withdraw=self.withdraw,
            ack=self.ack,
            complete=self.complete,
            fail=self.fail,
            release=self.release,
            next=self._next,
            renew=self._renew,
            exchange=self._exchange,
            finish_and_take=self._finish_and_take,
        )

    @command
    @added_in(JOB_GRANTS)
    @added_in(QUEUE_HANDLERS, "result_since")
    def _next(self, taker: str, worker: str, *, result_since: int = 0) -> Grant | None:
        """Lease a job like ``take``, or return None.

        If no job is ready, the worker is added to the idle workers and waits to be woken. Otherwise it asks again.
        A worker passes ``result_since`` only after ``ResultNeeded``, so it needs no knowledge of the cluster version.
        That is the oldest version of the service whose results have the worker's type.
        """
        allow_on_full_disk()
        self._check_worker_results(result_since)
        grant = self._grant_job(taker, worker)
        self._update_idle(taker, has_job=grant is not None)
        return grant

    @command
    @added_in(JOBS_AHEAD)
    def _exchange(
        self, id: int, attempt: int, takers: list[str], worker: str, *, result_since: int = 0, result: R | None = None
    ) -> tuple[bool, list[Grant]]:
        """Acknowledge a job, and lease one to each of ``takers`` as long as some are ready."""
        self._check_worker_results(result_since)
        is_ended = self.complete(id, attempt, cast("R", result)) if result_since else self.ack(id, attempt)
        if has_cluster_version(UNCOUNTED_JOBS_AHEAD):
            earlier = () if is_ended else map(self._last_taken_by, takers[:AHEAD_MAX])  # this may be a repeat
            repeated = [self._as_grant(job) for job in earlier if job is not None and job.state == "taken"]
            return is_ended, repeated or self._grant_jobs([], [(taker, worker) for taker in takers])
        grants: list[Grant] = []
        size = 0
        for taker in takers[:AHEAD_MAX]:
            # A worker names these takers in no earlier command, and a repeat of this one would not end the job.
            if size >= BATCH_BYTES_MAX or (grant := self._grant_job(taker, worker, is_new=is_ended)) is None:
                break
            grants.append(grant)
            size += len(grant.row)
        return is_ended, grants

    @command
    @added_in(JOB_BATCHES)
    def _finish_and_take(
        self,
        finished: list[tuple[int, int]],
        idle: list[tuple[str, str]],
        ahead: list[tuple[str, str]],
        results: list[R],
        result_since: int,
        handlers_max: int = BATCH_JOBS_MAX,
    ) -> tuple[list[bool], list[Grant]]:
        """Acknowledge and lease jobs for several workers. If this fails, each worker sends its own command.

        Args:
            finished: The id and the attempt of each finished job.
            idle: The taker and the name of each worker that waits for a job. These takers must have no job yet.
            ahead: The same for each job to take ahead.
            results: The result of each finished job, if ``result_since`` is set.
            result_since: See ``_next``.
            handlers_max: How many jobs may finish if that runs the application's code, which may be slow.

        Returns:
            What ``ack`` returns for the first finished jobs, and the jobs of the first takers. The other finished jobs
            are unchanged, because their handlers would have had too little of the command's limits.
        """
        allow_on_full_disk()
        self._check_worker_results(result_since)
        if (type(self).ack, type(self).complete) != (Queue.ack, Queue.complete) or self._active_handler("on_done"):
            ended = self._finish_each(finished[:handlers_max], results, result_since)
        elif result_since:
            ended = self._finish_each(finished, results, result_since)
        else:
            ended = self._remove_finished(finished)
        if current_frame("a queue").request:
            self._check_down_for_one_job({})
        grants = self._grant_jobs(idle, ahead if len(ended) == len(finished) else [])
        for position, (taker, _) in enumerate(idle):
            self._update_idle(taker, has_job=position < len(grants))
        return ended, grants

    def _finish_each(self, finished: list[tuple[int, int]], results: list[R], result_since: int) -> list[bool]:
        """Call ``ack`` or ``complete`` for the first jobs, until they have written as much as a batch may."""
        frame = current_frame("a queue")
        ended = list[bool]()
        sent = decode_request(frame.request).arguments["results"] if frame.request else []
        for position, (id, attempt) in enumerate(finished):
            if len(frame.staged.staged) >= BATCH_WRITES_MAX or frame.staged.large_bytes >= BATCH_BYTES_MAX:
                break
            if frame.request:
                self._check_down_for_one_job({"result": sent[position]} if result_since else {})
            ended.append(self.complete(id, attempt, results[position]) if result_since else self.ack(id, attempt))
        return ended

    def _remove_finished(self, finished: list[tuple[int, int]]) -> list[bool]:
        """Do what ``ack`` does without a handler for each job, but update the counts only once."""
        ended = []
        for id, attempt in finished:
            if job := self._taken(id, attempt):
                self._store(job, None, recounts=False)
            ended.append(job is not None)
        if any(ended):
            self._recount("taken", None, sum(ended))
        return ended

    def _check_down_for_one_job(self, arguments: dict[str, Any]) -> None:
        """Before an activation, make ``down_check`` treat what follows as a command with only these encoded arguments.

        Otherwise one job or result that ``down`` does not restore would fail the handlers of a whole batch.
        """
        frame = current_frame("a queue")
        method = frame.layout.form(f"{self._replog_path}_exchange", frame.version)
        frame.request = pack((method.name, arguments))
        frame.upgraded_rows = None
        frame.find_lossy_argument = partial(lossy_argument, method, frame.request, frame.version)

    def _update_idle(self, taker: str, *, has_job: bool) -> None:
        if has_job or self._counts.get("ready"):
            self._idle.remove(taker)
        else:
            self._idle.add(taker)

    def _grant_jobs(self, idle: list[tuple[str, str]], ahead: list[tuple[str, str]]) -> list[Grant]:
        """Lease a job to each pair of a new taker and its worker, until none is ready or the next one is a suspect."""
        # A crash may repeat a job that was taken ahead, which a queue with a single attempt must never do.
        takers = idle + (ahead[:AHEAD_MAX] if self._attempts_max > 1 else [])
        has_own_take = type(self).take is not Queue.take
        grants = [] if has_own_take or len(takers) < 2 else self._grant_ordinary_jobs(takers, len(idle))
        size = sum(len(grant.row) for grant in grants)
        for taker, worker in takers[len(grants) :]:
            if size >= BATCH_BYTES_MAX:
                break
            if (first := self._first_decodable()) is None and not has_own_take:  # a subclass may still find one
                break
            is_ahead = len(grants) >= len(idle)
            is_suspect = first is not None and first.error in SUSPECT_ERRORS
            if is_suspect and (grants or is_ahead):
                break
            if (grant := self._grant_job(taker, worker, first=first, is_ahead=is_ahead)) is None:
                break
            grants.append(grant)
            size += len(grant.row)
            if is_suspect:
                break
        return grants

    def _grant_ordinary_jobs(self, takers: list[tuple[str, str]], idle_count: int) -> list[Grant]:
        """Lease the first ready jobs with one scan and one update of the counts. Stop at one that needs more care."""
        rows = self._by_state._rows([self._by_state._between(_MOVED_BACK, "taken")], False)
        started = self.now
        until = self._lease_end(started)
        size = 0
        begun = partial(attrs.evolve, state="taken", until=until, started=started)
        grants: list[Grant] = []
        for (taker, worker), (_, job) in list(zip(takers, rows, strict=False)):
            is_unreadable = type(job.value) is Undecodable or (self._replog_migrations and self._jobs.is_lossy(job.id))
            if is_unreadable or job._place is not None or job.error in SUSPECT_ERRORS or size >= BATCH_BYTES_MAX:
                break
            name = worker[:WORKER_LENGTH_MAX]
            since_ms = _time_ms() if len(grants) >= idle_count else 0
            taken = begun(job, attempt=job.attempt + 1, taker=taker, worker=name, since_ms=since_ms)
            self._store(job, taken, recounts=False)
            term = grants[0].term if grants else self._term(taken)
            grants.append(Grant(job.id, taken.attempt, term, self._row_for_worker(taken)))
            size += len(grants[-1].row)
        if grants:
            self._recount("ready", "taken", len(grants))
        return grants

    def _grant_job(
        self, taker: str, worker: str, *, is_new: bool = False, first: Job[T] | None = None, is_ahead: bool = False
    ) -> Grant | None:
        """Lease a job like ``_take``. A caller whose taker is new may pass the ``first`` ready job."""
        worker = worker[:WORKER_LENGTH_MAX]
        since_ms = _time_ms() if is_ahead else 0
        if type(self).take is not Queue.take:  # a subclass decides what its workers get
            if job := self.take(taker):
                job = self._jobs[job.id]
                if job.error in SUSPECT_ERRORS:  # the subclass has skipped ``first``, and only one crash is free
                    since_ms = 0
                job = self._jobs[job.id] = attrs.evolve(job, worker=worker, since_ms=job._since_ms or since_ms)
        elif first is None:
            job = self._take(taker, worker, restarts=True, is_new=is_new)
        else:
            job = self._begin_attempt(first, taker, worker, since_ms)
        return None if job is None else self._as_grant(job)

    def _as_grant(self, job: Job[T]) -> Grant:
        return Grant(job.id, job.attempt, self._term(job), self._row_for_worker(job))

    @command
    @added_in(JOB_GRANTS)
    def _renew(self, id: int, attempt: int) -> LeasePeriod | None:
        """Renew a lease like ``extend``, and return its length."""
        allow_on_full_disk()
        job = self._taken(id, attempt) if self.extend(id, attempt) else None
        return None if job is None else self._term(job)

    def _row_for_worker(self, job: Job[T]) -> bytes:
        """Encode a job with the types of the calling worker's version of the service.

        Raises:
            TypeError: The service cannot convert jobs to that version. The worker would fail them all.
        """
        frame = current_frame("a queue")
        caller = min(frame.caller or frame.version, frame.version)
        later = [one for one in self._jobs._migrations if caller < one.to <= frame.version]
        if caller < self._jobs._row_version or any(one.down is None for one in later):
            needed = self._jobs._row_version_at(frame.version)
            raise TypeError(f"the worker has version {caller} of the service, and the jobs need {needed}; upgrade it")
        try:
            return self._jobs._encode_row(job, caller) if later else self._stored(job.id)
        except MemoryError, OSError, RecursionError:
            raise
        except Exception:  # ``down`` refuses this job. The worker reports a failure, so the job blocks no other.
            return pack((caller, None))

    # --- handlers and results ---

    def _active_handler(self, event: _Event) -> Handler | None:
        frame = current_frame("a queue")
        return handler_at(frame.layout, self, event, frame.version)

    def _replog_result_shape(self) -> Shape:
        """Return the codec of the results. It is ``NONE`` if the queue declares no result."""
        if (shape := vars(self).get("_replog_result")) is None:
            shape = self._jobs._resolver.shape(R, f"the result of {self._replog_path[:-1]}")  # type: ignore[misc]
            vars(self)["_replog_result"] = shape
        return shape

    def _kept_result_shape(self) -> Shape:
        """Return the codec of a stored result. Until an activation, it converts a result that is a migrated row."""
        frame = current_frame("a queue")
        if frame.version != frame.layout.version and has_cluster_version(VERSIONED_JOB_RESULTS):
            with suppress(LookupError):  # a subclass may have its own ``complete``
                form = frame.layout.form(f"{self._replog_path}complete", frame.version)
                if isinstance(form, ConvertedMethod):
                    return form.converting.parameters["result"]
        return self._replog_result_shape()

    def _decode_result(self, plain: Any) -> R:
        """Decode a stored result. Cluster version 12 may have stored it in the type of a version that is not active."""
        frame = current_frame("a queue")
        if type(plain) is msgspec.msgpack.Ext and plain.code == _EARLIER_RESULT:
            kept = UnconvertedResult(*unpack(plain.data))
            form = frame.layout.form(f"{self._replog_path}complete", frame.version, kept.version)
            if not isinstance(form, ConvertedMethod) or form.until != kept.version + 1:
                raise TypeError(f"the result has the type of version {kept.version}; deploy code that converts it")
            return cast("R", form.converting.parameters["result"].structure(kept.plain))
        shape = self._kept_result_shape()
        newest = self._replog_result_shape()
        if (known := _without_mark(plain)) is not plain or shape is newest:
            return cast("R", shape.structure(known))
        encoded = pack(plain)
        try:
            frame.layout.form(f"{self._replog_path}complete", frame.version).parameters["result"].structure(plain)
        except TypeError, Mismatch:
            return cast("R", newest.structure(unpack(encoded)))
        result = other = shape.structure(unpack(encoded))
        with suppress(TypeError, Mismatch):
            other = newest.structure(unpack(encoded))
        if not reads_back(newest, result, lambda: other):
            raise TypeError(
                f"cluster version 12 has kept the result {unpack(encoded)!r:.200}, which fits the old and the new "
                "type. If the old code ran then, roll back and requeue the job. Otherwise do the handler's work "
                "yourself, and discard the job"
            )
        return cast("R", result)

    def _encode_result(self, result: R) -> bytes:
        """Encode a result for ``_end_done``. Raise ``TypeError`` if ``down`` would lose a part of it."""
        if isinstance(result, UnconvertedResult) and result.version < current_frame("a queue").version:
            return pack(msgspec.msgpack.Ext(_EARLIER_RESULT, pack(tuple(result))))
        encoded = pack(result.plain) if isinstance(result, UnconvertedResult) else self._in_kept_type(result)
        is_marked = result is not None and has_cluster_version(VERSIONED_JOB_RESULTS)
        return pack(msgspec.msgpack.Ext(_ACTIVE_RESULT, encoded)) if is_marked else encoded

    def _in_kept_type(self, result: R) -> bytes:
        frame = current_frame("a queue")
        shape = self._kept_result_shape()
        if not frame.request or shape is self._replog_result_shape():
            return pack(shape.unstructure(result))
        # What the worker has sent comes first, because ``down`` may not restore it.
        sent = decode_request(frame.request).arguments.get("result")
        newest = self._replog_result_shape()
        if sent is not None and reads_back(newest, result, lambda: shape.structure(sent)):
            return pack(sent)
        encoded = pack(shape.unstructure(result))
        if not reads_back(newest, result, lambda: shape.structure(unpack(encoded))):
            refuse(frame, "a job", unstorable(frame, "its result"))
        return encoded

    def _replog_check_handler(self, handler: Handler, name: str) -> None:
        """Raise ``TypeError`` if the handler called ``name`` has the wrong parameters."""
        if self._replog_takes_result(handler) or handler.accepts(1):
            return
        if handler.event != "on_done":
            expected = "(self, job)"
        elif self._replog_result_shape() is NONE:
            expected = "(self, job); to get a result, declare its type: Queue[Value, Result]"
        else:
            expected = "(self, job, result)"
        raise TypeError(f"{name} must take {expected}")

    def _replog_takes_result(self, handler: Handler) -> bool:
        return handler.event == "on_done" and self._replog_result_shape() is not NONE and handler.accepts(2)

    def _refuse_without_result(self) -> None:
        if (handler := self._active_handler("on_done")) and self._replog_takes_result(handler):
            raise ResultNeeded(
                f"the jobs of {self._replog_path[:-1]} need a result, which this worker cannot send. Upgrade the "
                "worker's replog and its service class, or use take(has_result=True) and complete"
            )

    def _check_worker_results(self, result_since: int) -> None:
        """Refuse a worker whose acknowledgement would be refused, which would be too late."""
        if not result_since:
            self._refuse_without_result()
            return
        frame = current_frame("a queue")
        name = f"{self._replog_path}complete"
        served = frame.version
        if 0 < frame.caller < served and has_cluster_version(RESULTS_OF_OLDER_WORKERS):
            form = frame.layout.form(name, served, frame.caller)
            served = min(served, form.until - 1) if isinstance(form, ConvertedMethod) else served
        oldest = compatible_since(frame.layout, name, served)
        if result_since > frame.version or 0 < frame.caller < oldest:
            raise TypeError(
                f"the worker has version {frame.caller} of the service, whose results have another type than those of "
                f"the active version {frame.version}; run a worker of that version"
            )

    def _end_done(self, job: Job[T], result: bytes) -> bool:
        """Remove a finished job, and run ``on_done``. Return False if that has failed, so that the job is dead."""
        if (handler := self._active_handler("on_done")) is None:
            self._store(job, None)
            return True

        def end() -> None:
            given = self._for_handler(job, "taken")
            self._store(job, None)
            if self._replog_takes_result(handler):
                handler.run(current_frame("a queue"), given, self._decode_result(unpack(result)))
            else:
                handler.run(current_frame("a queue"), given)

        if error := self._run_job_handler(handler, job, end):
            self._change(job, "dead", failed_handler="on_done", error=error, taker="")
            self._unhandled_results[job.id] = result
        return not error

    def _end_dead(self, job: Job[T], **changes: Any) -> bool:
        """Move a job to the dead-letter list, and run ``on_dead``. Return False if that has failed."""
        if (handler := self._active_handler("on_dead")) is None:
            self._change(job, "dead", **changes)
            return True
        changes.update(taker="", is_handled=True)
        dead = self._change(job, "dead", **changes)
        frame = current_frame("a queue")
        if error := self._run_job_handler(handler, dead, lambda: handler.run(frame, self._for_handler(dead, "dead"))):
            self._change(dead, "dead", failed_handler="on_dead", error=error, is_handled=False)
        return not error

    def _for_handler(self, job: Job[T], state: JobState) -> Job[T]:
        """Return a copy of a stored job, which a handler may change. It looks the same when the handler runs again."""
        copy = _decoded(self._jobs._decode_row(self._stored(job.id)))
        return attrs.evolve(copy, state=state, error=_own_error(job), failed_handler="")

    def _run_job_handler(self, handler: Handler, job: Job[T], call: Callable[[], None]) -> str:
        """Run ``call`` in a savepoint. Return "" or, if it has failed, the job's new error."""
        error = run_isolated(call, self._replog_path + handler.event, id=job.id)
        if error is None:
            return ""
        current_frame("a queue").staged.set_row_error(self._jobs._stored_key(job.id), error)
        return _handler_error(handler.event, "an exception", job)

    def _for_reply(self, job: Job[T]) -> Job[T]:
        """Return a job as ``_decoded`` does. Outside a command, its error names the exception of its failed handler."""
        state = current_frame("a queue").state
        if job.failed_handler and state.is_local and (text := state.row_error(self._jobs._stored_key(job.id))):
            job = attrs.evolve(job, error=_handler_error(job.failed_handler, text, job))
        return _decoded(job)

    def _repeat_handler(self, job: Job[T]) -> bool:
        if job.failed_handler != "on_done":
            return self._end_dead(job, failed_handler="", error=_own_error(job))
        frame = current_frame("a queue")
        result = self._unhandled_results[job.id]
        of_command = frame.find_lossy_argument
        frame.find_lossy_argument = lambda: self._lossy_result(result) or (of_command() if of_command else "")
        try:
            return self._end_done(job, result)
        finally:
            frame.find_lossy_argument = of_command

    def _lossy_result(self, result: bytes) -> str:
        """Name a kept result if ``down`` does not restore it, as ``lossy_argument`` does when the worker sends it."""
        frame = current_frame("a queue")
        with suppress(LookupError, TypeError, Mismatch):  # the result does not have the active version's type
            method = frame.layout.form(f"{self._replog_path}complete", frame.version)
            if lossy_argument(method, pack((method.name, {"result": _without_mark(unpack(result))})), frame.version):
                return "the job's result"
        return ""

    # --- all dead jobs ---

    def _start_batches(self, action: Literal["requeue", "discard"]) -> dict[Literal["done", "skipped", "pending"], int]:
        dead = self._counts.get("dead", 0)
        done, skipped = self._run_dead_batch(action, 0, _time_ms())
        return {"done": done, "skipped": skipped, "pending": max(0, dead - done - skipped)}

    @command(internal=True)
    @added_in(DEAD_JOB_BATCHES)
    @retried
    def _continue_batches(self, action: Literal["requeue", "discard"], after: int, until_ms: int) -> None:
        self._run_dead_batch(action, after, until_ms)

    def _run_dead_batch(self, action: Literal["requeue", "discard"], after: int, until_ms: int) -> tuple[int, int]:
        """Go through the next dead jobs above the id ``after``, and return how many were done and how many skipped.

        A job that has died after the log time ``until_ms`` is left alone, because the caller has not seen it.
        """
        allow_on_full_disk()
        state = current_frame("a queue").staged
        done = 0
        seen = 0

        def act(id: int) -> None:
            nonlocal done
            with suppress(Rejected), savepoint():
                done += bool(getattr(self, action)(id))

        writes_max = len(state.staged) + BATCH_WRITES_MAX
        bytes_max = state.large_bytes + BATCH_BYTES_MAX
        for id, job in self._in_state("dead", after + 1):
            if seen == BATCH_JOBS_MAX or len(state.staged) >= writes_max or state.large_bytes >= bytes_max:
                self.after(BATCH_PAUSE, self._continue_batches, action, id - 1, until_ms)
                break
            seen += 1
            before = done
            if job._since_ms <= until_ms and run_isolated(partial(act, id), self._replog_path + action, id=id):
                done = before  # a subclass has failed for this job, which must not hold up the others
        return done, seen - done

    # --- monitoring ---

    def _replog_gauges(self) -> tuple[dict[JobState, int], int]:
        """Return the number of jobs in each state, and since which log time a job has been ready, or 0."""
        return Queue.counts(self), int(next(iter(self._ready_by_time), "0").partition("/")[0])

    # --- leases ---

    def _take(self, taker: str, worker: str, *, restarts: bool = False, is_new: bool = False) -> Job[T] | None:
        """Lease the first ready job, or the job that this ``taker`` already has.

        A worker repeats the call if the reply was lost. With ``restarts``, that starts the job's time limit again,
        because the worker has not begun the job. ``is_new`` says that this call is no repeat.
        """
        if not is_new and (job := self._last_taken_by(taker)):
            if job.state == "taken":
                return self._prolong(job, None if restarts else job.started)
            self._undo_take(job)  # the lease of an earlier call has expired
        job = self._first_decodable()
        return None if job is None else self._begin_attempt(job, taker, worker)

    def _begin_attempt(self, job: Job[T], taker: str, worker: str, since_ms: int = 0) -> Job[T]:
        started = self.now if has_cluster_version(JOB_TIME_LIMITS) else None
        until = self._lease_end(started)
        attempt = job.attempt + 1
        return self._change(
            job, "taken", until, attempt=attempt, taker=taker, worker=worker, started=started, since_ms=since_ms
        )

    def _undo_take(self, job: Job[T]) -> None:
        error = job.error
        failures = job.failures
        if job.state != "taken":  # the expiry has counted as a failure
            failures -= 1
            if not failures:
                error = ""
        # A worker of an earlier release withdraws a job that it cannot decode, and then takes it again. Moving the job
        # back keeps it from blocking the queue.
        moves_back = job.attempt > FREE_RELEASES and has_cluster_version(MOVED_BACK_JOBS)
        place = self._last_place(job) if moves_back else None
        self._change(job, "ready", failures=failures, error=error, taker="", place=place)

    def _prolong(self, job: Job[T], started: datetime | None) -> Job[T]:
        """Renew the lease of a taken job. Without ``started``, its time limit counts from now."""
        if not has_cluster_version(JOB_TIME_LIMITS):
            return self._change(job, "taken", self._lease_end(None))
        assert job.until is not None
        started = started or self.now
        # A new version can shorten the lease, but a worker that misses this reply still trusts the previous one.
        return self._change(job, "taken", max(job.until, self._lease_end(started)), started=started, since_ms=0)

    def _lease_end(self, started: datetime | None) -> datetime:
        """Return when a lease that is granted now ends, for an attempt that began at ``started``."""
        end = self.now + self._lease
        return end if started is None or self._time_limit is None else min(end, started + self._time_limit)

    def _reaches_limit(self, job: Job[T]) -> bool:
        """Return whether the time limit ends the current lease of a taken job."""
        if job.started is None or job.until is None or self._time_limit is None:
            return False
        return job.until >= job.started + self._time_limit

    def _term(self, job: Job[T]) -> LeasePeriod:
        assert job.until is not None
        return LeasePeriod(max(job.until - self.now, timedelta(0)), self._reaches_limit(job))

    @command
    @retried
    def _wake(self, id: int) -> None:
        # The job's timer. It ends a delay, or a lease that has expired.
        allow_on_full_disk()
        job = self._jobs.get(id)
        if job is None or job.until is None or job.until > self.now:
            return
        if job.state != "taken":
            self._change(job, "ready")
        elif job._since_ms:  # only a job that was taken ahead has this time, and it may never have started
            self._change(job, "ready", error=EXPIRED_AHEAD, taker="")
        else:
            # If the previous lease expired uncounted, the job has probably caused both crashes, so count that one too.
            # That is a guess, so it must not move the job to the dead-letter list.
            is_blamed = job.error == EXPIRED_AHEAD and job.failures + 2 < self._attempts_max
            failures = job.failures + 1 + (is_blamed and has_cluster_version(UNCOUNTED_JOBS_AHEAD))
            if self._reaches_limit(job):
                self._count_failure(job, TIMED_OUT, self._backoff_of(job), failures=failures)
            else:
                self._count_failure(job, EXPIRED, None, failures=failures)  # it has already waited for the whole lease

    def _backoff_of(self, job: Job[T]) -> timedelta:
        unit = timedelta.resolution  # count microseconds, because the product can exceed the range of timedelta
        doubled_us = self._backoff // unit * (1 << min(job.failures, 64))
        return min(doubled_us, self._backoff_max // unit) * unit

    def _count_failure(
        self, job: Job[T], error: str, delay: timedelta | None, *, may_retry: bool = True, **changes: Any
    ) -> None:
        changes = {"failures": job.failures + 1, "error": error, **changes}
        if may_retry and job.failures + 1 < self._attempts_max:
            if delay:
                self._change(job, "delayed", self.now + delay, **changes)
            else:
                self._change(job, "ready", **changes)
        elif job.key is None:
            self._end_dead(job, **changes)
        else:  # another job may get the key now, so ``withdraw`` must not revive this one
            self._end_dead(job, **changes | {"taker": ""})

    # --- finding jobs ---

    def _taken(self, id: int, attempt: int) -> Job[T] | None:
        job = self._jobs.get(id)
        return job if job is not None and (job.state, job.attempt) == ("taken", attempt) else None

    def _is_unfinished(self, id: int) -> bool:
        job = self._jobs.get(id)
        return job is not None and job.state != "dead"

    def _stored(self, id: int) -> bytes:
        """Return the encoded row of an existing job."""
        row = current_frame("a queue").state.get(self._jobs._stored_key(id))
        assert row is not None, id
        return row

    def _last_taken_by(self, taker: str) -> Job[T] | None:
        """Return the job that a ``take`` with this id has leased, unless its worker has reported on it."""
        return self._by_taker._first(self._by_taker._position(taker)) if taker else None

    def _first_decodable(self) -> Job[T] | None:
        """Return the first ready job. Move undecodable ones before it to the dead-letter list, up to a limit.

        Before an activation, a job is only delayed if ``up`` refuses it or ``down`` does not restore it, because the
        old code could still run it.
        """
        for _ in range(SET_ASIDE_MAX):
            if (job := self._first_ready()) is None:
                return None
            is_lossy = self._replog_migrations and self._jobs.is_lossy(job.id)
            if not (is_lossy or type(job.value) is Undecodable):
                return job
            if is_lossy or current_frame("a queue").failed_conversion:
                self._change(job, "delayed", self.now + timedelta(milliseconds=POSTPONED_MS), taker="")
                continue
            self._end_dead(job, failures=job.failures + 1, error="the nodes cannot decode the job", taker="")
        return None

    def _first_ready(self) -> Job[T] | None:
        if not self._counts.get("ready"):
            return None
        if has_cluster_version(FEWER_JOB_DECODINGS):
            # The index lists the moved jobs just before the other ready ones, so one lookup shows that there are none.
            first = self._by_state._first(*self._by_state._between(_MOVED_BACK, "taken"))
            if first is None or first._place is None:
                return first
        oldest = self._by_state._first(self._by_state._position("ready"))
        for (last_id, _), moved_id in self._moved_back.scan():
            return oldest if oldest is not None and oldest.id <= last_id else self._jobs[moved_id]
        return oldest

    def _last_place(self, job: Job[T]) -> tuple[int, int]:
        """Return a place behind all jobs with the priority of ``job``, and before those that are pushed later."""
        last_id = self._last_id[None]
        line = self._moved_back
        end = line._stored_key(_line_key(job, (last_id + 1, 0)))
        (_, serial), _ = next(line._rows([(line._prefix, None, end)], True), ((0, 0), 0))
        return last_id, serial + 1

    def _in_state(self, state: str, start: int) -> Iterator[tuple[int, Job[T]]]:
        """Iterate over the ids and jobs that the index has under ``state``, from the id ``start`` on."""
        prefix = self._by_state._position(state)
        return self._by_state._rows([(prefix, prefix + keys.encode(start), None)], False)

    # --- writing jobs ---

    def _change(
        self,
        job: Job[T],
        state: JobState,
        until: datetime | None = None,
        place: tuple[int, int] | None = None,
        **changes: Any,
    ) -> Job[T]:
        """Store and return a changed job. ``until`` and ``place`` replace its timer and its place in line."""
        if state != job.state and has_cluster_version(JOB_READY_TIMES):
            changes.setdefault("since_ms", _time_ms() if state in ("ready", "dead") else 0)
        if job.priority and state == "ready" and place is None:
            place = (job.id, 0)
        changed = attrs.evolve(job, state=state, until=until, place=place, **changes)
        self._store(job, changed)
        return changed

    def _store(self, old: Job[T] | None, new: Job[T] | None, *, recounts: bool = True) -> None:
        """Add, replace or remove a job, and update the other tables to match, the counts only with ``recounts``.

        Do not reorder the writes. Replicas compare a digest of them in order, also with replicas of earlier releases.
        """
        job = new or old
        assert job is not None
        self._jobs.replace(job.id, old, new)
        if new is not None and new.until is not None:
            self.at(new.until, self._wake, job.id)
        elif old is not None and old.until is not None:
            self.cancel(self._wake, job.id)
        if old is not None and old._place is not None:
            del self._moved_back[_line_key(old, old._place)]
        if new is not None and new._place is not None:
            self._moved_back[_line_key(new, new._place)] = job.id
        before = None if old is None else old.state
        after = None if new is None else new.state
        if before != after:
            if recounts:
                self._recount(before, after)
            if old is not None and before == "ready" and old._since_ms:
                del self._ready_by_time[_time_key(old)]
            if new is not None and after == "ready" and new._since_ms:
                self._ready_by_time[_time_key(new)] = None
        if old is not None and old.failed_handler and (new is None or not new.failed_handler):
            current_frame("a queue").staged.set_row_error(self._jobs._stored_key(job.id), None)
        if new is None and job.failed_handler == "on_done":
            del self._unhandled_results[job.id]
        if job.key is not None and (before in (None, "dead")) != (after in (None, "dead")):
            if after in (None, "dead"):
                del self._ids_by_key_hash[_hashed(job.key)]
            else:
                self._ids_by_key_hash[_hashed(job.key)] = job.id

    def _recount(self, before: JobState | None, after: JobState | None, jobs: int = 1) -> None:
        """Count the same change of state for some ``jobs``, and tell the idle workers how many jobs are ready."""
        if after is not None:
            count = self._counts[after] = self._counts.get(after, 0) + jobs
            if after == "ready":
                self._idle.on_ready(count)
        if before is not None:
            count = self._counts[before] = self._counts[before] - jobs
            if before == "ready" and not count:
                self._idle.stop_waking()


def _decoded[T](job: Job[T]) -> Job[T]:
    """Return a job for a reply. Raise ``ValueError`` with its id if its value cannot be decoded."""
    if type(job.value) is Undecodable:
        raise ValueError(
            f"the value of job {job.id} no longer fits its class; discard the job, or deploy code that accepts it"
        )
    return job


def _handler_error(event: str, exception: str, job: Job[Any]) -> str:
    """Return the error of a job whose handler has failed: a line about that, and why its last attempt has failed."""
    return f"{event} raised {' '.join(exception.split())}\n{_own_error(job)}".rstrip()


def _without_mark(result: Any) -> Any:
    return unpack(result.data) if type(result) is msgspec.msgpack.Ext and result.code == _ACTIVE_RESULT else result


def _own_error(job: Job[Any]) -> str:
    """Return why the last attempt at a job has failed, without the line about its failed handler."""
    return job.error.partition("\n")[2] if job.failed_handler else job.error


def _line_key(job: Job[Any], place: tuple[int, int]) -> tuple[int, int]:
    """Return the key in ``Queue._moved_back`` for a job with this place in line.

    The priority shifts the id, so that one comparison of ids orders all ready jobs. With priority 1, job 7 counts as
    7 - 10**20, which is below every id. With priority -1 it counts as 7 + 10**20, which is above every id.
    """
    id, serial = place
    return id - int(job.priority) * _IDS_PER_PRIORITY, serial


def _time_key(job: Job[Any]) -> str:
    """Return the time at which a job became ready, and its id. A string is a much cheaper key than a tuple."""
    return f"{job._since_ms:015}/{job.id}"


def _time_ms() -> int:
    return current_frame("a queue").time_ms or 0


def _hashed(key: str) -> bytes:
    """Return the hash of a job's key. The key itself can be too long for the key of a table."""
    return hashlib.blake2b(key.encode(), digest_size=20).digest()
