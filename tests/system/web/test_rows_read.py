"""No query, page, API route or timer reads more rows in a lived-in shop that is three or ten times as large.

Every query class and every route needs an entry here. ``exemptions`` lists the exceptions, with their reasons.
"""

import itertools
import re
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple, get_args

import pytest
import trio
import trio.testing

from bench.load import shop_history
from bench.load.shop_history import BEST_SELLER, CURRENCY, DAYS, MERCHANT, RARE_WORD, REGULAR, REGULAR_LOGIN, order_id
from replog.apply.machine_wrapper import MachineWrapper
from replog.state_machine import Command, version_range
from shop_sm import Shop, commands, queries
from shop_sm.answers import InvalidQuery, NotFound
from shop_sm.handlers.expiry import TIMER
from shop_sm.limits import PAY_WITHIN_MS_MAX, SEARCHED_PER_QUERY_MAX
from shop_sm.order_status import Status
from shop_sm.results import Refusal
from shop_sm.web.api.dispatch import Service
from shop_sm.web.app import web_app
from shop_sm.web.services.authentication import Authenticator, user_of
from shop_sm.web.services.change_feed_follower import Feed
from shop_sm.web.services.payments import TestProvider
from shop_sm.web.services.retrying_client import RetryingShop
from shop_sm.web.services.shop_version import ShopVersion
from tests.unit.shop_sm.memory_log import MemoryLog
from tests.unit.shop_sm.shop_under_test import ShopUnderTest

from .asgi_clients import PASSWORD, QUICK, FakeBrowser, open_site

SMALL, MEDIUM, LARGE = 6_000, 18_000, 60_000
"""The numbers of orders. The smallest already fills every page, including that of the regular customer's orders."""
ROWS_MAX = 2 * DAYS
"""The limit for what does not grow. The totals add up one row for each day."""
OLD_ORDER = order_id(100)
LINES = [{"sku": BEST_SELLER, "quantity": 1}]
CARD = {"card": "4242424242424242", "attempt": "1"}
PRODUCT = {"name": "Mug", "currency": CURRENCY}

QUERIES: dict[str, queries.Query] = {
    "product": queries.ProductQuery(BEST_SELLER),
    "products": queries.ProductsQuery(),
    "product search": queries.ProductSearchQuery(RARE_WORD),
    "products to count": queries.ProductsToCountQuery(""),
    "low stock": queries.LowStockQuery(5),
    "stock": queries.StockQuery(BEST_SELLER),
    "adjustments": queries.AdjustmentsQuery(BEST_SELLER, limit=10),
    "customer": queries.CustomerQuery(name=REGULAR_LOGIN.upper()),
    "login": queries.LoginQuery(REGULAR),
    "cart": queries.CartQuery(REGULAR),
    "guest cart": queries.GuestCartQuery("guest"),
    "cached replies": queries.CachedRepliesQuery(REGULAR, ["key"]),
    "order": queries.OrderQuery(OLD_ORDER),
    "orders by id": queries.OrdersByIdQuery([order_id(number) for number in range(50)]),
    "orders of a customer": queries.CustomerOrdersQuery(REGULAR, limit=50),
    "orders": queries.OrdersQuery(limit=3),
    "order search": queries.OrdersQuery(search="no such text"),
    **{f"newest {status.name}": queries.OrdersQuery(status, limit=10) for status in Status},
    **{f"oldest {status.name}": queries.StatusOrdersQuery(status, limit=10) for status in Status},
    "refunds due": queries.RefundsDueQuery(Status.DELIVERED),
    "totals": queries.TotalsQuery(),
    "days": queries.DaysQuery(),
    "audit page": queries.AuditQuery(b"o", 100),
    "full audit": queries.FullAuditQuery(),
    "shelves": queries.ShelvesQuery([BEST_SELLER], "count"),
    "stock doubts": queries.StockDoubtsQuery(
        [commands.ImportDatedProduct(commands.PutProduct(BEST_SELLER, "Mug", 100, CURRENCY), stock=1)]
    ),
    "figure effects": queries.FigureEffectsQuery(
        [commands.ImportFigure(commands.PutProduct(BEST_SELLER, "Mug", 100, CURRENCY), stock=1)]
    ),
    "pending goods": queries.PendingGoodsQuery(10**12, is_woocommerce=True),
    "events": queries.EventsQuery(),
    "terms": queries.TermsQuery(CURRENCY),
    "commands": queries.CommandsQuery(),
    "spellings": queries.SpellingsQuery("order", ["7", "0042"]),
}

