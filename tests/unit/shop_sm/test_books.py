"""Compare ``shop sales`` and counts of the shelves with a plain model, on seeded histories."""

import random
from collections import Counter, defaultdict
from datetime import UTC, datetime
from fractions import Fraction
from zoneinfo import ZoneInfo

import attrs
import pytest

from replog.errors import CommandFailed
from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery, OrdersQuery
from shop_sm.tools.stock_count import StockCount

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import HOUR_MS, MONDAY_MS, ShopUnderTest, stocked_shop
from .test_audit import WithoutLongQueries
from .test_import_commands import Import, run_import
from .test_tracked_orders import shop_rows

__all__ = ["run_import"]

PRICES = {"a": 333, "b": 1_999, "c": 1_849_900_001}
SHIPPING = 495
DAY_MS = 24 * HOUR_MS
TEA = "sku,name,price,stock\ntea,Tea,2.50,{}\n"


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(stocked_shop(4))


@attrs.define
class Order:
    units: dict[str, int]
    shipping: int
    rate: Fraction
    status: Status = Status.PLACED

    def amounts(self) -> tuple[int, int]:
        """Return the total and its tax."""
        parts = [self.shipping, *(PRICES[sku] * units for sku, units in self.units.items())]
        tax = sum(round(part * self.rate) for part in parts)
        return sum(parts) + tax, tax

    def earned(self) -> tuple[int, int]:
        return self.amounts() if self.status in (Status.PAID, Status.SHIPPED) else (0, 0)


