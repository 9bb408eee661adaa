"""A worker process whose class cannot decode every job, and the service that the cluster runs.

python -m tests.system.processes.pool_worker blocking|asyncio|trio NAME ENDPOINT...
"""

import os
import signal
import sys
import time
from datetime import timedelta
from typing import Literal

import anyio

import replog
import replog.blocking
from replog.recipes import Deliveries, Queue

Kind = Literal["works", "hangs", "exits"]
EXIT_CODE = 7


class Earlier(replog.Service):
    jobs = Queue[Kind]()
    runs = replog.Table[int, int]()

    @replog.command
    def record(self, job: int) -> None:
        self.runs[job] = self.runs.get(job, 0) + 1


class App(replog.Service):
    jobs = Queue[Literal["works", "hangs", "exits", "unknown"]](
        lease=timedelta(seconds=2), attempts_max=2, backoff=timedelta(milliseconds=10), time_limit=timedelta(seconds=3)
    )
    runs = replog.Table[int, int]()

    @replog.command
    def record(self, job: int) -> None:
        self.runs[job] = self.runs.get(job, 0) + 1

    @replog.query
    def done(self) -> list[int]:
        return list(self.runs)


def stop_on_sigterm(jobs: Deliveries[Kind]) -> Deliveries[Kind]:
    signal.signal(signal.SIGTERM, lambda *_: jobs.stop())
    print("ready", flush=True)
    return jobs


def work_blocking(name: str, endpoints: list[str]) -> None:
    with replog.blocking.connect(endpoints) as client:
        for job in stop_on_sigterm(Earlier.jobs.jobs(client, name=name)):
            with job:
                if job.value == "exits":
                    os._exit(EXIT_CODE)
                while job.value == "hangs" and not job.is_lost:
                    time.sleep(0.05)
                if job.value == "works":
                    client.call(Earlier.record, job.id)


async def work_async(name: str, endpoints: list[str]) -> None:
    async with replog.connect(endpoints) as client:
        async for job in stop_on_sigterm(Earlier.jobs.jobs(client, name=name)):
            async with job:
                if job.value == "exits":
                    os._exit(EXIT_CODE)
                if job.value == "hangs":
                    await anyio.sleep_forever()
                await client.call(Earlier.record, job.id)


if __name__ == "__main__":
    library, name, *endpoints = sys.argv[1:]
    if library == "blocking":
        work_blocking(name, endpoints)
    else:
        anyio.run(work_async, name, endpoints, backend=library)
