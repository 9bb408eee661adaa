"""The workers of one client share commands, and what happens to one of them does not affect the others."""

import random
import time
from collections.abc import Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from types import MappingProxyType
from typing import Any

import anyio
import attrs
import pytest

import replog
from replog.recipes import Job, Queue
from replog.recipes.clients import job_batcher
from replog.recipes.parts import queue as queue_module
from replog.testing import Sandbox
from tests.unit.service.cluster_versions import unfinalized

from .sandbox_clients import LEASE, App, BlockingSandboxClient, SandboxClient, run
from .test_handlers import Receipt
from .test_taking_ahead import both_libraries, fill, states

BATCH = "mail._finish_and_take"


@attrs.frozen
class Digit:
    digit: int


class Sums(replog.Service):
    mail = Queue[str, int](lease=LEASE)
    shares = replog.Table[int, int]()

    @mail.on_done
    def done(self, job: Job[str], result: int) -> None:
        self.shares[job.id] = 0
        self.shares[job.id] = 60 // result


async def run_workers(client: SandboxClient, count: int, each: int = 1, ahead: int = 0) -> list[int]:
    """Let ``count`` workers run ``each`` jobs. Return the ids of the confirmed ones."""
    done = []

    async def work() -> None:
        jobs = App.mail.jobs(client, ahead=ahead)
        for _ in range(each):
            async with await anext(jobs) as job:
                pass
            done.extend([] if job.is_lost else [job.id])

    async with anyio.create_task_group() as group:
        for _ in range(count):
            group.start_soon(work)
    return sorted(done)


@pytest.mark.slow
@both_libraries
@pytest.mark.parametrize("replies_to_lose", [0, 5])
def test_workers_share_commands_and_take_no_spare_job(library: str, replies_to_lose: int) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 25)
        client.replies_to_lose = replies_to_lose
        assert await run_workers(client, 8, each=3) == list(range(1, 25))
        assert [job.attempt for job in client.app.call(App.mail.scan)] == [0, 0]
        assert replies_to_lose or len(client.sent) <= 12

    run(library, body)


@pytest.mark.slow
def test_jobs_are_taken_ahead_in_the_same_commands(monkeypatch: Any) -> None:
    monkeypatch.setitem(vars(App.mail), "_attempts_max", 2)

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 40)
        assert len(set(await run_workers(client, 8, each=3, ahead=1))) == 24
        assert len(client.sent) <= 8
        assert client.app.call(App.mail.counts)["taken"] == 8

    run("trio", body)


def test_an_older_cluster_gets_one_batch_and_then_single_commands() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 7)
        assert await run_workers(client, 4, each=2) == list(range(1, 9))
        assert client.sent.count(BATCH) == 1

    run("trio", body, partial(unfinalized, cluster_version=12))


@pytest.mark.parametrize("writes_max", [1, queue_module.BATCH_WRITES_MAX])
def test_a_failed_handler_and_a_lost_lease_affect_no_other_job(monkeypatch: Any, writes_max: int) -> None:
    monkeypatch.setattr(queue_module, "BATCH_WRITES_MAX", writes_max)
    monkeypatch.setattr(job_batcher, "FIRST_HANDLERS_MAX", 5)

    async def finish(job: Any) -> None:
        async with job:
            job.result = job.id - 2

    async def body(client: SandboxClient, _: object) -> None:
        fill(app := client.app, 4)
        jobs = [await anext(Sums.mail.jobs(client)) for _ in range(5)]
        app.call(Sums.mail.release, 3, 1)
        client.sent, client.latency_s = [], 0.1
        async with anyio.create_task_group() as group:
            for job in jobs:
                group.start_soon(finish, job)
        assert client.sent == [BATCH] + ["mail.complete"] * (4 if writes_max == 1 else 0)
        assert [job.id for job in jobs if job.is_lost] == [3]
        assert app.rows(Sums.shares) == {1: -60, 4: 30, 5: 20}
        assert [(job.id, job.failed_handler) for job in app.call(Sums.mail.scan)] == [(2, "on_done"), (3, "")]

    run("asyncio", body, lambda _: Sandbox(Sums()))


