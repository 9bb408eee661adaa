"""``Queue``: a work queue with leases, retries and a dead-letter list.

A job is ``delayed``, ``ready``, ``taken`` or ``dead``, until a worker acknowledges it. One timer per job ends its delay
or its lease.

Workers lease jobs with ``_next`` and ``_renew``, and wait in ``IdleWorkers``. Below cluster version 11, and in earlier
releases, they use ``take`` and ``extend`` and watch the count of ready jobs. Both kinds work on the same rows, so a
worker can change from one to the other at any time.
"""

from __future__ import annotations

import hashlib
import heapq
import sys
from collections.abc import Iterator
from datetime import datetime, timedelta
from itertools import islice
from typing import Any, ClassVar, Final

import attrs

from replog import blocking
from replog.apply.deploys.versions import CLUSTER_VERSION_11
from replog.apply.limits import REPLY_BYTES_MAX
from replog.client import Client
from replog.errors import Rejected
from replog.recipes.clients.lease_link import Link
from replog.recipes.clients.lease_requests import ERROR_LENGTH_MAX
from replog.recipes.clients.queue_client import Deliveries
from replog.recipes.clients.queue_client import Delivery as Delivery
from replog.recipes.job import Grant, LeasePeriod, T
from replog.recipes.job import Job as Job
from replog.recipes.job import JobState as JobState
from replog.recipes.leases import DURATION_MAX, seconds_of
from replog.service.calls.method_lookup import method_of
from replog.service.calls.methods import command, is_rejection, query
from replog.service.context import allow_on_full_disk, current_frame, has_cluster_version, next_id
from replog.service.service import part_name_checked
from replog.service.tables.table import Table, row_version_checked
from replog.service.values import keys
from replog.service.values.value_codecs import pack, unpack
from replog.state_machine import VERSION_MAX

from .cluster_version_gate import added_in
from .idle_workers import IdleWorkers
from .kv import SCAN_ROWS_MAX
from .schedules import Schedules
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
_MOVED_BACK: Final = "moved back"
"""The index by state lists a ready job under this value if the job was put behind the others, as by ``release``."""


