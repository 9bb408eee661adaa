"""A merchant moves in, and imports the old shop's orders every week while both shops sell from one warehouse.

No order file is refused. The money is exact, the stock is never too high, and it is exact unless it is marked.
"""

import os
import random
from pathlib import Path
from typing import Any

import pytest

from shop_sm import commands as c
from shop_sm.queries import OrderQuery
from shop_sm.results import OrderPlaced, Refusal
from shop_sm.shop import NEWEST_VERSION
from tests.unit.seeds import long_except

from .conftest import Shop
from .exporting_shops import DAY_MS, MINUTE_MS, PRICES_MINOR, OldShop, Shopify, WooCommerce
from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest

pytestmark = pytest.mark.slow

ZONES = ["Europe/Berlin", "America/Los_Angeles", "Pacific/Auckland", "UTC"]


class Merchant:
    """Runs both shops, and keeps the true books of the new shop's own sales."""

    def __init__(self, log: MemoryLog, shop: Shop, folder: Path, old: OldShop, *, names_zone: bool) -> None:
        self.old = old
        self._new = log.shop
        self._shop = shop
        self._folder = folder
        self._rng = old.rng
        self._zone_options = [f"--time-zone={old.zone.key}"] if names_zone else []
        self._prices_minor = dict(PRICES_MINOR)
        self._to_pack: dict[str, c.Wanted] = {}
        self._web_revenue_minor = 0
        self._has_products = False

    def _run(self, noun: str, content: str, *options: str, days_later: int = 0) -> dict[str, Any]:
        """Save a file now, and move it to another folder before it is imported."""
        self._new.wait(MINUTE_MS)
        download = self._folder / "download.csv"
        download.write_text(content, newline="")
        os.utime(download, ns=(self._new.now_ms * 10**6,) * 2)
        self.work(days_later)
        self._new.wait(MINUTE_MS)
        done = self._shop(noun, "import", download.rename(self._folder / "moved.csv"), "--json", *options)
        assert done.code == 0, done.err + done.out
        return done.fields

    def _do(self, command: c.Command) -> None:
        assert not isinstance(self._new.do(command), Refusal)

    def work(self, days: int) -> None:
        end_ms = self._new.now_ms + days * DAY_MS
        while self._new.now_ms < end_ms:
            self._new.wait(self._rng.randint(MINUTE_MS, DAY_MS // 2))
            self._new.session = self._new.open_session()
            self.old.step(self._new.now_ms)
            if self._has_products:
                self._sell_here()

    def _sell_here(self) -> None:
        for order in [order for order in self._to_pack if self._rng.random() < 0.4]:
            line = self._to_pack.pop(order)
            self._do(c.ShipOrder(order))
            self.old.shelves[line.sku] -= line.quantity
        order = f"web-{self._new.slot}"
        line = c.Wanted(self._rng.choice(sorted(PRICES_MINOR)), self._rng.randint(1, 2))
        total_minor = line.quantity * self._prices_minor[line.sku]
        assert isinstance(self._new.do(c.PlaceOrder(order, "ann", [line])), OrderPlaced)
        self._do(c.PayOrder(order, total_minor, "EUR", order))
        self._to_pack[order] = line
        self._web_revenue_minor += total_minor

    def import_products(self) -> None:
        self._run("product", self.old.export_products(), "--currency=EUR", days_later=self._rng.randint(0, 1))
        for order in self.old.orders:
            if order.state == "pending" and self._rng.random() < 0.5:  # possibly minutes before the orders' export
                self.old.pay(order, self._new.now_ms)
        self._do(c.RegisterCustomer("ann", "Ann"))
        self._has_products = True

    def import_orders(self) -> list[str]:
        """Import all orders of the old shop, check the books, and return the products to count."""
        done = self._run("order", self.old.export_orders(), "--update", "--currency=EUR", *self._zone_options)
        if self._has_products:
            self.check_books(done["to_count"])
        return list(done["to_count"])

    def change_a_price(self) -> None:
        """Edit the new shop's own export, or write a price list."""
        self._prices_minor["mug"] = 1_150
        edited = self._shop("product", "export").out.replace("Mug,10.00", "Mug,11.50")
        self._run("product", self._rng.choice([edited, "sku,price\nmug,11.50\n"]), "--update")

    def take_a_delivery(self) -> None:
        self.old.shelves["cup"] += 40
        self._do(c.AdjustStock("cup", 40, "delivery"))

    def count(self) -> list[str]:
        self.old.shelves["tin"] -= 1  # the count finds a loss
        rows = "".join(f"{sku},{units}\n" for sku, units in self.old.shelves.items())
        return list(self._run("product", f"sku,counted\n{rows}", f"--counted-as=count-{self._new.slot}")["to_count"])

    def check_books(self, to_count: list[str]) -> None:
        for sku in PRICES_MINOR:
            product = self._new.product(sku)
            free = self.old.free(sku) - sum(line.quantity for line in self._to_pack.values() if line.sku == sku)
            assert product.needs_count == (sku in to_count)
            assert product.on_hand - product.shortage <= free, sku
            assert product.on_hand - product.shortage == free or product.needs_count, sku
        [totals] = self._new.totals().currencies
        assert totals.revenue_minor == self.old.revenue_minor() + self._web_revenue_minor
        number = self.old.orders[-1].number
        order = self._new.ask(OrderQuery(f"#{number}" if isinstance(self.old, Shopify) else str(number)))
        assert order.ship_to == f"Buyer {number}\n{number} High Street"
        assert self._new.violations() == []

    def live_a_month(self, first_day: list[str]) -> list[str]:
        """Return the products that any of the month's imports has marked."""
        rng = self._rng
        self.work(rng.choice([3, 10]))
        if self.old.oddness:
            self.old.place(self._new.now_ms, is_odd=True)  # so that the products' export meets an unpaid order
        marked = []
        for noun in first_day:
            if noun == "product":
                self.import_products()
            else:
                marked += self.import_orders()
        chores = [self.change_a_price, self.take_a_delivery, self.count, None]
        rng.shuffle(chores)
        for chore in chores:
            days_before = rng.randint(0, 7)
            self.work(days_before)
            if chore:
                chore()
            self.work(7 - days_before)
            marked += self.import_orders()
        return marked


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=NEWEST_VERSION))


