"""Imports of orders keep the stock right, in whichever order they come with a count."""

from __future__ import annotations

import itertools

import pytest

from replog.cli_kit import ExitCode

from .memory_log import MemoryLog
from .test_import_commands import Import, run_import
from .test_import_doubts import COUNT, euro_shop, orders, shopify

__all__ = ["run_import"]

pytestmark = pytest.mark.slow


@pytest.fixture
def log() -> MemoryLog:
    return MemoryLog(euro_shop())


def free_mugs(log: MemoryLog) -> int:
    assert log.shop.violations() == []
    mug = log.shop.product("mug")
    return mug.on_hand - mug.shortage


@pytest.mark.parametrize(("counted", "committed"), [(10, 0), (10, 2), (10, 3), (10, 5), (1, 0)])
def test_a_count_and_open_orders_give_one_stock_in_any_order(
    log: MemoryLog, run_import: Import, counted: int, committed: int
) -> None:
    steps = [
        ("product", f"sku,counted,committed\nmug,{counted},{committed}\n", *COUNT),
        ("order", orders("status,shipped", "paid,")),
        ("order", orders("status,shipped", "paid,", "pending,", "paid,", "paid,yes", "pending,yes", "cancelled,")),
    ]
    for sequence in itertools.permutations(steps):
        log.shop = euro_shop()
        assert [run_import(*step).code for step in sequence] == [0, 0, 0]
        assert free_mugs(log) == counted - max(committed, 3)


def test_an_order_from_after_the_count_is_not_among_its_committed_units(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted,committed\nmug,10,2\n", *COUNT)
    run_import("order", orders("status", "paid").replace("2023-03-02", "2024-01-05"))
    assert free_mugs(log) == 7


def test_a_corrected_open_order_changes_a_counted_stock(log: MemoryLog, run_import: Import) -> None:
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    for goods, free in [("mug,1", 9), ("mug,3", 7), ("cup,3", 10)]:
        run_import("order", orders("status", "paid").replace("mug,1", goods), "--update")
        assert (free_mugs(log), log.shop.stock("cup")[0]) == (free, 9)


@pytest.mark.parametrize("is_counted", [False, True])
def test_an_update_restocks_a_cancelled_order_once(log: MemoryLog, run_import: Import, is_counted: bool) -> None:
    if is_counted:
        run_import("product", "sku,counted\nmug,10\n", *COUNT)
    for status in ("paid", "cancelled", "cancelled", "expired", "pending", "refund_due", "shipped"):
        assert run_import("order", orders("status", status), "--update").code == 0
        assert free_mugs(log) == (9 if status in ("paid", "pending", "shipped") else 10)


@pytest.mark.parametrize(
    ("cluster", "fulfilment", "line", "free"),
    [
        (16, "unfulfilled", "pending", 11),
        (16, "restocked", "restocked", 11),
        (16, "fulfilled", "fulfilled", 9),
        (15, "unfulfilled", "pending", 9),
    ],
)
def test_a_refund_restocks_only_goods_that_never_left(
    log: MemoryLog, run_import: Import, cluster: int, fulfilment: str, line: str, free: int
) -> None:
    log.shop = euro_shop(cluster)
    run_import("order", shopify("paid,unfulfilled,0,20,0,0,mug,Mug,2,10,pending"))
    refunded = shopify(f"refunded,{fulfilment},0,20,20,0,mug,Mug,2,10,{line}")
    assert [run_import("order", refunded, *options).code for options in (["--update"], [])] == [0, 0]
    assert free_mugs(log) == free


@pytest.mark.parametrize(("shipped", "free"), [("no", 10), ("yes", 9)])
def test_a_refund_must_say_whether_the_goods_left(log: MemoryLog, run_import: Import, shipped: str, free: int) -> None:
    run_import("order", orders("status", "paid"))
    refused = run_import("order", orders("status", "refunded"), "--update")
    assert (refused.code, "shipped" in refused.err, free_mugs(log)) == (ExitCode.REFUSED, True, 9)
    assert run_import("order", orders("status,shipped", f"refunded,{shipped}"), "--update").code == 0
    assert free_mugs(log) == free


def test_a_newer_stock_figure_may_include_the_cancelled_goods(log: MemoryLog, run_import: Import) -> None:
    run_import("order", orders("status", "paid"))
    run_import("product", "sku,name,price,stock\nmug,Mug,10,10\n", "--update")
    refused = run_import("order", orders("status", "cancelled"), "--update")
    assert (refused.code, "--counted-as" in refused.err, free_mugs(log)) == (ExitCode.REFUSED, True, 10)
    run_import("product", "sku,counted\nmug,10\n", *COUNT)
    assert (run_import("order", orders("status", "cancelled"), "--update").code, free_mugs(log)) == (0, 10)
