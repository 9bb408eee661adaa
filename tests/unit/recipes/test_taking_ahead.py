"""A worker with ``ahead`` acknowledges and takes in one command, and gives back what it does not start."""

from functools import partial
from itertools import count, islice
from pathlib import Path
from typing import Any

import anyio
import pytest

from replog import Service, Unavailable
from replog.recipes import Job, Queue
from replog.recipes.clients.lease_machine import GIVE_BACK_TIMEOUT_S
from replog.testing import Sandbox
from tests.unit.node.in_process_cluster import running_cluster
from tests.unit.service.cluster_versions import unfinalized

from .sandbox_clients import LEASE, LEASE_S, App, BlockingSandboxClient, SandboxClient, run
from .test_handlers import Billing, Receipt, events

both_libraries = pytest.mark.parametrize("library", ["trio", "asyncio"])


class OwnTake(Queue[int]):
    def take(self, taker: str = "") -> Job[int] | None:
        return super().take(taker)


@pytest.fixture(autouse=True)
def _two_attempts(monkeypatch: pytest.MonkeyPatch) -> None:
    """A queue with a single attempt takes nothing ahead."""
    monkeypatch.setitem(vars(App.mail), "_attempts_max", 2)


def fill(app: Sandbox, jobs: int) -> None:
    for _ in range(jobs):
        app.call(App.mail.push, "more")


def states(app: Sandbox) -> list[tuple[str, int]]:
    return [(job.state, job.failures) for job in app.call(App.mail.scan)]


@pytest.mark.parametrize(
    ("ahead", "version", "sent"),
    [
        (1, 12, "_next _exchange _exchange _exchange ack"),
        (2, 12, "_next _exchange ack _exchange ack"),
        (2, 13, "_next _exchange ack _exchange ack"),
    ],
)
def test_one_command_acknowledges_and_takes(ahead: int, version: int, sent: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 3)
        jobs, done = App.mail.jobs(client, ahead=ahead), []
        async for job in jobs:
            async with job:
                if job.id == 4:
                    jobs.stop()
            done.append((job.id, job.attempt, job.is_lost))
        assert done == [(id, 1, False) for id in (1, 2, 3, 4)]
        assert (client.sent, states(client.app)) == ([f"mail.{method}" for method in sent.split()], [])

    run("trio", body, partial(unfinalized, cluster_version=version))


@pytest.mark.slow
@both_libraries
@pytest.mark.parametrize("end", ["stop", "break", "a long job"])
@pytest.mark.parametrize("is_reply_lost", [False, True])
def test_unstarted_jobs_are_given_back_without_a_failure(library: str, end: str, is_reply_lost: bool) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 4)
        jobs = App.mail.jobs(client, ahead=3)
        async for job in jobs:
            async with job:
                client.replies_to_lose = int(is_reply_lost and job.id == 1)
                if job.id == 2 and end == "a long job":
                    await anyio.sleep(1.5 * LEASE_S)
                    assert states(client.app) == [("taken", 0), *[("ready", 0)] * 3]
                    return
            if job.id == 2 and end == "stop":
                jobs.stop()
            elif job.id == 2:
                break
        if end == "break":
            await anyio.sleep(5 * client.latency_s)
        assert states(client.app) == [("ready", 0)] * 3

    run(library, body)


@both_libraries
@pytest.mark.parametrize("is_left_early", [False, True])
def test_blocks_that_end_together_leave_no_job_taken(library: str, is_left_early: bool) -> None:
    async def finish(job: Any) -> None:
        async with job:
            pass

    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 5)
        jobs, held = App.mail.jobs(client, ahead=2), []
        async with anyio.create_task_group() as group:
            async for job in jobs:
                held.append(job)
                if len(held) == 2:
                    for one in held:
                        group.start_soon(finish, one)
                    await anyio.sleep(client.latency_s * (0.5 if is_left_early else 2))
                    jobs.stop()
        await anyio.sleep(5 * client.latency_s)
        assert {"mail._exchange", "mail._finish_and_take"} & set(client.sent)
        assert states(client.app) == [("ready", 0)] * 4

    run(library, body)