@pytest.mark.slow
@both_libraries
@pytest.mark.parametrize("seed", range(6))
def test_cancelled_workers_leave_no_job_taken_and_hold_up_no_other(library: str, seed: int) -> None:
    draw = random.Random(seed)

    async def body(client: SandboxClient, _: object) -> None:
        async def work_briefly() -> None:
            with anyio.move_on_after(draw.uniform(0, 3 * client.latency_s)):
                await run_workers(client, 1, each=2)

        fill(client.app, 15)
        async with anyio.create_task_group() as group:
            for _ in range(4):
                group.start_soon(work_briefly)
            await anyio.sleep(client.latency_s / 2)
            assert len(await run_workers(client, 3, each=2)) == 6
        await anyio.sleep(10 * client.latency_s)
        assert set(states(client.app)) == {("ready", 0)}

    run(library, body)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_a_batch_leaves_the_same_jobs_as_single_commands(seed: int) -> None:
    draw, mail, held = random.Random(seed), App.mail, []
    batched, single = apps = Sandbox(App()), Sandbox(App())
    for step in range(20):
        pushed, released = draw.randrange(4), held[: draw.randrange(2)]
        for app in apps:
            fill(app, pushed)
            for attempt in released:
                app.call(mail.release, *attempt)
        idle = [(f"{step}.{number}", "worker" * 40) for number in range(draw.randrange(5))]
        ended, grants = batched.call(mail._finish_and_take, held, idle, [], [], 0)
        assert ended == [single.call(mail.ack, *attempt) for attempt in held]
        assert grants == [grant for taker in idle if (grant := single.call(mail._next, *taker))]
        for table in (mail._jobs, mail._counts, mail._idle._since, mail._ready_by_time):
            assert batched.rows(table) == single.rows(table)
        held = [(grant.id, grant.attempt) for grant in grants]


def test_jobs_that_have_expired_together_are_leased_one_by_one() -> None:
    app = Sandbox(Sums())
    fill(app, 5)

    def take(takers: str) -> list[int]:
        _, grants = app.call(Sums.mail._finish_and_take, [], [(taker, "") for taker in takers], [], [], 1)
        return [grant.id for grant in grants]

    assert take("ab") == [1, 2]
    app.advance(LEASE)
    assert [take("cde"), take("fgh"), take("ijk")] == [[1], [2], [3, 4, 5]]


@pytest.mark.slow
def test_a_result_that_down_does_not_restore_fails_only_its_own_handler() -> None:
    class Old(replog.Service):
        mail = Queue[str, Receipt]()
        paid = replog.Table[int, Receipt]()

        @mail.on_done
        def done(self, job: Job[str], result: Receipt) -> None:
            self.paid[job.id] = result

    class New(replog.Service, version=2):
        mail = Queue[str, Digit]()
        paid = replog.Table[int, Digit]()
        paid.migrate(to=2, old=Receipt, up=lambda old: Digit(old.number % 10), down=lambda new: Receipt(new.digit))

        @mail.on_done
        def done(self, job: Job[str], result: Digit) -> None:
            self.paid[job.id] = result

    app, batch = Sandbox(Old()), Old.mail._finish_and_take
    fill(app, 3)
    app.restart(New())
    app.call(batch, [], [(taker, "") for taker in "abc"], [], [], 1)
    app.call(batch, [(1, 1), (2, 1), (3, 1)], [], [], [Receipt(1), Receipt(22), Receipt(3)], 1)
    app.restart(Old())
    assert app.rows(Old.paid) == {1: Receipt(1), 3: Receipt(3)}
    assert app.call(Old.mail.result_of, 2) == Receipt(22)