# Requests with their bodies. A status in braces stands for a new order of the regular customer that has this status.
CUSTOMER_REQUESTS: dict[str, Any] = {
    "GET /": None,
    "GET /?q=tea": None,
    f"GET /?q={RARE_WORD}": None,
    f"GET /products/{BEST_SELLER}": None,
    "GET /static/shop.css": None,
    "GET /static/shop.js": None,
    "GET /static/leaf.svg": None,
    "GET /pictures/tin-336633.svg": None,
    "GET /sign-in": None,
    "POST /sign-in": {"name": REGULAR_LOGIN, "password": PASSWORD},
    "POST /sign-out": {"everywhere": ""},
    "GET /account": None,
    "POST /account": {"password": PASSWORD, "new_password": PASSWORD},
    "POST /cart": {f"quantity:{BEST_SELLER}": "1"},
    "GET /cart": None,
    "GET /checkout": None,
    "POST /checkout": {"ship_to": "1 Quay"},
    "GET /orders": None,
    f"GET /orders/{OLD_ORDER}": None,
    "POST /orders/{placed}/pay": CARD,
    "POST /orders/{placed}/address": {"ship_to": "2 Quay"},
    "GET /orders/{paid}/cancel": None,
    "POST /orders/{paid}/cancel": {},
    "GET /api/openapi.json": None,
    "POST /api/customers": {"name": "new@example.org", "password": PASSWORD},
    "POST /api/sessions": {"name": REGULAR_LOGIN, "password": PASSWORD},
    "DELETE /api/sessions": None,
    "GET /api/products": None,
    f"GET /api/products/{BEST_SELLER}": None,
    f"PUT /api/cart/{BEST_SELLER}": {"quantity": 2},
    "GET /api/cart": None,
    "POST /api/orders": {"lines": LINES},
    "GET /api/orders?limit=50": None,
    f"GET /api/orders/{OLD_ORDER}": None,
    "POST /api/orders/{placed}/payment": CARD,
    "POST /api/orders/{paid}/cancellation": {},
    "PUT /api/orders/{paid}/address": {"ship_to": "2 Quay"},
}
MERCHANT_REQUESTS: dict[str, Any] = {
    "GET /desk": None,
    "GET /desk/orders": None,
    "GET /desk/orders?status=placed": None,
    "GET /desk/orders?status=delivered": None,
    "GET /desk/orders?status=refund_due": None,
    f"GET /desk/orders?customer={REGULAR}": None,
    f"GET /desk/orders?q={REGULAR_LOGIN}": None,
    "GET /desk/orders?q=nowhere": None,
    f"GET /desk/orders/{OLD_ORDER}": None,
    "POST /desk/orders/{paid}": {"ship": "", "units": "2"},
    "POST /desk/orders/{paid}/address": {"ship_to": "2 Quay"},
    "GET /desk/orders/{paid}/cancel": None,
    "POST /desk/orders/{paid}/cancel": {},
    f"GET /desk/orders/{{shipped}}/return?units-{BEST_SELLER}=1": None,
    "POST /desk/orders/{shipped}/return": {f"units-{BEST_SELLER}": "1", "units": "2", "reference": "back"},
    "GET /desk/orders/{paid}/shipping-refund": None,
    "POST /desk/orders/{paid}/shipping-refund": {},
    "GET /desk/orders/{refund_due}/refund": None,
    "POST /desk/orders/{refund_due}/refund": {"owed": "3558"},
    "POST /desk/terms": {"currency": "USD", "tax": "7"},
    "GET /desk/products": None,
    f"GET /desk/products?q={RARE_WORD}": None,
    f"GET /desk/products/{BEST_SELLER}": None,
    "POST /desk/products": PRODUCT | {"sku": "mug", "price": "9"},
    "POST /desk/products/mug": PRODUCT | {"price": "8"},
    "POST /desk/products/mug/withdraw": {"revision": "2"},
    f"POST /desk/products/{BEST_SELLER}/stock": {"delta": "1", "reference": "found"},
    "GET /desk/products?only=to_count": None,
    f"GET /desk/products/{BEST_SELLER}/count": None,
    f"POST /desk/products/{BEST_SELLER}/count": {"units": "100000"},
    "GET /desk/orders/{shipped}/forget": None,
    "POST /desk/orders/{shipped}/forget": {},
    "GET /api/orders?q=": None,
    "GET /api/orders?q=nowhere": None,
    "GET /api/orders?status=placed": None,
    "POST /api/orders/{paid}/shipment": None,
    "POST /api/orders/{shipped}/delivery": None,
    "POST /api/orders/{shipped}/return": {"lines": LINES, "reference": "back"},
    "POST /api/orders/{paid}/shipping-refund": None,
    "PUT /api/products/mug": PRODUCT | {"price_minor": 700},
    "DELETE /api/products/mug": None,
    f"POST /api/products/{BEST_SELLER}/adjustments": {"delta": 1, "reference": "found-too"},
    f"GET /api/products/{BEST_SELLER}/adjustments?limit=10": None,
    "GET /api/days": None,
    "GET /api/events": None,
    "GET /events": None,
    f"GET /desk/customers/{REGULAR}/forget": None,
    f"POST /desk/customers/{REGULAR}/forget": {},
}


