"""The async client's side of locks and jobs, against a sandbox and in virtual time."""

import asyncio
import os
import socket
import threading
from collections.abc import Callable
from contextlib import AsyncExitStack, suppress
from datetime import timedelta
from typing import Literal

import anyio
import pytest
import structlog.testing

import replog
from replog.recipes import LeaseLost, Locks, Queue
from replog.recipes.clients.lease_machine import TRUSTED_FOR
from replog.recipes.clients.lease_requests import WAITING_TTL_MAX
from replog.recipes.clients.lease_stop import Stop

from .sandbox_clients import LEASE, LEASE_S, App, SandboxClient, rows, run

both_libraries = pytest.mark.parametrize("library", ["trio", "asyncio"])


class Outdated(replog.Service):
    """Another version of ``App``, as a worker that was not upgraded has it."""

    locks = Locks()
    mail = Queue[str](lease=10 * LEASE)
    reports = Queue[Literal["known"]]()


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


def test_a_cancelled_idle_worker_leaves_the_idle_ones() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.mail.discard, 1)
        with anyio.move_on_after(10):
            await anext(App.mail.jobs(client))
        assert client.sent == ["mail._next", "mail.withdraw"]
        assert not rows(client.app, App.mail._idle._since)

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
        assert client.sent == ["locks.acquire", "locks.release"]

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
        with structlog.testing.capture_logs() as events, pytest.raises(ValueError, match="lease"):
            await anext(App.mail.jobs(client))
        assert client.job() == ("ready", 0)
        assert {(event["event"], event["length_s"]) for event in events} == {("lease_granted_late", LEASE_S)}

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


def test_a_shield_around_a_block_does_not_keep_it_running_without_its_lock() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def hold() -> None:
            async with App.locks.hold(client, "printer", ttl=LEASE) as lease:
                client.app.call(App.locks.release, "printer", lease._owner)
                await anyio.sleep_forever()

        with anyio.CancelScope(shield=True), pytest.raises(LeaseLost):
            await hold()
        task = asyncio.current_task()
        assert task is not None
        assert not task.cancelling()

    run("asyncio", body)


def test_a_lost_lease_does_not_absorb_another_cancellation() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def work() -> None:
            async with await anext(App.mail.jobs(client)):
                client.app.call(App.mail.discard, 1)
                try:
                    await anyio.sleep_forever()
                finally:
                    worker.cancel()

        worker = asyncio.ensure_future(work())
        await asyncio.wait([worker])
        assert worker.cancelled()

    run("asyncio", body)


def test_asyncio_releases_locks_out_of_order() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        first, second = AsyncExitStack(), AsyncExitStack()
        await first.enter_async_context(App.locks.hold(client, "a"))
        async with asyncio.timeout(10):
            lease = await second.enter_async_context(App.locks.hold(client, "b"))
        await first.aclose()
        await anyio.sleep(30)
        assert (client.app.call(App.locks.holder, "a"), lease.is_lost) == (None, False)
        await second.aclose()
        assert not rows(client.app, App.locks._claims)

    run("asyncio", body)


