"""The shop's books match the bank's, although the provider refuses, fails late, hangs and forgets idempotency keys."""

import itertools
import random
from collections import Counter
from contextlib import suppress
from pathlib import Path

import anyio
import pytest
import trio.testing

from shop_sm import commands as c
from shop_sm.limits import TRACKED_ORDERS
from shop_sm.order_status import HOLDING, Holding, Status
from shop_sm.queries import OrderQuery
from shop_sm.shop import NEWEST_VERSION
from shop_sm.web.problems import Problem
from shop_sm.web.services.change_feed_follower import RETRY_INTERVAL_S_MAX, Feed
from shop_sm.web.services.payments import PaymentRefused, TestProvider, mark_as_refunded, pay, refunds_by_hand
from shop_sm.web.services.retrying_client import RetryingShop
from tests.unit.seeds import long_except
from tests.unit.shop_sm.memory_log import MemoryLog
from tests.unit.shop_sm.shop_under_test import HOUR_MS, ShopUnderTest, stocked_shop

from .asgi_clients import open_site

CARD = "4242424242424242"


class Bank:
    """A provider that knows each payment for good, but a refund's idempotency key only for a day.

    Attributes:
        trouble: The share of calls that fail or hang, before or after they take effect.
        paid_back: The money that has gone back, by payment. The test adds the merchant's own refunds.
    """

    def __init__(self, rng: random.Random, shop: ShopUnderTest) -> None:
        self.rng = rng
        self.shop = shop
        self.trouble = 0.4
        self.holds: dict[str, int] = {}
        self.released: set[str] = set()
        self.captured: Counter[str] = Counter()
        self.paid_back: Counter[str] = Counter()
        self.refunds: dict[tuple[str, str], tuple[int, int]] = {}
        self.blocked: set[tuple[str, str]] = set()

    async def network(self) -> None:
        await anyio.sleep(self.rng.random())
        if self.rng.random() < self.trouble:
            if self.rng.random() < 0.3:
                await anyio.sleep_forever()
            raise ConnectionError

    async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
        if self.rng.random() < 0.8:  # otherwise the hold expires before the capture
            self.holds[reference] = amount_minor
        return ""

    async def capture(self, reference: str) -> None:
        await self.network()
        if not self.captured[reference]:
            if reference in self.released or reference not in self.holds:
                raise PaymentRefused("there is no hold")
            self.captured[reference] = self.holds[reference]
        await self.network()

    async def release(self, reference: str) -> None:
        await self.network()
        if reference not in self.released and self.captured[reference]:
            self.send_back(reference, c.THE_REST, self.captured[reference])
        self.released.add(reference)
        await self.network()

    async def refund(self, reference: str, part: str, amount_minor: int) -> None:
        await self.network()
        known = self.refunds.get((reference, part))
        if known is None or self.shop.now_ms - known[0] >= 24 * HOUR_MS:
            self.send_back(reference, part, amount_minor)
        await self.network()

    def send_back(self, reference: str, part: str, amount_minor: int) -> None:
        if (reference, part) not in self.refunds and self.rng.random() < 0.2:
            self.blocked.add((reference, part))
        if (reference, part) in self.blocked:
            raise PaymentRefused("the card is closed")
        self.refunds[reference, part] = (self.shop.now_ms, amount_minor)
        self.paid_back[reference] += amount_minor

    def fail_a_refund_late(self) -> None:
        if self.refunds:
            reference, part = key = self.rng.choice(list(self.refunds))
            self.paid_back[reference] -= self.refunds.pop(key)[1]
            self.blocked.add(key)
            self.shop.do(c.RecordPayment(reference, c.PaymentStep.REFUND_FAILED, part))


async def work_on(name: str, bank: Bank, client: RetryingShop) -> None:
    """Pay an order, and then try steps of the customer and the merchant at random times."""
    shop, tea = bank.shop, [c.Wanted("tea", 1)]
    shop.do(c.PlaceOrder(name, "ann", [c.Wanted("tea", 3)]))
    with suppress(Problem):
        await pay(client, bank, shop.ask(OrderQuery(name)), CARD, "1", 10)
    steps = [c.ShipOrder(name), c.CancelOrder(name), c.CancelLines(name, "a", tea), c.ReturnLines(name, "b", tea)]
    for step in bank.rng.choices(steps, k=4):
        shop.do(step)
        order = shop.ask(OrderQuery(name))
        assert not order.shipped_ms or bank.captured[order.payment] == 750
        await anyio.sleep(bank.rng.random() * 5)


