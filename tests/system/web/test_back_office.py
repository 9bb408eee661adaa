"""The merchant's order pages, imported records, and the conventions that shoppers and merchants expect."""

from __future__ import annotations

import re
from pathlib import Path
from urllib.parse import urlencode

import pytest
import trio.testing

from shop_sm.commands import (
    CancelLines,
    CancelOrder,
    ImportedLine,
    ImportOrder,
    ImportProduct,
    OpenFeed,
    PayOrder,
    PlaceOrder,
    PutProduct,
    Wanted,
)
from shop_sm.order_status import Status
from shop_sm.web.services.authentication import ATTEMPTS_MAX

from .test_parts import CARD, Bank, paid_order, settle
from .visiting import PASSWORD, Town, Visit, open_town

NO_ADDRESS = {"lines": [{"sku": "sencha", "quantity": 1}]}
MARCH_MS = 1_677_700_000_000


async def listed(merchant: Visit, **query: str) -> list[str]:
    page = await merchant.get(f"/desk/orders?{urlencode(query)}")
    return re.findall(r'<td><a href="/desk/orders/[^"]*">([^<]*)<', page.text)


@pytest.mark.parametrize("version", [1, 2])
async def test_the_merchant_finds_any_order(tmp_path: Path, version: int) -> None:
    town = await open_town(tmp_path, version=version)
    ann, bob, merchant = await town.customer("Ann Smith"), await town.customer("Bob"), await town.merchant()
    first = (await paid_order(ann)).rpartition("/")[2]
    second = (await bob.send("POST", "/api/orders", json=NO_ADDRESS)).json["order"]
    for step in ("shipment", "delivery"):
        await merchant.send("POST", f"/api/orders/{first}/{step}")
    assert await listed(merchant) == [second, first]
    for query in ({"q": " smith"}, {"q": "TOTNES"}, {"q": "kyusu"}, {"q": first}, {"status": "delivered"}):
        assert await listed(merchant, **query) == [first], query
    assert await listed(merchant, q="smith", status="placed") == []
    assert await listed(merchant, customer=(await ann.get(f"/api/orders/{first}")).json["customer"]) == [first]
    assert [one["order"] for one in (await merchant.get("/api/orders?q=bob")).json["orders"]] == [second]
    for url in ("/desk/orders", f"/desk/orders/{first}", f"/desk/orders/{first}/refund", "/api/orders?q="):
        assert (await ann.get(url)).status == 403
    for url in (f"/desk/orders/{second}", f"/orders/{second}"):
        page = await merchant.get(url)
        assert ("Customer Bob" in page.words, "Card number" in page.words) == (True, False)


async def test_a_refund_needs_confirmation_and_is_paid_once(
    tmp_path: Path, autojump_clock: trio.testing.MockClock
) -> None:
    """Each confirmation names the amount that is then refunded, and a second submission refunds nothing more."""
    town = await open_town(tmp_path, provider=(bank := Bank()))
    town.log.shop.do(OpenFeed())
    ann, merchant = await town.customer(), await town.merchant()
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
        kept, submitted = bank.kept, town.log.submitted
        page = await visit.get(path + query)
        assert f"€{minor / 100:.2f} will be refunded to the card" in page.words
        assert town.log.submitted == submitted
        for _ in range(2):
            assert (await visit.post(path, **page.fields(path))).location == path.rpartition("/")[0]
        await settle(town)
        assert kept - bank.kept == minor
    assert (await ann.get(returned)).words.startswith("Returned")
    assert "Mark as delivered" not in (await merchant.get(f"/desk{returned}")).words
    assert (await merchant.send("POST", f"/api{returned}/shipping-refund")).json["total_minor"] == bank.kept == 0
    assert town.log.shop.violations() == []


