"""A service that wraps the recipes and records their results, so that the simulator can check their guarantees.

python -m tests.simulator --state-machine tests.unit.recipes.audited:Audited --seeds 0:200
"""

from collections import Counter
from collections.abc import Iterator
from datetime import datetime, timedelta
from typing import Any, Literal

import attrs

import replog
from replog.apply.deploys.versions import CLUSTER_VERSION_11
from replog.recipes import Job, Locks, Queue
from replog.recipes.parts.queue import FREE_RELEASES, _line_key
from replog.service.context import has_cluster_version

Name = Literal["door", "gate"]
Owner = Literal["ann", "bob", "eve"]
LEASE = timedelta(milliseconds=500)
TIME_LIMIT = timedelta(milliseconds=800)


@attrs.frozen
class Grant:
    """A lock grant as the client saw it: valid from ``start`` until ``end``, in log time."""

    owner: str
    token: int
    start: datetime
    end: datetime


def queue_violations(queue: Queue[Any]) -> Iterator[str]:
    """Compare the tables of a queue with each other."""
    jobs, idle = list(queue._jobs.values()), queue._idle
    if +Counter(queue.counts()) != Counter(job.state for job in jobs):
        yield "the counts are wrong"
    listed = [job for job in jobs if job.state == "ready" and (job._place or job.priority)]
    if dict(queue._moved_back) != {job._place and _line_key(job, job._place): job.id for job in listed}:
        yield "the line of released jobs is wrong"
    keyed = {job.id: job.key for job in jobs if job.key is not None and job.state != "dead"}
    if sorted(queue._ids_by_key_hash.values()) != list(keyed) or len(set(keyed.values())) < len(keyed):
        yield "a key is lost, shared or left behind"
    if queue.counts()["ready"] and idle._since and not idle._woken:
        yield "a job is ready, and nothing will wake the idle workers"
    if idle._woken and not queue.counts()["ready"]:
        yield "workers will be woken without a job"
    for job in jobs:
        if (job.until is None) != (job.state in ("ready", "dead")):
            yield f"job {job.id} is {job.state} until {job.until}"
        if job.failures < job.releases - FREE_RELEASES:
            yield f"job {job.id} is released again and again without a failure"


