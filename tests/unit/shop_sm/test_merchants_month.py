"""A merchant moves in, and imports the old shop's orders every week while both shops sell from one warehouse.

No order file is refused. The money is exact, the stock is never too high, and it is exact unless it is marked.
After a round that ends with a product export, only a known cause leaves a mark.
"""

import os
import random
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from shop_sm import commands as c
from shop_sm.order_status import HOLDING, NOT_SHIPPED, Holding, Status
from shop_sm.queries import OrderQuery
from shop_sm.results import OrderPlaced, Refusal
from shop_sm.shop import NEWEST_VERSION
from tests.unit.seeds import long_except

from .conftest import Shop
from .exporting_shops import DAY_MS, MINUTE_MS, PRICES_MINOR, OldShop, Order, Shopify, WooCommerce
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
            self.old.unknown_units[line.sku] += line.quantity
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
        self.old.unknown_units["cup"] -= 40
        self._do(c.AdjustStock("cup", 40, "delivery"))

    def count(self) -> list[str]:
        self.old.shelves["tin"] -= 1  # the count finds a loss
        rows = "".join(f"{sku},{units}\n" for sku, units in self.old.shelves.items())
        return list(self._run("product", f"sku,counted\n{rows}", f"--counted-as=count-{self._new.slot}")["to_count"])

    def free(self, sku: str) -> int:
        """Return the units that the new shop may truly sell."""
        return self.old.free(sku) - sum(line.quantity for line in self._to_pack.values() if line.sku == sku)

    def check_books(self, to_count: list[str]) -> None:
        for sku in PRICES_MINOR:
            product = self._new.product(sku)
            free = self.free(sku)
            assert product.needs_count == (sku in to_count)
            assert product.on_hand - product.shortage <= free, sku
            assert product.on_hand - product.shortage == free or product.needs_count, sku
        [totals] = self._new.totals().currencies
        assert totals.revenue_minor == self.old.revenue_minor() + self._web_revenue_minor
        number = self.old.orders[-1].number
        order = self._new.ask(OrderQuery(self.old.name_of(self.old.orders[-1])))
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


class Export(NamedTuple):
    at_ms: int
    content: str
    figures: dict[str, int]


