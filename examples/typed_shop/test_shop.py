"""The shop's rules, tested in a sandbox: one replica in memory, whose clock moves only in ``advance``."""

import asyncio
from datetime import timedelta

import pytest

from replog.testing import Sandbox

from .partners import Bank, Carrier
from .shop import PAGE_ROWS, PAYMENT_PERIOD, OrderClosed, OutOfStock, Sales, Shop
from .worker import work


@pytest.fixture
def shop() -> Sandbox:
    shop = Sandbox(Shop())
    for sku, cents in (("mug", 900), ("tea", 250)):
        shop.call(Shop.put_product, sku, sku.title(), cents)
        shop.call(Shop.restock, sku, 50)
    return shop


def run_workers(shop: Sandbox, bank: Bank, duration: timedelta = timedelta(0)) -> None:
    """Run the real workers until they are idle, and through all retries that are due within ``duration``."""
    with shop.until_idle(duration):
        asyncio.run(work(shop.async_client(), bank, Carrier()))


def test_a_paid_order_is_counted_charged_once_and_shipped(shop: Sandbox) -> None:
    order_id = shop.call(Shop.place_order, "ann", {"mug": 1, "tea": 2})
    shop.call(Shop.pay, order_id)
    with pytest.raises(OrderClosed):
        shop.call(Shop.pay, order_id)
    assert shop.call(Shop.recent_sales) == {shop.now.date(): Sales(orders=1, units=3, cents=1400)}
    run_workers(shop, bank := Bank())
    assert (shop.call(Shop.order, order_id).state, bank.balance_cents) == ("shipped", 1400)


def test_an_order_that_cannot_be_shipped_is_refunded(shop: Sandbox) -> None:
    order_id = shop.call(Shop.place_order, "nowhere", {"mug": 1})
    shop.call(Shop.pay, order_id)
    run_workers(shop, bank := Bank())
    assert (shop.call(Shop.order, order_id).state, bank.balance_cents) == ("refunded", 0)
    assert shop.call(Shop.product, "mug").in_stock == 50


def test_a_payment_outlasts_an_outage_of_the_bank(shop: Sandbox) -> None:
    order_id = shop.call(Shop.place_order, "ann", {"mug": 1})
    bank = Bank(is_down=True)
    shop.call(Shop.pay, order_id)
    run_workers(shop, bank, timedelta(minutes=5))
    assert shop.call(Shop.order, order_id).state == "paying"
    bank.is_down = False
    run_workers(shop, bank, timedelta(minutes=5))
    assert (shop.call(Shop.order, order_id).state, bank.balance_cents) == ("shipped", 900)


def test_an_order_that_cannot_be_filled_reserves_nothing(shop: Sandbox) -> None:
    with pytest.raises(OutOfStock) as rejection:
        shop.call(Shop.place_order, "ann", {"mug": 1, "tea": 51})
    assert (rejection.value.sku, rejection.value.in_stock) == ("tea", 50)
    assert shop.call(Shop.product, "mug").in_stock == 50


def test_only_an_unpaid_order_expires(shop: Sandbox) -> None:
    unpaid = shop.call(Shop.place_order, "ann", {"tea": 5})
    paid = shop.call(Shop.place_order, "bob", {"tea": 1})
    shop.advance(PAYMENT_PERIOD - timedelta(seconds=1))
    shop.call(Shop.pay, paid)
    shop.advance(timedelta(seconds=1))
    assert [shop.call(Shop.order, order_id).state for order_id in (unpaid, paid)] == ["expired", "paying"]
    assert shop.call(Shop.product, "tea").in_stock == 49


def test_a_customer_pages_through_their_orders(shop: Sandbox) -> None:
    ids = [shop.call(Shop.place_order, "ann", {"tea": 1}) for _ in range(PAGE_ROWS + 1)]
    shop.call(Shop.place_order, "bob", {"tea": 1})
    first = shop.call(Shop.orders_of, "ann")
    second = shop.call(Shop.orders_of, "ann", first.cursor)
    assert [order_id for order_id, _ in first.rows + second.rows] == ids[::-1]
    assert second.cursor is None
