"""A page reports a success only if it happened. A form is a repeat only if all its content is the same."""

import random
from unittest.mock import AsyncMock

import pytest

from replog.errors import OutcomeUnknown, Overloaded, Unavailable
from shop_sm import commands as c
from shop_sm.queries import AdjustmentsQuery, OrderQuery

from .asgi_clients import PASSWORD, Answer, FakeBrowser, ShopSite
from .test_pages import ADDRESS, buy, order_of, to_the_check_out
from .test_unseen_effects import quantity, someone

pytestmark = pytest.mark.slow
ORDER = "/desk/orders/o"
REVIEW = f"{ORDER}/return?reference=r&units=3&units-sencha=1"


async def words_after(visit: FakeBrowser, answer: Answer) -> str:
    return (await visit.get(answer.location) if answer.status == 303 else answer).words


def ship_three(site: ShopSite) -> None:
    site.log.shop.do(c.PlaceOrder("o", "m-1", [c.Wanted("sencha", 3)]))
    site.log.shop.do(c.Batch([c.PayOrder("o", 3 * 1_280, "EUR", "cash"), c.ShipOrder("o")]))


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_one_page_adds_each_different_quantity_once(site: ShopSite, who: str) -> None:
    visit = await someone(site, who)
    form = (await visit.get("/products/sencha")).fields("/cart")
    added = set()
    for units in random.Random(1).choices([1, 3, 9], k=8):
        words = await words_after(visit, await visit.post("/cart", **form | {"quantity": str(units)}))
        assert ("Cart updated" in words) == (units not in added)
        added.add(units)
        assert await quantity(visit) == sum(added)


async def test_a_return_is_reported_as_recorded_only_once(site: ShopSite) -> None:
    merchant = await site.merchant()
    ship_three(site)
    form = (await merchant.get(REVIEW)).fields(f"{ORDER}/return")
    for changes, is_recorded in (({}, True), ({}, False), ({"units-sencha": "2"}, False), ({"units": "2"}, True)):
        before = site.log.shop.ask(OrderQuery("o")).units
        words = await words_after(merchant, await merchant.post(f"{ORDER}/return", **form | changes))
        assert ("Return recorded" in words) == (site.log.shop.ask(OrderQuery("o")).units < before) == is_recorded


async def test_back_from_a_return_offers_no_refund_that_would_not_be_made(site: ShopSite) -> None:
    merchant = await site.merchant()
    ship_three(site)
    await merchant.post(f"{ORDER}/return", **(await merchant.get(REVIEW)).fields(f"{ORDER}/return"))
    back = await merchant.get(REVIEW)
    assert (back.status, "Confirm return" in back.words, back.fields(f"{ORDER}/return")["units"]) == (409, False, "2")
    assert back.fields(f"{ORDER}/return")["units-sencha"] == "0"


async def test_an_old_confirmation_does_not_mark_another_refund_of_the_same_amount(site: ShopSite) -> None:
    merchant = await site.merchant()
    ship_three(site)
    site.log.shop.do(c.ReturnLines("o", "first", [c.Wanted("sencha", 1)]))
    form = (await merchant.get(f"{ORDER}/refund")).fields(f"{ORDER}/refund")
    await merchant.post(f"{ORDER}/refund", **form)
    site.log.shop.do(c.ReturnLines("o", "second", [c.Wanted("sencha", 1)]))
    assert (await merchant.post(f"{ORDER}/refund", **form)).status == 409
    assert site.log.shop.ask(OrderQuery("o")).owed_minor == 1_280


async def test_a_stock_form_with_another_reason_is_not_reported_as_booked(site: ShopSite) -> None:
    merchant, url = await site.merchant(), "/desk/products/sencha/stock"
    form = (await merchant.get("/desk/products/sencha")).fields(url) | {"delta": "-1"}
    answers = [await merchant.post(url, **form | {"reason": reason}) for reason in ("torn", "torn", "wet")]
    assert [answer.status for answer in answers] == [303, 303, 409]
    assert (await merchant.post(url, **answers[-1].fields(url))).status == 303
    assert {"torn", "wet"} <= {one.reason for one in site.log.shop.ask(AdjustmentsQuery("sencha")).adjustments}


