"""A service with queues and locks, and its clients, which run with whichever replog is on ``PYTHONPATH``.

crew.py ENDPOINTS park       leave a job in every state, and a held lock with a waiter
crew.py ENDPOINTS work FILE  push jobs, run jobs and count under a lock until FILE exists; print a line for each step
crew.py ENDPOINTS resume     go on with what ``park`` left
"""

from __future__ import annotations

import os
import sys
from datetime import timedelta

import trio

import replog
from replog.recipes import Holder, Locks, Queue

LONG = timedelta(days=1)
LEASE = timedelta(seconds=60)
TIMEOUT_S = 60.0
PAUSE_S = 0.1


class Crew(replog.Service):
    locks = Locks()
    parked = Queue[str](lease=LONG, attempts_max=1)
    tasks = Queue[str](lease=LEASE)
    runs = replog.Table[int, int]()
    counter = replog.Table[None, int]()

    @replog.command
    def record_run(self, id: int) -> None:
        self.runs[id] = self.runs.get(id, 0) + 1

    @replog.command
    def set_counter(self, token: int, count: int) -> None:
        self.locks.check("counter", token)
        self.counter[None] = count

    @replog.query
    def count(self) -> int:
        return self.counter.get(None, 0)

    @replog.query
    def all_runs(self) -> dict[int, int]:
        return dict(self.runs)


def report(line: str) -> None:
    os.write(1, f"{line}\n".encode())


async def park(client: replog.Client) -> None:
    call = client.with_options(timeout=TIMEOUT_S).call
    for state in ("taken", "dead", "ready", "delayed"):
        await call(Crew.parked.push, state, LONG if state == "delayed" else None)
    for taker in ("first", "second"):
        await call(Crew.parked.take, taker)
    await call(Crew.parked.fail, 2, 1, "broken")
    for owner in ("ann", "bob"):
        await call(Crew.locks.acquire, "parked", owner, LONG, wait=True)


async def resume(client: replog.Client) -> None:
    call = client.with_options(timeout=TIMEOUT_S).call
    assert await call(Crew.parked.counts) == {"delayed": 1, "ready": 1, "taken": 1, "dead": 1}
    assert await call(Crew.parked.extend, 1, 1)
    assert await call(Crew.parked.release, 1, 1)
    assert await call(Crew.parked.requeue, 2)
    assert [(await call(Crew.parked.take)).value for _ in range(3)] == ["dead", "ready", "taken"]
    assert await call(Crew.locks.renew, "parked", 1, LONG)
    assert await call(Crew.locks.release, "parked", "ann")
    assert await call(Crew.locks.holder, "parked") == Holder("bob", 2)


async def work(client: replog.Client, stop_file: str) -> None:
    call = client.with_options(timeout=TIMEOUT_S).call

    async def push() -> None:
        while not await trio.Path(stop_file).exists():
            report(f"pushed {await call(Crew.tasks.push, 'task')}")
            await trio.sleep(PAUSE_S)

    async def count() -> None:
        while not await trio.Path(stop_file).exists():
            async with Crew.locks.hold(client, "counter", ttl=LEASE) as lease:
                await call(Crew.set_counter, lease.token, await call(Crew.count) + 1)
            report("counted")
            await trio.sleep(PAUSE_S)

    async def run() -> None:
        async for job in Crew.tasks.jobs(client):
            async with job:
                await call(Crew.record_run, job.id)
            report("ran")
            # A job wakes the worker that asked last. With this pause, one process cannot keep up with all jobs.
            # Its workers end their pauses together, so that they share commands.
            await trio.sleep_until((trio.current_time() // PAUSE_S + 2) * PAUSE_S)

    async with trio.open_nursery() as workers:
        for _ in range(3):
            workers.start_soon(run)
        async with trio.open_nursery() as others:
            for task in (push, count, count):
                others.start_soon(task)
        report("stopped")
        while not await trio.Path(f"{stop_file}.drained").exists():  # noqa: ASYNC110
            await trio.sleep(PAUSE_S)
        workers.cancel_scope.cancel()


async def main(endpoints: str, command: str, *words: str) -> None:
    async with replog.connect(endpoints.split(",")) as client:
        await {"park": park, "work": work, "resume": resume}[command](client, *words)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