@pytest.mark.slow
@pytest.mark.parametrize("seed", long_except(range(30), (0, 1)))
async def test_no_order_ships_uncharged_and_no_refund_exceeds_its_capture(
    seed: int, autojump_clock: trio.testing.MockClock
) -> None:
    shop = stocked_shop(NEWEST_VERSION)
    shop.do(c.Batch([c.OpenFeed(), c.AdjustStock("tea", 1_000, "more")]))
    bank, client = Bank(random.Random(seed), shop), RetryingShop(MemoryLog(shop))
    names = [f"o-{number}" for number in range(30)]
    for is_last in (False, True):  # the web processes stop in the middle of their work, and return a day later
        async with anyio.create_task_group() as tasks:
            for _ in range(2):
                tasks.start_soon(Feed(client, bank).follow, lambda: anyio.sleep(5))
            async with anyio.create_task_group() as customers:
                for name in [] if is_last else names:
                    customers.start_soon(work_on, name, bank, client)
            await anyio.sleep(100 if is_last else 0)
            tasks.cancel_scope.cancel()
        shop.wait(25 * HOUR_MS)
        bank.trouble = 0
        bank.fail_a_refund_late()
    for name in names:
        order, reference = shop.ask(OrderQuery(name)), f"{name}~1-2ee"
        assert refunds_by_hand(order) == order.refunds_due
        for part, amount_minor in order.refunds_due.items():
            if (reference, part) not in bank.refunds:  # the merchant looks it up
                bank.paid_back[reference] += amount_minor
            shop.do(mark_as_refunded(name, part))
        kept_minor = order.total_minor if HOLDING[order.status] is Holding.SOLD else 0
        assert bank.captured[reference] - bank.paid_back[reference] == kept_minor, order
    assert (shop.totals().currencies[0].refund_due_minor, shop.violations()) == (0, [])


class SilentBank(TestProvider):
    """A provider that cannot report a refusal, and whose captures fail until ``is_up``."""

    def __init__(self) -> None:
        super().__init__()
        self.is_up = False
        self.tried_s: list[float] = []

    async def capture(self, reference: str) -> None:
        self.tried_s.append(anyio.current_time())
        if not self.is_up:
            raise RuntimeError("the authorisation has expired")