@pytest.mark.parametrize("was_changed", [False, True])
async def test_swapped_password_fields_are_refused(site: ShopSite, was_changed: bool) -> None:
    ann, current, other = await site.customer(), PASSWORD, "another horse"
    if was_changed:
        form = (await ann.get("/account")).fields("/account")
        await ann.post("/account", **form | {"password": current, "new_password": other})
        current, other = other, current
    form = (await ann.get("/account")).fields("/account")
    answer = await ann.post("/account", **form | {"password": other, "new_password": current})
    assert (answer.status, "current password is incorrect" in answer.words) == (401, True)


@pytest.mark.parametrize("error", [Unavailable, OutcomeUnknown])
@pytest.mark.parametrize("call", ["query", "submit"])
async def test_a_failed_checkout_or_payment_links_to_its_order(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, error: type[Exception], call: str
) -> None:
    ann = site.visit()
    checkout = (await to_the_check_out(ann)).fields("/checkout") | {"ship_to": ADDRESS}
    where = (await ann.post("/checkout", **checkout)).location
    payment = (await ann.get(where)).fields(f"{where}/pay")
    for module in ("request_handling", "storefront"):
        monkeypatch.setattr(f"shop_sm.web.pages.{module}.WITHIN_S", 0.01)
    for name in {call, "submit"}:
        monkeypatch.setattr(site.log, name, AsyncMock(side_effect=error("no leader")))
    for url, form in (("/checkout", checkout), (f"{where}/pay", payment)):
        answer = await ann.post(url, **form)
        assert (answer.status > 500, f'href="{where}"' in answer.text, "Go back" in answer.words) == (True, True, False)


async def test_the_link_to_an_order_that_was_not_placed_leads_to_the_checkout(site: ShopSite) -> None:
    ann, bob = site.visit(), site.visit()
    order = (await to_the_check_out(ann)).fields("/checkout")["order"]
    assert "has not been placed" in await words_after(ann, await ann.get(f"/orders/{order}"))
    await to_the_check_out(bob, "Bob")
    assert (await bob.get(f"/orders/{order}")).status == 404
    assert (await bob.get(f"/orders/{order_of(site, await buy(site.visit())).order}")).status == 404


async def test_a_refund_that_the_shop_refuses_is_not_reported_as_recorded(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    merchant, url = await site.merchant(), f"{ORDER}/refund"
    ship_three(site)
    site.log.shop.do(c.ReturnLines("o", "back", [c.Wanted("sencha", 1)]))
    form = (await merchant.get(url)).fields(url)
    monkeypatch.setattr("shop_sm.web.pages.back_office_orders.mark_as_refunded", lambda *_: c.RefundLines("o", "other"))
    assert "was not recorded" in await words_after(merchant, await merchant.post(url, **form))


async def test_the_account_page_allows_as_many_wrong_passwords_as_the_login(site: ShopSite) -> None:
    ann, form = await site.customer(), {"password": "a wrong horse", "new_password": "another horse"}
    statuses = [(await ann.post("/account", **form)).status for _ in range(11)]
    assert statuses == [401] * 10 + [429]


@pytest.mark.parametrize(
    ("error", "words"), [(Unavailable, "not answering"), (OutcomeUnknown, "not answering"), (Overloaded, "overloaded")]
)
async def test_an_outage_names_its_cause_and_only_a_merchant_sees_the_details(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, error: type[Exception], words: str
) -> None:
    merchant, ann = await site.merchant(), await site.customer()
    monkeypatch.setattr("shop_sm.web.pages.request_handling.WITHIN_S", 0.01)
    monkeypatch.setattr(site.log, "submit", AsyncMock(side_effect=error("definitely not done. 10.0.0.2 is down.")))
    for visit in (merchant, ann):
        page = await visit.post("/cart", **{"quantity:sencha": "1"})
        assert (f"database is {words}" in page.words, "10.0.0.2" in page.words) == (True, visit is merchant)
        assert "definitely" not in page.words
