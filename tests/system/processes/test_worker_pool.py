"""A pool of worker processes, with jobs that can never finish, against a real cluster."""

from __future__ import annotations

import sys
from collections.abc import Sequence

import pytest
import trio

import replog
from tests.repository.imports import ROOT

from . import pool_worker
from .pool_worker import EXIT_CODE, Pool

pytestmark = [pytest.mark.processes, pytest.mark.xdist_group("processes")]


async def supervise(endpoints: Sequence[str]) -> None:
    """Run a worker, and start it again whenever a job makes it exit."""
    command = [sys.executable, "-m", pool_worker.__name__, *endpoints]
    while True:
        ended = await trio.run_process(command, cwd=ROOT, capture_stderr=True, check=False)
        assert ended.returncode == EXIT_CODE, ended.stderr.decode()


async def test_a_pool_finishes_all_other_jobs_through_a_leader_kill() -> None:
    async with (
        replog.local_cluster(state_machine=f"{pool_worker.__name__}:Pool") as cluster,
        cluster.client(options=replog.ClientOptions(timeout_s=120)) as client,
        trio.open_nursery() as pool,
    ):
        bad = [await client.call(Pool.tasks.push, kind) for kind in ("unknown", "hang", "exit")]
        good = [await client.call(Pool.tasks.push, "work") for _ in range(20)]
        for _ in range(3):
            pool.start_soon(supervise, cluster.endpoints)
        while not await client.call(Pool.finished):  # noqa: ASYNC110
            await trio.sleep(0.01)
        cluster.kill(await cluster.leader(timeout_s=120))
        good += [await client.call(Pool.tasks.push, "work") for _ in range(20)]
        while any(job.state != "dead" for job in await client.call(Pool.tasks.scan)):  # noqa: ASYNC110
            await trio.sleep(0.1)
        dead, finished = await client.call(Pool.tasks.dead), await client.call(Pool.finished)
        pool.cancel_scope.cancel()
    assert finished == good
    assert [(job.id, job.failures) for job in dead] == [(id, 3) for id in bad]
    assert all(job.worker for job in dead)
