"""What imported orders mean for the tax report and for a count, and what the import says that it cannot store."""

from __future__ import annotations

import random
from decimal import Decimal

import pytest

from shop_sm import commands as c
from shop_sm.model.bookings import bookings_of
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import MONDAY_MS, ShopUnderTest
from .test_import_commands import Import, run_import

__all__ = ["run_import"]

HEADER = (
    "Name,Created at,Lineitem sku,Financial Status,Fulfillment Status,Currency,Lineitem quantity,Lineitem price,"
    "Taxes,Total,Refunded Amount\n"
)
SENT, WAITING = "pending,fulfilled,EUR,3,10,0,30,0", "pending,unfulfilled,EUR,2,10,0,20,0"


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=4))


def export(*orders: str) -> str:
    return HEADER + "".join(f"#{number},2023-03-02,tea,{cells}\n" for number, cells in enumerate(orders, 1001))


def on_sale_after_count(log: MemoryLog, run_import: Import, reference: str) -> int:
    assert run_import("product", "sku,name,price,stock\ntea,Tea,10,20\n", "--counted-as", reference).code == 0
    assert log.shop.violations() == []
    return log.shop.stock("tea")[0]


def test_included_tax_is_reported_as_missing(shop: Shop, run_import: Import) -> None:
    included = ["paid,fulfilled,EUR,1,123,23,123,0", "pending,,EUR,1,12,2,12,0", "paid,,JPY,1,110,10,110,0"]
    others = ["paid,,EUR,1,100,19,119,0", "refunded,,EUR,1,123,23,123,123"]
    assert "23.00 EUR and 10 JPY of tax" in run_import("order", export(*included, *others)).err


@pytest.mark.parametrize(
    ("order", "tax"),
    [
        ("pending,fulfilled,EUR,1,120,20,120,0", "1.00"),
        ("partially_refunded,fulfilled,EUR,1,120,20,120,30", "16.00"),
        ("partially_refunded,fulfilled,EUR,1,120,20,120,20", "17.67"),
        ("partially_refunded,fulfilled,EUR,1,120,20,120,120", "1.00"),
        ("partially_refunded,fulfilled,EUR,1,120,20,120,150", "1.00"),
        ("paid,fulfilled,EUR,-1,120,-20,-120,0", "-19.00"),
    ],
)
def test_included_tax_is_that_of_the_sales(run_import: Import, order: str, tax: str) -> None:
    assert f" {tax} EUR of tax" in run_import("order", export("paid,,EUR,1,6,1,6,0", order)).err


@pytest.mark.parametrize(
    ("statuses", "is_noted"),
    [
        ("paid,unfulfilled", True),
        ("pending,", True),
        ("paid,fulfilled", False),
        ("pending,fulfilled", False),
        ("voided,", False),
    ],
)
def test_a_line_of_an_open_order_without_a_sku_gets_a_note(run_import: Import, statuses: str, is_noted: bool) -> None:
    header = HEADER.replace("Lineitem sku", "Lineitem name,Lineitem sku")
    rows = f"#1,2023-03-02,Tea,tea,{statuses},EUR,1,10,0,20,0\n#1,2023-03-02,Ring,,,,,1,10,,,\n"
    done = run_import("order", header + rows)
    assert (done.code, done.err.count("no SKU"), "line 3: this line" in done.err) == (0, is_noted, is_noted)


def test_a_count_subtracts_an_order_once_its_sku_is_filled_in(log: MemoryLog, run_import: Import) -> None:
    orders = "order,date,description,sku,quantity,price,status\n1,2023-03-02,Green tea,{},2,10,paid\n"
    assert "no SKU" in run_import("order", orders.format("")).err
    assert on_sale_after_count(log, run_import, "first") == 20
    assert "no SKU" not in run_import("order", orders.format("tea"), "--update").err
    assert on_sale_after_count(log, run_import, "second") == 18


def test_a_plain_table_reports_included_tax_too(run_import: Import) -> None:
    table = "order,date,sku,quantity,price,VAT,Paid\n1,2023-03-02,tea,1,123,23,123\n"
    assert "23.00 USD of tax" in run_import("order", table, "--column=order_tax=VAT", "--column=order_total=Paid").err


def test_stored_tax_needs_no_note_until_a_refund_makes_it_an_estimate(shop: Shop, run_import: Import) -> None:
    orders = ["paid,fulfilled,EUR,1,100,20,120,0", "partially_refunded,fulfilled,EUR,1,100,20,120,30"]
    assert ("tax" in run_import("order", export(orders[0])).err, shop("sales").err) == (False, "")
    run_import("order", export(*orders))
    assert (shop("sales", "--json").fields["days"][0]["tax_minor"], "estimate" in shop("sales").err) == (3_500, True)


