"""Lists have full pages and links in both directions, and a filter or a search finds what an order's page shows."""

import html
import random
import re

import msgspec
import pytest

from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm.order_status import Status
from shop_sm.web.pages.catalogue import PRODUCTS_A_PAGE
from shop_sm.web.pages.paging import TRAIL_MAX

from .asgi_clients import Answer, FakeBrowser, ShopSite
from .test_back_office import MARCH_MS, listed

pytestmark = pytest.mark.slow
LINES = [c.ImportedLine("old", 2, 100)]


def link(page: Answer, text: str) -> str:
    found = re.search(rf'href="([^"]*)">{text}</a>', page.text)
    return html.unescape(found[1]) if found else ""


async def follow(visit: FakeBrowser, url: str, text: str) -> list[Answer]:
    pages = [await visit.get(url)]
    while url := link(pages[-1], text):
        pages.append(await visit.get(url))
    return pages


@pytest.mark.parametrize("seed", range(4))
async def test_each_family_is_listed_once_on_full_pages(site: ShopSite, seed: int) -> None:
    shop, rng, visit = site.log.shop, random.Random(seed), site.visit()
    for name in [f"p{number}{end}" for number in range(40) for end in ("", "-x")] + ["z" * 64]:
        variants = rng.choices([0, 2, 60, 130], [30, 10, 2, 1])[0] if len(name) < 64 else 0
        skus = [name] * (not variants or rng.random() < 0.5) + [f"{name}~{number}" for number in range(variants)]
        withdrawn = [c.WithdrawProduct(sku) for sku in skus if rng.random() < 0.1]
        shop.do(c.Batch([*(c.PutProduct(sku, sku, 100, "EUR") for sku in skus), *withdrawn]))
    everything, after = [], ""
    while True:
        page = shop.ask(q.ProductsQuery("", after, 1_000))
        everything += page.products
        if not (after := page.next_after):
            break
    pages = await follow(visit, "/", "Next page")
    entries = [re.findall(r'href="/products/([^"~]*)', page.text) for page in pages]
    families = {one.sku.partition("~")[0] for one in everything if not one.is_withdrawn}
    assert sorted(name for page in entries for name in page) == sorted(families)
    assert ({len(page) for page in entries[:-1]}, bool(entries[-1])) == ({PRODUCTS_A_PAGE}, True)
    backwards = await follow(visit, link(pages[-2], "Next page"), "Previous page")
    assert [page.words for page in reversed(backwards)] == [page.words for page in pages]
    assert (await visit.get(f"/products/{'z' * 64}")).status == 200


