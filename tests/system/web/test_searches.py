"""Searches find what was asked for, and leave room for other reads."""

import re
from urllib.parse import urlencode

import pytest
import trio
import trio.testing

from shop_sm import commands as c
from shop_sm import queries as q
from shop_sm.answers import decode_answer

from .asgi_clients import ShopSite
from .test_back_office import MARCH_MS, listed
from .test_pages import pages_of

LINES = [c.ImportedLine("old", 2, 100)]


def record_answers(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    answers, query = [], site.log.query

    async def recording(request, **options):
        answers.append(decode_answer(reply := await query(request, **options)))
        return reply

    monkeypatch.setattr(site.log, "query", recording)
    return answers


async def test_the_node_filters_products(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("shop_sm.handlers.queries.SEARCHED_PER_QUERY_MAX", 2)
    names = {"zz-1": "Große Kanne", "zz-2": "Grosse Tasse", "zz-3": "Kanne, grosse"}
    site.log.shop.do(c.Batch([*(c.PutProduct(*one, 1, "EUR") for one in names.items()), c.WithdrawProduct("zz-3")]))
    answers = record_answers(site, monkeypatch)
    for visit, path, expected in (
        (site.visit(), "/", {"zz-1"}),
        (await site.merchant(), "/desk/products", {"zz-1", "zz-3"}),
    ):
        assert set(re.findall(r"zz-\d", (await visit.get(f"{path}?q=kanne+GROSS+ZZ")).text)) == expected
    assert sum(len(getattr(answer, "products", ())) for answer in answers) == 3


@pytest.mark.slow
async def test_the_dashboard_reads_only_the_days_that_owe(site: ShopSite, monkeypatch: pytest.MonkeyPatch) -> None:
    orders = [c.ImportOrder(f"o-{n}", "", LINES, "EUR", MARCH_MS + n // 4 * 86_400_000) for n in range(240)]
    site.log.shop.do(c.Batch(orders))
    site.log.shop.do(c.Batch([c.ReturnLines(order.order, "r", [c.Wanted("old", 1)]) for order in orders[3::8]]))
    answers = record_answers(site, monkeypatch)
    page = await (await site.merchant()).get("/desk")
    assert re.findall(r"o-\d+", page.words) == [order.order for order in orders[3::8]]
    assert sum(len(getattr(answer, "orders", ())) for answer in answers) == 30


@pytest.mark.slow
@pytest.mark.parametrize("text", ["Bea@Example.org", "c-7"])
@pytest.mark.parametrize("page_length", [1, 2, 3])
async def test_a_customers_orders_come_before_the_other_matches(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, text: str, page_length: int
) -> None:
    monkeypatch.setattr("shop_sm.web.pages.back_office_orders.DESK_ORDERS_A_PAGE", page_length)
    site.log.shop.do(c.SignUp("c-7", "bea@example.org", "$argon2id$"))
    for n, (customer, ship_to) in enumerate([("", text), *[("c-7", "")] * 3, ("", ""), ("c-8", f"c/o {text}")]):
        site.log.shop.do(c.ImportOrder(f"o-{n}", customer, LINES, "EUR", MARCH_MS + n, ship_to=ship_to))
    merchant = await site.merchant()
    pages = await pages_of(merchant, f"/desk/orders?q={text}", "Search older orders")
    assert re.findall(r"\bo-(\d) ", " ".join(pages)) == list("32150")
    assert await listed(merchant, q=text, status="paid") == []


async def test_two_searches_run_at_once_and_other_reads_pass_them(
    site: ShopSite, monkeypatch: pytest.MonkeyPatch, mock_clock: trio.testing.MockClock
) -> None:
    merchant, query, release = await site.merchant(), site.log.query, trio.Event()
    begun, statuses = [], []

    async def slow(request, **options):
        if getattr(q.decode_query(request), "search", ""):
            begun.append(request)
            await release.wait()
        return await query(request, **options)

    async def search(url: str) -> None:
        statuses.append((await merchant.get(url)).status)

    monkeypatch.setattr(site.log, "query", slow)
    async with trio.open_nursery() as nursery:
        for url in ("/?q=x", "/api/orders?q=x", "/desk/orders?q=x", "/desk/products?q=x"):
            nursery.start_soon(search, url)
            await trio.testing.wait_all_tasks_blocked()
            mock_clock.jump(6)
        assert [(await merchant.get(url)).status for url in ("/", "/orders")] == [200, 200]
        await trio.testing.wait_all_tasks_blocked()
        assert (len(begun), statuses) == (2, [503])
        release.set()
    assert statuses == [503, 200, 200, 200]


@pytest.mark.parametrize(
    ("name", "typed"),
    [
        ("Crème", "creme"),
        ("Creme", "CRÈME"),
        ("Cre\u0300me", "crème"),
        ("Smørrebrød", "smorrebrod"),
        ("Zoë\u2019s", "zoe's"),
    ],
)
async def test_a_product_search_ignores_accents(site: ShopSite, name: str, typed: str) -> None:
    site.log.shop.do(c.Batch([c.PutProduct("zz-1", name, 1, "EUR"), c.PutProduct("zz-2", "Cream", 1, "EUR")]))
    assert set(re.findall(r"zz-\d", (await site.visit().get("/?" + urlencode({"q": typed}))).text)) == {"zz-1"}


@pytest.mark.slow
async def test_an_order_search_finds_a_copied_address_and_keeps_the_customer(site: ShopSite) -> None:
    merchant, shop, tea = await site.merchant(), site.log.shop, [c.Wanted("sencha", 1)]
    shop.do(c.RegisterCustomer("zoe", "Zoë"))
    for order, customer, street in [("o-1", "zoe", "Mill"), ("o-2", "zoe", "Elm"), ("o-3", "m-1", "Elm")]:
        shop.do(c.CheckOut(order, customer, tea, ship_to=f"Zoë\r\n12  {street} Lane,\r\nTotnes"))
    shop.do(c.Batch([c.CancelOrder("o-1"), c.CancelOrder("o-3")]))

    async def found(**query: str) -> set[str]:
        return set(re.findall(r"o-\d", (await merchant.get("/desk/orders?" + urlencode(query))).words))

    for copied in ("Zoë 12 Mill Lane, Totnes", "Zoë, 12 Mill Lane,, Totnes", "zoe  12\xa0mill lane\ntotnes "):
        assert await found(q=copied) == {"o-1"}
    assert 'name="customer" value="zoe"' in (await merchant.get("/desk/orders?customer=zoe")).text
    assert await found(customer="zoe", status="cancelled") == {"o-1"}
    assert await found(customer="zoe", q="elm") == {"o-2"}
    assert await found(customer="zoe", q="o-3") == set()


@pytest.mark.parametrize(
    ("stock", "shown"), [((0, 1, 1), "from €6.00"), ((0, 0, 1), "€7.00"), ((0, 0, 0), "from €5.00")]
)
async def test_the_catalogue_shows_a_price_that_can_be_had(site: ShopSite, stock: tuple[int, ...], shown: str) -> None:
    for number, units in enumerate(stock):
        site.log.shop.do(c.PutProduct(f"apron~{number}", f"Apron, {number}", 500 + 100 * number, "EUR"))
        if units:
            site.log.shop.do(c.AdjustStock(f"apron~{number}", units, "d"))
    assert f"Apron {shown}" in (await site.visit().get("/")).words
