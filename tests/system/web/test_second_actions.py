"""A second click on a page takes effect after the first, although the page does not show the first one's result yet."""

import itertools
from functools import partial
from unittest.mock import AsyncMock

import pytest
import trio

from replog.errors import Unavailable
from shop_sm import commands as c
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery
from shop_sm.web.services.retrying_client import RetryingShop

from .asgi_clients import PASSWORD, FakeBrowser, ShopSite
from .test_unseen_effects import someone

pytestmark = pytest.mark.slow
SKUS = ("sencha", "matcha", "kyusu")
CLICKS = ("sencha", "matcha", "update", "checkout")
"""A SKU stands for its line's "Remove"."""


async def cart_of(visit: FakeBrowser) -> dict[str, int]:
    page = await visit.get("/cart")
    form = {} if "Your cart is empty" in page.words else page.fields("/cart")
    return {sku: int(form[f"seen:{sku}"]) for sku in SKUS if f"seen:{sku}" in form}


def losing_replies(visit: FakeBrowser) -> FakeBrowser:
    """Return a browser whose requests arrive, but whose replies set no cookie in ``visit``."""
    return FakeBrowser(visit.app, dict(visit.cookies))


@pytest.mark.parametrize("who", ["guest", "customer"])
@pytest.mark.parametrize("has_replies", [True, False], ids=["queued", "cancelled"])
async def test_all_clicks_on_one_cart_page_take_effect_in_any_order(
    site: ShopSite, who: str, has_replies: bool
) -> None:
    """Without JavaScript, each click cancels the reply to the previous one."""
    visit = await someone(site, who)
    for clicks in itertools.permutations(CLICKS, 3):
        expected = dict.fromkeys(SKUS, 1)
        await visit.post("/cart", **{f"quantity:{sku}": "1" for sku in SKUS})
        form = (await visit.get("/cart")).fields("/cart")
        for click in clicks:
            if click == "update":
                form["quantity:kyusu"] = "2"
                expected["kyusu"] = 2
            expected.pop(click, None)
            sender = visit if has_replies else losing_replies(visit)
            answer = await sender.post("/cart", **form, **{"remove": click} if click in SKUS else {click: "yes"})
            assert answer.headers.get("location") == ("/checkout" if click == "checkout" else "/cart"), clicks
        assert await cart_of(visit) == expected, clicks


async def form_to_add(visit: FakeBrowser, sku: str) -> dict[str, str]:
    return (await visit.get(f"/products/{sku}")).fields("/cart")


async def test_a_guest_shops_without_a_quorum_and_the_older_copy_undoes_nothing(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    guest = site.visit()
    await guest.post("/cart", **await form_to_add(guest, "sencha"))
    with monkeypatch.context() as patch:
        patch.setattr(RetryingShop, "run", AsyncMock(side_effect=Unavailable("no leader")))
        await guest.post("/cart", **await form_to_add(guest, "matcha"))
    await losing_replies(guest).post("/cart", **await form_to_add(guest, "kyusu"))
    assert await cart_of(guest) == dict.fromkeys(SKUS, 1)


async def test_a_guests_simultaneous_additions_all_count_and_end_with_the_login(site: ShopSite) -> None:
    await site.customer("Ann")
    guest = site.visit()
    forms = [await form_to_add(guest, sku) for sku in (*SKUS, "sencha")]
    async with trio.open_nursery() as nursery:
        for form in forms:
            nursery.start_soon(partial(losing_replies(guest).post, "/cart", **form))
    expected = {"sencha": 2, "matcha": 1, "kyusu": 1}
    assert await cart_of(losing_replies(guest)) == expected
    assert await cart_of(site.visit()) == {}
    await guest.post("/sign-in", name="Ann", password=PASSWORD)
    assert await cart_of(guest) == expected
    await guest.post("/sign-out")
    assert await cart_of(guest) == {}


@pytest.mark.parametrize("who", ["guest", "customer"])
@pytest.mark.parametrize("has_reply", [True, False])
@pytest.mark.parametrize("is_withdrawn", [True, False], ids=["withdrawn", "sold out"])
async def test_a_repeated_addition_says_so_although_the_product_is_gone(
    site: ShopSite, who: str, has_reply: bool, is_withdrawn: bool
) -> None:
    visit, shop = await someone(site, who), site.log.shop
    form, other_form = await form_to_add(visit, "sencha"), await form_to_add(visit, "sencha")
    await (visit if has_reply else losing_replies(visit)).post("/cart", **form)
    sell_out = c.AdjustStock("sencha", -shop.product("sencha").on_hand, "gone")
    shop.do(c.WithdrawProduct("sencha") if is_withdrawn else sell_out)
    again = await visit.post("/cart", **form)
    assert again.status == 303
    assert "already added" in (await visit.get(again.location)).words
    assert "Nothing was added" in (await visit.post("/cart", **other_form)).words
    assert await cart_of(visit) == {"sencha": 1}


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_a_page_adds_the_selected_variant_unless_it_is_sold_out(site: ShopSite, who: str) -> None:
    visit = await someone(site, who)
    form = (await visit.get("/products/mug~blue")).fields("/cart") | {"quantity": "2"}
    refused = await visit.post("/cart", **form | {"product": "mug~rust"})
    shown = refused.fields("/cart")
    assert ("rust is sold out" in refused.words, shown["product"], shown["quantity"]) == (True, "mug~rust", "2")
    await visit.post("/cart", **form | {"product": "mug~moss"})
    assert (await visit.get("/cart")).fields("/cart") == {
        "owner": form["owner"],
        "quantity:mug~moss": "2",
        "seen:mug~moss": "2",
    }


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_back_cannot_show_a_stored_page_with_a_cart(site: ShopSite, who: str) -> None:
    visit = await someone(site, who)
    await visit.post("/cart", **{"quantity:sencha": "1"})
    for url in ("/", "/products/sencha", "/cart"):
        assert (await visit.get(url)).headers["cache-control"] == "no-store", url


async def test_paying_and_shipping_accept_an_address_that_the_same_page_has_saved(site: ShopSite) -> None:
    merchant, shop = await site.merchant(), site.log.shop
    shop.do(c.CheckOut("o", "m-1", [c.Wanted("sencha", 1)], ship_to="1 Quay"))
    for page, action, status in (("/orders/o", "/pay", Status.PAID), ("/desk/orders/o", "", Status.SHIPPED)):
        form = (await merchant.get(page)).fields(page + action) | {"ship_to": f"2 {status.name} Road"}
        await merchant.post(f"{page}/address", **form)
        await merchant.post(page + action, **form, ship="yes")
        order = shop.ask(OrderQuery("o"))
        assert (order.status, order.ship_to) == (status, form["ship_to"])


async def test_a_product_is_unpublished_or_published_right_after_it_was_saved(site: ShopSite) -> None:
    merchant, page = await site.merchant(), "/desk/products/sencha"
    for price, action, button in (("8", "/withdraw", {}), ("9", "", {"sell": "yes"})):
        form = (await merchant.get(page)).fields(page) | {"price": price}
        await merchant.post(page, **form)
        await merchant.post(page + action, **form, **button)
        product = site.log.shop.product("sencha")
        assert (product.price_minor, product.is_withdrawn) == (100 * int(price), bool(action))