async def test_a_manual_refund_is_recorded_for_the_confirmed_amount(town: Town) -> None:
    shop, merchant, path = town.log.shop, await town.merchant(), "/desk/orders/o-1/refund"
    shop.do(PlaceOrder("o-1", "m-1", [Wanted("sencha", 2)]))
    shop.do(PayOrder("o-1", 2_560, "EUR", "transfer-1"))
    shop.do(CancelLines("o-1", "part", [Wanted("sencha", 1)]))
    outdated = (await merchant.get(path)).fields(path)
    shop.do(CancelOrder("o-1"))
    assert (await merchant.post(path, **outdated)).status == 409
    assert shop.totals().currencies[0].refund_due_minor == 2_560
    assert (await merchant.post(path, **(await merchant.get(path)).fields(path))).status == 303
    assert shop.totals().currencies[0].refund_due_minor == 0


async def test_the_payment_page_requires_an_address(town: Town) -> None:
    ann = await town.customer()
    where = (await ann.send("POST", "/api/orders", json=NO_ADDRESS)).location[4:]
    assert "Card number" not in (await ann.get(where)).words
    assert (await ann.post(f"{where}/pay", attempt="1", **CARD)).status == 422
    assert (await ann.post(f"{where}/address", ship_to=" \u200b")).status == 422
    assert (await (await town.customer("Eve")).post(f"{where}/address", ship_to="Rome")).status == 404
    assert not town.payments("authorised")
    assert (await ann.post(f"{where}/address", ship_to="Ann, Totnes")).location == where
    assert (await ann.post(f"{where}/pay", attempt="1", **CARD)).location == where
    assert (await ann.send("PUT", f"/api{where}/address", json={"ship_to": "Ann, Bath"})).status == 200
    await ann.post("/cart", **{"quantity:sencha": "1"})
    assert "Ann, Bath" in (await ann.get("/checkout")).words


async def test_version_1_hides_and_refuses_features_that_need_an_upgrade(tmp_path: Path) -> None:
    town = await open_town(tmp_path, version=1)
    ann, merchant = await town.customer(), await town.merchant()
    where = (await ann.send("POST", "/api/orders", json=NO_ADDRESS)).location[4:]
    assert (await ann.post(f"{where}/pay", **(await ann.get(where)).fields(f"{where}/pay"))).location == where
    page = await merchant.get(f"/desk{where}")
    assert [text in page.words for text in ("Mark as shipped", "Refund shipping", "Add address")] == [
        True,
        False,
        False,
    ]
    assert (await merchant.send("POST", f"/api{where}/shipping-refund")).json["code"] == "NeedsUpgrade"


async def test_imported_history_is_listed_but_not_packed_or_sold(town: Town) -> None:
    shop, merchant = town.log.shop, await town.merchant()
    apron = ImportedLine("APRON/S", 2, 2_900, "Linen apron")
    shop.do(ImportOrder("#2001", "m-1", [apron, apron], "EUR", MARCH_MS, 600, Status.SHIPPED, discount_minor=200))
    shop.do(ImportOrder("2023/7?", "", [apron], "EUR", MARCH_MS, status=Status.PAID))
    shop.do(ImportOrder("C-3", "", [ImportedLine("A100", -1, 425)], "EUR", MARCH_MS))
    for number in range(4):
        shop.do(ImportOrder(f"usd-{number}", "", [apron], "USD", MARCH_MS))
    assert (await merchant.get("/desk/products")).fields("/desk/products")["currency"] == "EUR"
    desk = await merchant.get("/desk")
    assert ("1 order to pack" in desk.words, "SKU APRON/S" in desk.words, "#2001" in desk.words) == (True, True, False)
    assert "apron" not in (await town.visit().get("/")).words
    for url in ("/desk/orders/%232001", "/orders/%232001"):
        words = (await merchant.get(url)).words
        assert "2 Mar 2023" in words
        assert "Subtotal €116.00 Shipping €0.00 Discount -€2.00 Total €114.00" in words
    assert "Credit note" in (await merchant.get("/desk/orders/C-3")).words
    where = "/desk/orders/2023%2F7%3F"
    assert (await merchant.post(where, ship="yes", **desk.fields(where))).status == 303
    assert (await merchant.get("/api/orders/2023%2F7%3F")).json["status"] == "shipped"
    assert sorted(await listed(merchant))[:3] == ["#2001", "2023/7?", "C-3"]