def test_the_tax_in_net_is_the_rate_of_what_the_customer_keeps(log: MemoryLog) -> None:
    rng = random.Random(1)
    for name in map(str, range(100)):
        goods, percent = 100 * rng.randint(1, 999), rng.choice([7, 19, 25])
        tax = goods * percent // 100
        refunded = rng.choice([0, rng.randint(1, goods), goods + tax, goods + tax + 5])
        status = rng.choice([Status.PAID, Status.REFUNDED]) if refunded <= goods + tax else Status.DELIVERED
        lines = [c.ImportedLine("tea", 1, goods)]
        log.shop.do(c.ImportOrder(name, "", lines, "EUR", MONDAY_MS, 0, status, 0, tax, 0, refunded))
        if rng.random() < 0.3:
            log.shop.do(c.CancelOrder(name))
        bookings = list(bookings_of(log.shop.ask(OrderQuery(name))))
        net = max(sum(one.sales_minor - one.returns_minor for one in bookings), 0)
        assert sum(one.tax_minor for one in bookings) == round(Decimal(net * percent) / (100 + percent))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("header", "effect"),
    [
        *((one, "no tax") for one in ("Tax", "Order Total Tax Amount", "SalesTax", "line_tax", "MwSt.", "VAT (EUR)")),
        *((one, "a count") for one in ("Date Shipped", "Fulfillment Status", "shipping_status")),
        *((one, "") for one in ("VAT number", "Taxonomy", "Shipping City", "Custom")),
    ],
)
def test_an_ignored_column_that_the_books_need_is_named(run_import: Import, header: str, effect: str) -> None:
    done = run_import("order", f"order,date,sku,quantity,price,{header}\n1,2023-03-02,tea,1,10,2\n", "--json")
    said = [one for one in done.fields["notes"] if "does not store" in one]
    assert [header in one and effect in one for one in said] == [True] * bool(effect)


@pytest.mark.parametrize(
    "cells", ["paid,partial,EUR,2,10,0,20,0", "pending,partial,EUR,2,10,0,20,0", "partially_refunded,,EUR,2,10,0,20,10"]
)
def test_the_import_says_that_a_count_subtracts_all_of_a_partial_order(run_import: Import, cells: str) -> None:
    assert "a count subtracts" in run_import("order", export(cells)).err


@pytest.mark.slow
def test_a_count_never_subtracts_goods_that_were_shipped_unpaid(shop: Shop, log: MemoryLog, run_import: Import) -> None:
    assert "lines 2, 3: already shipped" in run_import("order", export(SENT, SENT, WAITING)).err
    assert on_sale_after_count(log, run_import, "unpaid") == 18
    for step in ("pay", "deliver"):
        assert shop("order", step, "#1001").code == 0
        assert on_sale_after_count(log, run_import, step) == 18
    assert shop("order", "ship", "#1001").code == 4


@pytest.mark.slow
def test_an_order_first_imported_as_unshipped_is_subtracted_until_it_is_paid_and_shipped(
    shop: Shop, log: MemoryLog, run_import: Import
) -> None:
    run_import("order", export(*[SENT.replace("fulfilled", "")] * 2))
    submitted = log.submitted
    done = run_import("order", export(SENT, SENT), "--update")
    assert (done.code, "2 shipped, unpaid orders" in done.err, log.submitted) == (0, True, submitted)
    assert shop("order", "ship", "#1001").code == 4
    for step, on_sale in (("pay", 14), ("ship", 17)):
        assert shop("order", step, "#1001").code == 0
        assert on_sale_after_count(log, run_import, step) == on_sale
    assert "1 shipped, unpaid order;" in run_import("order", export(SENT, SENT)).err
    assert run_import("product", "sku,stock\ntea,23\n", "--counted-as", "with-its-3-units").code == 0
    assert log.shop.stock("tea")[0] == 20


def test_any_imported_id_can_be_paid_once(shop: Shop, log: MemoryLog) -> None:
    for name in ("1001", "#1001", "№ 1001", "#" * 64):
        log.shop.do(c.ImportOrder(name, "", [c.ImportedLine("tea", 1, 5)], "EUR", MONDAY_MS, status=Status.PLACED))
        assert [shop("order", "pay", name).code for _ in range(2)] == [0, 0]
    assert (log.shop.totals().currencies[0].revenue_minor, log.shop.ask(OrderQuery("1001")).payment) == (20, "1001")


def test_the_shops_own_orders_without_tax_get_no_note(shop: Shop, log: MemoryLog) -> None:
    log.shop.do(c.ImportProduct(c.PutProduct("pot", "Pot", 5, "EUR"), stock=1))
    log.shop.do(c.RegisterCustomer("zoe", "Zoe"))
    log.shop.do(c.PlaceOrder("o-1", "zoe", [c.Wanted("pot", 1)]))
    assert (shop("order", "pay", "o-1").code, shop("sales", "--json").fields["notes"]) == (0, [])
