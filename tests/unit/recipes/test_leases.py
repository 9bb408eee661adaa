"""The client's side of locks and jobs, against a sandbox and in virtual time."""

from __future__ import annotations

import asyncio
import selectors
import threading
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from datetime import timedelta
from typing import Any

import anyio
import pytest
import trio.testing

import replog
from replog import blocking
from replog.client.waiters import current_loop
from replog.recipes import LeaseLost, Locks, Queue
from replog.testing import Sandbox

LEASE_S = 1000
LEASE = timedelta(seconds=LEASE_S)
both_libraries = pytest.mark.parametrize("library", ["trio", "asyncio"])


class App(replog.Service):
    locks = Locks()
    mail = Queue[str](lease=LEASE, attempts_max=1)


class SandboxClient(replog.Client):
    """A client whose commands run in a sandbox at once, and are answered after ``latency_s``."""

    def __init__(self) -> None:
        self._loop, self._refusal = current_loop(), None
        self._started_s = self._loop.now_s()
        self.app = Sandbox(App())
        self._started = self.app.now
        self.latency_s = 1.0
        self.is_down = False
        self.replies_to_lose = self.submitted = 0
        self.has_applied = threading.Event()

    async def submit(self, payload: bytes, *, timeout: float | None = None) -> replog.Receipt:  # noqa: ASYNC109
        self.submitted += 1
        assert self.submitted < 100, "the caller is in an endless loop"
        if self.is_down:
            await anyio.sleep_forever()
        now = self._started + timedelta(seconds=int(self._loop.now_s() - self._started_s))
        self.app.advance(max(now - self.app.now, timedelta(0)))
        receipt, latency_s = self.app.submit(payload), self.latency_s
        self.has_applied.set()
        await anyio.sleep(latency_s)
        if self.replies_to_lose:
            self.replies_to_lose -= 1
            raise replog.OutcomeUnknown("the reply was lost")
        return receipt

    @asynccontextmanager
    async def watch(self, *_: object) -> AsyncIterator[None]:  # type: ignore[override]
        await anyio.sleep_forever()
        yield

    def job(self) -> tuple[str, int] | None:
        """Return the state and the failures of the first job."""
        job = self.app.call(App.mail.get, 1)
        return job and (job.state, job.failures)


class JumpingSelector(selectors.DefaultSelector):
    """Moves a virtual clock forward instead of waiting."""

    now_s = 0.0

    def select(self, timeout: float | None = None) -> Any:
        assert timeout is not None, "every task waits forever"
        self.now_s += timeout
        return super().select(0)


def run(library: str, body: Callable[[SandboxClient, Callable[[float], None]], Awaitable[None]]) -> None:
    """Run ``body`` with a client, and with a function that passes time as synchronous work does."""
    clock = trio.testing.MockClock(autojump_threshold=0)
    selector = JumpingSelector()

    def new_loop() -> asyncio.AbstractEventLoop:
        loop = asyncio.SelectorEventLoop(selector)
        loop.time = lambda: selector.now_s  # type: ignore[method-assign]
        return loop

    def stall(seconds: float) -> None:
        clock.jump(seconds)
        selector.now_s += seconds

    async def main() -> None:
        client = SandboxClient()
        client.app.call(App.mail.push, "hello")
        await body(client, stall)

    with selector:
        options = {"clock": clock} if library == "trio" else {"loop_factory": new_loop}
        anyio.run(main, backend=library, backend_options=options)