@pytest.mark.slow
def test_threads_share_commands() -> None:
    client = BlockingSandboxClient()
    client.on_applied = partial(time.sleep, 0.02)
    fill(client.app, 40)

    def work(_: int) -> tuple[int, bool]:
        with next(App.mail.jobs(client)) as job:
            pass
        return job.id, job.is_lost

    with ThreadPoolExecutor(8) as pool:
        assert sorted(pool.map(work, range(40))) == [(id, False) for id in range(1, 41)]
    assert BATCH in client.sent
    assert states(client.app) == []


def test_a_result_is_sent_as_it_was_when_its_block_ended() -> None:
    class Lists(replog.Service):
        mail = Queue[str, list[int]](lease=LEASE)
        results = replog.Table[int, list[int]]()

        @mail.on_done
        def done(self, job: Job[str], result: list[int]) -> None:
            self.results[job.id] = result

    shared = [0]

    async def finish(job: Any) -> None:
        async with job:
            shared[0], job.result = job.id, shared

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 2)
        jobs = [await anext(Lists.mail.jobs(client)) for _ in range(3)]
        async with anyio.create_task_group() as group:
            for job in jobs:
                group.start_soon(finish, job)
        assert client.app.rows(Lists.results) == {1: [1], 2: [2], 3: [3]}

    run("asyncio", body, lambda _: Sandbox(Lists()))


@pytest.mark.slow
def test_a_subclass_can_refill_an_empty_queue_in_a_batch() -> None:
    class Refilling(Queue):
        @replog.command
        def take(self, taker: str = "") -> Job[Any] | None:
            self.push("new")
            return super().take(taker)

    class Endless(replog.Service):
        mail = Refilling()

    _, grants = Sandbox(Endless()).call(Endless.mail._finish_and_take, [], [("a", ""), ("b", "")], [], [], 0)
    assert [grant.id for grant in grants] == [1, 2]


class Twice(replog.Service):
    mail = Queue[str](lease=LEASE, attempts_max=2)


@both_libraries
@pytest.mark.parametrize("is_distant", [False, True])
def test_no_job_is_on_its_way_when_a_suspect_begins_its_last_attempt(library: str, is_distant: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def work(delay_s: float) -> None:
            await anyio.sleep(delay_s)
            async with await anext(Twice.mail.jobs(client)) as job:
                started.append(job.id)
                await anyio.sleep(client.latency_s / 2)
                unstarted = {one.id for one in client.app.call(Twice.mail.scan, "taken")} - set(started)
            assert not unstarted

        fill(client.app, 3 + is_distant)
        if is_distant:  # the client learns its round trip, so its requests overlap
            client.latency_s = 0.01
            async with await anext(Twice.mail.jobs(client)):
                pass
        client.app.call(Twice.mail._finish_and_take, [], [(taker, "") for taker in "abcd"], [], [], 0)
        client.app.advance(LEASE)
        client.latency_s, started = 0.01, list[int]()
        async with anyio.create_task_group() as group:
            for number in range(4):
                group.start_soon(work, number * client.latency_s * 0.9)
        assert started == [id + is_distant for id in (1, 2, 3, 4)]

    run(library, body, lambda _: Sandbox(Twice()))


@pytest.mark.slow
def test_a_suspect_that_a_subclass_takes_ahead_loses_its_attempt() -> None:
    class Skipping(Queue[str]):
        def take(self, taker: str = "") -> Job[str] | None:
            while (job := super().take(taker)) and job.value == "hello":
                self.fail(job.id, job.attempt, delay=LEASE, is_failure=False)
            return job

    class Picky(replog.Service):
        mail = Skipping(lease=LEASE, attempts_max=2)

    app = Sandbox(Picky())
    for value in ("hello", "crashes"):
        app.call(Picky.mail.push, value)
    for taker in "abc":
        app.call(Picky.mail._finish_and_take, [], [], [(taker, "")], [], 0)
        app.advance(LEASE)
    assert states(app) == [("ready", 0), ("dead", 2)]


def test_a_subclass_that_rejects_one_acknowledgement_affects_no_other() -> None:
    class Strict(Queue[str]):
        @replog.command
        def ack(self, id: int, attempt: int) -> bool:
            if id == 2:
                raise replog.Rejected("not this one")
            return super().ack(id, attempt)

    class Guarded(replog.Service):
        mail = Strict(lease=LEASE)

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 2)
        client.latency_s = 0.1
        assert await run_workers(client, 3) == [1, 3]
        assert [job.id for job in client.app.call(Guarded.mail.scan)] == [2]

    run("asyncio", body, lambda _: Sandbox(Guarded()))


