"""The HTML pages without a browser or JavaScript: repeated submissions give one order and one payment."""

import html
import re
from pathlib import Path

import pytest

from replog.errors import OutcomeUnknown, Unavailable
from shop_sm.answers import OrderAnswer
from shop_sm.commands import (
    AdjustStock,
    CancelOrder,
    PayOrder,
    PlaceOrder,
    PutProduct,
    SetTerms,
    ShipOrder,
    Wanted,
    WithdrawProduct,
)
from shop_sm.limits import LINES_MAX, PAYMENTS_TRIED_MAX
from shop_sm.queries import OrderQuery
from shop_sm.web.pages.catalogue import PRODUCTS_A_PAGE
from shop_sm.web.services.demo_catalogue import load_demo_catalogue
from shop_sm.web.services.payments import FIRST_ATTEMPT, TestProvider, reference_of
from shop_sm.web.services.retrying_client import RetryingShop
from tests.unit.shop_sm.memory_log import Receipt

from .asgi_clients import PASSWORD, Answer, FakeBrowser, ShopSite, open_site

ADDRESS = "Ann, 12 Mill Lane, Totnes"


async def to_the_check_out(visit: FakeBrowser, name: str = "Ann") -> Answer:
    """Fill a cart as a guest, create an account, and return the checkout page."""
    await visit.post("/cart", **{"quantity:sencha": "2"})
    answer = await visit.post("/cart", **{"quantity:kyusu": "1", "checkout": "yes"})
    assert answer.location == "/checkout"
    answer = await visit.get("/checkout")
    assert answer.location == "/sign-in?next=/checkout"
    answer = await visit.post("/sign-in", name=name, password=PASSWORD, new="yes", next="/checkout")
    assert answer.location == "/checkout"
    return await visit.get("/checkout")


async def buy(visit: FakeBrowser) -> Answer:
    """Place an order as a new customer and return the payment page."""
    page = await to_the_check_out(visit)
    placed = await visit.post("/checkout", **page.fields("/checkout"), ship_to=ADDRESS)
    return await visit.get(placed.location)


def order_of(site: ShopSite, page: Answer) -> OrderAnswer:
    name = page.text.partition("/orders/")[2].partition("/")[0]
    order = site.log.shop.ask(OrderQuery(name))
    assert isinstance(order, OrderAnswer), order
    return order


def orders(site: ShopSite) -> int:
    return sum(one.orders for one in site.log.shop.totals().currencies)


@pytest.mark.slow
async def test_a_guest_cart_becomes_the_customers_cart_at_sign_up(site: ShopSite) -> None:
    """A guest's cookie cart becomes the customer's cart at sign-up, and the order empties it."""
    visit = site.visit()
    page = await buy(visit)
    order = order_of(site, page)
    assert [(line.sku, line.quantity) for line in order.lines] == [("sencha", 2), ("kyusu", 1)]
    assert order.ship_to == ADDRESS
    pay = f"/orders/{order.order}/pay"
    paid = await visit.post(pay, **page.fields(pay))
    assert "Thank you" in (await visit.get(paid.location)).text
    assert "Your cart is empty" in (await visit.get("/cart")).text


async def test_login_merges_carts_and_keeps_the_larger_quantity(site: ShopSite) -> None:
    """Logging in merges the guest cart into the customer's cart, keeping the larger quantity of each product."""
    home, train = await site.customer(), site.visit()
    await home.post("/cart", **{"quantity:sencha": "3", "quantity:matcha": "1"})
    await train.post("/cart", **{"quantity:sencha": "1", "quantity:matcha": "2", "quantity:kyusu": "1"})
    await train.post("/sign-in", name="Ann", password=PASSWORD)
    cart = (await home.get("/api/cart")).json
    assert {line["sku"]: line["quantity"] for line in cart["lines"]} == {"sencha": 3, "matcha": 2, "kyusu": 1}


@pytest.mark.slow
async def test_resubmitted_forms_give_one_order_and_one_payment(site: ShopSite) -> None:
    """Submitting the checkout and payment forms repeatedly gives one order and one payment."""
    visit = site.visit()
    page = await to_the_check_out(visit)
    form = page.fields("/checkout") | {"ship_to": ADDRESS}
    places = {(await visit.post("/checkout", **form)).location for _ in range(3)}
    (where,) = places
    page = await visit.get(where)
    for _ in range(3):
        await visit.post(f"{where}/pay", **page.fields(f"{where}/pay"))
    assert (await visit.post("/checkout", **form)).location == where
    assert orders(site) == 1
    assert len(site.payments()) == 1


@pytest.mark.parametrize("is_midnight_between", [False, True])
async def test_the_same_checkout_in_two_tabs_places_one_order(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, is_midnight_between: bool
) -> None:
    """Two tabs that submit the same checkout place one order.

    The second tab is redirected to that order. If the date changed between the two page loads, it reports the changed
    cart instead.
    """
    visit = site.visit()
    first = (await to_the_check_out(visit)).fields("/checkout")
    if is_midnight_between:
        monkeypatch.setattr("time.strftime", lambda *_: "991231")
    second = (await visit.get("/checkout")).fields("/checkout")
    where = (await visit.post("/checkout", **first, ship_to=ADDRESS)).location
    answer = await visit.post("/checkout", **second, ship_to=ADDRESS)
    if is_midnight_between:
        assert "Your cart was changed in another window" in answer.words
    else:
        assert answer.location == where
    assert orders(site) == 1


