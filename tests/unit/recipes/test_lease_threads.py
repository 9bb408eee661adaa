"""The blocking client's side of locks and jobs, against a sandbox."""

import signal
import threading
from contextlib import suppress
from datetime import timedelta
from typing import Any

import pytest

import replog
from replog.recipes import LeaseLost
from replog.recipes.clients import lease_machine
from tests.polling import wait_until

from .sandbox_clients import LEASE, App, BlockingSandboxClient, rows


@pytest.fixture
def client() -> BlockingSandboxClient:
    return BlockingSandboxClient()


def test_an_interrupted_take_makes_its_job_ready_again(client: BlockingSandboxClient) -> None:
    def interrupt() -> None:
        client.on_applied = lambda: None
        raise KeyboardInterrupt

    client.call(App.mail.push, "hello")
    client.on_applied = interrupt
    with pytest.raises(KeyboardInterrupt):
        next(App.mail.jobs(client))
    assert [(job.state, job.failures) for job in client.call(App.mail.scan)] == [("ready", 0)]


@pytest.mark.slow
def test_short_jobs_start_no_thread_of_their_own(
    client: BlockingSandboxClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    names, start = [], threading.Thread.start
    monkeypatch.setattr(threading.Thread, "start", lambda thread: (names.append(thread.name), start(thread)))
    jobs = App.mail.jobs(client)
    for _ in range(20):
        client.call(App.mail.push, "hello")
        with next(jobs):
            pass
    assert set(names) <= {"replog lease timers"}
    assert len(names) < 20


@pytest.mark.slow
def test_a_thread_that_gives_up_at_the_time_limit_fails_its_job(client: BlockingSandboxClient) -> None:
    client.call(App.quick.push, "hangs")
    for job in App.quick.jobs(client):
        with suppress(LeaseLost), job:  # a busy machine can stall for the whole limit before the block
            wait_until(lambda job=job: job.is_lost)
        if dead := client.call(App.quick.dead):
            break
    assert "time limit" in dead[0].error


def test_a_lock_is_released_after_an_outage_that_outlasts_its_block(
    client: BlockingSandboxClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(lease_machine, "GIVE_BACK_TIMEOUT_S", 0.01)
    with App.locks.hold(client, "printer", ttl=LEASE):
        client.error = replog.Unavailable
    assert client.call(App.locks.holder, "printer")
    client.error = None
    wait_until(lambda: client.call(App.locks.holder, "printer") is None)


def test_a_waiter_renews_its_place_and_leaves_at_its_timeout(
    client: BlockingSandboxClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    client.call(App.locks.acquire, "printer", "other", LEASE)
    with pytest.raises(TimeoutError), App.locks.hold(client, "printer", timeout=0.05):
        pytest.fail("the block ran")
    assert client.call(App.locks.waiters, "printer") == []

    def release_after_a_renewal() -> None:
        if len(client.sent) == 2:
            client.call(App.locks.release, "printer", "other")

    monkeypatch.setattr(lease_machine, "RENEW_AFTER", 0.001)
    client.sent, client.on_applied = [], release_after_a_renewal
    with App.locks.hold(client, "printer", ttl=timedelta(seconds=10)):
        assert client.sent[:3] == ["locks.acquire", "locks.acquire", "locks.release"]
        wait_until(lambda: "locks.renew" in client.sent)


@pytest.mark.parametrize("is_signal", [False, True])
def test_a_signal_handler_or_a_thread_stops_a_waiting_worker(client: BlockingSandboxClient, is_signal: bool) -> None:
    def stop() -> None:
        client.is_watching.wait()
        if is_signal:
            signal.raise_signal(signal.SIGTERM)
        else:
            jobs.stop()

    def handle(*_: Any) -> None:
        jobs.stop()

    jobs, thread = App.mail.jobs(client), threading.Thread(target=stop)
    previous = signal.signal(signal.SIGTERM, handle)
    try:
        thread.start()
        assert list(jobs) == []
    finally:
        thread.join()
        signal.signal(signal.SIGTERM, previous)
    assert not rows(client.app, App.mail._idle._since)


def test_a_job_that_arrives_after_a_stop_is_given_back(client: BlockingSandboxClient) -> None:
    client.call(App.mail.push, "hello")
    jobs = App.mail.jobs(client)
    client.on_applied = jobs.stop
    assert list(jobs) == []
    assert [(job.state, job.failures) for job in client.call(App.mail.scan)] == [("ready", 0)]
