"""The merchant's order pages, imported records, and the conventions that shoppers and merchants expect."""

import re
from pathlib import Path
from urllib.parse import urlencode

import pytest
import trio.testing

from shop_sm.commands import (
    CancelLines,
    CancelOrder,
    CountStock,
    ImportedLine,
    ImportOrder,
    ImportProduct,
    MarkToCount,
    OpenFeed,
    PayOrder,
    PlaceOrder,
    PutProduct,
    SetAddress,
    SetTerms,
    Wanted,
)
from shop_sm.order_status import Status
from shop_sm.web.pages.back_office import ROWS_A_PAGE
from shop_sm.web.services.authentication import ATTEMPTS_MAX
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

from .asgi_clients import PASSWORD, FakeBrowser, ShopSite, open_site
from .test_parts import CARD, Bank, paid_order, settle

NO_ADDRESS = {"lines": [{"sku": "sencha", "quantity": 1}]}
MARCH_MS = 1_677_700_000_000


async def listed(merchant: FakeBrowser, **query: str) -> list[str]:
    page = await merchant.get(f"/desk/orders?{urlencode(query)}")
    return re.findall(r'<td><a href="/desk/orders/[^"]*">([^<]*)<', page.text)


@pytest.mark.slow
@pytest.mark.parametrize("version", [1, 2])
async def test_the_merchant_finds_any_order(tmp_path: Path, version: int) -> None:
    site = await open_site(tmp_path, version=version)
    ann, bob, merchant = await site.customer("Ann Smith"), await site.customer("Bob Jo"), await site.merchant()
    first = (await paid_order(ann)).rpartition("/")[2]
    second = (await bob.send("POST", "/api/orders", json=NO_ADDRESS)).json["order"]
    for step in ("shipment", "delivery"):
        await merchant.send("POST", f"/api/orders/{first}/{step}")
    assert await listed(merchant) == [second, first]
    for query in ({"q": " smith"}, {"q": "TOTNES"}, {"q": "kyusu"}, {"q": first}, {"status": "delivered"}):
        assert await listed(merchant, **query) == [first], query
    assert await listed(merchant, q="smith", status="placed") == []
    assert await listed(merchant, customer=(await ann.get(f"/api/orders/{first}")).json["customer"]) == [first]
    assert [one["order"] for one in (await merchant.get("/api/orders?q=bob+jo")).json["orders"]] == [second]
    for url in ("/desk/orders", f"/desk/orders/{first}", f"/desk/orders/{first}/refund", "/api/orders?q="):
        assert (await ann.get(url)).status == 403
    for url in (f"/desk/orders/{second}", f"/orders/{second}"):
        page = await merchant.get(url)
        assert ("Customer Bob" in page.words, "Card number" in page.words) == (True, False)


