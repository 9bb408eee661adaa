"""Each workload of ``bench apps`` accepts a correct system and rejects one that cheats."""

import asyncio
import json
from collections import Counter
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, nullcontext
from typing import Any

import attrs
import pytest

from bench.apps.order_ledger import Basket, GrownOrderLedger, ShopTotals
from bench.apps.service import OPENING_BALANCE, PAGE_ROWS, User, make_user
from bench.apps.workloads import (
    Counts,
    GrownOrders,
    Handovers,
    Jobs,
    Orders,
    PageReads,
    RowReads,
    Saves,
    Transfers,
    Workload,
)
from bench.commands.apps import _Result
from bench.confidence_intervals import Ratio
from bench.errors import WrongResult
from bench.load.plan import LoadPlan
from bench.load.slices import run_open_slice

PLAN = LoadPlan(outstanding=4, connections=2, keys=2 * PAGE_ROWS, work="page", warmup_s=0.0, seconds=0.001)
OPERATIONS = 20


class MemoryBackend:
    """A system in memory, with the named fault."""

    def __init__(self, fault: str) -> None:
        self._fault = fault
        self._users: dict[int, User] = {}
        self._balances: list[int] = []
        self._jobs: asyncio.Queue[bytes] = asyncio.Queue()
        self._lock = asyncio.Lock()
        self._token = 0
        self._orders: set[str] = set()
        self._reserved: Counter[str] = Counter()

    async def connect(self) -> MemoryBackend:
        return self

    async def open_shop(self) -> None:
        self._orders.add("of an earlier load")
        self._reserved["sku-000001"] += 1

    async def place(self, order: str, basket: Basket) -> int:
        await asyncio.sleep(0)
        if self._fault != "lost write":
            self._orders.add(order)
        self._reserved.update(basket.skus[:1] * 3 if self._fault == "other row" else basket.skus)
        return sum(100 + int(sku[4:]) for sku in basket.skus) + (self._fault == "wrong price")

    async def shop_totals(self) -> ShopTotals:
        return ShopTotals(len(self._orders), self._reserved.copy())

    async def settle(self) -> None:
        self.settled_orders = len(self._orders)

    async def add_users(self, count: int) -> None:
        self._users = {id: make_user(id, 0) for id in range(count)}

    async def save(self, id: int, user: User) -> None:
        await asyncio.sleep(0)
        if self._fault != "lost write":
            self._users[id] = user

    async def user(self, id: int) -> User | None:
        await asyncio.sleep(0)
        return self._users.get(id ^ (self._fault == "other row"))

    async def page(self, start: int) -> list[User]:
        await asyncio.sleep(0)
        return [self._users[id] for id in range(start, start + PAGE_ROWS - (self._fault == "short page"))]

    scan = page_objects = page

    async def count(self, city_prefix: str) -> int:
        await asyncio.sleep(0)
        return sum(user.city.startswith(city_prefix) for user in self._users.values()) - (self._fault == "short count")

    def as_user(self, row: User) -> User:
        return row

    async def open_accounts(self, start: int, stop: int) -> None:
        self._balances += [OPENING_BALANCE] * (stop - start)

    async def transfer(self, source_id: int, target_id: int, amount: int) -> None:
        await asyncio.sleep(0)
        if self._fault != "lost write":  # This fault keeps the sum of the balances right.
            self._balances[source_id] -= amount
            self._balances[target_id] += amount

    async def balances(self, count: int) -> list[int]:
        return self._balances[:count]

    async def push(self, value: bytes) -> None:
        for _ in range(2 if self._fault == "runs twice" else 1):
            self._jobs.put_nowait(value)

    async def work(self, on_done: Callable[[bytes], None], ahead: int) -> None:
        while True:
            value = await self._jobs.get()
            if self._fault == "worker fails":
                raise WrongResult("the worker failed")
            on_done(value)

    async def unfinished_jobs(self) -> int:
        return self._jobs.qsize() + (self._fault == "job stays")

    @asynccontextmanager
    async def hold(self, name: str) -> AsyncIterator[int]:
        async with nullcontext() if self._fault == "no exclusion" else self._lock:
            self._token += self._fault != "same token"
            yield self._token


