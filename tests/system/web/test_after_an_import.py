"""The back office after an import: products to count, guests, and the names of customers."""

import random
from pathlib import Path

import pytest
from msgspec.structs import replace

from replog.errors import CommandFailed
from shop_sm import commands as c
from shop_sm import queries
from shop_sm.order_status import Status
from shop_sm.shop import NEWEST_VERSION

from .asgi_clients import ShopSite, open_site

pytestmark = pytest.mark.slow
COUNT = "/desk/products/sencha/count"
ADDRESS = "Ann Lee\n1 Quay"


@pytest.fixture
async def site(tmp_path: Path) -> ShopSite:
    return await open_site(tmp_path, version=NEWEST_VERSION)


def imported(order: str, customer: str, sku: str, status: Status, shipping_minor: int = 0) -> c.ImportDetailedOrder:
    lines = [c.ImportedLine(sku, 2, 100)]
    return c.ImportDetailedOrder(
        order, customer, lines, "EUR", 10**12, status=status, ship_to=ADDRESS, shipping_minor=shipping_minor
    )


@pytest.mark.parametrize("has_query", [True, False])
async def test_the_dashboard_and_the_filter_list_only_marked_products(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, has_query: bool
) -> None:
    merchant, ask = await site.merchant(), site.log.query

    async def ask_older_node(request: bytes, **options: object) -> bytes:
        if isinstance(queries.decode_query(request), queries.ProductsToCountQuery):
            raise CommandFailed("unknown query")
        return await ask(request, **options)

    if not has_query:
        monkeypatch.setattr(site.log, "query", ask_older_node)
    assert "Products to count" not in (await merchant.get("/desk")).words
    site.log.shop.do(c.MarkToCount("sencha", "doubt"))
    for url in ("/desk", "/desk/products?only=to_count"):
        text = (await merchant.get(url)).text
        assert (COUNT in text, "/desk/products/matcha" in text) == (True, False)


@pytest.mark.parametrize("seed", range(3))
async def test_after_a_count_the_units_on_sale_and_in_open_orders_are_those_on_the_shelves(
    site: ShopSite, seed: int
) -> None:
    merchant, shop, rng = await site.merchant(), site.log.shop, random.Random(seed)
    shop.do(c.MarkToCount("sencha", "doubt", rng.randrange(5)))
    before, during, counted = rng.randint(1, 5), rng.randint(1, 5), rng.randint(10, 90)
    shop.do(c.CheckOut("before", "m-1", [c.Wanted("sencha", before)]))
    form = (await merchant.get(COUNT)).fields(COUNT) | {"units": str(counted)}
    shop.do(c.CheckOut("during", "m-1", [c.Wanted("sencha", during)]))
    assert [(await merchant.post(COUNT, **form)).status for _ in range(2)] == [303, 303]
    product = shop.ask(queries.ProductQuery("sencha"))
    assert (product.on_hand + before + during, product.needs_count, shop.violations()) == (counted, False, [])
    assert (await merchant.post(COUNT, **form | {"units": "1"})).status == 409


async def test_a_count_is_refused_if_goods_have_moved_or_it_is_no_number(site: ShopSite) -> None:
    merchant = await site.merchant()
    form = (await merchant.get(COUNT)).fields(COUNT)
    assert (await merchant.post(COUNT, **form | {"units": "-1"})).status == 422
    site.log.shop.do(c.AdjustStock("sencha", 5, "delivery"))
    refused = await merchant.post(COUNT, **form | {"units": "7"})
    assert (refused.status, refused.fields(COUNT)["units"]) == (409, "")


async def test_a_count_holds_back_the_units_of_a_misspelled_line_and_keeps_the_mark(site: ShopSite) -> None:
    merchant = await site.merchant()
    site.log.shop.do(imported("o", "", "SENCHA", Status.PAID))
    await merchant.post(COUNT, **(await merchant.get(COUNT)).fields(COUNT) | {"units": "10"})
    product = site.log.shop.ask(queries.ProductQuery("sencha"))
    assert (product.on_hand, product.needs_count) == (8, True)


async def test_a_count_keeps_the_mark_while_an_order_is_partly_shipped(site: ShopSite) -> None:
    merchant = await site.merchant()
    site.log.shop.do(replace(imported("o", "", "sencha", Status.PAID), shipped_units=[c.PARTLY_SHIPPED]))
    await merchant.post(COUNT, **(await merchant.get(COUNT)).fields(COUNT) | {"units": "10"})
    product = site.log.shop.ask(queries.ProductQuery("sencha"))
    assert (product.on_hand, product.needs_count) == (8, True)


@pytest.mark.parametrize(("status", "address"), [(Status.DELIVERED, ""), (Status.PAID, ADDRESS)])
async def test_a_guest_is_forgotten_once_the_parcel_has_left(site: ShopSite, status: Status, address: str) -> None:
    merchant, url = await site.merchant(), "/desk/orders/o/forget"
    site.log.shop.do(imported("o", "", "sencha", status))
    assert url in (await merchant.get("/desk/orders/o")).text
    answer = await merchant.post(url, **(await merchant.get(url)).fields(url))
    assert ("keeps its address" in answer.words) == bool(address)
    assert site.log.shop.ask(queries.OrderQuery("o")).ship_to == address


async def test_an_imported_order_has_its_customers_name_and_says_why_shipping_is_not_refunded(site: ShopSite) -> None:
    merchant = await site.merchant()
    site.log.shop.do(imported("o", "4711", "sencha", Status.DELIVERED, shipping_minor=490))
    words = (await merchant.get("/desk/orders")).words
    assert ("Ann Lee" in words, "4711" in words) == (True, False)
    assert "Shipping cannot be refunded here" in (await merchant.get("/desk/orders/o")).words