class Bookkeeper:
    """Runs random commands, and writes each change of an order's worth into the current day of a journal."""

    def __init__(self, shop: ShopUnderTest, rng: random.Random, zone: str) -> None:
        self.shop, self.rng, self.zone = shop, rng, ZoneInfo(zone)
        self.orders: dict[str, Order] = {}
        self.journal: defaultdict[str, Counter[str]] = defaultdict(Counter)

    def book(self, at: datetime, amount: int, tax: int) -> None:
        entry = {"sales_minor": max(amount, 0), "returns_minor": max(-amount, 0), "net_minor": amount, "tax_minor": tax}
        self.journal[str(at.date())].update(entry)

    def accepts(self, command: c.Command) -> bool:
        return not isinstance(self.shop.do(command), r.Refusal | r.RefundOwed)

    def add_order(self, name: str) -> None:
        rng = self.rng
        units = {sku: rng.randint(1, 4) for sku in rng.sample(list(PRICES), rng.randint(1, 3))}
        if rng.random() < 0.75:
            ppm, free_from = rng.choice([0, 75_000, 190_000, 500_000, 10**6]), rng.choice([3_000, 10**9, 10**12])
            self.shop.do(c.SetTerms("IDR", ppm, SHIPPING, free_from))
            lines = [c.Wanted(*line) for line in units.items()]
            if self.accepts(c.CheckOut(name, "ann", lines, pay_within_ms=400 * DAY_MS, keeps_terms=True)):
                is_free = sum(PRICES[sku] * count for sku, count in units.items()) >= free_from
                self.orders[name] = Order(units, 0 if is_free else SHIPPING, Fraction(ppm, 10**6))
            return
        status = rng.choice([Status.PLACED, Status.PAID, Status.SHIPPED])
        imported = [c.ImportedLine(sku, count, PRICES[sku]) for sku, count in units.items()]
        for _ in range(rng.randint(1, 2)):  # the second one corrects the date
            at_ms = self.shop.now_ms - rng.randrange(9 * DAY_MS)
            departure = c.Departure(left_ms=dict.fromkeys(units, (at_ms, at_ms)))
            order = c.ImportDetailedOrder(name, "ann", imported, "IDR", at_ms, 0, status, SHIPPING, departure=departure)
            assert self.accepts(c.ReplaceOrder(order))
        self.orders[name] = Order(units, SHIPPING, Fraction(0), status)
        self.book(datetime.fromtimestamp(at_ms // 1000, UTC), *self.orders[name].earned())

    def change_order(self, reference: str) -> None:
        name, order = self.rng.choice(list(self.orders.items())[-6:])
        sku, before = self.rng.choice(list(order.units)), order.earned()
        steps = {
            c.PayOrder: (order.amounts()[0], "IDR", reference),
            c.ShipOrder: (),
            c.CancelOrder: (),
            c.RefundOrder: (),
            c.CancelLines: (reference, [c.Wanted(sku, 1)]),
            c.ReturnLines: (reference, [c.Wanted(sku, 1)]),
            c.RefundShipping: (reference,),
        }
        [kind] = self.rng.choices(list(steps), [6, 2, 1, 1, 3, 4, 1])
        if not self.accepts(kind(name, *steps[kind])):
            return
        statuses = {c.PayOrder: Status.PAID, c.ShipOrder: Status.SHIPPED, c.CancelOrder: Status.CANCELLED}
        order.status = statuses.get(kind, order.status)
        order.units[sku] -= kind in (c.CancelLines, c.ReturnLines)
        order.shipping = self.shop.ask(OrderQuery(name)).shipping_minor  # test_model.py checks the charge itself
        after = order.earned()
        self.book(
            datetime.fromtimestamp(self.shop.now_ms // 1000, self.zone), after[0] - before[0], after[1] - before[1]
        )

    def open_units(self, sku: str) -> int:
        return sum(one.units.get(sku, 0) for one in self.orders.values() if one.status in (Status.PLACED, Status.PAID))


@pytest.mark.slow
@pytest.mark.parametrize("seed", [pytest.param(seed, marks=[pytest.mark.long] * (seed >= 3)) for seed in range(60)])
def test_the_books_and_the_stock_match_the_model(shop: Shop, log: MemoryLog, run_import: Import, seed: int) -> None:
    rng, zone = random.Random(seed), ["UTC", "America/Los_Angeles", "Asia/Kathmandu"][seed % 3]
    model = Bookkeeper(log.shop, rng, zone)
    log.shop.wait(60 * DAY_MS)  # daylight saving time begins during the history
    for period in range(5):
        on_sale = {sku: log.shop.stock(sku)[0] if period else 50 for sku in PRICES}
        counts = {sku: rng.choice([on_sale[sku] + model.open_units(sku), rng.randint(4, 90)]) for sku in PRICES}
        rows = [f"{sku},{sku},{PRICES[sku] / 100:.2f},{units},IDR\n" for sku, units in counts.items()]
        count = ("product", "sku,name,price,stock,currency\n" + "".join(rows), "--counted-as", f"count-{period}")
        assert run_import(*count).code == 0
        for sku, units in counts.items():
            assert log.shop.stock(sku)[0] == max(units - model.open_units(sku), 0)

        for step in range(120):
            log.shop.wait(rng.randrange(2 * HOUR_MS))
            (model.change_order if step % 10 else model.add_order)(f"n-{period}-{step}")
        stock = list(map(log.shop.stock, PRICES))
        assert (run_import(*count).code, list(map(log.shop.stock, PRICES))) == (0, stock)

        days = shop("sales", "--time-zone", zone, "--json").fields["days"]
        found = {day["day"]: Counter({key: day[key] for key in day if key.endswith("_minor")}) for day in days}
        for day in found.keys() | model.journal.keys():
            assert found.get(day, Counter()) == model.journal[day], day
        sold = [one for one in log.shop.ask(OrdersQuery()).orders if one.status in (Status.PAID, Status.SHIPPED)]
        assert sum(day["net_minor"] for day in days) == log.shop.totals().currencies[0].revenue_minor
        assert sum(day["tax_minor"] for day in days) == sum(one.tax_minor for one in sold)
    assert log.shop.violations() == []


def test_imported_refunds_and_credit_notes_are_returns_on_their_own_date(shop: Shop, log: MemoryLog) -> None:
    for currency, units, fields in [
        ("CHF", -1, {}),
        ("EUR", 1, {"refunded_minor": 30}),
        ("JPY", 1, {"status": Status.REFUNDED}),
    ]:
        lines = [c.ImportedLine("a", units, 100)]
        log.shop.do(c.ImportOrder(currency, "", lines, currency, MONDAY_MS, tax_minor=10 * units, **fields))
    assert [tuple(day.values()) for day in shop("sales", "--time-zone", "America/Lima", "--json").fields["days"]] == [
        ("2024-01-01", "CHF", 0, 110, -110, -10),
        ("2024-01-01", "EUR", 110, 30, 80, 7),
        ("2024-01-01", "JPY", 110, 110, 0, 0),
    ]
    assert "-1.10 CHF" in shop("sales").out


@pytest.mark.parametrize("zone", ["", "Europe", "Mars/Olympus"])
def test_an_unknown_time_zone_is_refused(shop: Shop, zone: str) -> None:
    assert shop("sales", "--time-zone", zone).code == 2


@pytest.mark.parametrize(("ordered", "left"), [(2, 4), (8, 0), (10, 0)])
def test_the_shop_sells_during_a_count(
    log: MemoryLog, run_import: Import, monkeypatch: pytest.MonkeyPatch, ordered: int, left: int
) -> None:
    async def sell_and_write(*arguments, write=StockCount.write):
        log.shop.do(c.PlaceOrder("o", "ann", [c.Wanted("tea", ordered)]))
        log.trouble = 0.5
        return await write(*arguments)

    monkeypatch.setattr(StockCount, "write", sell_and_write)
    done = run_import("product", TEA.format(6), "--counted-as", "count")
    assert (done.code, log.shop.stock("tea")[0]) == (0, left)
    assert log.shop.product("tea").shortage == max(ordered - 6, 0)


@pytest.mark.parametrize(
    ("units", "flags", "code"),
    [(6, ["count", "--dry-run"], 0), (6, ["delivery-1"], 4), (6, [""], 2), ("", ["count"], 2)],
)
def test_a_refused_count_writes_nothing(
    log: MemoryLog, run_import: Import, units: object, flags: list[str], code: int
) -> None:
    before = shop_rows(log.shop)
    done = run_import("product", TEA.format(units) + "new,New,1,\n", "--counted-as", *flags)
    assert (done.code, shop_rows(log.shop)) == (code, before)


def test_a_count_needs_a_node_that_can_read_the_open_orders(
    log: MemoryLog, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lacks_query(*_arguments: object) -> None:
        raise CommandFailed("failed", text="failed")

    monkeypatch.setattr("shop_sm.handlers.queries.OPEN_ORDERS_READ_MAX", 0)
    for machine, code in ((WithoutLongQueries(), 4), (None, 0)):
        log.shop = ShopUnderTest(machine, version=4)
        log.shop.do(c.ImportOrder("o", "", [c.ImportedLine("tea", 1, 1)], "USD", MONDAY_MS, status=Status.PAID))
        assert run_import("product", TEA.format(6), "--counted-as", "count").code == code
    monkeypatch.setattr("shop_sm.tools.stock_count.page", lacks_query)
    assert (run_import("product", TEA.format(9), "--counted-as", "next").code, log.shop.stock("tea")[0]) == (4, 5)


@pytest.mark.slow
def test_a_short_count_is_reported_and_needs_a_new_reference(
    log: MemoryLog, run_import: Import, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shop_sm.tools.stock_count.SCANNED_PER_QUERY_MAX", 1)
    log.shop.do(c.PlaceOrder("o", "ann", [c.Wanted("tea", 5)]))
    exchange = [c.ImportedLine("tea", -2, 1), c.ImportedLine("pot", 3, 1)]
    assert log.shop.do(c.ImportOrder("x", "", exchange, "USD", MONDAY_MS, status=Status.PAID)) == r.OrderImported("x")
    done = run_import("product", TEA.format(3) + "new,New,1,7\n", "--counted-as", "count")
    assert ("need 2 more" in done.err, log.shop.stock("tea")[0], log.shop.stock("new")[0]) == (True, 0, 7)
    log.shop.do(c.CancelOrder("o"))
    codes = [run_import("product", TEA.format(4), "--counted-as", name).code for name in ("count", "next")]
    assert (codes, log.shop.stock("tea")[0]) == ([4, 0], 4)