@pytest.mark.parametrize("changes", [{}, {"quantity:sencha": "3", "quantity:kyusu": "2"}])
async def test_an_outdated_cart_page_cannot_refill_an_ordered_cart(site: ShopSite, changes: dict[str, str]) -> None:
    """An outdated cart page in a second tab cannot refill the cart that the first tab's order emptied."""
    ann = await site.customer()
    await ann.post("/cart", **{"quantity:sencha": "2", "quantity:kyusu": "1"})
    first, second = [(await ann.get("/cart")).fields("/cart") | {"checkout": "yes"} for _ in range(2)]
    for _ in range(2):  # a retry after a lost response
        assert (await ann.post("/cart", **first | changes)).status == 303
    await ann.post("/checkout", **(await ann.get("/checkout")).fields("/checkout"), ship_to=ADDRESS)
    answer = await ann.post("/cart", **second)
    assert answer.status == 409
    assert "Your cart was changed in another window" in answer.words
    assert "Your cart is empty" in answer.words
    assert (await ann.get("/checkout")).location == "/cart"
    assert orders(site) == 1


async def test_an_outdated_page_cannot_pay_a_cancelled_order(site: ShopSite) -> None:
    """Paying a cancelled order from an outdated page authorises no payment and shows the order's status."""
    visit = site.visit()
    page = await buy(visit)
    where = f"/orders/{order_of(site, page).order}"
    await visit.post(f"{where}/cancel")
    answer = await visit.post(f"{where}/pay", **page.fields(f"{where}/pay"))
    assert answer.status == 409
    assert "is “Cancelled”" in answer.words
    assert "You have not been charged" in answer.words
    assert not site.payments("authorised")


async def test_a_customers_cart_form_redirects_to_login_after_logout(site: ShopSite) -> None:
    """A customer's cart form that is submitted after logout redirects to the login page.

    If it filled a guest cart instead, the next login would restore the items that were already ordered.
    """
    ann = await site.customer()
    await ann.post("/cart", **{"quantity:sencha": "2", "quantity:kyusu": "1"})
    older = (await ann.get("/cart")).fields("/cart") | {"checkout": "yes"}
    await ann.post("/checkout", **(await ann.get("/checkout")).fields("/checkout"), ship_to=ADDRESS)
    await ann.post("/sign-out")
    assert (await ann.post("/cart", **older)).location == "/sign-in?next=/cart"
    await ann.post("/sign-in", name="Ann", password=PASSWORD)
    assert "Your cart is empty" in (await ann.get("/cart")).words


async def test_a_client_cannot_choose_its_order_id(site: ShopSite) -> None:
    """A client cannot choose its order id, because it could take the id of another customer's next order."""
    visit = site.visit()
    form = (await to_the_check_out(visit)).fields("/checkout") | {"order": "251224-ABCDEFGHIJ", "ship_to": ADDRESS}
    assert (await visit.post("/checkout", **form)).status == 422
    assert orders(site) == 0


async def test_a_resubmitted_checkout_reports_that_the_new_address_is_not_used(site: ShopSite) -> None:
    """Resubmitting the checkout with another address keeps the original order, and the page says so."""
    visit = site.visit()
    form = (await to_the_check_out(visit)).fields("/checkout")
    first = await visit.post("/checkout", **form, ship_to=ADDRESS)
    second = await visit.post("/checkout", **form, ship_to="Ann, 3 New Street, Rome")
    assert second.location.startswith(first.location)
    page = await visit.get(second.location)
    assert "without your later changes" in page.words
    assert ADDRESS in page.words
    assert orders(site) == 1


async def test_the_cart_page_explains_why_checkout_is_refused(site: ShopSite) -> None:
    """A cart with a withdrawn product or mixed currencies cannot be checked out, and the cart page explains why."""
    shop, visit = site.log.shop, site.visit()
    for command in (PutProduct("import", "Canned tea", 500, "USD"), AdjustStock("import", 5, "x")):
        shop.do(command)
    form = (await to_the_check_out(visit)).fields("/checkout") | {"ship_to": ADDRESS}
    shop.do(WithdrawProduct("kyusu"))
    answer = await visit.post("/checkout", **form)
    assert answer.status == 409
    assert "Side-handled teapot, brick clay is no longer available. Remove it" in answer.words
    assert "No longer available" in (await visit.get("/cart")).words
    await visit.post("/cart", remove="kyusu", **{"quantity:import": "1"})
    assert (await visit.get("/checkout")).location == "/cart"
    assert (await visit.post("/checkout", **form | {"ship_to": ""})).location == "/cart"
    assert "different currencies" in (await visit.get("/cart")).words
    assert orders(site) == 0


async def test_pressing_enter_in_a_quantity_field_removes_no_item(site: ShopSite) -> None:
    """Enter in a quantity field submits the form's first button, so that button must not remove an item."""
    visit = site.visit()
    await visit.post("/cart", **{"quantity:kyusu": "1", "quantity:sencha": "2"})
    page = await visit.get("/cart")
    button = re.search(
        r'<form method="post" action="/cart".*?<button[^>]* name="([^"]*)" value="([^"]*)"', page.text, re.S
    )
    assert button is not None
    await visit.post("/cart", **page.fields("/cart") | {"quantity:sencha": "5", button.group(1): button.group(2)})
    shown = (await visit.get("/cart")).fields("/cart")
    assert (shown["quantity:kyusu"], shown["quantity:sencha"]) == ("1", "5")


