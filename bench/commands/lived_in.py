"""``bench lived-in``: measure what a merchant does in a shop that has sold for three years, while it keeps selling."""

import json
import math
import shutil
import subprocess
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, closing, suppress
from functools import partial
from http.client import HTTPConnection
from pathlib import Path
from typing import Any
from uuid import uuid4

import trio

import replog
from bench.background_calls import BackgroundCalls
from bench.child_process import python_command
from bench.cluster_files import copy_cluster, sync_and_warm
from bench.errors import BenchError
from bench.load.shop_history import BEST_SELLER, MERCHANT, RARE_WORD, REGULAR, REGULAR_LOGIN
from bench.node_exits import checked_cluster
from bench.partial_results import exit_code
from bench.report.result_file import result_file
from bench.report.tables import print_facts
from bench.run_options import Count, Names, RunOptions, check_names, with_own_defaults
from bench.scenarios.lived_in_shop import PASSWORD, SHOP_MACHINE, lived_in_shop
from replog.cli.kit import print_note
from replog.ports import free_ports
from shop_sm import ShopClient
from shop_sm.commands import PlaceOrder, Wanted
from shop_sm.limits import BATCH_COMMANDS_MAX, PAY_WITHIN_MS_MAX
from shop_sm.order_status import Status
from shop_sm.results import OrderPlaced

from .table_export import anonymous_mib

ROWS = ("pages", "commands", "export", "audit", "outage", "unpaid")
_ORDER_LISTS = ("/desk/orders", "/desk/orders?status=placed")
_PAGES = (
    "/",
    f"/?q={RARE_WORD}",
    "/desk",
    *_ORDER_LISTS,
    f"/desk/orders?q={REGULAR_LOGIN}",
    "/desk/orders?q=nowhere",
    "/desk/products",
    f"/desk/products/{BEST_SELLER}",
)
_COMMANDS = {
    "commands": (
        "order list --status placed",
        "order list --owed",
        f"order list --search {REGULAR_LOGIN}",
        "totals --by-day",
        "stock low",
        "product export",
        f"customer forget {REGULAR}",
    ),
    "export": ("order export",),
    "audit": ("audit",),
}
_ORDERS_PER_S = 100
_POLL_INTERVAL_S = 0.1
_TIMEOUT_S = 600.0

type _Fact = dict[str, Any]


