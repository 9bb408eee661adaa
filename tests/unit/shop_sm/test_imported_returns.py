"""A return of an imported order refunds its share of the order's tax and discount."""

import random
from decimal import Decimal

import pytest

from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.limits import SHARED_CHARGES
from shop_sm.model.bookings import bookings_of
from shop_sm.queries import OrderQuery
from shop_sm.shop import NEWEST_VERSION
from shop_sm.tools.csv_files.orders import as_imported

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import MONDAY_MS, ShopUnderTest
from .test_import_commands import Import, run_import
from .test_imported_books import export

__all__ = ["run_import"]

TEA = c.ImportedLine("tea", 2, 1_000)
ONE_BACK = c.ReturnLines("#1", "back", [c.Wanted("tea", 1)])


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(ShopUnderTest(version=NEWEST_VERSION))


@pytest.mark.parametrize("seed", range(3))
def test_each_unit_refunds_its_price_less_the_discount_plus_the_tax(log: MemoryLog, seed: int) -> None:
    shop, rng = log.shop, random.Random(seed)
    for name in map(str, range(8)):
        lines = [c.ImportedLine(f"sku-{number}", rng.randint(1, 3), rng.randint(0, 9_999)) for number in range(3)]
        rate, rebate = Decimal(rng.choice([0, 7, 19])) / 100, Decimal(rng.choice([0, 15, 100])) / 100
        goods, shipping = sum(line.quantity * line.price_minor for line in lines), rng.choice([0, 490])
        discount = round(goods * rebate)
        tax = round((goods - discount + shipping) * rate)
        charges = {"shipping_minor": shipping, "tax_minor": tax, "discount_minor": discount}
        shop.do(c.ImportOrder(name, "", lines, "EUR", MONDAY_MS, **charges))
        units = [line for line in lines for _ in range(line.quantity)]
        rng.shuffle(units)
        for number, line in enumerate(units):
            refund = shop.do(c.ReturnLines(name, f"r-{number}", [c.Wanted(line.sku, 1)])).value_minor
            assert refund >= 0
            assert abs(refund - line.price_minor * (1 - rebate) * (1 + rate)) < 3
            order = shop.ask(OrderQuery(name))
            assert as_imported(order).total_minor == order.total_minor, "an export adds up"
            *returns, sale = bookings_of(order)
            assert (sale.sales_minor, sale.tax_minor) == (goods + shipping + tax - discount, tax)
            assert sum(one.tax_minor for one in returns) == order.tax_minor - tax
        assert abs(order.total_minor - shipping * (1 + rate)) < 2
    assert shop.violations() == []


@pytest.mark.parametrize("charge", ["tax_minor", "discount_minor"])
def test_an_older_cluster_version_refuses_as_before(charge: str) -> None:
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=SHARED_CHARGES - 1)
    shop.do(c.ImportOrder("#1", "", [TEA], "EUR", MONDAY_MS, **{charge: 200}))
    assert shop.do(ONE_BACK).field == "order"


@pytest.mark.parametrize(
    ("lines", "charges"),
    [
        ([TEA], {"refunded_minor": 100}),
        ([TEA], {"discount_minor": 2_001, "shipping_minor": 500}),
        ([TEA], {"tax_minor": -1}),
        ([TEA, TEA], {}),
        ([TEA, c.ImportedLine("coupon", 1, -100)], {}),
    ],
)
def test_a_unit_of_unknown_value_is_refused(log: MemoryLog, lines: list[c.ImportedLine], charges: dict) -> None:
    assert log.shop.do(c.ImportOrder("#1", "", lines, "EUR", MONDAY_MS, **charges)) == r.OrderImported("#1")
    assert log.shop.do(ONE_BACK).field == "order"


def test_the_same_file_imports_again_after_a_return(log: MemoryLog, run_import: Import) -> None:
    file = export("paid,fulfilled,EUR,2,10,3.80,23.80,0")
    assert run_import("order", file).code == 0
    assert log.shop.do(c.ReturnLines("#1001", "back", [c.Wanted("tea", 1)])).value_minor == 1_190
    assert run_import("order", file).code == 0
    assert run_import("order", export("paid,fulfilled,EUR,2,10,1.90,21.90,0")).code == 4


def test_an_export_after_a_return_has_only_the_included_tax_that_is_left(
    log: MemoryLog, shop: Shop, run_import: Import
) -> None:
    file = export("paid,fulfilled,EUR,2,11.90,3.80,23.80,0")
    assert run_import("order", file).code == 0
    log.shop.do(c.ReturnLines("#1001", "back", [c.Wanted("tea", 1)]))
    exported = shop("order", "export").out
    assert [run_import("order", one).code for one in (file, exported)] == [0, 0]
    log.shop = ShopUnderTest(version=NEWEST_VERSION)
    assert run_import("order", exported).code == 0
    [day] = shop("sales", "--json").fields["days"]
    assert (day["net_minor"], day["tax_minor"]) == (1_190, 190)