async def test_an_overlong_address_is_refused_and_stays_in_the_form(site: ShopSite) -> None:
    """An address over the byte limit, here in two-byte letters, is refused, and the page keeps the typed text."""
    visit = site.visit()
    form = (await to_the_check_out(visit)).fields("/checkout") | {"ship_to": "\u044f" * 251}
    answer = await visit.post("/checkout", **form)
    assert answer.status == 422
    assert "address is too long" in answer.words
    assert form["ship_to"] in answer.words


@pytest.mark.slow
@pytest.mark.parametrize(("length", "fit"), [(4, 100), (60, 61)])
async def test_a_full_guest_cart_refuses_another_item(site: ShopSite, length: int, fit: int) -> None:
    """A full guest cart refuses another item, because a browser would silently drop an oversized cookie."""
    visit = site.visit()
    for number in range(fit + 1):
        site.log.shop.do(PutProduct(f"{number:0{length}}", "P", 100, "EUR"))
    for number in range(fit):
        assert (await visit.post("/cart", **{f"quantity:{number:0{length}}": "1"})).status == 303
    before = dict(visit.cookies)
    answer = await visit.post("/cart", **{f"quantity:{fit:0{length}}": "1"})
    assert answer.status == 422
    assert "Your cart is full" in answer.words
    assert visit.cookies == before


@pytest.mark.slow
async def test_a_guest_item_is_added_once_the_customers_cart_has_room(site: ShopSite) -> None:
    """A guest item that does not fit into the customer's cart at login is listed, and is added once there is room."""
    ann, guest, shop = await site.customer(), site.visit(), site.log.shop
    for number in range(LINES_MAX):
        shop.do(PutProduct(f"p-{number}", "P", 100, "EUR"))
        assert (await ann.send("PUT", f"/api/cart/p-{number}", json={"quantity": 1})).status == 200
    await guest.post("/cart", **{"quantity:sencha": "2", "quantity:p-7": "3"})
    assert (await guest.post("/sign-in", name="Ann", password=PASSWORD, next="/orders")).location == "/cart"
    assert (await guest.get("/cart")).words.count("Your cart is full. These items could not be added") == 1
    assert "Sencha, first flush" in (await guest.get("/cart")).words
    await guest.post("/cart", remove="p-8")
    assert "is full" not in (await guest.get("/cart")).words
    lines = {line["sku"]: line["quantity"] for line in (await ann.get("/api/cart")).json["lines"]}
    assert (len(lines), lines["sencha"], lines["p-7"]) == (LINES_MAX, 2, 3)


async def test_adding_an_invalid_sku_to_a_guest_cart_returns_404(site: ShopSite) -> None:
    """A guest who adds an invalid SKU to the cart gets 404, as a customer does."""
    for sku in ("\N{TEAPOT}", "a/b=3", "a\r\nset-cookie: x=1"):
        assert (await site.visit().post("/cart", **{f"quantity:{sku}": "1"})).status == 404


async def test_two_tabs_pay_once(site: ShopSite) -> None:
    """Two tabs submit the same payment attempt id, so the card is authorised and captured once."""
    visit = site.visit()
    page = await buy(visit)
    order = order_of(site, page)
    pay = f"/orders/{order.order}/pay"
    other = await visit.get(f"/orders/{order.order}")
    await visit.post(pay, **page.fields(pay))
    await visit.post(pay, **other.fields(pay))
    assert len(site.payments("authorised")) == len(site.payments()) == 1


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
async def test_lost_replies_cause_no_duplicate_order_or_payment(tmp_path: Path, seed: int) -> None:
    """A purchase gives one order and one payment although 30 % of commands fail, half of them after being applied."""
    site = await open_site(tmp_path, trouble=0.3)
    site.log.rng.seed(seed)
    visit = site.visit()
    page = await buy(visit)
    order = order_of(site, page)
    pay = f"/orders/{order.order}/pay"
    for _ in range(2):
        assert (await visit.post(pay, **page.fields(pay))).status == 303
    assert orders(site) == 1
    assert len(site.payments()) == 1
    assert site.log.shop.violations() == []


async def test_checkout_is_refused_after_a_price_change(site: ShopSite) -> None:
    """Checkout is refused if the price changed after the page was shown, and it names a product that sold out."""
    visit, merchant = site.visit(), await site.merchant()
    page = await to_the_check_out(visit)
    new = {"name": "Sencha", "price_minor": 1, "currency": "EUR"}
    await merchant.send("PUT", "/api/products/sencha", json=new)
    answer = await visit.post("/checkout", **page.fields("/checkout"), ship_to=ADDRESS)
    assert answer.status == 409
    assert "The price has changed" in answer.text
    assert ADDRESS in answer.text
    await merchant.send("POST", "/api/products/kyusu/adjustments", json={"delta": -3, "reference": "broken"})
    answer = await visit.post("/checkout", **answer.fields("/checkout"), ship_to=ADDRESS)
    assert "Side-handled teapot, brick clay is sold out" in answer.text
    assert orders(site) == 0


async def test_checkout_is_refused_after_a_currency_change(site: ShopSite) -> None:
    """Checkout is refused if the currency changed after the page was shown, even if the amount is the same."""
    visit, shop = site.visit(), site.log.shop
    shop.do(SetTerms("EUR", 0))
    page = await to_the_check_out(visit)
    for sku, price_minor in (("sencha", 1_280), ("kyusu", 5_800)):
        shop.do(PutProduct(sku, sku, price_minor, "GBP"))
    answer = await visit.post("/checkout", **page.fields("/checkout"), ship_to=ADDRESS)
    assert (answer.status, orders(site)) == (409, 0)
    line = {"lines": [{"sku": "sencha", "quantity": 1}], "total_minor": 1_280, "currency": "EUR"}
    ann = await site.customer("Another Ann")
    assert (await ann.send("POST", "/api/orders", json=line)).json["code"] == "PriceChanged"
    assert (await ann.send("POST", "/api/orders", json=line | {"currency": "GBP"})).status == 201