class MovingMerchant(Merchant):
    """Tries the new shop before it sells, and then imports a round of files every week."""

    def __init__(self, log: MemoryLog, shop: Shop, folder: Path, old: OldShop, *, names_zone: bool) -> None:
        super().__init__(log, shop, folder, old, names_zone=names_zone)
        self._exports: list[Export] = []
        self._imported: dict[str, Order] = {}
        self._named: list[str] = []
        self._unclear_ms = MINUTE_MS if names_zone else 2 * DAY_MS
        self._adjusted_here: set[str] = set()

    def import_new_products(self) -> None:
        content = self.old.export_products()
        figures = {sku: self.old.figure(sku) for sku in PRICES_MINOR}
        self._exports.append(Export(self._new.now_ms, content, figures))
        self._import_product_file(content)

    def _import_product_file(self, content: str) -> None:
        self._run("product", content, "--update", "--currency=EUR")
        self._prices_minor = {sku: self._new.product(sku).price_minor for sku in PRICES_MINOR}

    def import_edited_export(self) -> None:
        """Change a price in any earlier export, which then looks new. No stock may rise."""
        before = {sku: self.stock(sku) for sku in PRICES_MINOR}
        self._import_product_file(self._rng.choice(self._exports).content.replace("10.00", "11.50"))
        assert self._prices_minor["mug"] == 1_150
        for sku, units in before.items():
            assert self.stock(sku) <= max(units, self.free(sku)), sku

    def import_new_orders(self) -> None:
        """Import the orders, and check that the import names those that the export's filter hides."""
        options = ["--update", "--skip-changed", "--currency=EUR", *self._zone_options]
        self._named = self._run("order", self.old.export_orders(), *options)["missing"]
        exported = [order for order in self.old.orders if self.old.is_exported(order)]
        self._imported |= {self.old.name_of(order): order for order in exported}
        hidden = self._hidden_orders()
        within = {name for name in hidden if exported[0].number < hidden[name].number < exported[-1].number}
        assert within <= set(self._named) <= hidden.keys()

    def _hidden_orders(self) -> dict[str, Order]:
        """Return the orders that the old shop has closed and does not export, and that the new shop still counts."""
        closed = {name: order for name, order in self._imported.items() if not self.old.is_exported(order)}
        return {name: order for name, order in closed.items() if HOLDING[self._status(name)] is not Holding.NOWHERE}

    def _status(self, name: str) -> Status:
        return self._new.ask(OrderQuery(name)).status

    def deal_with_named_orders(self) -> None:
        """Ignore them, cancel them by hand, or export all statuses as the import advises."""
        remedy = self._rng.choice(["ignore", "cancel", "export"]) if self._named else "ignore"
        if remedy == "cancel":
            for name in self._named:
                if self._status(name) in NOT_SHIPPED:
                    self._do(c.CancelOrder(name))
        elif remedy == "export":
            self.old.has_default_statuses = False
            self.import_new_orders()
            self.old.has_default_statuses = True
            assert self._hidden_orders() == {}

    def stock(self, sku: str) -> int:
        product = self._new.product(sku)
        return product.on_hand - product.shortage

    def check_round(self, *, has_products: bool) -> None:
        for sku in PRICES_MINOR:
            assert self.stock(sku) <= self.free(sku), sku
            is_marked = self._new.product(sku).needs_count
            if has_products and sku not in self._adjusted_here:
                assert is_marked or self.stock(sku) == self.free(sku), sku
                assert not is_marked or self._may_look_old(sku) or self._has_unclear_order(sku), sku
        hidden = self._hidden_orders()
        hidden_minor = sum(
            self._new.ask(OrderQuery(name)).total_minor for name in hidden if self._status(name) is not Status.PLACED
        )
        [totals] = self._new.totals().currencies
        assert totals.revenue_minor == self.old.revenue_minor() + self._web_revenue_minor + hidden_minor
        assert self._new.violations() == []

    def _may_look_old(self, sku: str) -> bool:
        """Return whether the last export repeats an earlier figure, although the stock has changed since then."""
        *earlier, last = self._exports
        same = [one for one in earlier if one.figures[sku] == last.figures[sku]]
        if not same:
            return False
        since_ms = same[0].at_ms
        if any(one.figures[sku] != last.figures[sku] for one in earlier if one.at_ms > since_ms):
            return True
        orders = (order for order in self.old.orders if any(line.sku == sku for line in order.lines))
        return any(order.modified_ms + self._unclear_ms > since_ms for order in orders)

    def _has_unclear_order(self, sku: str) -> bool:
        """Return whether an unpaid order of the product is missing from the export, or is pending without its SKU."""
        unpaid = (order for name, order in self._hidden_orders().items() if self._status(name) is Status.PLACED)
        if any(line.sku == sku for order in unpaid for line in order.lines):
            return True
        pending = (order for order in self.old.orders if order.state == "pending")
        return any(line.sku == sku != line.written_sku for order in pending for line in order.lines)

    def restock_the_old_shop(self) -> None:
        self.old.shelves[self._rng.choice(["jug", "pot", "lid"])] += self._rng.randint(1, 30)

    def lose_goods(self) -> None:
        """Write goods off in the old shop. No order file shows that."""
        self.old.shelves[self._rng.choice(["jug", "pot", "lid"])] -= self._rng.randint(1, 5)

    def take_a_delivery(self) -> None:
        super().take_a_delivery()
        self._adjusted_here.add("cup")

    def move(self, *, imports_products: bool) -> None:
        """Live through a trial and a month. Only a merchant who ``imports_products`` ends each round with them."""
        rng = self._rng
        self.work(rng.choice([3, 10]))
        self._export_beside_unpaid_orders()
        self._import_round(imports_products=imports_products)
        chores = [self.restock_the_old_shop, self.take_a_delivery]
        if imports_products:
            chores.append(self.lose_goods)
        for week in range(5):
            days_before = rng.randint(0, 6)
            self.work(days_before)
            rng.choice(chores)()
            if week and rng.random() < 0.4:
                self.import_edited_export()
            self.work(rng.randint(1, 7 - days_before))
            self._import_round(imports_products=imports_products)
            if not week:  # the trial has ended
                self._do(c.RegisterCustomer("ann", "Ann"))
                self._has_products = True

    def _export_beside_unpaid_orders(self) -> None:
        """Import a product export, and let some of its pending orders be paid before an order file shows them."""
        for _ in range(3):
            self.old.place(self._new.now_ms, is_odd=True)
        self._new.wait(2 * MINUTE_MS)
        self.import_new_products()
        for order in self.old.orders:
            if order.state == "pending" and self._rng.random() < 0.7:
                self.old.pay(order, self._new.now_ms)

    def _import_round(self, *, imports_products: bool) -> None:
        self.import_new_orders()
        if self._rng.random() < 0.5:
            self.import_edited_export()
        if imports_products:
            self.import_new_products()
        self.check_round(has_products=imports_products)
        self.deal_with_named_orders()
        self.check_round(has_products=False)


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


@pytest.mark.parametrize("imports_products", [True, False], ids=["both files", "only orders"])
@pytest.mark.parametrize("export", ["Shopify", "WooCommerce", "default WooCommerce"])
@pytest.mark.parametrize("seed", long_except(range(60), range(2)))
def test_a_move_after_a_trial(
    log: MemoryLog, shop: Shop, tmp_path: Path, export: str, imports_products: bool, seed: int
) -> None:
    rng = random.Random(seed)
    kind = Shopify if export == "Shopify" else WooCommerce
    old = kind(rng, rng.choice(ZONES), oddness=rng.choice([0.01, 0.04, 0.15]))
    if export == "default WooCommerce":
        old.has_default_columns = True
        old.has_default_statuses = True
    else:
        old.date_columns = [header for header in WooCommerce.DATES if rng.random() < 0.5]
    merchant = MovingMerchant(log, shop, tmp_path, old, names_zone=rng.random() < 0.7)
    merchant.move(imports_products=imports_products)
