"""The typed orders of the benchmarks do the work that their description states."""

import pytest

import replog
from bench.apps.order_service import PAY_WITHIN, Customer, OrderService, Product, Wanted
from replog.testing import Sandbox

PRODUCTS = {
    "tea": Product("Tea", 250, "USD", 5),
    "cup": Product("Cup", 900, "USD", 5),
    "pot": Product("Pot", 100, "EUR", 5),
    "old": Product("Old", 100, "USD", 5, is_withdrawn=True),
}


@pytest.fixture
def shop():
    sandbox = Sandbox(OrderService())
    sandbox.call(OrderService.add_products, PRODUCTS)
    sandbox.call(OrderService.add_customers, {"ann": Customer("Ann")})
    return sandbox


def test_an_order_reserves_its_stock_once_until_it_expires(shop):
    for _ in range(2):
        assert shop.call(OrderService.place, "o-1", "ann", [Wanted("tea", 2), Wanted("cup", 1)]) == 1400
        shop.call(OrderService.add_products, PRODUCTS)
    assert shop.call(OrderService.count_orders) == 1
    assert shop.call(OrderService.reserved) == {"tea": 2, "cup": 1, "pot": 0, "old": 0}
    shop.advance(PAY_WITHIN)
    assert shop.rows(OrderService.products) == PRODUCTS
    assert shop.rows(OrderService.orders)["o-1"].status == "expired"


@pytest.mark.parametrize(
    ("customer", "lines"),
    [
        ("bob", {"tea": 1}),
        ("ann", {}),
        ("ann", {"tea": 1, "cup": 6}),
        ("ann", {"tea": 0}),
        ("ann", {"tea": 1, "pot": 1}),
        ("ann", {"old": 1}),
        ("ann", {"jam": 1}),
    ],
)
def test_a_refused_order_changes_nothing(shop, customer, lines):
    with pytest.raises(replog.Rejected):
        shop.call(OrderService.place, "o-1", customer, [Wanted(*line) for line in lines.items()])
    assert shop.rows(OrderService.products) == PRODUCTS
    assert not shop.rows(OrderService.orders)
