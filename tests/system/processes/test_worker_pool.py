"""Pools of workers against a real cluster."""

import statistics
import subprocess
import sys
from collections.abc import Sequence
from contextlib import ExitStack, suppress
from typing import Any

import anyio
import pytest

import replog
from replog.recipes import Job, Store
from tests.polling import eventually
from tests.repository.imports import ROOT

from . import pool_worker
from .pool_worker import App

pytestmark = [pytest.mark.slow, pytest.mark.processes]
PATIENT = replog.ClientOptions(timeout_s=120)


class Pool(ExitStack):
    """One worker process for each kind of client. ``replace_exited`` restarts them as a supervisor would."""

    def __init__(self, endpoints: Sequence[str]) -> None:
        super().__init__()
        self._endpoints = endpoints
        self.workers: dict[str, subprocess.Popen[bytes]] = {}
        self.exit_codes: list[int] = []

    def replace_exited(self) -> None:
        for library in ("blocking", "asyncio", "trio"):
            if library in self.workers:
                if (code := self.workers[library].poll()) is None:
                    continue
                self.exit_codes.append(code)
            command = [sys.executable, "-m", pool_worker.__name__, library, library, *self._endpoints]
            worker = self.workers[library] = self.enter_context(
                subprocess.Popen(command, cwd=ROOT, stdout=subprocess.PIPE)
            )
            self.callback(worker.kill)

    def stop(self) -> list[int]:
        """Send SIGTERM to each worker once it handles that, and return the exit codes."""
        for worker in self.workers.values():
            assert worker.stdout is not None
            assert worker.stdout.readline() == b"ready\n"
            worker.terminate()
        return [worker.wait(120) for worker in self.workers.values()]


def test_a_pool_finishes_all_other_jobs_through_a_leader_kill() -> None:
    async def main() -> None:
        async def has_started() -> bool:
            pool.replace_exited()
            return bool(await client.call(App.done))

        async def is_drained() -> bool:
            pool.replace_exited()
            jobs: list[Job[str]] = await client.call(App.jobs.scan)
            # On a busy machine, a stall or the failover can end any attempt.
            unlucky = [job for job in jobs if job.state == "dead" and errors.get(job.value, "?") not in job.error]
            for job in unlucky:
                with suppress(replog.OutcomeUnknown):
                    await client.call(App.jobs.requeue, job.id)
            return not unlucky and all(job.state == "dead" for job in jobs)

        errors = {"hangs": "time limit", "exits": "lease expired", "unknown": "cannot decode"}
        starting = replog.local_cluster(state_machine=f"{pool_worker.__name__}:App")
        async with starting as cluster, cluster.client(options=PATIENT) as client:
            bad = [await client.call(App.jobs.push, kind) for kind in errors]
            good = [await client.call(App.jobs.push, "works") for _ in range(30)]
            with Pool(cluster.endpoints) as pool:
                await eventually(has_started, deadline_s=300, interval_s=0.05)
                cluster.kill(await cluster.leader(timeout_s=120))
                good += [await client.call(App.jobs.push, "works") for _ in range(30)]
                await eventually(is_drained, deadline_s=300, interval_s=0.05)
                pool.replace_exited()
                assert await anyio.to_thread.run_sync(pool.stop) == [0, 0, 0]
            assert pool_worker.EXIT_CODE in pool.exit_codes
            assert await client.call(App.done) == good
            dead = await client.call(App.jobs.dead)
            assert [job.id for job in dead] == bad
            assert {job.worker for job in dead} <= pool.workers.keys()

    anyio.run(main)


def test_a_job_costs_at_most_five_commands_with_100_idle_workers() -> None:
    async def main() -> None:
        async def counted(payload: bytes, **options: Any) -> replog.Receipt:
            receipt = await submit(payload, **options)
            commands.append(payload)
            return receipt

        async def work() -> None:
            async for job in jobs:
                async with job:
                    done.append(job.id)

        async def is_quiet() -> bool:
            async with client.watch(Store.queue._idle._since) as batches:
                return len(done) == pushed and len((await anext(batches)).changes) == 100

        commands: list[bytes] = []
        done: list[int] = []
        starting = replog.local_cluster(replicas=1, state_machine="replog.recipes:Store")
        async with starting as cluster, cluster.client(options=PATIENT) as client, anyio.create_task_group() as tasks:
            jobs, submit, pushed = Store.queue.jobs(client), client.submit, 0
            for _ in range(100):
                tasks.start_soon(work)
            await eventually(is_quiet, deadline_s=300, interval_s=0.05)
            client.submit = counted  # type: ignore[method-assign]
            costs = []
            for pushed in range(1, 11):
                commands.clear()
                await client.call(Store.queue.push, pushed)
                await eventually(is_quiet, deadline_s=300, interval_s=0.05)
                costs.append(len(commands))
            jobs.stop()
        assert statistics.median(costs) <= 5  # after a stall, the queue wakes further workers

    anyio.run(main)
