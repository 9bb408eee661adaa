"""The limit on prices and shipping charges follows the cluster version."""

from pathlib import Path

import pytest

from replog.apply.submission_format import ActivateCluster
from shop_sm import commands as c
from shop_sm import results as r
from shop_sm.answers import CartAnswer
from shop_sm.model.validation import check_imported_product, check_product
from shop_sm.queries import CartQuery

from .conftest import Shop
from .memory_log import MemoryLog
from .shop_under_test import ShopUnderTest, stocked_shop


def priced(minor: int) -> list[c.SingleCommand]:
    put = c.PutProduct("laptop", "Laptop", minor, "IDR")
    return [put, c.ChangeProduct(put, 0), c.ImportProduct(put), c.SetTerms("IDR", 0, minor)]


def refusals(limit: int) -> list[r.Result]:
    return [r.InvalidField(field, f"must be 0 to {limit}") for field in [*["price_minor"] * 3, "shipping_minor"]]


@pytest.mark.parametrize("version", [2, 4])
def test_cluster_version_15_raises_the_limit(version: int) -> None:
    shop = ShopUnderTest(version=version, cluster=14)
    for minor in (-1, 10**9 + 1, 10**12 + 1):
        assert list(map(shop.do, priced(minor))) == refusals(10**9)
    shop.apply(ActivateCluster(15))
    assert list(map(shop.do, priced(10**12 + 1))) == refusals(10**12)
    assert not any(isinstance(shop.do(command), r.Refusal) for command in priced(10**12))


def test_a_subclass_that_calls_the_checks_keeps_its_results() -> None:
    put = c.PutProduct("laptop", "Laptop", 10**9 + 1, "IDR")
    assert check_product(put) == check_imported_product(c.ImportProduct(put)) == refusals(10**9)[0]


def test_the_largest_cart_has_a_price_but_cannot_be_ordered() -> None:
    shop, lines = stocked_shop(4), [c.Wanted(f"p{number}", 10_000) for number in range(100)]
    shop.do(c.Batch([c.ImportProduct(c.PutProduct(one.sku, "P", 10**12, "IDR"), stock=10**9) for one in lines]))
    shop.do(c.SetTerms("IDR", 10**6, 10**12))
    cart = shop.ask(CartQuery(lines=lines))
    assert isinstance(cart, CartAnswer)
    assert cart.total_minor == 2 * (10**18 + 10**12)
    for order in (c.PlaceOrder("o", "ann", lines), c.CheckOut("o", "ann", [c.Wanted("p0", 70)])):
        assert isinstance(shop.do(order), r.AmountTooLarge)
    assert isinstance(shop.do(c.CheckOut("o", "ann", [c.Wanted("p0", 69)])), r.OrderPlaced)
    assert shop.violations() == []


@pytest.mark.slow
def test_an_import_of_a_high_price_needs_its_currency(shop: Shop, log: MemoryLog, tmp_path: Path) -> None:
    log.shop = ShopUnderTest(version=4)
    file = tmp_path / "products.csv"
    file.write_text("sku,name,price,stock\nmouse,Mouse,149000,0\nvilla,Villa,10000000000,1000000000\n")
    refused = shop("product", "import", file)
    assert (refused.code, "--currency" in refused.err, log.shop.totals().product_count) == (2, True, 0)
    fields = shop("product", "import", file, "--currency", "IDR", "--json").fields
    assert (fields["currencies"][0]["value_minor"], log.shop.totals().product_count) == (10**21, 2)