@pytest.mark.slow
async def test_a_refund_needs_confirmation_and_is_paid_once(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Each confirmation names the amount that is then refunded, and a second submission refunds nothing more."""
    site = await open_site(tmp_path, provider=(bank := Bank()))
    site.log.shop.do(OpenFeed())
    ann, merchant = await site.customer(), await site.merchant()
    cancelled, returned = [(await ann.send("POST", "/api/orders", json=NO_ADDRESS)).location[4:] for _ in range(2)]
    for where in (cancelled, returned):
        await ann.send("POST", f"/api{where}/payment", json=CARD)
    await merchant.send("POST", f"/api{returned}/shipment")
    assert f'action="{cancelled}/cancel"' not in (await ann.get(cancelled)).text
    for visit, path, query, minor in (
        (ann, f"{cancelled}/cancel", "", 2_106),
        (merchant, f"/desk{returned}/return", "?reference=r-1&units=1&units-sencha=1", 1_523),
        (merchant, f"/desk{returned}/shipping-refund", "", 583),
    ):
        kept, submitted = bank.kept, site.log.submitted
        page = await visit.get(path + query)
        assert f"€{minor / 100:.2f} will be refunded to the card" in page.words
        assert site.log.submitted == submitted
        for _ in range(2):
            assert (await visit.post(path, **page.fields(path))).location == path.rpartition("/")[0]
        await settle(site)
        assert kept - bank.kept == minor
    assert (await ann.get(returned)).words.startswith("Returned")
    assert "Mark as delivered" not in (await merchant.get(f"/desk{returned}")).words
    assert (await merchant.send("POST", f"/api{returned}/shipping-refund")).json["total_minor"] == bank.kept == 0
    assert site.log.shop.violations() == []


@pytest.mark.slow
async def test_a_manual_refund_is_recorded_for_the_confirmed_amount(site: ShopSite) -> None:
    shop, merchant, path = site.log.shop, await site.merchant(), "/desk/orders/o-1/refund"
    shop.do(PlaceOrder("o-1", "m-1", [Wanted("sencha", 2)]))
    shop.do(PayOrder("o-1", 2_560, "EUR", "transfer-1"))
    shop.do(CancelLines("o-1", "part", [Wanted("sencha", 1)]))
    outdated = (await merchant.get(path)).fields(path)
    shop.do(CancelOrder("o-1"))
    assert (await merchant.post(path, **outdated)).status == 409
    assert shop.totals().currencies[0].refund_due_minor == 2_560
    assert (await merchant.post(path, **(await merchant.get(path)).fields(path))).status == 303
    assert shop.totals().currencies[0].refund_due_minor == 0


@pytest.mark.slow
async def test_the_payment_page_requires_an_address(site: ShopSite) -> None:
    ann = await site.customer()
    where = (await ann.send("POST", "/api/orders", json=NO_ADDRESS)).location[4:]
    assert "Card number" not in (await ann.get(where)).words
    assert (await ann.post(f"{where}/pay", attempt="1", **CARD)).status == 422
    assert (await ann.post(f"{where}/address", ship_to=" \u200b")).status == 422
    assert (await (await site.customer("Eve")).post(f"{where}/address", ship_to="Rome")).status == 404
    assert not site.payments("authorised")
    assert (await ann.post(f"{where}/address", ship_to="Ann, Totnes")).location == where
    assert (await ann.post(f"{where}/pay", attempt="1", **CARD)).location == where
    assert (await ann.send("PUT", f"/api{where}/address", json={"ship_to": "Ann, Bath"})).status == 200
    await ann.post("/cart", **{"quantity:sencha": "1"})
    assert "Ann, Bath" in (await ann.get("/checkout")).words


async def test_version_1_hides_and_refuses_features_that_need_an_upgrade(tmp_path: Path) -> None:
    site = await open_site(tmp_path, version=1)
    ann, merchant = await site.customer(), await site.merchant()
    where = (await ann.send("POST", "/api/orders", json=NO_ADDRESS)).location[4:]
    assert (await ann.post(f"{where}/pay", **(await ann.get(where)).fields(f"{where}/pay"))).location == where
    page = await merchant.get(f"/desk{where}")
    assert [text in page.words for text in ("Mark as shipped", "Refund shipping", "Add address")] == [
        True,
        False,
        False,
    ]
    assert (await merchant.send("POST", f"/api{where}/shipping-refund")).json["code"] == "NeedsUpgrade"


@pytest.mark.slow
async def test_imported_history_is_listed_but_not_packed_or_sold(site: ShopSite) -> None:
    shop, merchant = site.log.shop, await site.merchant()
    apron = ImportedLine("APRON/S", 2, 2_900, "Linen apron")
    shop.do(ImportOrder("#2001", "m-1", [apron, apron], "EUR", MARCH_MS, 600, Status.SHIPPED, discount_minor=200))
    shop.do(ImportOrder("2023/7?", "", [apron], "EUR", MARCH_MS, status=Status.PAID))
    shop.do(ImportOrder("C-3", "", [ImportedLine("A100", -1, 425)], "EUR", MARCH_MS))
    for number in range(4):
        shop.do(ImportOrder(f"usd-{number}", "", [apron], "USD", MARCH_MS))
    assert (await merchant.get("/desk/products")).fields("/desk/products")["currency"] == "EUR"
    desk = await merchant.get("/desk")
    assert ("1 order to pack" in desk.words, "SKU APRON/S" in desk.words, "#2001" in desk.words) == (True, True, False)
    assert "apron" not in (await site.visit().get("/")).words
    for url in ("/desk/orders/%232001", "/orders/%232001"):
        words = (await merchant.get(url)).words
        assert "2 Mar 2023" in words
        assert "Subtotal €116.00 Shipping €0.00 Discount -€2.00 Total €114.00" in words
    assert "Credit note" in (await merchant.get("/desk/orders/C-3")).words
    where = "/desk/orders/2023%2F7%3F"
    assert (await merchant.post(where, ship="yes", **desk.fields(where))).status == 303
    assert (await merchant.get("/api/orders/2023%2F7%3F")).json["status"] == "shipped"
    assert sorted(await listed(merchant))[:3] == ["#2001", "2023/7?", "C-3"]


@pytest.mark.slow
@pytest.mark.parametrize("sku", ["JUG 01/W", "CRÈME-1", "50%25=a;b", "#1?/stock"])
async def test_a_product_with_an_imported_sku_is_sold_and_edited(site: ShopSite, sku: str) -> None:
    site.log.shop.do(ImportProduct(PutProduct(sku, "Jug", 1_299, "EUR"), stock=7))
    guest, merchant = site.visit(), await site.merchant()
    (where,) = re.findall(r'href="(/products/[^"]*)"', (await guest.get("/?q=jug")).text)
    await guest.post("/cart", **(await guest.get(where)).fields("/cart"))
    await guest.post("/sign-in", name="Ann", password=PASSWORD, new="yes")
    await guest.post("/checkout", **(await guest.get("/checkout")).fields("/checkout"), ship_to="Totnes")
    assert (await merchant.send("POST", "/api/orders", json={"lines": [{"sku": sku, "quantity": 2}]})).status == 201
    form = (await merchant.get(f"/desk{where}")).fields(f"/desk{where}")
    assert (await merchant.post(f"/desk{where}", **form | {"price": "14", "currency": "eur"})).status == 303
    product = (await guest.get(f"/api{where}")).json
    assert (product["sku"], product["on_hand"], product["price_minor"]) == (sku, 4, 1_400)


async def test_account_names_and_login_limits_are_case_insensitive(site: ShopSite) -> None:
    await site.customer("Ann@example.org")
    visit = site.visit()
    assert (await visit.post("/sign-in", name="ann@example.org", password="another one", new="yes")).status == 409
    assert (await visit.post("/sign-in", name="ANN@example.org", password=PASSWORD)).status == 303
    for _ in range(ATTEMPTS_MAX):
        await visit.post("/sign-in", name="ann@example.org", password="wrong horse")
    assert (await visit.post("/sign-in", name="aNn@example.org", password="wrong horse")).status == 429


async def test_a_new_password_ends_the_other_sessions(site: ShopSite) -> None:
    ann, other = await site.customer(), site.visit()
    other.cookies = dict(ann.cookies)
    assert (await ann.post("/account", password="wrong horse", new_password="battery staple")).status == 401
    assert (await ann.post("/account", password=PASSWORD, new_password="short")).status == 422
    assert (await ann.post("/account", password=PASSWORD, new_password="battery staple")).status == 303
    assert ["Password changed" in (await ann.get("/account")).words for _ in range(2)] == [True, False]
    assert (await other.get("/orders?cursor=ff")).location == "/sign-in?next=/orders%3Fcursor%3Dff"
    assert (await other.post("/sign-in", name="Ann", password="battery staple")).status == 303


async def test_prices_show_the_added_tax_and_shipping(site: ShopSite) -> None:
    for url in ("/", "/products/sencha"):
        assert "excl. 19% tax, plus €4.90 shipping (free from €50.00)" in (await site.visit().get(url)).words


@pytest.mark.parametrize(
    ("url", "changes"),
    [
        ("/desk/terms", {"tax": "101"}),
        ("/desk/terms", {"shipping": "10000000000.01"}),
        ("/desk/terms", {"free_from": "9" * 15}),
        ("/desk/products/sencha", {"price": "10000000000.01"}),
        ("/desk/products/sencha", {"picture_url": "x" * 501}),
    ],
)
async def test_errors_name_no_internal_field(site: ShopSite, url: str, changes: dict[str, str]) -> None:
    merchant = await site.merchant()
    form = (await merchant.get(url.removesuffix("/terms"))).fields(url)
    answer = await merchant.post(url, **form | changes)
    assert (answer.status, "_" in answer.words) == (422, False)


@pytest.mark.slow
@pytest.mark.parametrize("version", [3, 4])
async def test_the_merchant_forgets_a_customer(tmp_path: Path, version: int) -> None:
    site = await open_site(tmp_path, version=version)
    ann, merchant = await site.customer("Ann Smith"), await site.merchant()
    order = (await paid_order(ann)).rpartition("/")[2]
    (path,) = re.findall(r'href="([^"]*/forget)"', (await merchant.get("/desk/orders?q=ann+smith")).text)
    assert "Ann Smith" in (await merchant.get(path)).words
    assert (await ann.post(path)).status == 403
    assert (await merchant.post("/desk/customers/m-1/forget")).status == 409
    answer = await merchant.post(path)
    if version == 3:
        assert (answer.status, "activate 4" in answer.words) == (409, True)
        return
    assert "1 order keeps its address" in (await merchant.get(answer.location)).text
    assert ((await ann.get("/api/cart")).status, (await ann.get("/orders")).status) == (401, 303)
    assert "Totnes" in (await merchant.get(f"/desk/orders/{order}")).words
    await merchant.send("POST", f"/api/orders/{order}/shipment")
    assert not re.search("Totnes|Smith", (await merchant.get(f"/desk/orders/{order}")).words)
    assert (await merchant.post("/desk/customers/nobody/forget")).status == 404
    assert (await (await site.customer("Ann Smith")).get("/api/orders")).json["orders"] == []


async def test_the_pages_name_the_other_record_of_a_person(tmp_path: Path) -> None:
    site = await open_site(tmp_path, version=4)
    site.log.shop.do(ImportOrder("old", "bo@example.org", [ImportedLine("x", 1, 5)], "EUR", MARCH_MS))
    merchant = await site.merchant()
    assert "/bo@example.org/forget" in (await merchant.get("/desk/orders?q=Bo@Example.org")).text
    own = (await merchant.send("POST", "/api/customers", json={"name": "Bo@Example.org", "password": PASSWORD})).json
    assert own["customer"] in (await merchant.get("/desk/customers/bo@example.org/forget")).words
    done = await merchant.post(f"/desk/customers/{own['customer']}/forget")
    assert "bo@example.org may be" in (await merchant.get(done.location)).words
    assert "Already forgotten" not in (await merchant.get("/desk/customers/bo@example.org/forget")).words


@pytest.mark.slow
@pytest.mark.parametrize("is_dashboard", [True, False])
@pytest.mark.parametrize("is_during_the_click", [True, False])
async def test_the_packer_learns_of_a_new_address(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, is_dashboard: bool, is_during_the_click: bool
) -> None:
    merchant, url = await site.merchant(), await paid_order(await site.customer())
    action, change = url.replace("/api", "/desk"), SetAddress(url.rpartition("/")[2], 'Zoë "Z"\n9 New Street')
    form, submit = (await merchant.get("/desk" if is_dashboard else action)).fields(action), site.log.submit
    if is_during_the_click:
        monkeypatch.setattr(site.log, "submit", lambda sent, **how: site.log.shop.do(change) and submit(sent, **how))
    else:
        site.log.shop.do(change)
    for _ in range(2):
        page = await merchant.post(action, ship="yes", **form)
        assert ("Check the label" in page.words, "9 New Street" in page.words) == (True, True)
        assert (await merchant.get(url)).json["status"] == "paid"
    assert (await merchant.post(action, ship="yes", **page.fields(action))).status == 303


@pytest.mark.slow
async def test_the_proposed_currency_is_one_of_the_catalogue(site: ShopSite) -> None:
    site.log.shop = ShopUnderTest(version=2)
    merchant = await site.merchant()
    for command, expected in [
        (OpenFeed(), "USD"),
        (ImportProduct(PutProduct("a", "Draft", 1, "CHF"), is_withdrawn=True), "CHF"),
        (PutProduct("b", "B", 1, "JPY"), "JPY"),
        (ImportOrder("old", "", [ImportedLine("x", 1, 5)], "GBP", MARCH_MS), "JPY"),
        (SetTerms("EUR", 1, 0, 0), "JPY"),
        (PutProduct("c", "C", 1, "EUR"), "EUR"),
    ]:
        site.log.shop.do(command)
        for page, action in (("/desk", "/desk/terms"), ("/desk/products", "/desk/products")):
            assert (await merchant.get(page)).fields(action)["currency"] == expected


async def test_the_cart_links_the_unpaid_order_and_names_what_is_sold_out(site: ShopSite) -> None:
    site.log.shop.do(ImportProduct(PutProduct("jug", "Jug", 900, "EUR"), stock=1))
    ann, bob, guest = await site.customer(), await site.customer("Bob"), site.visit()
    for one in (ann, bob, guest):
        await one.post("/cart", **{"quantity:jug": "1"})
    order = await ann.post("/checkout", ship_to="1 Quay", **(await ann.get("/checkout")).fields("/checkout"))
    assert order.location in (await ann.get("/cart")).text
    assert (await guest.post("/cart", checkout="yes")).location == (await bob.get("/checkout")).location == "/cart"
    assert "Jug is sold out" in (await guest.get("/cart")).words
    await ann.post(f"{order.location}/cancel")
    assert order.location not in (await ann.get("/cart")).text
    assert (await guest.post("/cart", checkout="yes")).location == "/checkout"


async def test_the_cart_names_a_product_with_too_few_units(site: ShopSite) -> None:
    site.log.shop.do(ImportProduct(PutProduct("jug", "Jug", 900, "EUR"), stock=1))
    guest = site.visit()
    assert (await guest.post("/cart", checkout="yes", **{"quantity:jug": "2"})).location == "/cart"
    assert "Jug has only 1 left" in (await guest.get("/cart")).words


async def test_the_proposed_currency_has_most_products_or_sells_on_a_later_page(site: ShopSite) -> None:
    site.log.shop = ShopUnderTest(version=2)
    merchant = await site.merchant()
    for number, currency in enumerate(["CHF", *["JPY"] * ROWS_A_PAGE, "GBP"]):
        site.log.shop.do(PutProduct(f"{number:04}", "A", 1, currency))
    site.log.shop.do(SetTerms("GBP", 1, 0, 0))
    assert (await merchant.get("/desk")).fields("/desk/terms")["currency"] == "JPY"
    site.log.shop.do(ImportOrder("old", "", [ImportedLine("x", 1, 5)], "GBP", MARCH_MS))
    assert (await merchant.get("/desk")).fields("/desk/terms")["currency"] == "GBP"


async def test_a_price_above_the_limit_is_refused(site: ShopSite) -> None:
    amount = "10000000000.01"
    merchant = await site.merchant()
    for page in (
        await merchant.post("/desk/products", sku="villa", name="Villa", price=amount, currency="EUR"),
        await merchant.post("/desk/terms", tax="0", shipping=amount, currency="EUR"),
    ):
        assert "too high" in page.words


async def test_a_product_to_count_is_shown_until_it_is_counted(site: ShopSite) -> None:
    merchant = await site.merchant()
    for command, times_shown in [(MarkToCount("sencha", "doubt"), 1), (CountStock("sencha", 0, "count"), 0)]:
        site.log.shop.do(command)
        for url in ("/desk/products", "/desk/products/sencha"):
            assert (await merchant.get(url)).words.count("To count") == times_shown
