"""Workers, locks, watches and async programs run against a ``Sandbox`` as they do against a cluster."""

import inspect
import threading
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from unittest import mock

import anyio
import pytest

import replog
from replog.recipes import Job, LeaseLost, Locks, Queue
from replog.service.calls.method_lookup import method_of
from replog.testing import Sandbox

HOUR = timedelta(hours=1)
both_libraries = pytest.mark.parametrize("library", ["trio", "asyncio"])


class App(replog.Service):
    """The two queues hand a countdown back and forth."""

    ping = Queue[int]()
    pong = Queue[int]()
    locks = Locks()
    values = replog.Table[str, int]()

    @replog.command
    def put(self, key: str, value: int) -> None:
        self.values[key] = 10 // value

    @ping.on_done
    def pinged(self, job: Job[int]) -> None:
        self.pong.push(job.value)

    @pong.on_done
    def ponged(self, job: Job[int]) -> None:
        if job.value:
            self.ping.push(job.value - 1)


@pytest.fixture
def app() -> Sandbox:
    return Sandbox(App())


@pytest.mark.slow
@both_libraries
def test_async_workers_end_only_when_all_are_idle(app: Sandbox, library: str) -> None:
    client, done = app.async_client(), []

    async def run(job: replog.recipes.Delivery[int]) -> None:
        async with job:
            await anyio.sleep(0.001)
            done.append(job.value)

    async def work(queue: Queue[int]) -> None:
        async with anyio.create_task_group() as tasks:
            async for job in queue.jobs(client):
                tasks.start_soon(run, job)

    async def main() -> None:
        await client.call(App.ping.push, 2)
        await client.call(App.ping.push, 0, HOUR)
        async with anyio.create_task_group() as tasks:
            for queue in (App.pong, App.ping, App.ping):
                tasks.start_soon(work, queue)

    start = app.now
    with app.until_idle(2 * HOUR):
        anyio.run(main, backend=library)
    assert (done, app.now) == ([2, 2, 1, 1, 0, 0, 0, 0], start + 2 * HOUR)


@pytest.mark.slow
def test_threads_wait_for_jobs_until_the_test_lets_them_end(app: Sandbox) -> None:
    def work(queue: Queue[int]) -> int:
        count = 0
        for job in queue.jobs(app):
            with job:
                count += 1
        return count

    with ThreadPoolExecutor(2) as pool:
        counts = [pool.submit(work, queue) for queue in (App.ping, App.pong)]
        for queue in (App.ping, App.pong):
            with app.watch(queue._idle._since) as batches:
                next(batch for batch in batches if batch.changes)
        app.call(App.ping.push, 9)
        with app.until_idle():
            assert [count.result() for count in counts] == [10, 10]


def test_an_abandoned_job_keeps_no_worker_waiting(app: Sandbox) -> None:
    app.call(App.pong.push, 0)
    crashed = App.pong.jobs(app)
    with app.until_idle(HOUR):
        abandoned, attempts = next(crashed), []
        for job in App.pong.jobs(app):
            with job:
                attempts.append(job.attempt)
    assert (attempts, abandoned.is_lost) == ([2], True)


def test_stop_ends_a_waiting_worker(app: Sandbox) -> None:
    jobs = App.ping.jobs(app)
    worker = threading.Thread(target=list, args=(jobs,))
    worker.start()
    with app.watch(App.ping._idle._since) as batches:
        next(batch for batch in batches if batch.changes)
    jobs.stop()
    worker.join()
    assert app.rows(App.ping._idle._since) == {}


@both_libraries
def test_the_clock_of_the_sandbox_ends_a_lease(app: Sandbox, library: str) -> None:
    async def main() -> None:
        client = app.async_client()
        async with App.locks.hold(client, "door"):
            with pytest.raises(TimeoutError):
                await App.locks.hold(client, "door", timeout=0.01).__aenter__()
            assert await client.call(App.locks.waiters, "door") == []
            app.advance(HOUR)
            await anyio.sleep_forever()

    with pytest.raises(LeaseLost):
        anyio.run(main, backend=library)


def test_a_blocking_lock_waits_in_real_time(app: Sandbox) -> None:
    with App.locks.hold(app, "door"):
        for timeout_s in (0, 0.01):
            with pytest.raises(TimeoutError), App.locks.hold(app, "door", timeout=timeout_s):
                pass
    assert app.call(App.locks.holder, "door") is None


@both_libraries
def test_a_watch_has_a_snapshot_then_changes_and_resumes_at_its_cursor(app: Sandbox, library: str) -> None:
    async def main() -> None:
        client = app.async_client()
        await client.with_options(idempotency_key="k").call(App.put, "a", 1)
        async with client.watch(App.values) as batches, anyio.create_task_group() as tasks:
            first = await anext(batches)
            tasks.start_soon(client.call, App.put, "b", 2)
            assert (await anext(batches)).changes == [replog.Change("b", 5)]
        assert (first.reset, first.changes) == (True, [replog.Change("a", 10)])
        with app.watch(App.values, after=first.cursor) as resumed:
            assert next(resumed).changes == [replog.Change("b", 5)]
            app.call(App.put, "c", 5)
            app.restart()
            assert len(next(resumed).changes) == 3
        assert list(resumed) == []
        with pytest.raises(replog.Refused):
            await client.members()

    anyio.run(main, backend=library)


def test_a_sandbox_has_the_other_methods_of_a_blocking_client(app: Sandbox) -> None:
    payloads = [method_of(App.put).encode_call((str(value), value), {}) for value in (0, 1)]
    with app, pytest.raises(replog.CommandFailed) as failed:
        app.submit_many(payloads)
    assert [type(result) for result in failed.value.results] == [replog.CommandFailed, replog.Receipt]
    assert app.rows(App.values) == {"1": 10}
    with pytest.raises(replog.Refused):
        app.status()


def test_a_sandbox_can_be_inspected_and_mocked() -> None:
    app = Sandbox(App())
    assert "advance" in dict(inspect.getmembers(app))
    assert isinstance(mock.Mock(spec=app), Sandbox)