@pytest.mark.parametrize("kind", [Shopify, WooCommerce])
@pytest.mark.parametrize("seed", long_except(range(100), range(6)))
def test_a_month_with_odd_orders(log: MemoryLog, shop: Shop, tmp_path: Path, kind: type[OldShop], seed: int) -> None:
    rng = random.Random(seed)
    old = kind(rng, rng.choice(ZONES), oddness=rng.choice([0.01, 0.04, 0.15]))
    old.date_columns = [header for header in WooCommerce.DATES if rng.random() < 0.5]
    merchant = Merchant(log, shop, tmp_path, old, names_zone=rng.random() < 0.5)
    merchant.live_a_month(rng.choice([["product"], ["product", "order"], ["order", "product"]]))
    merchant.check_books(merchant.count())


@pytest.mark.parametrize("kind", [Shopify, WooCommerce])
@pytest.mark.parametrize("seed", long_except(range(20), range(2)))
def test_a_month_with_exact_times_and_plain_orders_marks_nothing(
    log: MemoryLog, shop: Shop, tmp_path: Path, kind: type[OldShop], seed: int
) -> None:
    rng = random.Random(seed)
    old = kind(rng, rng.choice(ZONES), oddness=0)
    old.date_columns = ["Paid Date", "Completed Date"]
    if kind is Shopify:
        old.lines_max = 1  # it dates only the last parcel of an order
    merchant = Merchant(log, shop, tmp_path, old, names_zone=True)
    assert merchant.live_a_month(rng.choice([["product"], ["product", "order"]])) == []
