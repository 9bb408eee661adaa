"""A load generator for etcd in Python, with the asyncio client aetcd."""

import asyncio
import itertools
import random
from collections.abc import Iterator
from contextlib import AsyncExitStack

import aetcd

from bench.load.plan import LoadPlan
from bench.load.slices import Call, Slice, read_command_line, serve_slices
from bench.load.workloads import key_name

CHANNEL_OPTIONS = {"grpc.use_local_subchannel_pool": 1, "grpc.enable_http_proxy": 0}
"""Give each client a direct connection of its own. By default, all gRPC channels to an address share one."""


def _caller(client: aetcd.Client, plan: LoadPlan, keys: Iterator[bytes]) -> Call:
    if plan.work == "put":
        value = b"v" * plan.value_bytes
        return lambda: client.put(next(keys), value)
    return lambda: client.get(next(keys), serializable=plan.work == "stale")


async def run_load(endpoints: list[str], plan: LoadPlan, is_sliced: bool) -> None:
    """Connect, store the keys that a read workload needs, and run the callers."""
    async with AsyncExitStack() as stack:
        clients = []
        for endpoint in itertools.islice(itertools.cycle(endpoints), plan.connections):
            host, _, port = endpoint.rpartition(":")
            client = aetcd.Client(host, int(port), timeout=plan.deadline_s, options=CHANNEL_OPTIONS)
            clients.append(await stack.enter_async_context(client))
        names = [key_name(number) for number in range(plan.keys)]
        if plan.work != "put":
            await asyncio.gather(*(clients[0].put(name, b"v" * plan.value_bytes) for name in names))
        keys = itertools.cycle(random.Random(0).choices(names, k=2**16))
        calls = [_caller(clients[number % len(clients)], plan, keys) for number in range(plan.outstanding)]
        if is_sliced:
            await serve_slices(calls, plan, aetcd.ClientError)
        else:
            await Slice(plan, aetcd.ClientError).run(calls)


if __name__ == "__main__":
    asyncio.run(run_load(*read_command_line(__doc__)))
