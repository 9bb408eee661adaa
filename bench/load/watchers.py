"""A process that watches the put workload: ``python -m bench.load.watchers ENDPOINTS COUNT CONNECTIONS busy|idle``.

Each of COUNT busy watchers keeps a copy of 1 % of the keys. An idle one watches a key that is never written. With a
COUNT of 0, one watcher of all keys reads its snapshot and then stalls. The process prints ``ready`` once every watch
has started, and runs until it is killed.
"""

import sys
from contextlib import AsyncExitStack

import trio

import replog

from .workloads import key_name

_KEYS_PER_PREFIX = 10
_PREFIXES = 100


async def _keep_copy(client: replog.Client, prefix: bytes, task_status: trio.TaskStatus[None]) -> None:
    watch = client.watch(prefix)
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


async def _main(endpoints: list[str], count: int, connections: int, is_idle: bool) -> None:
    async with AsyncExitStack() as stack:
        clients = [await stack.enter_async_context(replog.connect(endpoints)) for _ in range(connections)]
        async with trio.open_nursery() as nursery:
            if not count:
                await nursery.start(_stall, clients[0])
            for number in range(count):
                key = key_name(number % _PREFIXES * _KEYS_PER_PREFIX)
                prefix = b"%s/%d" % (key, number) if is_idle else key[:-1]
                await nursery.start(_keep_copy, clients[number % connections], prefix)
            print("ready", flush=True)


if __name__ == "__main__":
    endpoints_text, count_text, connections_text, mode = sys.argv[1:5]
    trio.run(_main, endpoints_text.split(","), int(count_text), int(connections_text), mode == "idle")
