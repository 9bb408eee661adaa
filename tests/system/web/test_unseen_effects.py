"""An older tab, a lost reply or a refusal never does what the visitor did not see, and never drops their input."""

import random
from pathlib import Path
from unittest.mock import AsyncMock

import pytest

from replog.errors import OutcomeUnknown, Overloaded
from shop_sm import commands as c
from shop_sm.limits import QUANTITY_MAX
from shop_sm.order_status import Status
from shop_sm.queries import OrderQuery, ProductQuery
from shop_sm.shop import NEWEST_VERSION

from .asgi_clients import PASSWORD, FakeBrowser, ShopSite, open_site
from .test_pages import ADDRESS, buy, order_of, to_the_check_out

pytestmark = pytest.mark.slow
SENCHA = "quantity:sencha"


async def quantity(visit: FakeBrowser) -> int:
    page = await visit.get("/cart")
    return 0 if "is empty" in page.words else int(page.fields("/cart")[SENCHA])


async def someone(site: ShopSite, who: str) -> FakeBrowser:
    return site.visit() if who == "guest" else await site.customer()


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_each_tab_adds_its_quantity_once(site: ShopSite, who: str) -> None:
    visit, rng = await someone(site, who), random.Random(1)
    tabs = [(await visit.get("/products/sencha")).fields("/cart") | {"quantity": str(2**n)} for n in range(5)]
    submitted = set()
    for form in rng.choices(tabs, k=15):
        assert (await visit.post("/cart", **form)).status == 303
        submitted.add(int(form["quantity"]))
        assert await quantity(visit) == sum(submitted)