@both_libraries
def test_a_cancelled_take_makes_its_job_ready_again(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        with anyio.move_on_after(client.latency_s / 2) as scope:
            await anext(App.mail.jobs(client))
        assert scope.cancelled_caught
        assert client.job() == ("ready", 0)

    run(library, body)


@pytest.mark.parametrize(("is_down", "state"), [(False, "ready"), (True, "taken")])
def test_asyncio_cancels_a_take_even_if_the_cluster_is_down(is_down: bool, state: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        worker = asyncio.ensure_future(anext(App.mail.jobs(client)))
        await asyncio.sleep(client.latency_s / 2)
        client.is_down = is_down
        worker.cancel()
        await asyncio.wait([worker])
        assert worker.cancelled()
        assert client.job() == (state, 0)

    run("asyncio", body)


def test_an_interrupted_blocking_take_makes_its_job_ready_again(monkeypatch: pytest.MonkeyPatch) -> None:
    @asynccontextmanager
    async def connected() -> AsyncIterator[SandboxClient]:
        yield SandboxClient()

    def interrupt(_: object) -> None:
        monkeypatch.undo()
        client.has_applied.wait()
        client.latency_s = 0
        raise KeyboardInterrupt

    runner = blocking._Runner(connected())
    runner.start()
    try:
        client = runner.client
        assert isinstance(client, SandboxClient)
        client.app.call(App.mail.push, "hello")
        client.latency_s = LEASE_S
        monkeypatch.setattr(blocking._Call, "wait", interrupt)
        with pytest.raises(KeyboardInterrupt):
            next(App.mail.jobs(blocking.Client(runner)))
        assert client.job() == ("ready", 0)
    finally:
        runner.leave()


def test_a_cancelled_idle_worker_sends_nothing() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.mail.discard, 1)
        with anyio.move_on_after(10):
            await anext(App.mail.jobs(client))
        assert client.submitted == 1

    run("trio", body)


def test_a_take_whose_reply_was_lost_gets_the_same_job_again() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.mail.push, "second")
        client.replies_to_lose = 1
        job = await anext(App.mail.jobs(client))
        assert (job.id, job.attempt, client.app.call(App.mail.counts)["taken"]) == (1, 1, 1)

    run("trio", body)


@both_libraries
def test_a_lease_is_lost_as_soon_as_synchronous_work_overruns_it(library: str) -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        async def overrun() -> None:
            async with App.locks.hold(client, "printer", ttl=LEASE) as lease:
                assert not lease.is_lost
                stall(LEASE_S)
                assert lease.is_lost

        with pytest.raises(LeaseLost):
            await overrun()
        async with App.locks.hold(client, "printer", ttl=LEASE) as lease:
            await anyio.sleep(2 * LEASE_S)
        stall(LEASE_S)
        assert not lease.is_lost

    run(library, body)


@both_libraries
def test_a_job_whose_lease_has_ended_cannot_be_entered(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        job = await anext(App.mail.jobs(client))
        await anyio.sleep(2 * LEASE_S)
        with pytest.raises(LeaseLost):
            async with job:
                pytest.fail("the block ran")
        assert job.is_lost
        assert client.job() == ("ready", 0)

    run(library, body)


def test_a_job_can_be_entered_only_once() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async with await anext(App.mail.jobs(client)) as job:
            pass
        with pytest.raises(RuntimeError):
            async with job:
                pytest.fail("the block ran")

    run("trio", body)


def test_hold_without_waiting_asks_once_even_if_the_reply_is_late() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        with pytest.raises(TimeoutError):
            async with App.locks.hold(client, "printer", ttl=timedelta(seconds=client.latency_s / 2), timeout=0):
                pytest.fail("the block ran")
        assert client.submitted == 2  # acquire and release

    run("trio", body)


@pytest.mark.parametrize("is_held", [False, True])
def test_a_ttl_shorter_than_a_round_trip_is_an_error(is_held: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        if is_held:
            client.app.call(App.locks.acquire, "printer", "other", LEASE)
        with pytest.raises(ValueError, match="ttl"):
            async with App.locks.hold(client, "printer", ttl=timedelta(seconds=client.latency_s / 2)):
                pytest.fail("the block ran")

    run("trio", body)


def test_a_lease_shorter_than_a_round_trip_is_an_error_and_costs_no_failure() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.latency_s = 2 * LEASE_S
        with pytest.raises(ValueError, match="lease"):
            await anext(App.mail.jobs(client))
        assert client.job() == ("ready", 0)

    run("trio", body)


def test_a_worker_continues_after_a_late_reply() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def recover() -> None:
            await anyio.sleep(1)
            client.latency_s = 1

        client.latency_s = 2 * LEASE_S
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(recover)
            assert not (await anext(App.mail.jobs(client))).is_lost
        assert client.job() == ("taken", 0)

    run("trio", body)


@both_libraries
def test_a_lost_lease_cancels_every_await_of_its_block_except_shielded_ones(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        steps = []

        async def hold() -> None:
            async with App.locks.hold(client, "printer", ttl=LEASE) as lease:
                client.app.call(App.locks.release, "printer", lease._owner)
                with suppress(anyio.get_cancelled_exc_class()):
                    await anyio.sleep_forever()
                with anyio.CancelScope(shield=True):
                    await anyio.sleep(1)
                    steps.append("cleaned up")
                await anyio.sleep(1)
                steps.append("ran on without the lock")

        with pytest.raises(LeaseLost):
            await hold()
        assert steps == ["cleaned up"]

    run(library, body)
