"""A web process that has missed events scans the orders once, beside its other work, and loses no payment."""

import itertools
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from replog.errors import Unavailable
from shop_sm import commands as c
from shop_sm.queries import EventsQuery, StatusOrdersQuery, decode_query
from shop_sm.web.services import change_feed_follower
from shop_sm.web.services.change_feed_follower import MONEY, Feed
from shop_sm.web.services.payments import TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from tests.unit.shop_sm.memory_log import MemoryLog
from tests.unit.shop_sm.shop_under_test import stocked_shop

KEPT, OLD = 30, 20


class Bank(TestProvider):
    """Takes a second for each capture, and counts them by order."""

    def __init__(self) -> None:
        super().__init__()
        self.captures, self.refused, self.released = Counter[str](), set[str](), set[str]()

    async def capture(self, reference: str) -> None:
        await trio.sleep(1)
        if (order := reference.partition("~")[0]) in self.refused:
            raise OSError("refused")
        self.captures[order] += 1

    async def release(self, reference: str) -> None:
        self.released.add(reference)


class BusyShop(MemoryLog):
    """A shop whose feed has dropped the events of ``OLD`` paid orders. A scan of them takes ten seconds."""

    def __init__(self) -> None:
        super().__init__(stocked_shop(version=3))
        self.bank, self.paid, self._prices = Bank(), list[str](), itertools.count()
        self.is_down = False
        self.shop.do(c.AdjustStock("tea", 10_000, "more"))
        self.shop.do(c.OpenFeed())
        for _ in range(OLD):
            self.sell()
        self.drop_events()

    async def query(self, request: bytes, **options: Any) -> bytes:
        if self.is_down and isinstance(decode_query(request), EventsQuery | StatusOrdersQuery):
            raise Unavailable("no leader")
        return await super().query(request, **options)

    def sell(self) -> str:
        self.paid.append(order := f"o-{len(self.paid)}")
        self.shop.do(c.PlaceOrder(order, "ann", [c.Wanted("tea", 1)]))
        self.shop.do(c.PayOrder(order, 250, "USD", f"{order}~1-fa"))
        return order

    def drop_events(self, count: int = KEPT + 1) -> None:
        self.shop.do(c.Batch([c.PutProduct("mug", "Mug", next(self._prices), "USD") for _ in range(count)]))

    @property
    def mark(self) -> int:
        return self.shop.do(c.MarkRead(MONEY, 0)).event

    @property
    def has_caught_up(self) -> bool:
        return self.bank.captures.keys() == set(self.paid) and not self.shop.ask(EventsQuery(0, 1, MONEY)).events

    @asynccontextmanager
    async def web_process(self) -> AsyncIterator[None]:
        """Follow the feed, and crash at the end of the block."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Feed(RetryingShop(self), self.bank).follow)
            yield
            nursery.cancel_scope.cancel()


@pytest.fixture
def busy(monkeypatch: pytest.MonkeyPatch) -> BusyShop:
    for module in ("model.context", "handlers.queries"):
        monkeypatch.setattr(f"shop_sm.{module}.EVENTS_KEPT", KEPT)
    monkeypatch.setattr(change_feed_follower, "PAGE", 2)
    return BusyShop()


async def test_one_scan_runs_beside_new_orders_and_resumes_after_errors(
    busy: BusyShop, autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    async with busy.web_process():
        for _ in range(3):
            await trio.sleep(0.5)
            order = busy.sell()
            await trio.sleep(1.5)
            assert (busy.bank.captures[order], busy.mark) == (1, 0)
            busy.is_down = True
            await trio.sleep(2)
            busy.is_down = False
        await trio.sleep(15)
    assert busy.has_caught_up
    assert {busy.bank.captures[order] for order in busy.paid[:OLD]} == {1}
    assert caplog.text.count("no longer retained") == 1


async def test_a_crash_during_the_scan_loses_no_payment(busy: BusyShop, autojump_clock: MockClock) -> None:
    async with busy.web_process():
        await trio.sleep(5.5)
    assert (len(busy.bank.captures), busy.mark) == (OLD // 2, 0)
    async with busy.web_process():
        await trio.sleep(15)
    assert busy.has_caught_up


async def test_a_refused_payment_holds_the_mark_but_causes_no_further_scan(
    busy: BusyShop, autojump_clock: MockClock
) -> None:
    busy.bank.refused.add("o-3")
    async with busy.web_process():
        for busy.is_down in (False, True, False):
            await trio.sleep(12)
        assert (set(busy.bank.captures.values()), busy.mark) == ({1}, 0)
        busy.bank.refused.clear()
        await trio.sleep(6)
    assert busy.has_caught_up


async def test_a_gap_during_the_scan_gets_another_scan(busy: BusyShop, autojump_clock: MockClock) -> None:
    async with busy.web_process():
        await trio.sleep(5.5)
        busy.shop.do(c.CancelOrder("o-0"))  # the scan has passed this order, and its new status
        busy.drop_events()
        await trio.sleep(20)
    assert (busy.has_caught_up, busy.bank.released) == (True, {"o-0~1-fa"})


async def test_the_scan_releases_the_holds_of_recently_closed_orders(busy: BusyShop, autojump_clock: MockClock) -> None:
    for order in ("long-ago", "recently"):
        busy.shop.wait(1_000)
        busy.drop_events()
        busy.shop.do(c.Batch([c.PlaceOrder(order, "ann", [c.Wanted("tea", 1)]), c.CancelOrder(order)]))
    async with busy.web_process():
        await trio.sleep(15)
    assert busy.bank.released == {"recently~1-fa"}


async def test_events_that_another_process_has_handled_need_no_scan(busy: BusyShop, autojump_clock: MockClock) -> None:
    async with busy.web_process():
        await trio.sleep(15)
        busy.drop_events()
        busy.shop.do(c.MarkRead(MONEY, busy.shop.ask(EventsQuery()).first - 1))
        await trio.sleep(3)
    assert (busy.has_caught_up, set(busy.bank.captures.values())) == (True, {1})


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
async def test_the_mark_never_passes_an_uncaptured_payment(
    busy: BusyShop, autojump_clock: MockClock, seed: int
) -> None:
    random = Random(seed)
    paid_at = {order: 2 * number + 2 for number, order in enumerate(busy.paid)}
    for _ in range(4):
        async with busy.web_process(), busy.web_process():
            for _ in range(random.randrange(1, 12)):
                order = busy.sell()
                paid_at[order] = busy.shop.ask(EventsQuery()).next_event - 1
                busy.shop.do(random.choice((c.ShipOrder, c.DeliverOrder))(random.choice(busy.paid)))
                busy.drop_events(random.choice((1, 1, 1, 1, KEPT)))
                busy.is_down, busy.bank.refused = random.random() < 0.2, {random.choice((order, *busy.paid[:2]))}
                await trio.sleep(random.uniform(0, 8))
                mark = busy.mark
                assert {one for one, event in paid_at.items() if event <= mark} <= busy.bank.captures.keys()
    busy.is_down, busy.bank.refused = False, set()
    async with busy.web_process():
        await trio.sleep(60)
    assert busy.has_caught_up
