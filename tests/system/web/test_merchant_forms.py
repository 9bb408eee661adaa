"""The back office keeps a refused edit, checks what it stores, and takes back the goods of imported orders."""

from pathlib import Path

import pytest

from shop_sm import commands as c
from shop_sm.limits import SHARED_CHARGES
from shop_sm.queries import OrderQuery
from shop_sm.shop import NEWEST_VERSION
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

from .asgi_clients import ShopSite, open_site
from .test_back_office import MARCH_MS

pytestmark = pytest.mark.slow
SENCHA = "/desk/products/sencha"
ORDER = "/desk/orders/%231"
LINES = [c.ImportedLine("sencha", 2, 1_000), c.ImportedLine("old", 1, 1_000)]


async def test_a_refused_edit_is_kept_without_undoing_the_other_one(site: ShopSite) -> None:
    merchant, shop = await site.merchant(), site.log.shop
    form = (await merchant.get(SENCHA)).fields(SENCHA)
    shop.do(c.PutProduct("sencha", "Second flush", 980, "EUR"))
    refusal = await merchant.post(SENCHA, **form | {"price": "7.77"})
    assert (refusal.status, "Saved: 9.80" in refusal.words) == (412, True)
    assert (await merchant.post(SENCHA, **refusal.fields(SENCHA))).status == 303
    assert (shop.product("sencha").name, shop.product("sencha").price_minor) == ("Second flush", 777)


async def test_refused_terms_are_kept_without_undoing_the_other_edit(site: ShopSite) -> None:
    merchant = await site.merchant()
    form = (await merchant.get("/desk")).fields("/desk/terms")
    await merchant.post("/desk/terms", **form | {"shipping": "9.00"})
    refusal = await merchant.post("/desk/terms", **form | {"tax": "7"})
    assert (refusal.status, (await merchant.post("/desk/terms", **refusal.fields("/desk/terms"))).status) == (409, 303)
    assert "7% tax, €9.00 shipping" in (await merchant.get("/desk")).words


@pytest.mark.parametrize(
    ("url", "is_valid"),
    [
        *((url, True) for url in ("", " https://cdn.example/a b.jpg?v=1 ", "/pictures/tin-2f6b4f.svg")),
        *(
            (url, False)
            for url in ("tin.jpg", "www.example/a.jpg", "http://cdn.example/a.jpg", "https://", "C:\\a.jpg")
        ),
        *((url, False) for url in ("/pictures/jug-2f6b4f.svg", "/pictures/tin.svg", "https://cdn example/a.jpg")),
    ],
)
async def test_only_an_image_url_that_the_pages_can_load_is_saved(site: ShopSite, url: str, is_valid: bool) -> None:
    merchant = await site.merchant()
    answer = await merchant.post(SENCHA, **(await merchant.get(SENCHA)).fields(SENCHA) | {"picture_url": url})
    assert (site.log.shop.product("sencha").picture_url == url.strip()) == is_valid
    assert is_valid or answer.fields(SENCHA)["picture_url"] == url


async def test_an_imported_image_url_does_not_block_an_edit(site: ShopSite) -> None:
    site.log.shop.do(c.PutProduct("sencha", "Sencha", 1, "EUR", "http://old.example/a.jpg"))
    merchant = await site.merchant()
    assert (await merchant.post(SENCHA, **(await merchant.get(SENCHA)).fields(SENCHA) | {"price": "2"})).status == 303


@pytest.mark.parametrize("price", ["9.00", "8.00"])
async def test_adding_an_unpublished_product_again_offers_to_publish_it(site: ShopSite, price: str) -> None:
    merchant, shop = await site.merchant(), site.log.shop
    shop.do(c.Batch([c.PutProduct("jug", "Jug", 900, "EUR"), c.WithdrawProduct("jug")]))
    form = (await merchant.get("/desk/products")).fields("/desk/products")
    offer = await merchant.post("/desk/products", **form | {"sku": "jug", "name": "Jug", "price": price})
    assert (offer.status, "It is unpublished" in offer.words) == (412, True)
    await merchant.post("/desk/products/jug", **offer.fields("/desk/products/jug"), sell="yes")
    assert (shop.product("jug").is_withdrawn, shop.product("jug").price_minor) == (False, int(price.replace(".", "")))


@pytest.mark.parametrize(("charges", "refund"), [({}, 2_000), ({"tax_minor": 513, "discount_minor": 300}, 2_142)])
async def test_an_imported_order_is_returned_at_the_amount_shown(site: ShopSite, charges: dict, refund: int) -> None:
    merchant = await site.merchant()
    shop = site.log.shop
    shop.do(c.ImportOrder("#1", "", LINES, "EUR", MARCH_MS, **charges))
    form = (await merchant.get(ORDER)).fields(f"{ORDER}/return") | {"units-sencha": "1", "units-old": "1"}
    review = await merchant.get(f"{ORDER}/return?" + "&".join(map("=".join, form.items())))
    assert f"Refund €{refund / 100:.2f}" in review.words
    assert "1 item will be restocked. The catalogue lacks the other 1" in review.words
    done = await merchant.get((await merchant.post(f"{ORDER}/return", **review.fields(f"{ORDER}/return"))).location)
    assert (shop.ask(OrderQuery("#1")).owed_minor, shop.violations()) == (refund, [])
    assert ("Subtotal €10.00" in done.words, "2 items returned" in done.words) == (True, True)


async def test_a_return_that_cannot_be_recorded_names_the_cause(tmp_path: Path) -> None:
    site = await open_site(tmp_path, version=NEWEST_VERSION)
    shop = site.log.shop = ShopUnderTest(version=NEWEST_VERSION, cluster=SHARED_CHARGES - 1)
    merchant = await site.merchant()
    shop.do(c.ImportOrder("#1", "", LINES, "EUR", MARCH_MS, tax_minor=1))
    shop.do(c.ImportOrder("#2", "", LINES, "EUR", MARCH_MS, refunded_minor=1))
    assert "all nodes" in (await merchant.post(f"{ORDER}/return", **{"units": "3", "units-old": "1"})).words
    assert "partly refunded before the import" in (await merchant.get("/desk/orders/%232")).words
