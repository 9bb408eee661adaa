"""A request that has changed the shop finishes, although an overload begins right after its command."""

from __future__ import annotations

import math
from functools import partial

import pytest

from replog import Overloaded

from .asgi_clients import PASSWORD, ShopSite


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


async def test_a_sign_up_merges_the_guest_cart(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    guest = site.visit()
    await guest.post("/cart", **{f"quantity:{await some_sku(site)}": "1"})
    shed_after_next_command(site, monkeypatch)
    assert (await guest.post("/sign-in", name="Ann", password=PASSWORD, new="yes")).status == 303


async def test_an_api_call_reads_its_result(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    ann, url = await site.customer(), f"/api/cart/{await some_sku(site)}"
    shed_after_next_command(site, monkeypatch)
    assert [(await ann.send("PUT", url, json={"quantity": 1})).status for _ in range(2)] == [200, 503]