@with_own_defaults
def lived_in(
    *,
    orders: Count = 1_000_000,
    rows: Names = ROWS,
    kept: Path | None = None,
    options: RunOptions = RunOptions(rounds=3),  # noqa: B008 - frozen
) -> int:
    """Time pages and `shop` commands in a lived-in shop, and the longest pause of 100 orders a second beside each.

    A page is loaded --rounds times, and its time is the longest. `export` and `audit` also run in a shop with a tenth
    of the orders. `outage` stops all nodes until new orders, a tenth of --orders, are overdue. `unpaid` lists the
    orders of a shop in which all are unpaid. An election or a failed call fails the benchmark.

    Example: `python -m bench lived-in --orders 100000 --kept /var/tmp/shops`

    Args:
        orders: Number of earlier orders. The shop has one product for every 20.
        rows: What to measure.
        kept: A directory in which the filled shops are kept for later runs.
    """
    check_names("row", rows, ROWS)
    shops = (
        (orders // 10, 10, [row for row in rows if row in ("export", "audit")]),
        (orders, 10, [row for row in rows if row != "unpaid"]),
        (orders, 100, [row for row in rows if row == "unpaid"]),
    )
    facts: list[_Fact] = []
    with options.data_folder() as folder:
        for size, unpaid_percent, own_rows in shops:
            if own_rows:
                copy_cluster(lived_in_shop(kept or folder, size, unpaid_percent), folder / "copy")
                sync_and_warm(folder / "copy")
                facts += trio.run(_measure, folder / "copy", size, own_rows, options)
                shutil.rmtree(folder / "copy")
        failures = [
            f"{one['task']}: {one[key]} {key}" for one in facts for key in ("elections", "failed") if one.get(key)
        ]
        with result_file("lived-in", options, failures, {"orders": orders}, facts=facts):
            print_facts(facts, is_json=options.as_json)
    return exit_code(failures)


async def _measure(folder: Path, orders: int, rows: list[str], options: RunOptions) -> list[_Fact]:
    async with checked_cluster(state_machine=SHOP_MACHINE, data_dir=folder) as cluster, cluster.client() as client:
        shop = _OpenShop(cluster, client, orders)
        await shop.sell()
        await trio.sleep(options.warmup)
        for row in rows:
            if row == "pages":
                await shop.load_pages(_PAGES, options.rounds)
            elif row == "unpaid":
                await shop.load_pages(_ORDER_LISTS, options.rounds, " (all unpaid)")
            elif row == "outage":
                await shop.return_from_outage(orders // 10)
            else:
                for line in _COMMANDS[row]:
                    await shop.measure(f"shop {line}", partial(_run_command, line, cluster.endpoints))
        return shop.facts


def _new_order(pay_within_ms: int = PAY_WITHIN_MS_MAX) -> PlaceOrder:
    return PlaceOrder(f"z-{time.time_ns()}-{uuid4().hex[:8]}", MERCHANT, [Wanted(BEST_SELLER, 1)], 0, pay_within_ms)


class _OpenShop:
    """A running shop, and the ``facts`` that were measured in it."""

    def __init__(self, cluster: replog.LocalCluster, client: replog.Client, orders: int) -> None:
        self._cluster = cluster
        self._orders = orders
        self._shop = ShopClient(client, timeout_s=_TIMEOUT_S)
        self.facts: list[_Fact] = []

    async def sell(self) -> bool:
        return isinstance(await self._shop.run(_new_order()), OrderPlaced)

    async def measure(self, name: str, task: Callable[[], Awaitable[_Fact]]) -> None:
        """Run a task beside a steady rate of orders. The task's own facts replace the measured ones."""
        print_note(f"measuring {name}")
        sales = BackgroundCalls(lambda _number: self.sell())
        ballot = await self._ballot()
        async with trio.open_nursery() as calls, trio.open_nursery() as load:
            load.start_soon(sales.at_rate, calls, _ORDERS_PER_S)
            began_s = trio.current_time()
            own = await task()
            fact: _Fact = {"task": name, "orders": self._orders, "time_s": trio.current_time() - began_s}
            load.cancel_scope.cancel()
        fact |= {"pause_ms": sales.percentile_ms(100), "elections": int(await self._ballot() != ballot)}
        self.facts.append(fact | own | {"failed": sales.failed + own.get("failed", 0)})

    async def _ballot(self) -> object:
        leader = await self._cluster.leader(timeout_s=_TIMEOUT_S)
        return (await replog.ask_status(self._cluster.endpoint(leader), timeout=_TIMEOUT_S)).ballot

    async def load_pages(self, paths: tuple[str, ...], rounds: int, label: str = "") -> None:
        async def load(path: str) -> _Fact:
            longest_s = 0.0
            failed = 0
            for _ in range(rounds):
                began_s = trio.current_time()
                status, _body = await trio.to_thread.run_sync(_request, port, path, token)
                longest_s = max(longest_s, trio.current_time() - began_s)
                failed += status != 200
            return {"time_s": longest_s, "failed": failed}

        async with _web_process(self._cluster.endpoints) as (port, token):
            for path in paths:
                await self.measure(path + label, partial(load, path))

    async def return_from_outage(self, overdue: int) -> None:
        """Let orders become overdue while all nodes are down.

        The first order is sent as soon as the nodes answer again, so its time includes the election.
        """
        print_note(f"placing {overdue:,} orders that become overdue")
        began_s = time.time()
        await self._place(overdue // 20, began_s + 86_400)
        sampled_s = time.time()
        expected_s = 20 * (time.time() - began_s)
        due_s = sampled_s + 2 * expected_s + 3
        expired = await self._expired_count()
        await self._place(overdue, due_s)
        if time.time() > due_s - 1:
            raise BenchError("the orders were overdue before the outage began; run this on an idle machine.")
        async with trio.open_nursery() as nursery:
            for node in self._cluster.nodes:
                nursery.start_soon(partial(self._cluster.stop, node, timeout_s=_TIMEOUT_S))
        await trio.sleep(max(0, due_s + 1 - time.time()))

        async def expiry() -> _Fact:
            while await self._expired_count() < expired + overdue:  # noqa: ASYNC110 - other processes
                await trio.sleep(0.5)
            return {}

        async with trio.open_nursery() as nursery:
            for node in self._cluster.nodes:
                nursery.start_soon(partial(self._cluster.start, node, timeout_s=_TIMEOUT_S))
        began_s = trio.current_time()
        is_sold = await self.sell()
        fact: _Fact = {"task": f"first order, {overdue:,} overdue", "orders": self._orders}
        self.facts.append(fact | {"time_s": trio.current_time() - began_s, "failed": int(not is_sold)})
        await self.measure("expiry of the rest", expiry)

    async def _place(self, count: int, due_s: float) -> None:
        for first in range(0, count, BATCH_COMMANDS_MAX):
            within_ms = max(1, math.ceil((due_s - time.time()) * 1000))
            await self._shop.run_batch([_new_order(within_ms) for _ in range(min(BATCH_COMMANDS_MAX, count - first))])

    async def _expired_count(self) -> int:
        return sum(one.by_status[Status.EXPIRED] for one in (await self._shop.totals()).currencies)


async def _run_command(line: str, endpoints: tuple[str, ...]) -> _Fact:
    """Run a ``shop`` command, and sample its memory."""
    command = python_command("shop_sm", *line.split(), "--endpoints", ",".join(endpoints))
    peak_mib = 0
    async with trio.open_nursery() as nursery:
        process = await nursery.start(partial(trio.run_process, command, stdout=subprocess.DEVNULL, check=False))
        while process.returncode is None:
            peak_mib = max(peak_mib, anonymous_mib(process.pid))
            with trio.move_on_after(_POLL_INTERVAL_S):
                await process.wait()
    return {"failed": process.returncode != 0, "mib": peak_mib}


@asynccontextmanager
async def _web_process(endpoints: tuple[str, ...]) -> AsyncIterator[tuple[int, str]]:
    """Run ``shop serve``, and yield its port and the merchant's session token."""
    port = free_ports(1)[0]
    status = 0
    body = b""
    command = python_command("shop_sm", "serve", "--port", str(port), "--endpoints", ",".join(endpoints))
    login = json.dumps({"name": MERCHANT, "password": PASSWORD})
    async with trio.open_nursery() as nursery:
        await nursery.start(trio.run_process, command)
        with trio.fail_after(_TIMEOUT_S):
            while status != 201:
                await trio.sleep(_POLL_INTERVAL_S)
                with suppress(ConnectionError):
                    status, body = await trio.to_thread.run_sync(_request, port, "/api/sessions", "", login)
        yield port, json.loads(body)["token"]
        nursery.cancel_scope.cancel()


def _request(port: int, path: str, token: str, body: str | None = None) -> tuple[int, bytes]:
    with closing(HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S)) as connection:
        headers = {"cookie": f"session={token}", "content-type": "application/json"}
        connection.request("GET" if body is None else "POST", path, body, headers)
        response = connection.getresponse()
        return response.status, response.read()
