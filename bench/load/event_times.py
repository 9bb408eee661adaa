"""A process that watches one key: ``python -m bench.load.event_times replog|etcd ENDPOINTS``.

It prints ``ready`` once the watch has started, and then the ``time.monotonic()`` at which each event arrives. All
processes of a machine share that clock. The process runs until it is killed.
"""

from __future__ import annotations

import sys
import time

import trio

import replog

from .etcd_json import connect_to_gateway, post, read_until

WATCHED_KEY = b"watched"


async def _watch_replog(endpoints: str) -> None:
    async with replog.connect(endpoints.split(",")) as client, client.watch(WATCHED_KEY) as watch:
        await anext(watch)
        print("ready", flush=True)
        async for _ in watch:
            print(time.monotonic(), flush=True)


async def _watch_etcd(endpoint: str) -> None:
    async with await connect_to_gateway(endpoint) as stream:
        await post(stream, "/v3/watch", {"create_request": {"key": WATCHED_KEY}})
        await read_until(stream, b'"created"')
        print("ready", flush=True)
        while True:
            await read_until(stream, b'"events"')
            print(time.monotonic(), flush=True)


if __name__ == "__main__":
    trio.run({"replog": _watch_replog, "etcd": _watch_etcd}[sys.argv[1]], sys.argv[2])