class Queue(Schedules[T], ValuePart):
    """A queue whose jobs are delivered at least once, oldest first. ``Queue[T]()`` declares the type of the jobs.

    A command that calls ``push`` adds the job atomically with its other writes (the transactional outbox pattern).
    Workers use ``jobs``. The arguments must be the same on all replicas.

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

    _replog_value_variable: ClassVar = T  # type: ignore[misc]
    _replog_value_tables = ("_jobs", "_cron_schedules")
    _replog_repair_with = ("requeue", "release", "fail", "discard")

    _jobs = ValueTable[int, Job[T]](name="jobs")
    _by_state = _jobs.index(lambda job: job.state if job._place is None else _MOVED_BACK)
    _by_taker = _jobs.index(lambda job: job.taker)
    _counts = Table[JobState, int](name="counts")
    _last_id = Table[None, int](name="last_id")
    _moved_back = Table[tuple[int, int], int](name="moved_back")
    """The ids of the ready jobs that were put behind the others.

    The key is the job's place in line: the highest job id when it was moved, and a serial number. The job runs after
    the jobs up to that id, and before those that are pushed later.
    """
    _ids_by_key_hash = Table[bytes, int](name="ids_by_key_hash")
    """The ids of the jobs that have a key and are not dead, by the hash of the key."""
    _idle = IdleWorkers()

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
        self._replog_name, self._replog_row_version = part_name_checked(name), row_version_checked(row_version)
        for setting, duration in (("lease", lease), ("backoff", backoff), ("backoff_max", backoff_max)):
            seconds_of(setting, duration)
        if time_limit is not None:
            seconds_of("time_limit", time_limit)
        if type(attempts_max) is not int or attempts_max < 1:
            raise ValueError(f"attempts_max must be an int of at least 1, not {attempts_max!r}")
        self._lease, self._attempts_max = min(lease, DURATION_MAX), attempts_max
        self._backoff, self._backoff_max = backoff, min(backoff_max, DURATION_MAX)
        self._time_limit = None if time_limit is None else min(time_limit, DURATION_MAX)

    def jobs(self, client: Client | blocking.Client, *, name: str | None = None) -> Deliveries[T]:
        """Take jobs one after another, until ``Deliveries.stop``: ``async for job in ...: async with job: ...``.

        The iterator waits without polling, and continues through failovers. See ``Delivery`` for the block. A job whose
        value this program cannot decode is logged and counts as failed.

        Args:
            client: A client or an embedded replica. With a blocking client, use ``for`` and ``with``.
            name: Shown as ``Job.worker``. Defaults to ``HOST:PID``.

        Raises:
            ValueError: From the iterator, if ``lease`` or ``time_limit`` is too short for a round trip to the cluster.
        """
        return Deliveries(self, Link(client), name)

    @command
    @added_in(CLUSTER_VERSION_11, "key")
    def push(self, value: T, delay: timedelta | None = None, *, key: str | None = None) -> int:
        """Add a job, and return its id.

        Args:
            value: What the worker gets.
            delay: The time until the job becomes ready. Without it, the job is ready at once.
            key: If a delayed, ready or taken job has this key, add nothing and return the id of that job.

        Raises:
            Rejected: The job has more than about 8 MiB.
        """
        if key is not None and (existing := self._ids_by_key_hash.get(_hashed(key))) is not None:
            return existing
        job_id = self._last_id[None] = next_id(self._last_id.get(None, 0))
        delay = min(delay, DURATION_MAX) if delay is not None and delay > timedelta(0) else None
        until = None if delay is None else self.now + delay
        job = Job(job_id, value, "delayed" if delay else "ready", until=until, key=key)
        self._store(None, job)
        if (size := len(self._stored(job_id))) > JOB_BYTES_MAX and has_cluster_version(CLUSTER_VERSION_11):
            self._store(job, None)  # a calling command may catch the exception
            raise Rejected(f"value must encode to at most {JOB_BYTES_MAX:,} bytes, not {size:,}; store it elsewhere")
        return job_id

    @command
    def take(self, taker: str = "") -> Job[T] | None:
        """Lease the first ready job, or return None if there is none.

        Args:
            taker: A new unique id, which makes the call safe to repeat or to ``withdraw`` if its reply is lost. A
                repeated call renews the lease and returns the same job.
        """
        allow_on_full_disk()
        return self._take(taker, "")

    @command
    def withdraw(self, taker: str) -> bool:
        """Undo the ``take`` with this id, whose job was never started. Return False if there is nothing to undo.

        The job becomes ready again. If its lease has expired and no other worker has taken it, that failure is undone.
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
        """Remove a finished job. Return False if the attempt has ended, so the job may run again."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._store(job, None)
        return job is not None

    @command
    def fail(self, id: int, attempt: int, error: str = "") -> bool:
        """Retry a job after its backoff, or move it to the dead-letter list. Return False if the attempt has ended."""
        allow_on_full_disk()
        if job := self._taken(id, attempt):
            self._count_failure(job, error[:ERROR_LENGTH_MAX], self._backoff_of(job), taker="")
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
        if not has_cluster_version(CLUSTER_VERSION_11):
            self._change(job, "ready", taker="")
        elif releases <= FREE_RELEASES:
            self._change(job, "ready", taker="", releases=releases, place=self._last_place())
        else:
            error = f"the job was cancelled, interrupted or released {releases} times"
            self._count_failure(job, error, self._backoff_of(job), taker="", releases=releases)
        return True

    @command
    def requeue(self, id: int) -> bool:
        """Make a delayed or dead job ready now. A dead job gets a new set of attempts. Return False for any other job.

        Raises:
            Rejected: The job is dead, and a newer job with its key is unfinished.
        """
        allow_on_full_disk()
        job = self._jobs.get(id)
        if job is not None and job.state == "dead":
            if job.key is not None and (other := self._ids_by_key_hash.get(_hashed(job.key))) is not None:
                raise Rejected(f"job {id} has the same key as job {other}, which is unfinished; discard one of them")
            self._change(job, "ready", failures=0, releases=0, taker="")
        elif job is not None and job.state == "delayed" and has_cluster_version(CLUSTER_VERSION_11):
            self._change(job, "ready")
        else:
            return False
        return True

    @command
    def discard(self, id: int) -> bool:
        """Remove a job in any state. Return False if there is no such job.

        A worker that runs the job loses its lease at its next renewal.
        """
        allow_on_full_disk()  # discarding frees space, so it is allowed even if this job is already gone
        if job := self._jobs.get(id):
            self._store(job, None)
        return job is not None

    @query
    def get(self, id: int) -> Job[T] | None:
        """Return a job, or None if it was acknowledged or discarded."""
        job = self._jobs.get(id)
        return None if job is None else _decoded(job)

    @query
    def counts(self) -> dict[JobState, int]:
        """Return the number of jobs in each state."""
        return {"delayed": 0, "ready": 0, "taken": 0, "dead": 0, **self._counts}

    @query
    def dead(self, limit: int = 100) -> list[Job[T]]:
        """Return the oldest ``limit`` jobs of the dead-letter list."""
        # A command may call this query, so below version 11 a huge limit must still fail, as it does on older nodes.
        if has_cluster_version(CLUSTER_VERSION_11):
            limit = min(limit, sys.maxsize)
        return [_decoded(job) for _, job in islice(self._by_state.find("dead"), max(0, limit))]

    @query
    @added_in(CLUSTER_VERSION_11)
    def scan(self, state: JobState | None = None, after: int | None = None, limit: int = 100) -> list[Job[T]]:
        """Return jobs in the order of their ids.

        Args:
            state: Only jobs in this state.
            after: Only ids above this one. Pass the last id of a page to get the next page.
            limit: The most jobs to return, up to 10,000.
        """
        if not 0 <= limit <= SCAN_ROWS_MAX:
            raise Rejected(f"limit must be from 0 to {SCAN_ROWS_MAX:,}, not {limit}")
        start = (after or 0) + 1
        if state is None:
            rows = self._jobs.scan(start=start)
        elif state == "ready":
            rows = iter(heapq.merge(self._in_state(state, start), self._in_state(_MOVED_BACK, start)))
        else:
            rows = self._in_state(state, start)
        return [_decoded(job) for _, job in islice(rows, limit)]

    # --- the protocol of ``jobs`` ---

    @command
    @added_in(CLUSTER_VERSION_11)
    def _next(self, taker: str, worker: str) -> Grant | None:
        """Lease a job like ``take``, or return None.

        If no job is ready, the worker is added to the idle workers and waits to be woken. Otherwise it asks again.
        """
        allow_on_full_disk()
        worker = worker[:WORKER_LENGTH_MAX]
        if type(self).take is Queue.take:
            job = self._take(taker, worker, restarts=True)
        elif job := self.take(taker):  # a subclass decides what its workers get
            job = self._jobs[job.id] = attrs.evolve(self._jobs[job.id], worker=worker)
        if job is None and not self._counts.get("ready"):
            self._idle.add(taker)
        else:
            self._idle.remove(taker)
        return None if job is None else Grant(job.id, job.attempt, self._term(job), self._row_for_worker(job))

    @command
    @added_in(CLUSTER_VERSION_11)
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
        except (MemoryError, OSError, RecursionError):
            raise
        except Exception:  # ``down`` refuses this job. The worker reports a failure, so the job blocks no other.
            return pack((caller, None))

    def _value_of(self, grant: Grant) -> T:
        """Decode a job's value in a worker. The value's class can raise any exception."""
        return self._jobs._decode_row(grant.row).value

    def _grant_of(self, reply: bytes) -> Grant | None:
        """Convert the encoded reply to ``take`` in a worker, without decoding the job's value."""
        if is_rejection(reply):
            method_of(self.take).decode_reply(reply)
        job, version = unpack(reply)[1], self._jobs._row_version_at(VERSION_MAX)
        return None if job is None else Grant(job["id"], job["attempt"], LeasePeriod(self._lease), pack((version, job)))

    # --- leases ---

    def _take(self, taker: str, worker: str, *, restarts: bool = False) -> Job[T] | None:
        """Lease the first ready job, or the job that this ``taker`` already has.

        A worker repeats the call if the reply was lost. With ``restarts``, that starts the job's time limit again,
        because the worker has not begun the job.
        """
        if job := self._last_taken_by(taker):
            if job.state == "taken":
                return self._prolong(job, None if restarts else job.started)
            self._undo_take(job)  # the lease of an earlier call has expired
        if (job := self._first_decodable()) is None:
            return None
        started = self.now if has_cluster_version(CLUSTER_VERSION_11) else None
        until, attempt = self._lease_end(started), job.attempt + 1
        return self._change(job, "taken", until, attempt=attempt, taker=taker, worker=worker, started=started)

    def _undo_take(self, job: Job[T]) -> None:
        failures = job.failures if job.state == "taken" else job.failures - 1
        error = job.error if failures or job.state == "taken" else ""
        # A worker of an earlier release withdraws a job that it cannot decode, and then takes it again. Moving the job
        # back keeps it from blocking the queue.
        moves_back = job.attempt > FREE_RELEASES and has_cluster_version(CLUSTER_VERSION_11)
        place = self._last_place() if moves_back else None
        self._change(job, "ready", failures=failures, error=error, taker="", place=place)

    def _prolong(self, job: Job[T], started: datetime | None) -> Job[T]:
        """Renew the lease of a taken job. Without ``started``, its time limit counts from now."""
        if not has_cluster_version(CLUSTER_VERSION_11):
            return self._change(job, "taken", self._lease_end(None))
        assert job.until is not None
        started = started or self.now
        # A new version can shorten the lease, but a worker that misses this reply still trusts the previous one.
        return self._change(job, "taken", max(job.until, self._lease_end(started)), started=started)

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
    def _wake(self, id: int) -> None:
        allow_on_full_disk()
        job = self._jobs.get(id)
        if job is None or job.until is None or job.until > self.now:
            return
        if job.state != "taken":
            self._change(job, "ready")
        elif self._reaches_limit(job):
            self._count_failure(job, "the time limit was exceeded", self._backoff_of(job))
        else:
            self._count_failure(job, "the lease expired", None)  # the job has already waited for the whole lease

    def _backoff_of(self, job: Job[T]) -> timedelta:
        unit = timedelta.resolution  # count microseconds, because the product can exceed the range of timedelta
        return min(self._backoff // unit * (1 << min(job.failures, 64)), self._backoff_max // unit) * unit

    def _count_failure(self, job: Job[T], error: str, delay: timedelta | None, **changes: Any) -> None:
        changes |= {"failures": job.failures + 1, "error": error}
        if job.failures + 1 < self._attempts_max:
            self._change(job, "delayed" if delay else "ready", self.now + delay if delay else None, **changes)
        elif job.key is None:
            self._change(job, "dead", **changes)
        else:  # another job may get the key now, so ``withdraw`` must not revive this one
            self._change(job, "dead", **changes | {"taker": ""})

    # --- finding jobs ---

    def _taken(self, id: int, attempt: int) -> Job[T] | None:
        job = self._jobs.get(id)
        return job if job is not None and (job.state, job.attempt) == ("taken", attempt) else None

    def _stored(self, id: int) -> bytes:
        """Return the encoded row of an existing job."""
        row = current_frame("a queue").state.get(self._jobs._stored_key(id))
        assert row is not None, id
        return row

    def _last_taken_by(self, taker: str) -> Job[T] | None:
        """Return the job that a ``take`` with this id has leased, unless its worker has reported on it."""
        return next((job for _, job in self._by_taker.find(taker)), None) if taker else None

    def _first_decodable(self) -> Job[T] | None:
        """Return the first ready job. Move undecodable ones before it to the dead-letter list, up to a limit."""
        for _ in range(SET_ASIDE_MAX):
            job = self._first_ready()
            if job is None or type(job.value) is not Undecodable:
                return job
            self._change(job, "dead", failures=job.failures + 1, error="the nodes cannot decode the job", taker="")
        return None

    def _first_ready(self) -> Job[T] | None:
        if not self._counts.get("ready"):
            return None
        oldest = next((job for _, job in self._by_state.find("ready")), None)
        for (last_id, _), moved_id in self._moved_back.scan():
            return oldest if oldest is not None and oldest.id <= last_id else self._jobs[moved_id]
        return oldest

    def _last_place(self) -> tuple[int, int]:
        """Return a place in line behind all existing jobs, and before those that are pushed later."""
        _, serial = next(reversed(self._moved_back), (0, 0))
        return self._last_id[None], serial + 1

    def _in_state(self, state: str, start: int) -> Iterator[tuple[int, Job[T]]]:
        """Iterate over the ids and jobs that the index has under ``state``, from the id ``start`` on."""
        prefix = self._by_state._position(state)
        return self._by_state._rows(prefix, prefix + keys.encode(start), None, False)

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
        changed = attrs.evolve(job, state=state, until=until, place=place, **changes)
        self._store(job, changed)
        return changed

    def _store(self, old: Job[T] | None, new: Job[T] | None) -> None:
        """Add, replace or remove a job, and update the other tables to match.

        Do not reorder the writes. Replicas compare a digest of them in order, also with replicas of earlier releases.
        """
        job = new or old
        assert job is not None
        if new is None:
            del self._jobs[job.id]
        else:
            self._jobs[job.id] = new
        if new is not None and new.until is not None:
            self.at(new.until, self._wake, job.id)
        elif old is not None and old.until is not None:
            self.cancel(self._wake, job.id)
        if old is not None and old._place is not None:
            del self._moved_back[old._place]
        if new is not None and new._place is not None:
            self._moved_back[new._place] = job.id
        before, after = (None if one is None else one.state for one in (old, new))
        if before != after:
            self._recount(before, after)
        if job.key is not None and (before in (None, "dead")) != (after in (None, "dead")):
            if after in (None, "dead"):
                del self._ids_by_key_hash[_hashed(job.key)]
            else:
                self._ids_by_key_hash[_hashed(job.key)] = job.id

    def _recount(self, before: JobState | None, after: JobState | None) -> None:
        """Count a job's change of state, and tell the idle workers how many jobs are ready."""
        if after is not None:
            count = self._counts[after] = self._counts.get(after, 0) + 1
            if after == "ready":
                self._idle.on_ready(count)
        if before is not None:
            count = self._counts[before] = self._counts[before] - 1
            if before == "ready" and not count:
                self._idle.stop_waking()


def _decoded(job: Job[T]) -> Job[T]:
    """Return a job for a reply. Raise ``ValueError`` with its id if its value cannot be decoded."""
    if type(job.value) is Undecodable:
        raise ValueError(
            f"the value of job {job.id} no longer fits its class; discard the job, or deploy code that accepts it"
        )
    return job


def _hashed(key: str) -> bytes:
    """Return the hash of a job's key. The key itself can be too long for the key of a table."""
    return hashlib.blake2b(key.encode(), digest_size=20).digest()