@pytest.mark.slow
async def test_an_order_waits_for_its_capture_and_retries_back_off(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    site = await open_site(tmp_path, provider=(bank := SilentBank()), version=NEWEST_VERSION)
    site.log.shop.do(
        c.Batch([c.OpenFeed(), c.RegisterCustomer("ann", "Ann"), c.PlaceOrder("o", "ann", [c.Wanted("sencha", 1)])])
    )
    await pay(RetryingShop(site.log), bank, site.log.shop.ask(OrderQuery("o")), CARD, "1", 10)
    async with anyio.create_task_group() as tasks:
        tasks.start_soon(site.feed.follow, lambda: anyio.sleep(60))
        await anyio.sleep(1_500)
        pauses_s = [later - earlier for earlier, later in itertools.pairwise(bank.tried_s)]
        assert (len(pauses_s) < 20, max(pauses_s)) == (True, pytest.approx(RETRY_INTERVAL_S_MAX, abs=3))
        assert site.log.shop.do(c.ShipOrder("o")).status is Status.PAID
        bank.is_up = True
        await anyio.sleep(RETRY_INTERVAL_S_MAX + 3)
        tasks.cancel_scope.cancel()
    assert site.log.shop.do(c.ShipOrder("o")).status is Status.SHIPPED


@pytest.mark.slow
async def test_the_pages_show_a_pending_capture_and_a_failed_refund(tmp_path: Path) -> None:
    site = await open_site(tmp_path, provider=SilentBank(), version=NEWEST_VERSION)
    merchant, shop = await site.merchant(), site.log.shop
    shop.do(c.CheckOut("o", "m-1", [c.Wanted("sencha", 1)], ship_to="1 Quay"))
    await merchant.send("POST", "/api/orders/o/payment", json={"card": CARD})
    order = shop.ask(OrderQuery("o"))
    for path in ("/desk", "/desk/orders/o"):
        words = (await merchant.get(path)).words
        assert ("not charged yet" in words, "Mark as shipped" in words) == (True, False)
    assert "do not ship" in (await merchant.post("/desk/orders/o", ship="yes", units="1")).words
    shop.do(c.CancelOrder("o"))
    assert (await merchant.post("/desk/orders/o/refund", owed=str(order.total_minor))).status == 409
    shop.do(c.RecordPayment(order.payment, c.PaymentStep.REFUND_FAILED))
    assert "has failed" in (await merchant.get("/desk")).words
    form = (await merchant.get("/desk/orders/o/refund")).fields("/desk/orders/o/refund")
    await merchant.post("/desk/orders/o/refund", **form)
    assert shop.ask(OrderQuery("o")).status is Status.REFUNDED


class BrokenGateway(TestProvider):
    """A provider whose authorisations go wrong in the way that ``fault`` names, until that is empty."""

    fault = ""

    async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
        if self.fault == "refuses":
            return "The card was declined."
        answer = await super().authorise(reference, amount_minor, currency, card)
        if self.fault == "fails":
            raise ConnectionError
        if self.fault == "hangs":
            await anyio.sleep_forever()
        return answer


@pytest.mark.slow
@pytest.mark.parametrize(
    ("fault", "status", "words"),
    [("refuses", 402, "declined"), ("fails", 503, "provider is not responding"), ("hangs", 503, "provider is not")],
)
async def test_the_page_explains_a_failed_authorisation_and_its_form_then_pays_once(
    tmp_path: Path, autojump_clock: trio.testing.MockClock, fault: str, status: int, words: str
) -> None:
    bank = BrokenGateway(tmp_path / "payments.jsonl")
    site = await open_site(tmp_path, provider=bank, version=NEWEST_VERSION)
    customer, shop = await site.merchant(), site.log.shop
    shop.do(c.CheckOut("o", "m-1", [c.Wanted("sencha", 1)], ship_to="1 Quay"))
    form = (await customer.get("/orders/o")).fields("/orders/o/pay")
    bank.fault = fault
    with trio.fail_after(3_600):
        failed = await customer.post("/orders/o/pay", **form)
    assert (failed.status, words in failed.words, site.payments()) == (status, True, set())
    bank.fault = ""
    await customer.post("/orders/o/pay", **failed.fields("/orders/o/pay"))
    assert site.payments("authorised") == site.payments() == {shop.ask(OrderQuery("o")).payment}


async def test_payments_settle_during_an_upgrade(tmp_path: Path, autojump_clock: trio.testing.MockClock) -> None:
    shop, bank = (
        ShopUnderTest(version=NEWEST_VERSION, cluster=TRACKED_ORDERS),
        TestProvider(ledger := tmp_path / "ledger"),
    )
    shop.do(c.Batch([c.OpenFeed(), c.PutProduct("tea", "Tea", 5, "USD"), c.AdjustStock("tea", 2, "d")]))
    shop.do(c.Batch([c.RegisterCustomer("ann", "Ann"), c.PlaceOrder("o", "ann", [c.Wanted("tea", 2)])]))
    client = RetryingShop(MemoryLog(shop))
    await pay(client, bank, shop.ask(OrderQuery("o")), CARD, "1", 10)
    shop.do(c.Batch([c.CancelLines("o", "one", [c.Wanted("tea", 1)]), c.CancelOrder("o")]))
    with anyio.move_on_after(10):
        await Feed(client, bank).follow(anyio.sleep_forever)
    order = shop.ask(OrderQuery("o"))
    assert (order.status, order.owed_minor, ledger.read_text().count('"refunded"')) == (Status.REFUNDED, 0, 2)


async def test_an_address_that_changes_during_the_authorisation_stops_the_payment(tmp_path: Path) -> None:
    class Bank(TestProvider):
        async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
            site.log.shop.do(c.SetAddress("o", "2 Hill"))
            return await super().authorise(reference, amount_minor, currency, card)

    site = await open_site(tmp_path, provider=Bank(), version=NEWEST_VERSION)
    customer, shop = await site.merchant(), site.log.shop
    shop.do(c.CheckOut("o", "m-1", [c.Wanted("sencha", 1)], ship_to="1 Quay"))
    for status in (Status.PLACED, Status.PAID):  # the second time, another tab uses the same payment reference
        seen_address = shop.ask(OrderQuery("o")).ship_to.replace(" ", "%20")
        await customer.post("/orders/o/pay", card=CARD, attempt="1", seen_address=seen_address)
        assert shop.ask(OrderQuery("o")).status is status
    shop.do(c.SetAddress("o", "3 Lane"))
    order = shop.ask(OrderQuery("o"))
    retry = c.IfUnchanged(c.PayByCard("o", order.total_minor, order.currency, order.payment), ship_to="2 Hill")
    assert shop.do(retry).status is Status.PAID
