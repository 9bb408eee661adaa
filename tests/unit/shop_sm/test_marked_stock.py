"""A product whose stock is in doubt is marked as one to count, from cluster version 17 on."""

from typing import get_args

import pytest
from msgspec.structs import replace

from replog.apply.deploys import versions
from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.limits import ADJUSTMENT_MAX, MARKED_STOCK
from shop_sm.order_status import Status
from shop_sm.shop import NEWEST_VERSION

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import MONDAY_MS, ShopUnderTest, stocked_shop
from .test_tracked_orders import shop_rows

MARK = c.MarkToCount("tea", "doubt", 12)
LATER_MS = MONDAY_MS + 1
UNCLEAR = c.ImportUnclearOrder(
    "#1",
    "",
    [c.ImportedLine("TEA", 2, 250)],
    "USD",
    LATER_MS,
    times=c.OrderTimes((LATER_MS, LATER_MS), None, LATER_MS, LATER_MS),
    unclear_units={"tea": 2},
)


def tea(shop: ShopUnderTest) -> tuple[int, bool]:
    assert shop.violations() == []
    product = shop.product("tea")
    return product.on_hand - product.shortage, product.needs_count


def test_the_new_commands_are_malformed_before_finalizing() -> None:
    assert {type(MARK), type(UNCLEAR)} == set(get_args(c.MarkingCommand))
    assert MARKED_STOCK == versions.MARKED_STOCK
    shop = ShopUnderTest(version=NEWEST_VERSION, cluster=MARKED_STOCK - 1)
    for command in (MARK, UNCLEAR, c.ReplaceOrder(UNCLEAR)):
        for sent in (command, c.Batch([c.OpenFeed(), command]), c.Once("ann", "key", bytes(16), command)):
            assert shop.do(sent) == r.Malformed()
            assert r.explained(sent, r.Malformed()) == r.NeedsFinalize()
    assert shop_rows(shop) == {}


def test_only_a_count_clears_the_mark() -> None:
    shop = stocked_shop(NEWEST_VERSION)
    steps: list[tuple[c.Command, int]] = [
        (MARK, -2),
        (MARK, -2),
        (c.AdjustStock("tea", 5, "delivery-2"), 3),
        (c.PlaceOrder("o", "ann", [c.Wanted("tea", 3)]), 0),
        (c.CancelOrder("o"), 3),
        (c.PutProduct("tea", "Green tea", 300, "USD"), 3),
    ]
    for command, free in steps:
        assert not isinstance(shop.do(command), r.Refusal)
        assert tea(shop) == (free, True)
    shop.do(c.CountStock("tea", 0, "count"))
    assert tea(shop) == (3, False)


def test_unclear_units_are_taken_once() -> None:
    shop = stocked_shop(NEWEST_VERSION)
    corrected = replace(UNCLEAR, lines=[c.ImportedLine("tea", 2, 250)], unclear_units={})
    for order in (UNCLEAR, replace(UNCLEAR, shipping_minor=5), corrected):
        assert shop.do(c.ReplaceOrder(order)) == r.OrderImported("#1")
        assert tea(shop) == (8, True)


@pytest.mark.parametrize("cancel", [c.CancelOrder("#1"), c.CancelLines("#1", "one", [c.Wanted("tea", 1)])])
def test_cancelling_a_partly_shipped_line_marks_its_product(cancel: c.Command) -> None:
    shop = stocked_shop(NEWEST_VERSION)
    lines = [c.ImportedLine("tea", 2, 250)]
    shop.do(c.ImportDetailedOrder("#1", "", lines, "USD", 10**12, status=Status.PAID, shipped_units=[c.PARTLY_SHIPPED]))
    assert tea(shop) == (10, False)
    assert not isinstance(shop.do(cancel), r.Refusal)
    assert tea(shop) == (10, True)


@pytest.mark.parametrize(
    "command",
    [
        replace(MARK, units=-1),
        replace(MARK, units=ADJUSTMENT_MAX + 1),
        replace(MARK, reference="(import 000001)"),
        replace(MARK, sku="two\nlines"),
        replace(UNCLEAR, unclear_units={"tea": -1}),
        replace(UNCLEAR, unclear_units={"tea": 1, "x" * 600: 1}),
    ],
)
def test_an_invalid_command_changes_nothing(command: c.Command) -> None:
    shop = stocked_shop(NEWEST_VERSION)
    before = shop_rows(shop)
    assert isinstance(shop.do(command), r.InvalidField | r.UnknownSku)
    assert shop_rows(shop) == before


def test_the_product_list_shows_the_mark(log: MemoryLog, shop: Shop) -> None:
    log.shop = stocked_shop(NEWEST_VERSION)
    log.shop.do(MARK)
    assert [line.split()[0] for line in shop("product", "list").out.splitlines() if "to count" in line] == ["tea"]
    assert ["to count" in shop("product", "show", sku).out for sku in ("tea", "pot")] == [True, False]