@pytest.mark.slow
async def test_checkout_is_refused_after_a_product_is_renamed(site: ShopSite) -> None:
    """Checkout is refused if a product was renamed after the page was shown. An order keeps the confirmed name."""
    ann, merchant, shop = await site.customer(), await site.merchant(), site.log.shop
    blue, pink = (PutProduct("mug~blue", f"Morning mug, {colour}", 1_900, "EUR") for colour in ("blue", "pink"))
    shop.do(blue)
    await ann.post("/cart", **{"quantity:mug~blue": "1"})
    page = await ann.get("/checkout")
    shop.do(pink)
    answer = await ann.post("/checkout", **page.fields("/checkout"), ship_to=ADDRESS)
    assert (answer.status, orders(site)) == (409, 0)
    assert "Morning mug, pink has changed, so your order was not placed" in answer.words
    where = (await ann.post("/checkout", **answer.fields("/checkout"), ship_to=ADDRESS)).location
    await ann.post(f"{where}/pay", **(await ann.get(where)).fields(f"{where}/pay"))
    shop.do(blue)
    for visit, url in ((ann, where), (merchant, "/desk")):
        words = (await visit.get(url)).words
        assert ("Morning mug, pink" in words, "Morning mug, blue" in words) == (True, False), url
    assert [line["name"] for line in (await ann.get(f"/api{where}")).json["lines"]] == ["Morning mug, pink"]


@pytest.mark.slow
async def test_a_declined_card_may_be_followed_by_another(site: ShopSite) -> None:
    """After a declined card, the page says that nothing was charged, and its form starts a new attempt."""
    visit = site.visit()
    page = await buy(visit)
    pay = f"/orders/{order_of(site, page).order}/pay"
    declined = await visit.post(pay, **page.fields(pay) | {"card": "4000000000000002"})
    assert declined.status == 402
    assert "You have not been charged" in declined.text
    assert (await visit.post(pay, **declined.fields(pay))).status == 303
    assert len(site.payments()) == 1


@pytest.mark.slow
async def test_a_card_is_accepted_beyond_the_limit_of_recorded_attempts(site: ShopSite) -> None:
    """An order records a limited number of payment attempts. Beyond the limit, the page reuses one of them."""
    visit = site.visit()
    page = await buy(visit)
    pay = f"/orders/{order_of(site, page).order}/pay"
    for _ in range(PAYMENTS_TRIED_MAX + 3):
        page = await visit.post(pay, **page.fields(pay) | {"card": "4000000000000002"})
        assert page.status == 402, page.words
    assert (await visit.post(pay, **page.fields(pay))).status == 303
    assert len(site.payments()) == 1


async def test_a_provider_timeout_offers_a_retry_of_the_same_attempt(tmp_path: Path) -> None:
    """If the payment provider times out, the page says so, and its form retries the same payment attempt."""

    class Silent(TestProvider):
        async def authorise(self, reference: str, amount_minor: int, currency: str, card: str) -> str:
            raise TimeoutError

    visit = (await open_site(tmp_path, provider=Silent())).visit()
    page = await buy(visit)
    pay = re.findall(r'action="(/orders/[^"]*/pay)"', page.text)[0]
    form = page.fields(pay) | {"attempt": "another"}
    answer = await visit.post(pay, **form)
    assert answer.status == 503
    assert "The payment provider is not responding. Try again; you will not be charged twice." in answer.words
    assert answer.fields(pay) == form


