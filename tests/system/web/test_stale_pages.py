"""A form that its order has outdated is refused, and a session that was logged out stays so."""

from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from replog.errors import Overloaded
from shop_sm import commands as c
from shop_sm.limits import MARKED_STOCK, TRACKED_ORDERS
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery
from shop_sm.shop import NEWEST_VERSION
from shop_sm.web.services import authentication
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

from .asgi_clients import PASSWORD, FakeBrowser, ShopSite, open_site

TEA = [c.Wanted("tea", 2)]
PAY = c.PayOrder("o", 10, "EUR", "cash")


@pytest.mark.slow
@pytest.mark.parametrize("cluster", [TRACKED_ORDERS, MARKED_STOCK])
@pytest.mark.parametrize("prefix", ["", "/desk"])
@pytest.mark.parametrize(
    ("page", "action", "change"),
    [
        ("", "/address", c.SetAddress("o", "Zoë & Co\r\n2 New Road")),
        ("/cancel", "/cancel", PAY),
        ("/cancel", "/cancel", c.CancelLines("o", "one", [c.Wanted("tea", 1)])),
    ],
)
async def test_an_outdated_form_is_refused_and_a_fresh_one_accepted(
    tmp_path: Path, cluster: int, prefix: str, page: str, action: str, change: c.SingleCommand
) -> None:
    site = await open_site(tmp_path, version=NEWEST_VERSION)
    shop = site.log.shop = ShopUnderTest(version=NEWEST_VERSION, cluster=cluster)
    merchant = await site.merchant()
    shop.do(c.Batch([c.PutProduct("tea", "Tea", 5, "EUR"), c.AdjustStock("tea", 2, "d")]))
    shop.do(c.CheckOut("o", "m-1", TEA, ship_to="1 Old Raod"))
    page, action = (f"{prefix}/orders/o{end}" for end in (page, action))
    stale = (await merchant.get(page)).fields(action)
    shop.do(change)
    changed = shop.ask(OrderQuery("o"))
    assert (await merchant.post(action, **stale, ship_to="1 Old Road")).status == 409
    assert shop.ask(OrderQuery("o")) == changed
    fresh = (await merchant.get(page)).fields(action)
    assert [(await merchant.post(action, **fresh, ship_to="1 Old Road")).status for _ in range(2)] == [303, 303]
    assert shop.ask(OrderQuery("o")) != changed


async def test_a_shipping_refund_is_refused_if_the_charge_has_risen(site: ShopSite) -> None:
    merchant, shop, action = await site.merchant(), site.log.shop, "/desk/orders/o/shipping-refund"
    shop.do(c.Batch([c.PutProduct("tea", "Tea", 5, "EUR"), c.AdjustStock("tea", 4, "d"), c.SetTerms("EUR", 0, 9, 20)]))
    shop.do(c.Batch([c.CheckOut("o", "m-1", [c.Wanted("tea", 4)], keeps_terms=True), c.PayOrder("o", 20, "EUR", "p")]))
    forms = []
    for part in ("a", "b"):
        shop.do(c.CancelLines("o", part, [c.Wanted("tea", 1)]))
        forms.append((await merchant.get(action)).fields(action))
    assert [(await merchant.post(action, **form)).status for form in forms] == [409, 303]


async def test_the_dashboard_counts_paid_orders_and_lists_what_has_not_left(site: ShopSite) -> None:
    merchant, lines = await site.merchant(), [c.ImportedLine("mug", 1, 5), c.ImportedLine("cup", 1, 5)]
    for status in Status:
        shipped = [1, 0] if status is Status.PAID else []
        site.log.shop.do(
            c.ImportDetailedOrder(status.name, "", lines, "EUR", 10**12, status=status, shipped_units=shipped)
        )
    words = (await merchant.get("/desk")).words
    assert ("3 paid orders, 6 items sold" in words, "1 x cup" in words, "1 x mug" in words) == (True, True, False)


@pytest.mark.slow
@pytest.mark.parametrize("is_from_earlier_release", [False, True])
async def test_logging_out_ends_every_copy_of_that_session_and_no_other(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, is_from_earlier_release: bool
) -> None:
    laptop, phone = site.visit(), site.visit()
    for device in (laptop, phone):
        await device.post("/sign-in", name="Ann", password=PASSWORD, new="yes")
    if is_from_earlier_release:
        signer = authentication.URLSafeTimedSerializer("a secret of this test", salt="shop session")
        laptop.cookies["session"] = signer.dumps(signer.loads(laptop.cookies["session"])[:2])
    copy = FakeBrowser(site.app, dict(laptop.cookies))
    with monkeypatch.context() as patch:
        patch.setattr(authentication, "RENEW_AFTER_S", -1)
        await laptop.get("/account")
    assert (await copy.get("/account")).status == 200
    await laptop.post("/sign-out")
    assert [(await one.get("/account")).status for one in (laptop, copy, phone)] == [303, 303, 200]


async def test_a_browser_is_logged_out_and_told_if_the_shop_is_down(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    ann = await site.customer()
    monkeypatch.setattr(site.log, "submit", AsyncMock(side_effect=Overloaded("busy")))
    done = await ann.post("/sign-out")
    assert ("session" in ann.cookies, "could not confirm" in (await ann.get(done.location)).text) == (False, True)
