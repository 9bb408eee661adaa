"""Drafts and forms belong to one customer, also if the next one uses the same browser."""

import re
from pathlib import Path

import pytest

import shop_sm.web
from shop_sm import commands as c

from .asgi_clients import PASSWORD, FakeBrowser, ShopSite
from .test_pages import ADDRESS, to_the_check_out

pytestmark = pytest.mark.slow
UNOWNED = {("base.html", "/sign-out"), ("sign_in.html", "/sign-in"), ("problem.html", "{{ path }}")}
"""Anybody may log in or out. An error page repeats the fields of another form."""


async def log_in(browser: FakeBrowser, name: str) -> None:
    assert (await browser.post("/sign-in", name=name, password=PASSWORD, new="yes")).status == 303


def test_every_form_names_its_owner_first() -> None:
    unowned = {
        (template.name, action)
        for template in Path(shop_sm.web.__file__).with_name("templates").iterdir()
        for action in re.findall(
            r'<form method="post" action="([^"]*)"[^>]*>(?!{{ (?:parts\.)?(?:owned_by|for_order)\(owner)',
            template.read_text("utf-8"),
        )
    }
    assert unowned == UNOWNED


@pytest.mark.parametrize("how", ["old tab", "refusal"])
@pytest.mark.parametrize("name", ["Ann", "Bob"])
async def test_a_draft_returns_only_to_its_customer(site: ShopSite, how: str, name: str) -> None:
    browser = site.visit()
    form = (await to_the_check_out(browser, "Ann")).fields("/checkout") | {"ship_to": ADDRESS}
    if how == "old tab":
        await browser.post("/sign-out")
    else:
        site.log.shop.do(c.PutProduct("sencha", "Sencha", 1, "EUR"))
    await browser.post("/checkout", **form)
    await log_in(browser, name)
    await browser.post("/cart", **{"quantity:matcha": "1"})
    assert (ADDRESS in (await browser.get("/checkout")).words) == (name == "Ann")
    assert ("draft" in browser.cookies) == (name == "Ann")


@pytest.mark.parametrize("is_before_login", [False, True])
@pytest.mark.parametrize("page", ["/cart", "/products/sencha", "/products/matcha"])
async def test_an_old_tab_does_not_write_into_the_next_cart(site: ShopSite, page: str, is_before_login: bool) -> None:
    browser, bob = site.visit(), await site.customer("Bob")
    await bob.post("/cart", **{"quantity:sencha": "1"})
    await log_in(browser, "Ann")
    await browser.post("/cart", **{"quantity:sencha": "1"})
    form = (await browser.get(page)).fields("/cart")
    form |= {name: "5" for name in form if name.startswith("quantity")}
    before = (await bob.get("/api/cart")).json
    await browser.post("/sign-out")
    if is_before_login:
        await browser.post("/cart", **form)
    await log_in(browser, "Bob")
    if not is_before_login:
        assert "another account" in (await browser.get((await browser.post("/cart", **form)).location)).words
    assert (await bob.get("/api/cart")).json == before


async def test_an_old_account_page_does_not_end_the_next_customers_sessions(site: ShopSite) -> None:
    browser, bob = site.visit(), await site.customer("Bob")
    await log_in(browser, "Ann")
    form = (await browser.get("/account")).fields("/sign-out")
    await log_in(browser, "Bob")
    await browser.post("/sign-out", **form, everywhere="yes")
    assert (await bob.get("/account")).status == 200


async def test_a_guests_tab_still_works_after_the_login(site: ShopSite) -> None:
    browser = site.visit()
    form = (await browser.get("/products/sencha")).fields("/cart")
    await log_in(browser, "Ann")
    assert "Sencha" in (await browser.get((await browser.post("/cart", **form)).location)).words
