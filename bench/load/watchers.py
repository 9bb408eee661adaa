"""A process that watches the keys of the put workload: ``python -m bench.load.watchers ENDPOINTS COUNT CONNECTIONS``.

Each of COUNT watchers keeps a copy of 1 % of the keys. With a COUNT of 0, one watcher of all keys reads its snapshot
and then stalls. The process prints ``ready`` once every watch has started, and runs until it is killed.
"""

from __future__ import annotations

import sys
from contextlib import AsyncExitStack

import trio

import replog

from .workloads import key_name

_KEYS_PER_PREFIX = 10
_PREFIXES = 100


async def _keep_copy(client: replog.Client, number: int, task_status: trio.TaskStatus[None]) -> None:
    watch = client.watch(key_name(number % _PREFIXES * _KEYS_PER_PREFIX)[:-1])
    copy = {change.key: change.value for change in (await anext(watch)).changes}
    task_status.started()
    async for batch in watch:
        for change in batch.changes:
            copy[change.key] = change.value


async def _stall(client: replog.Client, task_status: trio.TaskStatus[None]) -> None:
    async with client.watch(b"") as watch:
        await anext(watch)
        task_status.started()
        await trio.sleep_forever()


async def _main(endpoints: list[str], count: int, connections: int) -> None:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(replog.connect(endpoints)) for _ in range(connections)]
        async with trio.open_nursery() as nursery:
            if not count:
                await nursery.start(_stall, clients[0])
            for number in range(count):
                await nursery.start(_keep_copy, clients[number % connections], number)
            print("ready", flush=True)


if __name__ == "__main__":
    trio.run(_main, sys.argv[1].split(","), int(sys.argv[2]), int(sys.argv[3]))