class Exemption(NamedTuple):
    """Why a query may read many rows, and how many at most in the large shop."""

    reason: str
    rows_max: int


def exemptions(orders: int) -> dict[tuple[str, str], Exemption]:
    """Return the exceptions, by entry and query class. The other queries of the same page are still checked."""
    products = orders // shop_history.ORDERS_PER_PRODUCT
    product_search = Exemption(
        "No index has the words of products, so a search reads each product once.", products + 10
    )
    step_rows = 4 * SEARCHED_PER_QUERY_MAX + products
    search_step = Exemption("One query of a search reads a fixed number of orders, and each product once.", step_rows)
    order_search = Exemption(
        "No index has the text of orders. The page searches until its time limit.",
        step_rows * orders // SEARCHED_PER_QUERY_MAX,
    )
    low_stock = Exemption("An index by stock would add writes to every line of every order.", products + 10)
    to_count = Exemption("No index has the marked products, so the query reads each product once.", products + 10)
    count = Exemption("A count reads two rows for each open order, which is one in nine.", orders // 4)
    return {
        ("product search", "ProductSearchQuery"): product_search,
        (f"GET /?q={RARE_WORD}", "ProductSearchQuery"): product_search,
        (f"GET /desk/products?q={RARE_WORD}", "ProductSearchQuery"): product_search,
        ("GET /desk/orders?q=nowhere", "OrdersQuery"): order_search,
        ("order search", "OrdersQuery"): search_step,
        ("GET /api/orders?q=nowhere", "OrdersQuery"): search_step,
        ("products to count", "ProductsToCountQuery"): to_count,
        ("GET /desk", "ProductsToCountQuery"): to_count,
        ("GET /desk/products?only=to_count", "ProductsToCountQuery"): to_count,
        ("low stock", "LowStockQuery"): low_stock,
        ("GET /desk", "LowStockQuery"): low_stock,
        ("GET /desk/orders?status=refund_due", "OrdersQuery"): Exemption(
            "No index has partial refunds, so the page reads the orders of the days that owe one.", orders // 2
        ),
        ("GET /desk", "RefundsDueQuery"): Exemption(
            "No index has partial refunds, so the page reads the orders of the days that owe one.",
            2 * shop_history.PENDING_REFUNDS * orders // DAYS,
        ),
        (f"GET /desk/products/{BEST_SELLER}", "AdjustmentsQuery"): Exemption(
            "A product's stock ledger is stored by reference, and the page sorts it by time.",
            orders // shop_history.ORDERS_PER_DELIVERY + 10,
        ),
        (f"POST /desk/customers/{REGULAR}/forget", "commands"): Exemption(
            "Each of the customer's orders may have an address.", 3 * orders // 100
        ),
        ("shelves", "ShelvesQuery"): count,
        (f"GET /desk/products/{BEST_SELLER}/count", "ShelvesQuery"): count,
        (f"POST /desk/products/{BEST_SELLER}/count", "ShelvesQuery"): count,
        (f"POST /desk/products/{BEST_SELLER}/count", "StatusOrdersQuery"): Exemption(
            "A count looks for the product in each open order, and reads its customer too.", orders // 2
        ),
        ("pending goods", "PendingGoodsQuery"): Exemption(
            "A product import reads two rows for each unpaid order.", orders // 4
        ),
        ("full audit", "FullAuditQuery"): Exemption(
            "It checks every record and the records that it names.", 20 * orders
        ),
    }


class CountingView:
    """Passes every call to a state or a view, and counts the rows that it returns."""

    def __init__(self, view: Any, machine: CountingShop, reader: str) -> None:
        self._view, self._machine, self._reader = view, machine, reader

    def __getattr__(self, name: str) -> Any:
        assert name in ("put", "delete", "cancel", "long_queries", "versions"), f"count the rows that {name} reads"
        return getattr(self._view, name)

    def get(self, *arguments: Any) -> Any:
        self._machine.rows[self._machine.entry, self._reader] += 1
        return self._view.get(*arguments)

    def scan(self, *arguments: Any, **options: Any) -> Iterator[tuple[bytes, bytes]]:
        for row in self._view.scan(*arguments, **options):
            self._machine.rows[self._machine.entry, self._reader] += 1
            yield row

    def schedule(self, name: str, *arguments: Any) -> None:
        assert name == TIMER, f"add an entry for the timer {name!r}"
        self._view.schedule(name, *arguments)


class CountingShop(MachineWrapper):
    """Counts the rows that the shop reads for the current ``entry``, by query class."""

    def __init__(self) -> None:
        super().__init__(Shop())
        self.entry = ""
        self.rows = Counter[tuple[str, str]]()

    def apply(self, state: Any, command: Command) -> bytes:
        return super().apply(CountingView(state, self, "commands") if self.entry else state, command)

    def query(self, view: Any, request: bytes) -> bytes:
        reader = type(queries.decode_query(request)).__name__
        return super().query(CountingView(view, self, reader) if self.entry else view, request)


class LivedInSite:
    """A lived-in shop at the newest version, and its web application."""

    def __init__(self, orders: int) -> None:
        self.machine, self._numbers = CountingShop(), itertools.count()
        version = version_range(self.machine)[1]
        self.shop = ShopUnderTest(self.machine, version=version)
        self.shop.wait(int(time.time() * 1000) - self.shop.now_ms)  # the dashboard shows the days before the real one
        for batch in shop_history.history(orders, self.shop.now_ms // 86_400_000, QUICK.hash(PASSWORD)):
            self._run(batch)
        client, provider = RetryingShop(MemoryLog(self.shop)), TestProvider()
        self._authenticator = Authenticator(client, "a secret of this test")
        self._authenticator.hasher = QUICK
        service = Service(client, self._authenticator, provider, ShopVersion(version))
        self._app = web_app(service, Feed(client, provider), is_https=False)

    def _run(self, batch: commands.Batch) -> None:
        assert [result for result in self.shop.do(batch).results if isinstance(result, Refusal)] == []

    def _new_order(self, status: str) -> str:
        order = f"new-{next(self._numbers)}"
        placed = self.shop.do(commands.CheckOut(order, REGULAR, [commands.Wanted(BEST_SELLER, 2)], ship_to="1 Quay"))
        if status != "placed":
            rest = {"paid": [], "shipped": [commands.ShipOrder(order)], "refund_due": [commands.CancelOrder(order)]}
            self._run(commands.Batch([commands.PayOrder(order, placed.total_minor, CURRENCY, order), *rest[status]]))
        return order

    async def send(self, customer: str, request: str, body: Any) -> None:
        """Send a request, which must succeed. Its preparation is not counted."""
        self.machine.entry = ""
        token = self._authenticator.token_for(user_of(self.shop.ask(queries.LoginQuery(customer))))
        browser = FakeBrowser(self._app, {"session": token}, {"authorization": f"Bearer {token}"})
        method, url = re.sub(r"\{(\w+)\}", lambda found: self._new_order(found[1]), request).split()
        if method == "POST" and url.endswith(("/checkout", "/count")):
            body = (await browser.get(url)).fields(url) | body
        self.machine.entry = request
        with trio.move_on_after(1 if url == "/events" else float("inf")):
            answer = await browser.send(method, url, **{"json" if url.startswith("/api") else "form": body})
            assert answer.status < (300 if method == "GET" else 400), (request, answer.words or answer.text)
            assert "sign-in" not in answer.headers.get("location", ""), request


async def rows_read(orders: int) -> Counter[tuple[str, str]]:
    site = LivedInSite(orders)
    for name, query in QUERIES.items():
        site.machine.entry = name
        assert not isinstance(site.shop.ask(query), InvalidQuery | NotFound), name
    for customer, requests in ((REGULAR, CUSTOMER_REQUESTS), (MERCHANT, MERCHANT_REQUESTS)):
        for request, body in requests.items():
            await site.send(customer, request, body)
    site.machine.entry = TIMER
    site.shop.wait(PAY_WITHIN_MS_MAX)  # one slot, in which every unpaid order is overdue
    assert site.machine.rows[TIMER, "commands"]
    return site.machine.rows


async def test_every_query_and_route_has_an_entry(tmp_path: Path) -> None:
    assert {type(query) for query in QUERIES.values()} == set(get_args(queries.Query))
    sent = [request.partition("?")[0].split() for request in CUSTOMER_REQUESTS | MERCHANT_REQUESTS]
    missing = [
        (route.methods, route.path)
        for route in (await open_site(tmp_path)).app.routes
        if not any(method in route.methods and route.path_regex.match(path) for method, path in sent)
    ]
    assert missing == []


@pytest.mark.slow
@pytest.mark.parametrize("orders", [MEDIUM, pytest.param(LARGE, marks=pytest.mark.long)])
async def test_the_rows_read_do_not_grow_with_the_shop(orders: int, autojump_clock: trio.testing.MockClock) -> None:
    """The clock stands still during a request, so a page's time limit cannot hide a scan."""
    small, large = await rows_read(SMALL), await rows_read(orders)
    exempt = exemptions(orders)
    # The orders of a page have a random number of lines, so equal pages differ a little.
    growing = {key for key, rows in large.items() if rows > min(1.25 * small[key] + 10, ROWS_MAX)}
    faults = [key for key in growing if key not in exempt or large[key] > exempt[key].rows_max]
    assert not faults, "\n".join(f"{key}: {small[key]:,} rows, then {large[key]:,}" for key in sorted(faults))
    assert exempt.keys() - growing == set(), "these exceptions are no longer needed"
