"""A queue delivers its jobs in the order of a plain model: by priority, and then oldest first."""

import enum
import random
from collections.abc import Iterator
from datetime import timedelta
from itertools import count

import attrs
import pytest

import replog
from replog.recipes import Queue
from replog.testing import Sandbox
from tests.unit.seeds import long_except
from tests.unit.service.cluster_versions import finalize, unfinalized

from . import sandbox_clients
from .audited import queue_violations
from .sandboxes import restore

SECOND = timedelta(seconds=1)
LEASE = timedelta(days=1)


class OldPush(Queue[int]):
    def push(self, value: int) -> int:
        return super().push(value)


class App(replog.Service):
    work = Queue[int](attempts_max=1000, lease=LEASE, backoff=SECOND, backoff_max=SECOND)

    @replog.invariant
    def is_consistent(self) -> Iterator[str]:
        return queue_violations(self.work)


@attrs.define
class Modelled:
    priority: int
    pushed: int
    turn: int
    state: str
    attempt: int = 0
    taker: str = ""
    releases: int = 0


class Run:
    """Makes the same random calls on a queue and on its model, which sorts all ready jobs each time."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.app = Sandbox(App())
        self.jobs: dict[int, Modelled] = {}
        self.ticks = count()
        self.priorities = self.rng.choice([(0, 1, -1), (0, 0, 100, -100, 99), (5, -5)])

    def ids(self, *states: str) -> list[int]:
        ids = [id for id, job in self.jobs.items() if job.state in states]
        return sorted(ids, key=lambda id: (-self.jobs[id].priority, self.jobs[id].turn))

    def move(self, id: int, state: str, *, goes_behind: bool = False) -> None:
        job = self.jobs[id]
        job.state = state
        job.turn = next(self.ticks) if goes_behind else job.pushed

    def push(self) -> None:
        priority, delay = self.rng.choice(self.priorities), self.rng.choice([None, None, SECOND])
        id = self.app.call(App.work.push, 0, delay, priority=priority)
        tick = next(self.ticks)
        self.jobs[id] = Modelled(priority, tick, tick, "delayed" if delay else "ready")

    def take(self) -> None:
        takers = [f"t{next(self.ticks)}" for _ in range(self.rng.randint(1, 4))]
        if len(takers) == 1:
            granted = list(filter(None, [self.app.call(App.work.take, takers[0])]))
        else:
            pairs = [(taker, "") for taker in takers]
            _, granted = self.app.call(App.work._finish_and_take, [], pairs[:2], pairs[2:], [], 0)
        assert [one.id for one in granted] == self.ids("ready")[: len(takers)]
        for one, taker in zip(granted, takers, strict=False):
            self.move(one.id, "taken")
            self.jobs[one.id].attempt = one.attempt
            self.jobs[one.id].taker = taker

    def end_attempts(self) -> None:
        for id in self.rng.sample(taken := self.ids("taken"), min(3, len(taken))):
            job, work, call = self.jobs[id], App.work, self.app.call
            match self.rng.choice(["ack", "retry", "postpone", "release", "withdraw", "die"]):
                case "ack":
                    assert call(work.ack, id, job.attempt)
                    del self.jobs[id]
                case "retry":
                    assert call(work.fail, id, job.attempt)
                    self.move(id, "delayed")
                case "postpone":
                    assert call(work.fail, id, job.attempt, delay=timedelta(0), is_failure=False)
                    self.move(id, "ready", goes_behind=True)
                case "release":
                    assert call(work.release, id, job.attempt)
                    job.releases += 1
                    self.move(id, "ready" if job.releases <= 3 else "delayed", goes_behind=job.releases <= 3)
                case "withdraw":
                    assert call(work.withdraw, job.taker)
                    self.move(id, "ready", goes_behind=job.attempt > 3)
                case "die":
                    assert call(work.fail, id, job.attempt, retry=False)
                    self.move(id, "dead")

    def wait(self) -> None:
        self.app.advance(SECOND)
        for id in self.ids("delayed"):
            self.move(id, "ready")

    def requeue(self) -> None:
        for id in self.ids("dead", "delayed")[-2:]:
            assert self.app.call(App.work.requeue, id)
            if self.jobs[id].state == "dead":
                self.jobs[id].releases = 0
            self.move(id, "ready")

    def discard(self) -> None:
        if self.jobs:
            id = self.rng.choice(list(self.jobs))
            assert self.app.call(App.work.discard, id)
            del self.jobs[id]


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(40), range(3)))
def test_the_order_is_that_of_a_model(seed: int) -> None:
    run = Run(seed)
    actions = [run.push, run.take, run.end_attempts, run.wait, run.requeue, run.discard]
    for action in run.rng.choices(actions, [4, 5, 6, 1, 1, 1], k=150):
        action()
        stored = {job.id: (job.state, job.priority) for job in run.app.call(App.work.scan)}
        assert stored == {id: (job.state, job.priority) for id, job in run.jobs.items()}
    assert [job.id for job in run.app.call(App.work.scan, "ready")] == sorted(run.ids("ready"))


def drained(app: Sandbox) -> list[int]:
    return [job.value for job in iter(lambda: app.call(App.work.take), None)]


def test_the_large_ids_after_a_restore_do_not_change_the_order() -> None:
    app = Sandbox(App())
    for priority in (-1, 0):
        app.call(App.work.push, priority, priority=priority)
    restore(app)
    for value, priority in ((10, 0), (11, 1), (9, -1)):
        app.call(App.work.push, value, priority=priority)
    assert drained(app) == [11, 0, 10, -1, 9]


def test_a_job_keeps_its_priority_when_its_lease_expires_or_its_key_is_pushed_again() -> None:
    app = Sandbox(App())
    app.call(App.work.push, 1)
    id = app.call(App.work.push, 2, key="a", priority=enum.IntEnum("Urgency", "HIGH").HIGH)
    assert app.call(App.work.push, 3, key="a", priority=-1) == app.call(App.work.take).id == id
    app.advance(LEASE)
    assert drained(app) == [2, 1]


def test_a_job_of_low_priority_keeps_it_through_a_delay() -> None:
    app = Sandbox(App())
    app.call(App.work.push, 1, SECOND, priority=-1)
    app.call(App.work.push, 2)
    app.advance(SECOND)
    assert drained(app) == [2, 1]


def test_released_jobs_line_up_among_those_of_their_priority() -> None:
    app = Sandbox(App())
    for value, priority in ((1, 1), (2, 1), (3, -1)):
        app.call(App.work.push, value, priority=priority)
    first, second = app.call(App.work.take), app.call(App.work.take)
    for job in (second, first):
        app.call(App.work.release, job.id, job.attempt)
    assert drained(app) == [2, 1, 3]


def test_a_schedule_pushes_with_its_priority() -> None:
    app = Sandbox(App())
    app.call(App.work.push, 1)
    app.call(App.work.schedule, "a", "@hourly", 2, priority=7)
    app.advance(timedelta(hours=1))
    assert [one.priority for one in app.call(App.work.schedules)] == [7]
    assert drained(app) == [2, 1]


def test_a_schedule_without_a_priority_works_with_a_push_that_has_no_such_parameter() -> None:
    class Old(replog.Service):
        work = OldPush()

    app = Sandbox(Old())
    app.call(Old.work.schedule, "a", "@hourly", 2)
    app.advance(timedelta(hours=1))
    assert app.call(Old.work.take).value == 2


@pytest.mark.parametrize("call", [(App.work.push, 1), (App.work.schedule, "a", "@hourly", 1)])
def test_a_priority_must_be_in_range_and_waits_for_its_cluster_version(call: tuple) -> None:
    app = unfinalized(App(), 17)
    with pytest.raises(replog.CommandFailed, match="upgrade every node"):
        app.call(*call, priority=1)
    app.call(*call, priority=0)
    assert not any(b"priority" in row for row in app.rows(b"").values())
    finalize(app, 18)
    for priority in (100, -100):
        app.call(*call, priority=priority)
    for priority in (101, -101):
        with pytest.raises(replog.Rejected):
            app.call(*call, priority=priority)


@pytest.mark.parametrize("ahead", [0, 2])
def test_blocking_and_async_workers_get_the_urgent_jobs_first(ahead: int, monkeypatch: pytest.MonkeyPatch) -> None:
    mail = sandbox_clients.App.mail
    monkeypatch.setitem(vars(mail), "_attempts_max", 2)  # a queue with a single attempt takes nothing ahead

    def fill(app: Sandbox) -> None:
        for priority in (-3, 4, 2):
            app.call(mail.push, "a", priority=priority)

    async def body(client: sandbox_clients.SandboxClient, _: object) -> None:
        fill(client.app)  # it has one ordinary job already
        seen = []
        async for job in (jobs := mail.jobs(client, ahead=ahead)):
            async with job:
                seen.append(job.priority)
                if len(seen) == 4:
                    jobs.stop()
        assert seen == [4, 2, 0, -3]

    sandbox_clients.run("trio", body)
    fill(app := Sandbox(sandbox_clients.App()))
    seen = []
    for job in (jobs := mail.jobs(app, ahead=ahead)):
        with job:
            seen.append(job.priority)
            if len(seen) == 3:
                jobs.stop()
    assert seen == [4, 2, -3]