@pytest.mark.slow
async def test_the_error_page_of_a_failed_payment_links_to_the_order(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """If a payment's command fails, the error page links to the order.

    The error page cannot resend the card number, and the previous page may belong to a cart that is now empty.
    """
    visit = site.visit()
    page = await buy(visit)
    where = f"/orders/{order_of(site, page).order}"
    monkeypatch.setattr("shop_sm.web.pages.storefront.WITHIN_S", 0.01)
    for error, status in ((Unavailable, 503), (OutcomeUnknown, 504)):

        async def failing(payload: bytes, *, timeout: float, error: type[Exception] = error) -> Receipt:  # noqa: ASYNC109
            raise error("no leader")

        monkeypatch.setattr(site.log, "submit", failing)
        answer = await visit.post(f"{where}/pay", **page.fields(f"{where}/pay"))
        assert answer.status == status
        assert f'href="{where}"' in answer.text


@pytest.mark.parametrize("url", ["/desk?to_ship=zz", "/desk?on_the_way=1", "/desk?low=%FF", "/orders?cursor=%C3%A9"])
async def test_a_malformed_paging_cursor_still_shows_the_list(site: ShopSite, url: str) -> None:
    """A malformed paging cursor in a URL shows the list instead of causing a server error."""
    assert (await (await site.merchant()).get(url)).status == 200


async def test_cross_site_forms_are_rejected(site: ShopSite) -> None:
    """CSRF protection rejects a cross-site form, detected by either ``Sec-Fetch-Site`` or ``Origin``."""
    visit = site.visit()
    visit.headers["sec-fetch-site"] = "cross-site"
    assert (await visit.post("/cart", **{"quantity:sencha": "2"})).status == 403
    del visit.headers["sec-fetch-site"]
    visit.headers |= {"sec-fetch-site": "", "origin": "https://evil.example"}
    assert (await visit.post("/cart", **{"quantity:sencha": "2"})).status == 403
    assert visit.cookies == {}


@pytest.mark.parametrize("where", ["//evil.example", "https://evil.example", "/\\evil.example", "javascript:x"])
async def test_login_cannot_redirect_to_another_site(site: ShopSite, where: str) -> None:
    """The login's ``next`` parameter cannot redirect to another site."""
    answer = await site.visit().post("/sign-in", name="Ann", password=PASSWORD, new="yes", next=where)
    assert answer.location == "/"


@pytest.mark.slow
async def test_pages_enforce_access_control_and_escape_names(site: ShopSite) -> None:
    """A customer cannot see the merchant's pages or another customer's order, and names are HTML-escaped."""
    visit = site.visit()
    page = await buy(visit)
    order = order_of(site, page).order
    eve = site.visit()
    await eve.post("/sign-in", name="<script>alert(1)</script>", password=PASSWORD, new="yes")
    assert (await eve.get(f"/orders/{order}")).status == 404
    assert (await eve.get("/desk")).status == 403
    assert "<script>alert" not in (await eve.get("/")).text
    assert (await site.visit().get("/desk")).location == "/sign-in?next=/desk"
    assert "Page not found" in (await site.visit().get("/nothing")).text


@pytest.mark.slow
async def test_the_merchant_manages_products_stock_orders_and_terms(site: ShopSite) -> None:
    """The merchant adds a product, adds stock once despite a double click, ships an order and sets tax and shipping."""
    visit, merchant = site.visit(), await site.merchant()
    new = {"sku": "kettle", "name": "Kettle", "price": "49.50", "currency": "EUR", "picture_url": ""}
    where = (await merchant.post("/desk/products", **new)).location
    taken = await merchant.post("/desk/products", **new | {"name": "Another kettle", "revision": "0"})
    assert "A product with the SKU kettle already exists" in taken.words
    page = await merchant.get(where)
    stock = page.fields(f"{where}/stock") | {"delta": "4", "reason": "first delivery"}
    for _ in range(2):
        await merchant.post(f"{where}/stock", **stock)
    assert site.log.shop.stock("kettle") == (4, 0, 0)
    assert "first delivery" in (await merchant.get(where)).text
    page = await buy(visit)
    order = order_of(site, page).order
    await visit.post(f"/orders/{order}/pay", **page.fields(f"/orders/{order}/pay"))
    desk = await merchant.get("/desk")
    assert "1 order to pack" in desk.text
    assert ADDRESS in desk.text
    await merchant.post(f"/desk/orders/{order}", ship="yes", **desk.fields(f"/desk/orders/{order}"))
    assert "Your order has shipped" in (await visit.get(f"/orders/{order}")).text
    terms = {"currency": "EUR", "tax": "7.5", "shipping": "3", "free_from": ""}
    assert (await merchant.post("/desk/terms", **terms)).status == 303
    shown = (await merchant.get("/desk")).fields("/desk/terms")
    assert {name: shown[name] for name in terms} == terms | {"shipping": "3.00"}
    assert (await merchant.post("/desk/terms", **terms | {"tax": "many"})).status == 422


async def test_the_504_page_repeats_the_form_for_an_idempotent_retry(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The 504 page repeats the form with its reference, so a retry applies the stock adjustment only once."""
    merchant, where, submit = await site.merchant(), "/desk/products/sencha", site.log.submit
    before = site.log.shop.stock("sencha")[0]
    page = (await merchant.get(where)).fields(f"{where}/stock")

    async def losing(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        await submit(payload, timeout=timeout)
        raise OutcomeUnknown("no answer in time")

    monkeypatch.setattr("shop_sm.web.pages.request_handling.WITHIN_S", 0.01)
    with monkeypatch.context() as patched:
        patched.setattr(site.log, "submit", losing)
        answer = await merchant.post(f"{where}/stock", **page | {"delta": "10", "reason": 'a "gift"'})
    assert answer.status == 504
    assert "Try again" in answer.words
    form = answer.fields(f"{where}/stock")
    assert form == page | {"delta": "10", "reason": 'a "gift"'}
    assert (await merchant.post(f"{where}/stock", **form)).location == where
    assert site.log.shop.stock("sencha")[0] == before + 10


async def test_the_sign_up_error_page_does_not_contain_the_password(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The error page for a failed sign-up does not repeat the form, so it does not contain the password."""

    async def without_leader(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        raise Unavailable("no leader")

    monkeypatch.setattr("shop_sm.web.services.authentication.WITHIN_S", 0.01)
    monkeypatch.setattr(site.log, "submit", without_leader)
    answer = await site.visit().post("/sign-in", name="Ann", password=PASSWORD, new="yes")
    assert answer.status == 503
    assert "Go back and submit the form again" in answer.words
    assert PASSWORD not in answer.text


@pytest.mark.parametrize("done", [0, 1])
async def test_a_cart_form_is_applied_atomically(site: ShopSite, monkeypatch: pytest.MonkeyPatch, done: int) -> None:
    """A cart form is applied atomically when the leader is lost after ``done`` commands, and can be resubmitted."""
    ann, submit = await site.customer(), site.log.submit
    await ann.post("/cart", **{"quantity:sencha": "1", "quantity:kyusu": "1"})
    before = (await ann.get("/cart")).fields("/cart")
    form = before | {"quantity:sencha": "2", "quantity:kyusu": "3"}
    until = site.log.submitted + done

    async def without_leader(payload: bytes, *, timeout: float) -> Receipt:  # noqa: ASYNC109 - as the client's
        if site.log.submitted >= until:
            raise Unavailable("no leader")
        return await submit(payload, timeout=timeout)

    monkeypatch.setattr("shop_sm.web.pages.request_handling.WITHIN_S", 0.01)
    with monkeypatch.context() as patched:
        patched.setattr(site.log, "submit", without_leader)
        answer = await ann.post("/cart", **form)
    if answer.status == 503:
        assert "Nothing was done" in answer.words
        assert "not been charged" not in answer.words  # an earlier request may have paid
        assert (await ann.get("/cart")).fields("/cart") == before
        answer = await ann.post("/cart", **answer.fields("/cart"))
    assert answer.status == 303
    after = (await ann.get("/cart")).fields("/cart")
    assert (after["quantity:sencha"], after["quantity:kyusu"]) == ("2", "3")


async def test_an_outdated_tax_and_shipping_form_gets_409(site: ShopSite) -> None:
    """A tax and shipping form from an outdated page gets 409, so it cannot undo another merchant's change."""
    merchant = await site.merchant()
    page = (await merchant.get("/desk")).fields("/desk/terms")
    for _ in range(2):  # a retry after a lost response
        assert (await merchant.post("/desk/terms", **page | {"tax": "7"})).status == 303
    answer = await merchant.post("/desk/terms", **page | {"shipping": "3"})
    assert answer.status == 409
    assert "differ from those on your page" in answer.words
    assert (await merchant.get("/desk")).fields("/desk/terms")["tax"] == "7"


async def test_a_form_for_one_currency_cannot_overwrite_anothers_terms(site: ShopSite) -> None:
    """A form loaded for one currency cannot overwrite another currency's existing terms; it shows them instead.

    Otherwise a new tax rate for dollars would also replace their shipping charge with the one for euros.
    """
    merchant = await site.merchant()
    page = (await merchant.get("/desk")).fields("/desk/terms")
    dollars = {"currency": "USD", "tax": "8", "shipping": "25.00", "free_from": ""}
    for _ in range(2):
        assert (await merchant.post("/desk/terms", **page | dollars)).status == 303
    answer = await merchant.post("/desk/terms", **page | {"currency": "USD", "tax": "9"})
    assert answer.status == 409
    shown = answer.fields("/desk/terms")
    assert shown.items() >= dollars.items()
    assert shown == (await merchant.get("/desk?currency=USD")).fields("/desk/terms")
    assert (await merchant.post("/desk/terms", **shown | {"tax": "9"})).status == 303
    assert "USD : 9% tax, $25.00 shipping" in (await merchant.get("/desk")).words


async def test_a_form_with_an_invalid_number_keeps_the_typed_values(site: ShopSite) -> None:
    """A merchant's form with an unparsable number is shown again with the typed values and the original revision."""
    merchant, where = await site.merchant(), "/desk/products/sencha"
    new = (await merchant.get("/desk/products")).fields("/desk/products") | {"sku": "kettle", "name": "Kettle"}
    old = (await merchant.get(where)).fields(where) | {"name": "Sencha, first flush"}
    terms = (await merchant.get("/desk")).fields("/desk/terms") | {"currency": "USD", "tax": "8"}
    site.log.shop.do(PutProduct("sencha", "Sencha, second flush", 980, "EUR"))
    for url, typed, name in (
        ("/desk/products", new, "price"),
        (where, old, "price"),
        ("/desk/terms", terms, "shipping"),
    ):
        answer = await merchant.post(url, **typed | {name: "12,50"})
        assert answer.status == 422
        assert "write it like 24.99" in answer.words
        assert answer.fields(url) == typed | {name: "12,50"}
    changed = await merchant.post(where, **old)
    assert (changed.status, "Someone else has changed" in changed.words) == (412, True)
    assert (changed.fields(where)["name"], "Saved: Sencha, second flush" in changed.words) == (old["name"], True)


async def test_withdrawing_a_product_from_an_outdated_page_gets_412(site: ShopSite) -> None:
    """Withdrawing a product from an outdated page gets 412 if the product has changed in the meantime."""
    merchant, where = await site.merchant(), "/desk/products/sencha"
    page = (await merchant.get(where)).fields(f"{where}/withdraw")
    site.log.shop.do(PutProduct("sencha", "Sencha, second flush", 980, "EUR"))
    assert (await merchant.post(f"{where}/withdraw", **page)).status == 412
    page = (await merchant.get(where)).fields(f"{where}/withdraw")
    for _ in range(2):
        assert (await merchant.post(f"{where}/withdraw", **page)).status == 303
    assert site.log.shop.product("sencha").is_withdrawn


async def test_renaming_a_withdrawn_product_keeps_it_withdrawn(site: ShopSite) -> None:
    """Renaming a withdrawn product keeps it withdrawn. Its page has a separate button to put it back on sale."""
    merchant, where = await site.merchant(), "/desk/products/sencha"
    assert "Customers cannot order" not in (await merchant.get(where)).words
    site.log.shop.do(WithdrawProduct("sencha"))
    for button, is_withdrawn in (({}, True), ({"sell": "yes"}, False)):
        page = await merchant.get(where)
        assert "Customers cannot order" in page.words
        form = page.fields(where) | {"name": f"Sencha {len(button)}"}
        assert (await merchant.post(where, **form | button)).location == where
        assert site.log.shop.product("sencha").is_withdrawn == is_withdrawn


async def test_variants_are_offered_and_the_catalogue_shows_the_lowest_price(site: ShopSite) -> None:
    """The catalogue shows the lowest price among a product's variants, and each variant's page offers all of them.

    A product whose SKU is the variants' common prefix counts as a variant too.
    """
    shop, visit = site.log.shop, site.visit()
    for command in (PutProduct("mug", "Morning mug, plain", 1_000, "EUR"), AdjustStock("mug", 99, "x")):
        shop.do(command)
    shelf = await visit.get("/")
    assert "Morning mug from \N{EURO SIGN}10.00" in shelf.words
    assert "Teapot for two, ink glaze \N{EURO SIGN}64.00" in shelf.words
    for sku in ("mug", "mug~blue"):
        page = await visit.get(f"/products/{sku}")
        assert re.findall(r'"radio" name="product" value="([^"]*)"', page.text) == [
            "mug",
            "mug~blue",
            "mug~moss",
            "mug~rust",
        ]
        assert page.fields("/cart")["product"] == sku


@pytest.mark.slow
@pytest.mark.parametrize("plain", [(), ("mug",)])
async def test_variants_are_grouped_across_page_boundaries(site: ShopSite, plain: tuple[str, ...]) -> None:
    """A product's variants appear once and with their combined stock, wherever the page boundary falls."""
    shop, visit = site.log.shop, site.visit()
    for sku in (*plain, "mug-large", "mug~red"):
        shop.do(PutProduct(sku, "Morning mug, other", 1_000, "EUR"))
    shop.do(AdjustStock("mug~blue", -shop.stock("mug~blue")[0], "broken"))
    for number in range(PRODUCTS_A_PAGE + 1):
        shop.do(PutProduct(f"aa{number:02}", "A", 100, "EUR"))
        page, found = await visit.get("/"), []
        while more := re.search(r'href="(/\?after=[^"]*)"', page.text):
            found.append(page.words)
            page = await visit.get(html.unescape(more[1]))
        told = re.findall(r"Morning mug (?:from )?\S+ · ([A-Z].*?) (?:[A-Z]|$)", " ".join([*found, page.words]))
        assert told == ["In stock"], number


async def test_withdrawn_products_do_not_hide_products_on_sale(site: ShopSite) -> None:
    """The storefront shows products on sale even if withdrawn products fill the first pages of the catalogue."""
    for number in range(60):
        site.log.shop.do(PutProduct(f"2023-{number}", "Old", 100, "EUR"))
        site.log.shop.do(WithdrawProduct(f"2023-{number}"))
    assert "Matcha bowl" in (await site.visit().get("/")).words


async def test_reloading_the_demo_catalogue_keeps_the_merchants_changes(site: ShopSite) -> None:
    """Loading the demo catalogue again keeps the merchant's prices, terms and withdrawals."""
    shop = site.log.shop
    changes = (PutProduct("matcha", "Matcha", 1_990, "EUR"), WithdrawProduct("oolong"), SetTerms("EUR", 70_000))
    for command in changes:
        shop.do(command)
    before = dict(shop.store.scan(b"", None))
    await load_demo_catalogue(RetryingShop(site.log))
    assert dict(shop.store.scan(b"", None)) == before


async def test_order_dates_show_the_year_and_the_chart_ignores_future_days(site: ShopSite) -> None:
    """An order's date includes the year, and an order booked on a future day does not extend the 30-day chart."""
    shop = site.log.shop
    merchant = await site.merchant()
    for name, day in (("o-1", 0), ("o-2", 60_000)):
        shop.do(PlaceOrder(name, "m-1", [Wanted("whisk", 1)], day))
        shop.do(PayOrder(name, 1_900, "EUR", f"transfer-{name}"))
    assert "1 Jan 2024, 00:00 UTC" in (await merchant.get("/orders")).words
    desk = (await merchant.get("/desk")).text
    assert 'aria-label="Revenue of the last 30 days"' in desk
    assert len(re.findall("<rect", desk)) == 30


async def test_right_to_left_product_names_are_isolated_with_bdi(site: ShopSite) -> None:
    """Product names are wrapped in ``<bdi>``, so that a right-to-left name cannot reorder the quantities beside it."""
    shop, merchant = site.log.shop, await site.merchant()
    names = {"tea": "\u05ea\u05d4", "pot": "\u05e7\u05d5\u05de\u05e7\u05d5\u05dd"}
    for sku, name in names.items():
        shop.do(PutProduct(sku, name, 100, "EUR"))
        shop.do(AdjustStock(sku, 9, "x"))
    shop.do(PlaceOrder("o-1", "m-1", [Wanted("tea", 2), Wanted("pot", 3)]))
    shop.do(PayOrder("o-1", 500, "EUR", "transfer-1"))
    await merchant.post("/cart", **{"quantity:tea": "2"})
    for url, wanted in (("/desk", names.values()), ("/checkout", [names["tea"]]), ("/", names.values())):
        text = (await merchant.get(url)).text
        assert all(re.search(rf"<bdi[^>]*>{name}</bdi>", text) for name in wanted), url


async def test_an_invisible_product_name_is_refused_or_listed_by_sku(site: ShopSite) -> None:
    """An invisible product name is refused. An existing one is listed by its SKU, so the merchant can rename it."""
    merchant = await site.merchant()
    site.log.shop.do(PutProduct("old", " ", 100, "EUR"))
    for url in ("/desk", "/desk/products"):
        link = re.search('href="/desk/products/old">(.*?)</a>', (await merchant.get(url)).text)
        assert link, url
        assert re.sub("<[^>]*>", "", link[1]) == "old"
    form = (await merchant.get("/desk/products/old")).fields("/desk/products/old")
    assert form["name"] == " "
    for name, status in ((" ", 422), ("\u2800", 422), ("Tin", 303)):
        assert (await merchant.post("/desk/products/old", **form | {"name": name})).status == status
    new = {"name": "\u200b", "price_minor": 1, "currency": "EUR"}
    assert (await merchant.send("PUT", "/api/products/new", json=new)).status == 422


@pytest.mark.parametrize("is_by_card", [False, True])
async def test_pages_promise_an_automatic_refund_only_for_card_payments(site: ShopSite, is_by_card: bool) -> None:
    """The pages promise an automatic refund only for card payments. The merchant refunds bank transfers manually."""
    shop, merchant = site.log.shop, await site.merchant()
    for name in ("o-1", "o-2", "o-3"):
        shop.do(PlaceOrder(name, "m-1", [Wanted("sencha", 2)]))
        shop.do(
            PayOrder(name, 2_560, "EUR", reference_of(name, FIRST_ATTEMPT, 2_560) if is_by_card else f"sepa-{name}")
        )
    shop.do(CancelOrder("o-1"))
    shop.do(ShipOrder("o-2"))
    form = (await merchant.get("/desk/orders/o-2")).fields("/desk/orders/o-2/return")
    await merchant.post("/desk/orders/o-2/return", **form | {"units-sencha": "1"})
    assert ("refund €25.60 to your card" in (await merchant.get("/orders/o-1")).words) == is_by_card
    assert ("card is refunded automatically" in (await merchant.get("/desk/orders/o-2")).words) == is_by_card
    desk = await merchant.get("/desk")
    assert re.findall(r"(o-\d) €(\S+)", desk.words) == [("o-1", "25.60"), ("o-2", "12.80")]
    assert re.findall(r'href="/desk/orders/(o-\d)/refund"', desk.text) == ([] if is_by_card else ["o-1", "o-2"])


async def test_the_stock_history_shows_the_newest_adjustments_first(site: ShopSite) -> None:
    """The stock history shows the newest adjustments first, whatever their references, and counts the omitted ones."""
    shop, merchant = site.log.shop, await site.merchant()
    for number in range(101):
        shop.now_ms += 1
        shop.do(AdjustStock("sencha", 1, f"note-{999 - number}", f"delivery {number}"))
    page = (await merchant.get("/desk/products/sencha")).words
    assert "delivery 100 +1 221" in page
    assert "delivery 0 " not in page
    assert "2 older adjustments" in page


async def pages_of(visit: FakeBrowser, url: str, button: str) -> list[str]:
    """Return the text of the page at ``url`` and of each page reached by following the ``button`` link."""
    found = []
    while url:
        page = await visit.get(url)
        found.append(page.words)
        more = re.search(rf'href="([^"]*)">{button}</a>', page.text)
        url = html.unescape(more[1]) if more else ""
    return found


@pytest.mark.slow
async def test_paging_links_show_every_order_and_product_once(site: ShopSite) -> None:
    """Following the paging links of each order and product list shows every entry exactly once."""
    shop, merchant = site.log.shop, await site.merchant()
    for number in range(102):
        shop.do(PutProduct(f"low-{number:03}", f"Low {number:03}", 1, "EUR"))
        shop.do(PlaceOrder(f"o-{number:03}", "m-1", [Wanted("sencha", 1)]))
        shop.do(PayOrder(f"o-{number:03}", 1_280, "EUR", f"transfer-{number}"))
        if number >= 51:
            shop.do(ShipOrder(f"o-{number:03}"))
    assert "51 orders to pack" in (await merchant.get("/desk")).words
    for url, button, pattern, count in (
        ("/desk", "More orders to pack", r"o-\d+", 51),
        ("/desk", "More low stock", r"Low \d+", 102),
        ("/desk/orders", "Older orders", r"o-\d+", 102),
        ("/desk/orders?status=shipped&q=SENCHA", "Search older orders", r"o-\d+", 51),
        ("/desk/products?q=low", "Next page", r"Low \d+", 102),
        ("/?q=low", "Next page", r"Low \d+", 102),
    ):
        found = re.findall(pattern, " ".join(await pages_of(merchant, url, button)))
        assert len(found) == len(set(found)) == count, url


@pytest.mark.parametrize("searched_s", [1.0, -1.0])
async def test_the_low_stock_search_continues_past_empty_pages(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, searched_s: float
) -> None:
    """The low stock search continues past empty query pages. If it runs out of time, the page says so and links on."""
    monkeypatch.setattr("shop_sm.handlers.queries.SCANNED_PER_QUERY_MAX", 2)
    monkeypatch.setattr("shop_sm.web.pages.search.SEARCHED_S", searched_s)
    site.log.shop.do(PutProduct("zz", "The last one", 1, "EUR"))
    first, *others = await pages_of(await site.merchant(), "/desk", "More low stock")
    assert ("The last one" in first) == (searched_s > 0) == (not others)
    assert "The last one" in [first, *others][-1]
    assert ("None found so far" in first) == bool(others)
