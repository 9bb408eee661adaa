"""The measurements of ``bench quick``: shop orders with and without batching, raw puts, and a leader kill.

The callers run in this process, in the closed loop of ``replog bench``. Three clusters take turns under load.
"""

from __future__ import annotations

import gc
import itertools
import random
from collections import Counter
from collections.abc import Sequence
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import trio

import replog
from bench.apps.order_ledger import OrderLedger, ShopTotals, check_total
from bench.apps.shop_load import ShopBackend
from bench.errors import WrongResult
from bench.interleaving import round_orders
from bench.load.put_machine import encode_put
from bench.load.workloads import key_name, state_machine_for
from bench.progress import progress
from bench.run_options import RunOptions
from replog.cli.bench.closed_loop import Caller, ClosedLoop

_CALLERS = (1, 16, 256)
_KILL_CALLERS = 16
_VALUE_BYTES = 175
_KEYS_PER_CALLER = 4
_TIMEOUT_S = 60.0
_TIMELINE_STEP_S = 0.01
_NO_BATCHING = {"paxos": {"batch_submissions_max": 1, "hold_s": 0.0}}
"""One submission in each slot. A client joins concurrent commands into one submission, so each caller needs its own."""


class _Orders:
    """Places orders in a new shop. The callers share the clients evenly."""

    def __init__(self, clients: Sequence[replog.Client]) -> None:
        self._backends = [ShopBackend(client) for client in clients]
        self._ledger = OrderLedger(ShopTotals(0, Counter()))

    def caller(self, number: int) -> Caller:
        return partial(self._place, self._backends[number % len(self._backends)])

    async def _place(self, backend: ShopBackend) -> tuple[int, str]:
        order, basket = self._ledger.next_order()
        check_total(order, basket, await backend.place(order, basket))
        return backend.last_slot, ""

    async def verify(self) -> None:
        self._ledger.verify(await self._backends[0].shop_totals())


class _Puts:
    """Stores numbered values. Each key belongs to one caller, so that its last value is known."""

    def __init__(self, client: replog.Client) -> None:
        self._client = client
        self._numbers = itertools.count()
        self._stored: dict[bytes, bytes] = {}

    def caller(self, number: int) -> Caller:
        keys = itertools.cycle([key_name(number * _KEYS_PER_CALLER + one) for one in range(_KEYS_PER_CALLER)])

        async def put() -> tuple[int, str]:
            key = next(keys)
            value = self._stored[key] = next(self._numbers).to_bytes(_VALUE_BYTES)
            return (await self._client.submit(encode_put(key, value), timeout=_TIMEOUT_S)).slot, ""

        return put

    async def verify(self) -> None:
        for key, value in self._stored.items():
            if await self._client.query(key, timeout=_TIMEOUT_S) != value:
                raise WrongResult(f"{key.decode()} does not have the value that was stored last")


async def measure_quick(options: RunOptions, folder: Path) -> list[dict[str, Any]]:
    """Return the figures of each load. The last one is the leader kill, which also has a timeline.

    Raises:
        ReplogError: A call failed, or a cluster does not hold what it acknowledged.
    """
    async with AsyncExitStack() as stack:
        step = stack.enter_context(progress("bench", options.rounds + 6))
        step("starting three nodes for shop orders")
        shop, clients = await _start(stack, folder / "orders", "order", {}, 1)
        step("starting three nodes without batching")
        _, own_clients = await _start(stack, folder / "unbatched", "order", _NO_BATCHING, max(_CALLERS))
        step("starting three nodes for raw puts")
        _, (put_client,) = await _start(stack, folder / "puts", "put", {}, 1)
        loads: dict[str, _Orders | _Puts] = {
            "orders": _Orders(clients),
            "unbatched": _Orders(own_clients),
            "puts": _Puts(put_client),
        }

        def new_loop(name: str, callers: int) -> ClosedLoop:
            return ClosedLoop([loads[name].caller(number) for number in range(callers)])

        step("warming up")
        for name in loads:
            await _run(new_loop(name, max(_CALLERS)), options.warmup)
        gc.freeze()  # A full collection in this process would look like a pause of the cluster.
        loops = [(name, new_loop(name, callers)) for name in loads for callers in _CALLERS]
        for number, order in enumerate(round_orders(loops, options.rounds, random.Random()), 1):
            step(f"measuring {len(loops)} loads, round {number} of {options.rounds}")
            for _, loop in order:
                await _run(loop, options.seconds)
        step("killing the shop's leader under load")
        kill = await _kill_leader(shop, loads["orders"].caller(0), options.seconds)
        step("verifying the totals")
        for load in loads.values():
            await load.verify()
    return [*({"load": name} | loop.summary() for name, loop in loops), {"load": "kill"} | kill]


async def _start(
    stack: AsyncExitStack, folder: Path, work: str, settings: dict[str, Any], connections: int
) -> tuple[replog.LocalCluster, list[replog.Client]]:
    cluster = await stack.enter_async_context(
        replog.local_cluster(state_machine=state_machine_for(work), data_dir=folder, settings=settings)
    )
    clients = [await stack.enter_async_context(cluster.client()) for _ in range(connections)]
    if work == "order":
        await ShopBackend(clients[0]).open_shop()
    return cluster, clients


async def _run(loop: ClosedLoop, seconds: float) -> None:
    await loop.run(partial(trio.sleep, seconds))
    _check(loop)


def _check(loop: ClosedLoop) -> None:
    for error in loop.first_errors.values():
        raise WrongResult(f"{loop.errors.total():,} calls failed, the first with: {error}") from error


async def _kill_leader(cluster: replog.LocalCluster, caller: Caller, seconds: float) -> dict[str, Any]:
    """Run the load for ``seconds`` before and after a SIGKILL. The timeline has (seconds since the kill, successes)."""
    loop, timeline, killed_s = ClosedLoop([caller] * _KILL_CALLERS), [], 0.0

    async def sample() -> None:
        while True:
            timeline.append((trio.current_time(), loop.successes))
            await trio.sleep(_TIMELINE_STEP_S)

    async def kill_midway() -> None:
        nonlocal killed_s
        async with trio.open_nursery() as nursery:
            nursery.start_soon(sample)
            await trio.sleep(seconds)
            cluster.kill(await cluster.leader(timeout_s=_TIMEOUT_S))
            killed_s = trio.current_time()
            await trio.sleep(seconds)
            nursery.cancel_scope.cancel()

    await loop.run(kill_midway)
    _check(loop)
    return loop.summary() | {"timeline": [(at_s - killed_s, count) for at_s, count in timeline]}