@pytest.mark.slow
def test_jobs_that_do_not_fit_in_one_reply_are_delivered() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        for size in (2**19, queue_module.JOB_BYTES_MAX - 1000):
            client.app.call(App.mail.push, "x" * size)
        assert await run_workers(client, 3) == [1, 2, 3]

    run("asyncio", body, partial(Sandbox, command_bytes_max=2**23))


def test_a_batch_that_leaves_a_job_unfinished_takes_none_ahead(monkeypatch: Any) -> None:
    """The worker of that job sends its own command, and would never learn of the jobs."""
    monkeypatch.setattr(queue_module, "BATCH_WRITES_MAX", 1)
    app, batch = Sandbox(Sums()), Sums.mail._finish_and_take
    fill(app, 4)
    app.call(batch, [], [("a", ""), ("b", "")], [], [], 1)
    assert app.call(batch, [(1, 1), (2, 1)], [], [("c", ""), ("d", "")], [1, 1], 1) == ([True], [])


@pytest.mark.slow
def test_a_batch_runs_more_handlers_only_while_its_replies_are_quick() -> None:
    async def finish(job: Any) -> None:
        async with job:
            job.result = 1

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 39)
        batched = []
        for latency_s in (0.001, 0.001, 0.5, 0.5, 0.001):
            client.latency_s = 0.001
            jobs = [await anext(Sums.mail.jobs(client)) for _ in range(8)]
            client.sent, client.latency_s = [], latency_s
            async with anyio.create_task_group() as group:
                for job in jobs:
                    group.start_soon(finish, job)
            batched.append(8 - client.sent.count("mail.complete"))
        assert batched == [2, 4, 8, 1, 1]
        assert len(client.app.rows(Sums.shares)) == 40

    run("trio", body, lambda _: Sandbox(Sums()))


def test_a_result_need_not_allow_a_copy() -> None:
    class Counts(replog.Service):
        mail = Queue[str, Mapping[str, int]]()

    (app := Sandbox(Counts())).call(Counts.mail.push, "a")
    with next(Counts.mail.jobs(app)) as job:
        job.result = MappingProxyType({"a": 1})
    assert not app.call(Counts.mail.scan)


@pytest.mark.parametrize(("latency_s", "is_shared"), [(0.001, True), (0.02, False), (0.3, False)])
def test_only_nearby_workers_wait_for_another_workers_command(latency_s: float, is_shared: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 9)
        client.latency_s = latency_s
        await run_workers(client, 1)
        async with anyio.create_task_group() as group:
            for _ in range(8):
                group.start_soon(run_workers, client, 1)
                await anyio.sleep(latency_s / 9.5)
        assert (BATCH in client.sent) == is_shared

    run("trio", body)


@pytest.mark.slow
def test_distance_does_not_count_as_the_time_of_handlers() -> None:
    async def finish(job: Any) -> None:
        async with job:
            job.result = 1

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 24)
        for _ in range(3):
            jobs = [await anext(Sums.mail.jobs(client)) for _ in range(8)]
            client.sent = []
            async with anyio.create_task_group() as group:
                for job in jobs:
                    group.start_soon(finish, job)
        assert client.sent == [BATCH]

    run("asyncio", body, lambda _: Sandbox(Sums()))