def run(kind: type[Workload[Any]], fault: str) -> None:
    async def load_and_verify() -> None:
        workload, operations = kind(PLAN), 0
        await workload.start(MemoryBackend(fault).connect)
        while operations < OPERATIONS:
            operations += await workload.run_slice(PLAN)
        await workload.verify()

    asyncio.run(load_and_verify())


@pytest.mark.slow
@pytest.mark.parametrize(
    ("kind", "fault"),
    [
        (Orders, "lost write"),
        (Orders, "other row"),
        (Saves, "lost write"),
        (RowReads, "other row"),
        (PageReads, "short page"),
        (Counts, "short count"),
        (Transfers, "lost write"),
        (Jobs, "runs twice"),
        (Jobs, "job stays"),
        (Handovers, "no exclusion"),
        (Handovers, "same token"),
    ],
)
def test_a_workload_rejects_only_a_faulty_system(kind: type[Workload[Any]], fault: str) -> None:
    run(kind, fault="")
    with pytest.raises(WrongResult):
        run(kind, fault)


@pytest.mark.parametrize(("interval", "text"), [((0.9, 1.9), "level"), ((1.1, 1.9), "1.40"), (None, "1.40")])
def test_a_ratio_whose_interval_includes_1_is_reported_as_level(
    interval: tuple[float, float] | None, text: str
) -> None:
    result = _Result("page", {"replog": 7.0}, Ratio(1.4, interval, 5), {"replog": ([1200.0, 30.0], 50.0)})
    _, rate, ratio, *cpu = result.cells(["replog"])
    assert (rate, ratio.split()[0], cpu) == ("7", text, ["1,200 + 30; 50", ""])


@pytest.mark.slow
def test_a_wrong_price_ends_the_load() -> None:
    with pytest.raises(ExceptionGroup) as raised:
        run(Orders, "wrong price")
    assert raised.group_contains(WrongResult)


def test_a_failing_worker_ends_the_load_instead_of_blocking_it() -> None:
    with pytest.RaisesGroup(*[WrongResult] * PLAN.outstanding):
        run(Jobs, "worker fails")


@pytest.mark.slow
def test_the_grown_shop_has_random_ids_and_uses_all_customers() -> None:
    ledger = GrownOrderLedger(ShopTotals(0, Counter()), 100_000)
    orders = dict(ledger.next_order() for _ in range(2000))
    assert list(orders) != sorted(orders)
    assert len({basket.customer for basket in orders.values()}) > 1900


def test_a_shop_without_its_earlier_orders_is_not_measured() -> None:
    with pytest.raises(WrongResult):
        run(GrownOrders, fault="")


@pytest.mark.slow
def test_each_slice_of_the_grown_shop_waits_for_its_background_work() -> None:
    async def load() -> None:
        backend, workload, orders = MemoryBackend(""), GrownOrders(attrs.evolve(PLAN, keys=1)), 1
        await workload.start(backend.connect)
        for rate_per_s in (0, 10_000):
            orders += await workload.run_slice(attrs.evolve(PLAN, rate_per_s=rate_per_s))
            assert backend.settled_orders == orders
        await workload.verify()

    asyncio.run(load())


def test_an_open_slice_reports_the_calls_that_end_after_it(capsys: pytest.CaptureFixture[str]) -> None:
    calls = asyncio.run(run_open_slice(lambda: asyncio.sleep(0.01), attrs.evolve(PLAN, rate_per_s=400_000)))
    assert json.loads(capsys.readouterr().out.splitlines()[-1])["operations"] == calls == pytest.approx(400, rel=0.4)
