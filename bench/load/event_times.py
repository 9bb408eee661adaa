"""A process that watches one key: ``python -m bench.load.event_times replog|etcd ENDPOINTS COUNT``.

Each of COUNT watchers has its own connection. The process prints ``ready`` once every watch has started, and then the
``time.monotonic()`` at which the last watcher gets each event. All processes of a machine share that clock. The process
runs until it is killed.
"""

import itertools
import sys
import time
from collections.abc import Callable

import trio

import replog

from .etcd_json import connect_to_gateway, post, read_until

WATCHED_KEY = b"watched"


async def _watch_replog(endpoints: str, on_event: Callable[[], None], task_status: trio.TaskStatus[None]) -> None:
    async with replog.connect(endpoints.split(",")) as client, client.watch(WATCHED_KEY) as watch:
        await anext(watch)
        task_status.started()
        async for _ in watch:
            on_event()


async def _watch_etcd(endpoint: str, on_event: Callable[[], None], task_status: trio.TaskStatus[None]) -> None:
    async with await connect_to_gateway(endpoint) as stream:
        await post(stream, "/v3/watch", {"create_request": {"key": WATCHED_KEY}})
        await read_until(stream, b'"created"')
        task_status.started()
        while True:
            await read_until(stream, b'"events"')
            on_event()


async def _main(system: str, endpoints: str, count: int) -> None:
    events = itertools.count(1)

    def on_event() -> None:
        if next(events) % count == 0:
            print(time.monotonic(), flush=True)

    async with trio.open_nursery() as nursery:
        for _ in range(count):
            await nursery.start({"replog": _watch_replog, "etcd": _watch_etcd}[system], endpoints, on_event)
        print("ready", flush=True)


if __name__ == "__main__":
    trio.run(_main, sys.argv[1], sys.argv[2], int(sys.argv[3]))