@both_libraries
def test_a_stop_during_an_outage_waits_for_only_one_unstarted_job(library: str) -> None:
    async def body(client: SandboxClient, _: object) -> None:
        fill(client.app, 10)
        jobs = App.mail.jobs(client, ahead=10)
        with anyio.fail_after(2 * GIVE_BACK_TIMEOUT_S + 2 * client.latency_s):  # in virtual time
            async for job in jobs:
                async with job:
                    pass
                client.error = Unavailable
                jobs.stop()
            await anyio.lowlevel.checkpoint()
        client.error = None
        await anyio.sleep(LEASE_S / 2)
        assert states(client.app) == [("ready", 0)] * 10

    run(library, body)


@pytest.mark.slow
async def test_a_client_that_closes_right_after_break_gives_back_first(tmp_path: Path) -> None:
    async with running_cluster(tmp_path, machine=lambda _: App()) as cluster, cluster.client() as client:
        for value in "abc":
            await client.call(App.mail.push, value)
        async with cluster.client() as own:
            async for job in App.mail.jobs(own, ahead=2):
                async with job:
                    break
        jobs = await client.call(App.mail.scan)
    assert [(job.state, job.attempt, job.failures) for job in jobs] == [("ready", 1, 0)] * 2


def test_a_blocking_worker_gives_back_at_break() -> None:
    client = BlockingSandboxClient()
    fill(client.app, 3)
    jobs = App.mail.jobs(client, ahead=5)
    for job in jobs:
        with job:
            break
    assert client.sent == ["mail._next", "mail._exchange", "mail.withdraw", "mail.withdraw"]
    assert states(client.app) == [("ready", 0)] * 2


@pytest.mark.slow
@pytest.mark.parametrize("attempts_max", [1, 2, 3, 5])
@pytest.mark.parametrize("time_limit", [None, LEASE / 2])
@pytest.mark.parametrize("queue_class", [Queue, OwnTake])
def test_only_the_job_that_crashes_its_worker_dies(attempts_max: int, time_limit: Any, queue_class: Any) -> None:
    class Crashing(Service):
        mail = queue_class(lease=LEASE, attempts_max=attempts_max, time_limit=time_limit)

    app, mail, takers, crashes = Sandbox(Crashing()), Crashing.mail, map(str, count()), 0
    for value in range(9):
        app.call(mail.push, value)
    while grant := app.call(mail._next, next(takers), ""):
        held = [grant]
        while held and (job := held.pop(0)).id != 3:
            assert app.call(mail.get, job.id).failures == 0
            held += app.call(mail._exchange, job.id, job.attempt, [] if held else list(islice(takers, 4)), "")[1]
        crashes += job.id == 3
        app.advance(2 * LEASE)
    assert [(job.id, job.state) for job in app.call(mail.scan)] == [(3, "dead")]
    assert crashes == attempts_max + (attempts_max == 2)


@pytest.mark.parametrize(("version", "last"), [(12, ("ready", 1)), (13, ("ready", 0))])
def test_a_job_that_was_taken_ahead_counts_as_started_once_it_is_renewed(version: int, last: object) -> None:
    app = unfinalized(App(), cluster_version=version)
    fill(app, 3)
    app.call(App.mail.take)
    app.call(App.mail._exchange, 1, 1, ["renewed", "waiting"], "")
    app.call(App.mail._renew, 2, 1)
    app.advance(LEASE)
    assert states(app) == [("ready", 1), last]


def test_results_and_failures_travel_with_it() -> None:
    app = Sandbox(Billing())
    for value in "abcd":
        app.call(Billing.charges.push, value)
    with app.until_idle():
        for job in Billing.charges.jobs(app, ahead=2):
            with job:
                job.result = Receipt(6 // (job.id - 2))
    assert events(app) == [("done", 1, "-6"), ("done", 3, "6"), ("done", 4, "3")]
    assert app.call(Billing.charges.get, 2).failures == 1


@pytest.mark.parametrize("ahead", [-1, 101, True, None])
def test_a_bad_number_is_refused(ahead: Any) -> None:
    with pytest.raises(ValueError, match="ahead must be"):
        App.mail.jobs(BlockingSandboxClient(), ahead=ahead)