@pytest.mark.parametrize("sku", ["JUG 01/W", "CRÈME-1", "50%25=a;b", "#1?/stock"])
async def test_a_product_with_an_imported_sku_is_sold_and_edited(town: Town, sku: str) -> None:
    town.log.shop.do(ImportProduct(PutProduct(sku, "Jug", 1_299, "EUR"), stock=7))
    guest, merchant = town.visit(), await town.merchant()
    (where,) = re.findall(r'href="(/products/[^"]*)"', (await guest.get("/?q=jug")).text)
    await guest.post("/cart", **(await guest.get(where)).fields("/cart"))
    await guest.post("/sign-in", name="Ann", password=PASSWORD, new="yes")
    await guest.post("/checkout", **(await guest.get("/checkout")).fields("/checkout"), ship_to="Totnes")
    assert (await merchant.send("POST", "/api/orders", json={"lines": [{"sku": sku, "quantity": 2}]})).status == 201
    form = (await merchant.get(f"/desk{where}")).fields(f"/desk{where}")
    assert (await merchant.post(f"/desk{where}", **form | {"price": "14", "currency": "eur"})).status == 303
    product = (await guest.get(f"/api{where}")).json
    assert (product["sku"], product["on_hand"], product["price_minor"]) == (sku, 4, 1_400)


async def test_account_names_and_login_limits_are_case_insensitive(town: Town) -> None:
    await town.customer("Ann@example.org")
    visit = town.visit()
    assert (await visit.post("/sign-in", name="ann@example.org", password="another one", new="yes")).status == 409
    assert (await visit.post("/sign-in", name="ANN@example.org", password=PASSWORD)).status == 303
    for _ in range(ATTEMPTS_MAX):
        await visit.post("/sign-in", name="ann@example.org", password="wrong horse")
    assert (await visit.post("/sign-in", name="aNn@example.org", password="wrong horse")).status == 429


async def test_a_new_password_ends_the_other_sessions(town: Town) -> None:
    ann, other = await town.customer(), town.visit()
    other.cookies = dict(ann.cookies)
    assert (await ann.post("/account", password="wrong horse", new_password="battery staple")).status == 401
    assert (await ann.post("/account", password=PASSWORD, new_password="short")).status == 422
    assert (await ann.post("/account", password=PASSWORD, new_password="battery staple")).status == 303
    assert ["Password changed" in (await ann.get("/account")).words for _ in range(2)] == [True, False]
    assert (await other.get("/orders?cursor=ff")).location == "/sign-in?next=/orders%3Fcursor%3Dff"
    assert (await other.post("/sign-in", name="Ann", password="battery staple")).status == 303


async def test_prices_show_the_added_tax_and_shipping(town: Town) -> None:
    for url in ("/", "/products/sencha"):
        assert "excl. 19% tax, plus €4.90 shipping (free from €50.00)" in (await town.visit().get(url)).words


@pytest.mark.parametrize(
    ("url", "changes"),
    [
        ("/desk/terms", {"tax": "101"}),
        ("/desk/terms", {"shipping": "99999999"}),
        ("/desk/terms", {"free_from": "9" * 15}),
        ("/desk/products/sencha", {"price": "99999999"}),
        ("/desk/products/sencha", {"picture_url": "x" * 501}),
    ],
)
async def test_errors_name_no_internal_field(town: Town, url: str, changes: dict[str, str]) -> None:
    merchant = await town.merchant()
    form = (await merchant.get(url.removesuffix("/terms"))).fields(url)
    answer = await merchant.post(url, **form | changes)
    assert (answer.status, "_" in answer.words) == (422, False)