async def test_the_link_back_ends_on_the_first_page_of_a_long_list(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("shop_sm.web.pages.catalogue.PRODUCTS_A_PAGE", 1)
    site.log.shop.do(c.Batch([c.PutProduct(f"p-{number}", "Pot", 1, "EUR") for number in range(TRAIL_MAX + 5)]))
    pages = await follow(site.visit(), "/?q=p-", "Next page")
    backwards = await follow(site.visit(), link(pages[-2], "Next page"), "Previous page")
    assert (len(backwards), link(backwards[-1], "First page")) == (TRAIL_MAX + 1, "/?q=p-")


@pytest.mark.parametrize(
    ("names", "choices"),
    [
        (["Shirt, red, large", "Shirt, red, small", "Shirt, blue, large"], ["red, large", "red, small", "blue, large"]),
        (["Shirt", "Shirt, red"], ["Shirt", "red"]),
        (["Shirt, red", "Shirt, red", "Shirt, blue"], ["red (a~0)", "red (a~1)", "blue"]),
    ],
)
async def test_each_choice_is_distinct(site: ShopSite, names: list[str], choices: list[str]) -> None:
    site.log.shop.do(c.Batch([c.PutProduct(f"a~{number}", name, 100, "EUR") for number, name in enumerate(names)]))
    page = await site.visit().get("/products/a~0")
    assert re.findall(r'type="radio"[^>]*>\s*<span><bdi>([^<]*)<', page.text) == choices
    assert "Shirt €1.00" in (await site.visit().get("/")).words


@pytest.mark.parametrize("is_old_node", [False, True])
async def test_a_filter_finds_what_the_orders_page_shows(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, is_old_node: bool
) -> None:
    monkeypatch.setattr("shop_sm.web.pages.back_office_orders.DESK_ORDERS_A_PAGE", 3)
    shop, rng, merchant, query = site.log.shop, random.Random(1), await site.merchant(), site.log.query

    async def without_label(request: bytes, **options: object) -> bytes:
        asked = q.decode_query(request)
        asked = msgspec.structs.replace(asked, label="") if isinstance(asked, q.OrdersQuery) else asked
        return await query(q.encode_query(asked), **options)

    if is_old_node:
        monkeypatch.setattr(site.log, "query", without_label)
    shop.do(c.ImportOrder("o-99", "m-1", [c.ImportedLine("old", -1, 100)], "EUR", MARCH_MS))
    for number in range(60):
        name, status = f"o-{number}", rng.choice([*Status, Status.PAID, Status.SHIPPED, Status.DELIVERED])
        placed_ms = MARCH_MS + rng.randrange(25) * 86_400_000
        shop.do(c.ImportOrder(name, "m-1", LINES, rng.choice(["EUR", "USD"]), placed_ms, status=status))
        reduce = c.CancelLines if status is Status.PAID else c.ReturnLines
        steps = [reduce(name, "r", [c.Wanted("old", rng.randint(1, 2))]), c.RefundLines(name, "r")]
        for step in steps[: rng.randrange(3)]:
            shop.do(step)
    pages = {f"o-{number}": (await merchant.get(f"/desk/orders/o-{number}")).words for number in [*range(60), 99]}
    options = re.findall(r'<option value="(\w+)">([^<]*)<', (await merchant.get("/desk/orders")).text)
    in_part = {"Returned": r"items? returned:", "Refund pending": r"refund pending"}
    assert in_part.keys() <= {words for _, words in options}
    for value, words in options:
        shown = rf"Order o-\d+ {words} |{in_part.get(words, '^$')}"
        expected = sorted(name for name, text in pages.items() if re.search(shown, text))
        assert expected, words
        for more in ("", "&customer=m-1"):
            found = await follow(merchant, f"/desk/orders?status={value}{more}", "Older orders")
            assert sorted(re.findall(r"o-\d+", " ".join(page.words for page in found))) == expected, words
            assert "orders found" not in found[-1].words


@pytest.mark.parametrize("customer", ["", "m-1"])
async def test_a_search_finds_what_the_orders_page_shows(site: ShopSite, customer: str) -> None:
    merchant = await site.merchant()
    site.log.shop.do(c.PlaceOrder("1001", "m-1", [c.Wanted("sencha", 1), c.Wanted("whisk", 1)]))
    site.log.shop.do(c.ImportOrder("#2002", "m-1", LINES, "EUR", MARCH_MS, ship_to="Bea Smith\n3 Quay\nTotnes"))
    for text in ("first flush", "whisk flush", "merchant sencha", "#1001", "1001"):
        assert await listed(merchant, q=text, customer=customer) == ["1001"], text
    for text in ("totnes bea", "2002", "#2002"):
        assert await listed(merchant, q=text, customer=customer) == ["#2002"], text
    assert await listed(merchant, q="totnes sencha", customer=customer) == []


@pytest.mark.parametrize("hits", [50, 51])
async def test_a_full_last_page_has_no_link_onward(site: ShopSite, hits: int) -> None:
    streets = ["Mill Lane"] * 5 + ["Quay"] * hits
    orders = [c.ImportOrder(f"o-{n}", "", LINES, "EUR", MARCH_MS, ship_to=street) for n, street in enumerate(streets)]
    site.log.shop.do(c.Batch(orders))
    pages = await follow(await site.merchant(), "/desk/orders?q=quay", "Search older orders")
    assert [len(re.findall(r"o-\d+", page.words)) for page in pages] == [50, 1][: hits - 49]


async def test_shipping_stays_on_its_page_of_the_dashboard(site: ShopSite) -> None:
    orders = [c.ImportOrder(f"o-{number}", "", LINES, "EUR", MARCH_MS, status=Status.PAID) for number in range(102)]
    site.log.shop.do(c.Batch(orders))
    merchant = await site.merchant()
    page = (await follow(merchant, "/desk", "More orders to pack"))[-1]
    for shipped, first_left in (("o-100", "o-101"), ("o-101", "o-50")):
        action = re.search(rf'action="(/desk/orders/{shipped}[^"]*)"', page.text)[1]
        page = await merchant.post(html.unescape(action), **page.fields(action), ship="yes")
        while page.status == 303:
            page = await merchant.get(page.location)
        assert re.findall(r"o-\d+", page.words)[:2] == [shipped, first_left]
