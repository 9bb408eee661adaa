"""What imported orders mean for the tax report and for a count."""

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
def test_included_tax_is_that_of_the_sales(shop: Shop, run_import: Import, order: str, tax: str) -> None:
    run_import("order", export("paid,,EUR,1,6,1,6,0", order))
    assert shop("sales", "--json").fields["days"][0]["tax_minor"] == Decimal(tax) * 100


def test_a_plain_table_has_included_tax_too(shop: Shop, run_import: Import) -> None:
    table = "order,date,sku,quantity,price,VAT,Paid\n1,2023-03-02,tea,1,123,23,123\n"
    run_import("order", table, "--column=order_tax=VAT", "--column=order_total=Paid")
    [day] = shop("sales", "--json").fields["days"]
    assert (day["net_minor"], day["tax_minor"]) == (12_300, 2_300)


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
def test_a_count_never_subtracts_goods_that_were_shipped_unpaid(shop: Shop, log: MemoryLog, run_import: Import) -> None:
    run_import("order", export(SENT, SENT, WAITING))
    assert on_sale_after_count(log, run_import, "unpaid") == 18
    for step in ("pay", "deliver"):
        assert shop("order", step, "#1001").code == 0
        assert on_sale_after_count(log, run_import, step) == 18
    assert shop("order", "ship", "#1001").code == 4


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