async def test_an_addition_that_races_another_is_applied_once(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    merchant, submit = await site.merchant(), site.log.submit
    form = (await merchant.get("/products/sencha")).fields("/cart")

    async def overtaken(payload: bytes, **options: float) -> object:
        monkeypatch.undo()
        site.log.shop.do(c.SetCart("m-1", "sencha", 5))
        return await submit(payload, **options)

    monkeypatch.setattr(site.log, "submit", overtaken)
    for _ in range(2):
        assert (await merchant.post("/cart", **form)).status == 303
        assert await quantity(merchant) == 6


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_an_older_tab_does_not_overwrite_a_quantity(site: ShopSite, who: str) -> None:
    visit = await someone(site, who)
    await visit.post("/cart", **{SENCHA: "1"})
    older = (await visit.get("/cart")).fields("/cart")
    for _ in range(2):
        assert (await visit.post("/cart", **older | {SENCHA: "5"})).status == 303
    answer = await visit.post("/cart", **older)
    assert (answer.status, answer.fields("/cart")[SENCHA], await quantity(visit)) == (409, "5", 5)


@pytest.mark.parametrize("who", ["guest", "customer"])
async def test_a_refused_quantity_stays_on_its_form(site: ShopSite, who: str) -> None:
    visit = await someone(site, who)
    product = (await visit.get("/products/sencha")).fields("/cart")
    await visit.post("/cart", **{SENCHA: "1", "quantity:kyusu": "1"})
    cart = (await visit.get("/cart")).fields("/cart") | {"quantity:kyusu": "2"}
    site.log.shop.do(c.AdjustStock("sencha", QUANTITY_MAX, "plenty"))
    for form, name, typed in [(cart, SENCHA, ""), (product, "quantity", ""), (product, "quantity", str(QUANTITY_MAX))]:
        answer = await visit.post("/cart", **form | {name: typed})
        assert (answer.status, 'role="alert"' in answer.text, await quantity(visit)) == (422, True, 1)
        shown = answer.fields("/cart")
        assert [shown.get(kept) for kept in ("product", "quantity:kyusu")] == [
            form.get("product"),
            form.get("quantity:kyusu"),
        ]
        assert shown[name] == typed
    assert (await visit.post("/cart", **cart | {SENCHA: ""}, remove="sencha")).status == 303


@pytest.mark.parametrize("change", ["typed", "address", "total"])
async def test_pay_stops_unless_the_order_is_as_the_customer_sees_it(site: ShopSite, change: str) -> None:
    visit, shop = site.visit(), site.log.shop
    page = await buy(visit)
    order = order_of(site, page).order
    pay, typed = f"/orders/{order}/pay", "9 New Road" if change == "typed" else ADDRESS
    if change != "typed":
        shop.do(
            c.SetAddress(order, "9 New Road")
            if change == "address"
            else c.CancelLines(order, "r", [c.Wanted("kyusu", 1)])
        )
    answer = await visit.post(pay, **page.fields(pay), ship_to=typed)
    assert (answer.status, site.payments("authorised")) == (409, set())
    assert f">{ADDRESS if change == 'total' else '9 New Road'}</textarea>" in answer.text
    unchanged = shop.ask(OrderQuery(order)).ship_to.replace(" ", "\r\n")
    assert (await visit.post(pay, **answer.fields(pay), ship_to=unchanged)).status == 303


async def test_shipping_stops_at_a_typed_address_and_a_return_keeps_its_input(site: ShopSite) -> None:
    merchant, shop, url = await site.merchant(), site.log.shop, "/desk/orders/o"
    shop.do(c.CheckOut("o", "m-1", [c.Wanted("sencha", 2)], ship_to=ADDRESS))
    shop.do(c.PayOrder("o", shop.ask(OrderQuery("o")).total_minor, "EUR", "cash"))
    form = (await merchant.get(url)).fields(url) | {"ship": "yes"}
    answer = await merchant.post(url, **form, ship_to="9 New Road")
    assert (answer.status, "9 New Road" in answer.words, shop.ask(OrderQuery("o")).status) == (409, True, Status.PAID)
    assert (await merchant.post(url, **form, ship_to=ADDRESS)).status == 303
    for typed in ("3", "1.5"):
        answer = await merchant.get(f"{url}/return?reference=r&units=2&units-sencha={typed}")
        assert (answer.status, answer.fields(f"{url}/return")["units-sencha"]) == (422, typed)


async def test_a_503_after_a_504_leaves_the_outcome_unknown(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    visit = site.visit()
    form = (await to_the_check_out(visit)).fields("/checkout") | {"ship_to": ADDRESS}
    monkeypatch.setattr("shop_sm.web.pages.request_handling.WITHIN_S", 0.01)

    async def is_unknown_after(error: Exception) -> bool:
        with monkeypatch.context() as patch:
            patch.setattr(site.log, "submit", AsyncMock(side_effect=error))
            words = (await visit.post("/checkout", **form)).words
        assert ("Nothing was done" in words) != ("may or may not" in words)
        return "may or may not" in words

    busy, lost = Overloaded("busy"), OutcomeUnknown("lost")
    assert [await is_unknown_after(error) for error in (busy, lost, busy, busy)] == [False, True, True, True]
    assert (await visit.post("/checkout", **form)).status == 303
    assert not await is_unknown_after(busy)


@pytest.mark.parametrize("has_new_cookie", [False, True])
async def test_a_repeated_password_change_says_that_it_was_made(site: ShopSite, has_new_cookie: bool) -> None:
    ann, form = await site.customer(), {"password": PASSWORD, "new_password": "another horse"}
    unanswered = FakeBrowser(site.app, dict(ann.cookies))
    await ann.post("/account", **form)
    visit = ann if has_new_cookie else unanswered
    visit.cookies.pop("notice", None)
    wrong = await visit.post("/account", **form | {"new_password": "a third horse"})
    assert wrong.status == (401 if has_new_cookie else 303)
    assert (await visit.get("/orders")).status == (200 if has_new_cookie else 303)
    answer = await visit.post("/account", **form)
    assert "Password changed" in (await visit.get(answer.location)).words


async def test_the_loser_of_the_last_unit_keeps_the_address(site: ShopSite) -> None:
    visit, shop = site.visit(), site.log.shop
    form = (await to_the_check_out(visit)).fields("/checkout")
    shop.do(c.AdjustStock("kyusu", -shop.ask(ProductQuery("kyusu")).on_hand, "gone"))
    assert (await visit.post("/checkout", **form, ship_to=ADDRESS)).status == 409
    assert (await visit.get("/checkout")).location == "/cart"
    await visit.post("/cart", remove="kyusu")
    assert [ADDRESS in (await visit.get("/checkout")).words for _ in range(2)] == [True, True]
    await visit.post("/sign-out")
    assert "draft" not in visit.cookies


@pytest.mark.parametrize(
    ("page", "action", "typed"),
    [
        ("/desk/products/sencha", "/stock", {"delta": "12", "reason": "Zoë & Co; “late”"}),
        ("/desk/products/sencha", "", {"price": "7.77"}),
        ("/desk/products", "", {"sku": "jug", "name": "Jug", "price": "9"}),
        ("/desk", "/terms", {"tax": "7.5"}),
    ],
)
async def test_a_form_returns_with_its_input_after_a_login(
    site: ShopSite, page: str, action: str, typed: dict[str, str]
) -> None:
    merchant = await site.merchant()
    form = (await merchant.get(page)).fields(page + action) | typed
    await merchant.post("/sign-out")
    login = await merchant.get((await merchant.post(page + action, **form)).location)
    assert "not saved" in login.words
    back = await merchant.post("/sign-in", **login.fields("/sign-in") | {"name": "merchant", "password": PASSWORD})
    restored = await merchant.get(back.location)
    assert (back.location, "not saved" in restored.words, restored.fields(page + action)) == (page, True, form)
    assert "not saved" not in (await merchant.get(page)).words


async def test_a_draft_never_holds_a_password_or_a_card(site: ShopSite) -> None:
    visit = site.visit()
    for url, form in [("/orders/o/pay", {"card": "4242"}), ("/account", {"password": "4242", "new_password": "4242"})]:
        await visit.post(url, **form)
        assert "4242" not in visit.cookies["draft"]


async def test_an_outdated_unpublish_stays_on_the_products_page(tmp_path: Path) -> None:
    site = await open_site(tmp_path, version=NEWEST_VERSION)
    merchant, url = await site.merchant(), "/desk/products/sencha/withdraw"
    form = (await merchant.get("/desk/products/sencha")).fields(url)
    site.log.shop.do(c.PutProduct("sencha", "Sencha", 1, "EUR"))
    answer = await merchant.post(url, **form)
    assert (answer.status, answer.fields(url) != form) == (412, True)