class Audited(replog.Service):
    # The underscores keep the simulator from calling the parts directly, which would bypass the records.
    _locks = Locks()
    _queue = Queue[int](lease=LEASE, attempts_max=3, backoff=timedelta(milliseconds=100), time_limit=TIME_LIMIT)

    grants = replog.Table[tuple[Name, int], Grant]()
    """Every grant of each lock, in log order."""
    pushed = replog.Table[int, int]()
    """The number of acknowledgements of every job that was pushed."""
    leases = replog.Table[Owner, tuple[int, int, datetime]]()
    """The job id, attempt and end of the lease that each worker believes it has."""

    @replog.command
    def lock(self, name: Name, owner: Owner, ttl: timedelta, wait: bool) -> None:
        if (token := self._locks.acquire(name, owner, ttl, wait)) is not None:
            number, last = self._last_grant(name, None)
            is_same = last is not None and (last.owner, last.token) == (owner, token)
            start = last.start if last is not None and is_same else self.now
            self.grants[name, number + (not is_same)] = Grant(owner, token, start, self.now + ttl)

    @replog.command
    def renew(self, name: Name, owner: Owner, ttl: timedelta) -> None:
        number, grant = self._last_grant(name, owner)
        if grant is not None and self._locks.renew(name, grant.token, ttl):
            self.grants[name, number] = attrs.evolve(grant, end=self.now + ttl)

    @replog.command
    def unlock(self, name: Name, owner: Owner) -> None:
        self._locks.release(name, owner)
        number, grant = self._last_grant(name, owner)
        if grant is not None:
            self.grants[name, number] = attrs.evolve(grant, end=min(grant.end, self.now))

    def _last_grant(self, name: Name, owner: Owner | None) -> tuple[int, Grant | None]:
        grants = self.grants.scan(prefix=(name,), reverse=True)
        return next(((key[1], grant) for key, grant in grants if owner in (None, grant.owner)), (0, None))

    @replog.command
    def push(self, delay: timedelta | None) -> None:
        self.pushed[self._queue.push(len(self.pushed) + 1, delay)] = 0

    @replog.command
    def push_with_key(self, key: Name) -> None:
        if has_cluster_version(CLUSTER_VERSION_11):
            self.pushed.setdefault(self._queue.push(len(self.pushed) + 1, key=key), 0)

    @replog.command
    def ask(self, worker: Owner) -> None:
        """Take a job as ``Queue.jobs`` does, and believe the length of the lease in the reply."""
        if has_cluster_version(CLUSTER_VERSION_11) and (grant := self._queue._next(worker, worker)):
            self._record_repeatable_take(worker, self._queue.get(grant.id))
            self.leases[worker] = grant.id, grant.attempt, self.now + grant.term.length

    @replog.command
    def prolong(self, worker: Owner) -> None:
        id, attempt, _ = self.leases.get(worker, (0, 0, self.now))
        if has_cluster_version(CLUSTER_VERSION_11) and (term := self._queue._renew(id, attempt)):
            self.leases[worker] = id, attempt, self.now + term.length

    @replog.command
    def hurry(self) -> None:
        for id in self.pushed:
            if (job := self._queue.get(id)) and job.state == "delayed":
                self._queue.requeue(id)

    @replog.command
    def take(self, worker: Owner) -> None:
        self._record_take(worker, self._queue.take())

    @replog.command
    def take_repeatably(self, worker: Owner) -> None:
        self._record_repeatable_take(worker, self._queue.take(worker))

    def _record_repeatable_take(self, worker: Owner, job: Job[int] | None) -> None:
        if job is not None and self.leases.get(worker, (0, 0))[:2] == (job.id, job.attempt):
            del self.leases[worker]  # a repeated call renews this lease
        self._record_take(worker, job)

    @replog.command
    def withdraw(self, worker: Owner) -> None:
        id, attempt, _ = self.leases.get(worker, (0, 0, self.now))
        job = self._queue.get(id)
        if self._queue.withdraw(worker) and job is not None and job.taker == worker:
            self.leases[worker] = id, attempt, self.now

    def _record_take(self, worker: Owner, job: Job[int] | None) -> None:
        if job:
            others = [name for name, (id, _, end) in self.leases.items() if id == job.id and end > self.now]
            self.pushed[job.id] += 100 * (job.value != job.id or bool(others))
            self.leases[worker] = job.id, job.attempt, self._end_of_lease(job)

    def _end_of_lease(self, job: Job[int] | None) -> datetime:
        assert job is not None
        return min(self.now + LEASE, (job.started or self.now) + TIME_LIMIT)

    @replog.command
    def report(self, worker: Owner, outcome: Literal["ack", "fail", "release", "extend", "requeue"]) -> None:
        id, attempt, _ = self.leases.get(worker, (0, 0, self.now))
        if outcome == "requeue":
            for job in self._queue.dead(1):
                self._queue.requeue(job.id)
        elif getattr(self._queue, outcome)(id, attempt):
            end = self._end_of_lease(self._queue.get(id)) if outcome == "extend" else self.now
            self.leases[worker] = id, attempt, end
            self.pushed[id] += outcome == "ack"

    @replog.query
    def summary(self, name: Name) -> tuple[int, int]:
        return self._last_grant(name, None)[0], sum(self.pushed.values())

    @replog.invariant
    def tokens_rise_and_holders_do_not_overlap(self) -> None:
        last: dict[str, Grant] = {}
        for (name, _), grant in self.grants.items():
            if before := last.get(name):
                assert before.token < grant.token, f"token {grant.token} follows {before.token}"
                assert before.end <= grant.start, f"{before.owner} and {grant.owner} overlap"
            last[name] = grant

    @replog.invariant
    def no_job_is_lost_or_doubled(self) -> None:
        jobs = {id: self._queue.get(id) for id in self.pushed}
        for id, job in jobs.items():
            assert self.pushed[id] == (job is None), f"job {id} was lost, shared or acknowledged twice"
        assert all(0 <= job.failures <= job.attempt for job in jobs.values() if job)
        assert +Counter(self._queue.counts()) == Counter(job.state for job in jobs.values() if job)

    @replog.invariant
    def the_queue_is_consistent(self) -> Iterator[str]:
        return queue_violations(self._queue)

    @replog.invariant
    def no_lease_outlasts_the_time_limit(self) -> None:
        for job in self._queue._jobs.values():
            if job.state == "taken" and job.started and job.until:
                assert job.until <= job.started + TIME_LIMIT, f"job {job.id} may run until {job.until}"

    @replog.invariant
    def only_the_holder_is_told_that_it_has_the_lock(self) -> None:
        for (name, owner), claim in self._locks._claims.items():
            turn = "granted" if self._locks.holder(name) == claim.holder else "waiting"
            assert claim.turn in ("", turn), f"{owner} is told {claim.turn}"
