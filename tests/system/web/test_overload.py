"""A request that has changed the shop finishes, although an overload begins right after its command."""

import math
from functools import partial
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from replog import Overloaded
from shop_sm import commands as c

from .asgi_clients import PASSWORD, ShopSite, open_site


def shed_after_next_command(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    before = site.log.submitted

    async def shedding(call, payload, **options):
        if site.log.submitted > before and options["timeout"] < math.inf:
            raise Overloaded("busy")
        return await call(payload, **options)

    for name in "submit", "query":
        monkeypatch.setattr(site.log, name, partial(shedding, getattr(site.log, name)))


async def some_sku(site: ShopSite) -> str:
    return (await site.visit().get("/api/products")).json["products"][0]["sku"]


async def test_a_password_change_finishes(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    ann = await site.customer()
    shed_after_next_command(site, monkeypatch)
    assert (await ann.post("/account", password=PASSWORD, new_password="another horse")).status == 303
    assert (await ann.get("/account")).status == 503


@pytest.mark.slow
async def test_a_sign_up_merges_the_guest_cart(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    guest = site.visit()
    await guest.post("/cart", **{f"quantity:{await some_sku(site)}": "1"})
    shed_after_next_command(site, monkeypatch)
    assert (await guest.post("/sign-in", name="Ann", password=PASSWORD, new="yes")).status == 303


async def test_an_api_call_reads_its_result(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    ann, url = await site.customer(), f"/api/cart/{await some_sku(site)}"
    shed_after_next_command(site, monkeypatch)
    assert [(await ann.send("PUT", url, json={"quantity": 1})).status for _ in range(2)] == [200, 503]


@pytest.mark.slow
async def test_forgetting_a_customer_finishes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.erasure.ERASED_PER_COMMAND_MAX", 1)
    site = await open_site(tmp_path, version=4)
    site.log.shop.do(c.Batch([c.RegisterCustomer("ann", "Ann"), c.PlaceOrder("o-1", "ann", [c.Wanted("sencha", 1)])]))
    merchant = await site.merchant()
    shed_after_next_command(site, monkeypatch)
    assert (await merchant.post("/desk/customers/ann/forget")).status == 303


async def test_a_shed_record_of_a_manual_refund_can_be_repeated(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    merchant, order = await site.merchant(), c.PlaceOrder("o-1", "m-1", [c.Wanted("sencha", 1)])
    site.log.shop.do(c.Batch([order, c.PayOrder("o-1", 1_280, "EUR", "cash"), c.CancelOrder("o-1")]))
    with monkeypatch.context() as patch:
        patch.setattr(site.log, "submit", AsyncMock(side_effect=[Overloaded("busy")]))
        assert (await merchant.post("/desk/orders/o-1/refund", owed="1280")).status == 503
    assert (await merchant.post("/desk/orders/o-1/refund", owed="1280")).status == 303
    assert site.log.shop.totals().currencies[0].refund_due_minor == 0