@pytest.mark.parametrize("lost", ["a", "b"])
def test_a_lost_lock_cancels_its_task_only_until_it_is_released_out_of_order(lost: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        first, second = AsyncExitStack(), AsyncExitStack()
        await first.enter_async_context(App.locks.hold(client, "a"))
        await second.enter_async_context(App.locks.hold(client, "b"))
        client.app.call(App.locks.release, lost, client.app.call(App.locks.holder, lost).owner)
        steps = []
        for stack in (first, second):
            try:
                async with stack:
                    await anyio.sleep(30)
                    steps.append("ran on")
            except (LeaseLost, asyncio.CancelledError) as error:
                steps.append(type(error).__name__)
        await anyio.sleep(30)
        assert steps == (["LeaseLost", "ran on"] if lost == "a" else ["CancelledError", "LeaseLost"])
        assert not rows(client.app, App.locks._claims)

    run("asyncio", body)


def test_a_lost_lock_that_another_task_releases_stops_cancelling_its_task() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def hand_over() -> None:
            lease = await App.locks.hold(client, "a").__aenter__()
            client.app.call(App.locks.release, "a", lease._owner)
            with suppress(asyncio.CancelledError):
                await anyio.sleep_forever()
            releasing = asyncio.ensure_future(lease.__aexit__(None, None, None))
            with anyio.CancelScope(shield=True), pytest.raises(LeaseLost):
                await releasing
            await anyio.sleep(30)

        await asyncio.ensure_future(hand_over())

    run("asyncio", body)


@pytest.mark.parametrize("is_entered_here", [False, True])
def test_asyncio_releases_a_lock_in_another_task(is_entered_here: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        stack = AsyncExitStack()
        entering = stack.enter_async_context(App.locks.hold(client, "a"))
        lease = await (entering if is_entered_here else asyncio.ensure_future(entering))
        await anyio.sleep(30)
        await (asyncio.ensure_future(stack.aclose()) if is_entered_here else stack.aclose())
        await anyio.sleep(30)
        assert (lease.is_lost, client.app.call(App.locks.holder, "a")) == (False, None)

    run("asyncio", lambda *arguments: asyncio.ensure_future(body(*arguments)))


@both_libraries
def test_a_lock_is_released_after_an_outage_that_outlasts_its_block(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async with App.locks.hold(client, "printer", ttl=LEASE):
            client.error = replog.Unavailable
        await anyio.sleep(5)
        assert client.app.call(App.locks.holder, "printer")
        client.error = None
        await anyio.sleep(5)
        assert client.app.call(App.locks.holder, "printer") is None

    run(library, body)


@both_libraries
def test_a_failed_attempt_to_acquire_leaves_no_holder_behind(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def begin_outage() -> None:
            await anyio.sleep(client.latency_s / 2)
            client.error = replog.Unavailable

        client.replies_to_lose = 1
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(begin_outage)
            with pytest.raises(replog.OutcomeUnknown):
                await App.locks.hold(client, "printer", ttl=LEASE, timeout=0).__aenter__()
        client.error = None
        await anyio.sleep(5)
        assert client.app.call(App.locks.holder, "printer") is None

    run(library, body)


def test_a_renewal_counts_from_when_it_was_sent() -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        async with await anext(App.mail.jobs(client)) as job:
            client.latency_s = LEASE_S / 5
            await anyio.sleep(LEASE_S / 3 + client.latency_s)
            seen = [job.is_lost]
            stall(LEASE_S * 0.75)
            seen.append(job.is_lost)
        assert seen == [False, True]  # outside the block, which would suppress the error

    run("trio", body)


def test_the_winner_of_a_handover_sends_no_second_command() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.locks.acquire, "printer", "other", timedelta(seconds=2))
        async with App.locks.hold(client, "printer") as lease:
            assert (client.sent, lease.token) == (["locks.acquire"], 2)

    run("trio", body)


def test_a_waiter_has_a_short_lease_until_it_gets_the_lock() -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        async def look() -> None:
            await anyio.sleep(15)
            waiter = next(claim for claim in rows(client.app, App.locks._claims) if claim.turn == "waiting")
            assert waiter.expires <= client.app.now + WAITING_TTL_MAX

        client.app.call(App.locks.acquire, "printer", "other", timedelta(seconds=30))
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(look)
            async with App.locks.hold(client, "printer", ttl=LEASE) as lease:
                stall(LEASE_S / 2)
                client.catch_up()
                assert (lease.is_lost, client.app.call(App.locks.holder, "printer").token) == (False, 2)

    run("trio", body)


@pytest.mark.slow
def test_a_job_that_cannot_be_decoded_fails_and_the_worker_goes_on() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        for value in ("new", "known"):
            client.app.call(App.reports.push, value)
        assert (await anext(Outdated.reports.jobs(client))).value == "known"
        [dead] = client.app.call(App.reports.dead)
        assert (dead.value, "cannot decode" in dead.error) == ("new", True)

    run("trio", body)


def test_a_job_that_an_outer_timeout_keeps_ending_becomes_dead() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.mail.push, "quick")
        values = []
        async for job in App.mail.jobs(client):
            values.append(job.value)
            with anyio.move_on_after(5):
                async with job:
                    await anyio.sleep(0 if job.value == "quick" else LEASE_S)
            if client.job() == ("dead", 1):
                break
        assert values == ["hello", "quick", "hello", "hello", "hello"]

    run("asyncio", body)


def test_a_worker_uses_the_lease_length_of_the_cluster() -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        async with await anext(Outdated.mail.jobs(client)) as job:
            await anyio.sleep(2 * LEASE_S)
            client.catch_up()
            seen = [job.is_lost, client.job()]
            stall(LEASE_S)
            seen.append(job.is_lost)
        assert seen == [False, ("taken", 0), True]

    run("trio", body)


def test_a_worker_learns_that_its_result_did_not_count() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        with structlog.testing.capture_logs() as events:
            async with await anext(App.mail.jobs(client)) as job:
                client.app.call(App.mail.release, job.id, job.attempt)
        assert job.is_lost
        assert [event["event"] for event in events] == ["job_lease_lost"]

    run("trio", body)


def test_an_acknowledgement_whose_reply_was_lost_counts() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async with await anext(App.mail.jobs(client)) as job:
            client.replies_to_lose = 1
        assert (job.is_lost, client.job()) == (False, None)

    run("trio", body)


def test_a_repeated_acknowledgement_that_is_refused_after_the_lease_does_not_count() -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        client.latency_s = 0.5
        async with await anext(App.mail.jobs(client)) as job:
            stall(LEASE_S * TRUSTED_FOR - 2 * client.latency_s)  # the lease lasts for one more round trip
            client.app.call(App.mail.release, job.id, job.attempt)
            client.replies_to_lose = 1
            was_lost = job.is_lost
        assert client.sent == ["mail._next", "mail.ack", "mail.ack"]
        assert (was_lost, job.is_lost, client.job()) == (False, True, ("ready", 0))

    run("trio", body)


@both_libraries
def test_the_time_limit_cancels_a_block_and_counts_a_failure(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.reports.push, "hangs")
        async with await anext(App.reports.jobs(client)):
            await anyio.sleep_forever()
        [dead] = client.app.call(App.reports.dead)
        assert "time limit" in dead.error
        assert 1.8 * LEASE < client.app.now - dead.started < 2 * LEASE

    run(library, body)


def test_a_block_that_returns_because_its_lease_is_lost_is_not_acknowledged() -> None:
    async def body(client: SandboxClient, stall: Callable[[float], None]) -> None:
        async with await anext(App.mail.jobs(client)) as job:
            while not job.is_lost:
                stall(10)
        assert client.job() == ("ready", 0)

    run("trio", body)


@both_libraries
@pytest.mark.parametrize("is_down", [False, True])
def test_another_thread_stops_a_waiting_worker(library: str, is_down: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        async def stop() -> None:
            await anyio.sleep(10)
            thread = threading.Thread(target=jobs.stop)
            thread.start()
            thread.join()

        client.is_down, jobs = is_down, App.reports.jobs(client)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(stop)
            assert [job async for job in jobs] == []
        assert not rows(client.app, App.reports._idle._since)

    run(library, body)


def test_a_stop_just_before_a_wait_begins_ends_the_wait() -> None:
    stop, woken = Stop(), threading.Event()
    stop.set()
    with stop.calling(woken.set):
        assert woken.is_set()


def test_a_stopped_worker_finishes_its_job_and_takes_no_other() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.app.call(App.mail.push, "second")
        async for job in (jobs := App.mail.jobs(client)):
            async with job:
                jobs.stop()
                await anyio.sleep(2 * LEASE_S)
        assert [(job.value, job.attempt) for job in client.app.call(App.mail.scan)] == [("second", 0)]

    run("trio", body)


@pytest.mark.parametrize("name", [None, "mailer"])
def test_a_job_shows_the_name_of_its_worker(name: str | None) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        await anext(App.mail.jobs(client, name=name))
        assert client.app.call(App.mail.get, 1).worker == (name or f"{socket.gethostname()}:{os.getpid()}")

    run("trio", body)


def test_a_worker_that_cannot_watch_asks_again() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.watch_error = replog.Overloaded
        client.app.call(App.reports.push, "later", timedelta(seconds=20))
        assert (await anext(App.reports.jobs(client))).value == "later"

    run("trio", body)


@pytest.mark.slow
def test_a_full_disk_is_logged_once_a_minute() -> None:
    async def body(client: SandboxClient, _: object) -> None:
        client.error = replog.StorageFull
        with structlog.testing.capture_logs() as events, anyio.move_on_after(70):
            await anext(App.mail.jobs(client))
        assert [(event["event"], event["error"]) for event in events] == [("lease_call_refused", "StorageFull")] * 2

    run("trio", body)
