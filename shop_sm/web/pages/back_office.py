"""The merchant's pages: orders to ship, low stock, sales, and catalogue management."""

from __future__ import annotations

import secrets
import time
from contextlib import aclosing
from functools import partial
from urllib.parse import quote

import anyio
from starlette.responses import Response

from shop_sm import answers, queries
from shop_sm.commands import (
    AdjustStock,
    ChangeProduct,
    DeliverOrder,
    PutProduct,
    ReturnLines,
    SetTerms,
    ShipOrder,
    Wanted,
    WithdrawProduct,
)
from shop_sm.limits import PAGE_MAX
from shop_sm.model.currencies import DECIMALS
from shop_sm.model.refunds_due import find_debts
from shop_sm.order_status import Status
from shop_sm.results import InvalidField, Refusal, TermsDiffer, TransitionRefused
from shop_sm.web.forms import (
    parse_hidden,
    parse_percent,
    parse_pieces,
    parse_price,
    parse_product_name,
    parse_quantity,
    parse_seen,
)
from shop_sm.web.problems import Problem, refused
from shop_sm.web.services.idempotent_transitions import refusal_of
from shop_sm.web.services.retrying_client import WITHIN_S

from .charts import bars
from .rendering import View
from .storefront import show_order

LOW = 5
SHOWN = 50
SEARCHED_S = 1.0
"""The time limit for a search that has no index. It is enough to scan about a million products."""
DAYS_SHOWN = 30
ROWS_A_PAGE = 100
SEEN_TERMS = ("seen_tax_ppm", "seen_shipping_minor", "seen_free_from_minor")


async def desk(view: View, status: int = 200, trouble: str = "") -> Response:
    """Render the merchant's dashboard, with one page of each list. The query string holds each list's cursor.

    Sales, tax and shipping are shown for the requested currency, or else for the currency with the most orders.
    """
    to_ship, on_the_way = [
        await view.ask(queries.StatusOrdersQuery(status, view.cursor(name), SHOWN), answers.OrdersPage)
        for status, name in ((Status.PAID, "to_ship"), (Status.SHIPPED, "on_the_way"))
    ]
    low = await running_low(view, view.request.query_params.get("low", ""))
    totals = await view.ask(queries.TotalsQuery(), answers.Totals)
    currency = asked = view.form.get("currency") or view.request.query_params.get("currency", "")
    if currency not in DECIMALS:
        currency = max(totals.currencies, key=lambda one: one.orders).currency if totals.currencies else "EUR"
    return await view.page(
        "desk.html",
        status,
        trouble=trouble,
        to_ship=to_ship.orders,
        debts=await some_debts(view) if any(one.refund_due_minor for one in totals.currencies) else [],
        to_ship_count=sum(one.by_status[Status.PAID] for one in totals.currencies),
        on_the_way=on_the_way.orders,
        low=low.products,
        more={
            "to_ship": to_ship.next_cursor.hex(),
            "on_the_way": on_the_way.next_cursor.hex(),
            "low": low.next_after,
        },
        products=await view.products({line.sku for order in to_ship.orders for line in order.lines}),
        totals=totals.currencies,
        plot=bars(await last_days(view, currency), currency),
        currency=currency,
        terms=await view.ask(queries.TermsQuery(currency), answers.TermsAnswer),
        all_terms=totals.terms,
        is_asked=bool(asked),
    )


async def running_low(view: View, after: str) -> answers.ProductsPage:
    """Collect a page of low-stock products for the dashboard.

    Each query scans only part of the catalogue and may find none, so keep querying for up to ``SEARCHED_S`` seconds.
    """
    until_s = anyio.current_time() + SEARCHED_S
    found: list[answers.ProductAnswer] = []
    while True:
        page = await view.ask(queries.LowStockQuery(LOW, after, SHOWN - len(found)), answers.ProductsPage)
        found += page.products
        after = page.next_after
        if not after or len(found) == SHOWN or anyio.current_time() > until_s:
            return answers.ProductsPage(found, after)


async def some_debts(view: View) -> list[answers.OrderAnswer]:
    """Return the orders with a refund due that can be found within ``SEARCHED_S``. The list may be incomplete."""
    found: list[answers.OrderAnswer] = []
    with anyio.move_on_after(SEARCHED_S):
        async with aclosing(find_debts(partial(view.service.shop.ask, within_s=WITHIN_S))) as debts:
            async for order in debts:
                found.append(order)
                if len(found) == SHOWN:
                    break
    return found


async def last_days(view: View, currency: str) -> list[tuple[int, int]]:
    """Return (day, revenue) for each of the last ``DAYS_SHOWN`` days, including days without orders."""
    today = int(time.time()) // 86_400
    first = today - DAYS_SHOWN + 1
    cursor = first.to_bytes(2, "big")
    revenue = dict.fromkeys(range(first, today + 1), 0)
    while True:
        page = await view.ask(queries.DaysQuery(cursor, 1_000), answers.DaysPage)
        found = {one.day: one.revenue_minor for one in page.days if one.currency == currency}
        revenue.update({day: minor for day, minor in found.items() if day <= today})  # orders may be booked ahead
        cursor = page.next_cursor
        if not cursor:
            return sorted(revenue.items())


async def advance(view: View) -> Response:
    """Mark an order as shipped or delivered, idempotently. Refuse to ship if its item count changed during packing."""
    order = view.parameter("order")
    step = ShipOrder(order, parse_hidden(view.form.get("units", ""))) if "ship" in view.form else DeliverOrder(order)
    refusal = refusal_of(step, await view.run(step))
    if refusal is None:
        return view.go("/desk")
    if isinstance(refusal, TransitionRefused) and refusal.status in (Status.REFUND_DUE, Status.REFUNDED):
        return await desk(view, 409, f"Order {order} was cancelled and is being refunded: do not ship it.")
    return await desk(view, 409, f"{refusal}.")


async def take_back(view: View) -> Response:
    """Record returned goods from the return form.

    The form carries a reference, so a double click records one return. It also carries the order's unit count, so goods
    that another user has recorded meanwhile are not returned twice.
    """
    order, form = view.parameter("order"), view.form
    came = {name[6:]: parse_quantity(text or "0") for name, text in form.items() if name.startswith("units-")}
    lines = [Wanted(sku, units) for sku, units in came.items() if units]
    if not lines:
        return await show_order(view, 422, "Enter how many items were returned; nothing was recorded.")
    seen = parse_seen(form, "units")
    result = await view.run(ReturnLines(order, form.get("reference", ""), lines, tells_kinds=True, units=seen))
    if isinstance(result, InvalidField) and result.field == "lines":
        return await show_order(
            view, 409, "More items were returned than were shipped; count again. Nothing was recorded."
        )
    if isinstance(result, Refusal):
        return await show_order(view, 409, f"{result}.")
    return view.go(f"/orders/{quote(order)}")


async def list_products(view: View, status: int = 200, trouble: str = "") -> Response:
    after = view.request.query_params.get("after", "")
    page = await view.ask(queries.ProductsQuery("", after, ROWS_A_PAGE), answers.ProductsPage)
    return await view.page(
        "desk_products.html", status, products=page.products, next_after=quote(page.next_after), trouble=trouble
    )


async def show_product(view: View, status: int = 200, trouble: str = "") -> Response:
    sku = view.parameter("sku")
    product = await view.ask(queries.ProductQuery(sku), answers.ProductAnswer)
    ledger = await newest_first(view, sku)
    return await view.page(
        "desk_product.html",
        status,
        product=product,
        adjustments=ledger[:ROWS_A_PAGE],
        older=len(ledger[ROWS_A_PAGE:]),
        reference=f"desk-{secrets.token_hex(6)}",
        trouble=trouble,
    )


async def newest_first(view: View, sku: str) -> list[answers.AdjustmentAnswer]:
    """Return all stock adjustments of a product, newest first. The shop lists them by ID, so they are sorted here."""
    found: list[answers.AdjustmentAnswer] = []
    after = ""
    while True:
        page = await view.ask(queries.AdjustmentsQuery(sku, after, PAGE_MAX), answers.AdjustmentsPage)
        found += page.adjustments
        after = page.next_after
        if not after:
            return sorted(found, key=lambda one: -one.at_ms)


async def put_product(view: View) -> Response:
    """Create or update a product, unless another user has changed it since the form was rendered.

    A withdrawn product stays withdrawn unless the merchant chooses to sell it again.
    """
    form = view.form
    sku, currency = form.get("sku", "") or view.request.path_params.get("sku", ""), form.get("currency", "")
    try:
        name, price_minor = parse_product_name(form.get("name", "")), parse_price(form.get("price", ""), currency)
    except Problem as problem:
        return await show_typed_product(view, problem)
    put = PutProduct(sku, name, price_minor, currency, form.get("picture_url", ""), keeps_withdrawn="sell" not in form)
    result = await view.run(ChangeProduct(put, parse_hidden(form["revision"])) if "revision" in form else put)
    if isinstance(result, Refusal):
        return await show_typed_product(view, refused(result))
    return view.go(f"/desk/products/{quote(sku)}")


async def show_typed_product(view: View, problem: Problem) -> Response:
    """Render the product form again with an error message.

    The form keeps what the merchant typed. After a conflicting edit, it shows the product's current values instead.
    """
    if "sku" not in view.request.path_params:
        return await list_products(view, problem.status, problem.detail)
    if problem.code == "ProductChanged":
        view.form = {}
    return await show_product(view, problem.status, problem.detail)


async def withdraw_product(view: View) -> Response:
    """Withdraw a product, unless another user has changed it since the page was rendered."""
    await view.do(WithdrawProduct(view.parameter("sku"), parse_hidden(view.form.get("revision", ""))))
    return view.go("/desk/products")


async def adjust_stock(view: View) -> Response:
    """Adjust a product's stock. The form carries a reference, so a double click is applied once."""
    form = view.form
    try:
        delta = parse_pieces(form.get("delta", ""))
    except Problem as problem:
        return await show_product(view, problem.status, problem.detail)
    command = AdjustStock(view.parameter("sku"), delta, form.get("reference", ""), form.get("reason", ""))
    result = await view.run(command)
    if isinstance(result, Refusal):
        return await show_product(view, 409, f"{result}.")
    return view.go(f"/desk/products/{quote(view.parameter('sku'))}")


async def set_terms(view: View) -> Response:
    """Set tax (in percent) and shipping, unless they have changed since the page was rendered.

    The page shows the settings of one currency. If the merchant enters another currency that already has settings, the
    change is refused and those settings are shown first.
    """
    form = view.form
    currency = form.get("currency", "")
    try:
        tax_ppm = parse_percent(form.get("tax", ""))
        shipping, free_from = (parse_price(form.get(name) or "0", currency) for name in ("shipping", "free_from"))
    except Problem as problem:
        return await desk(view, problem.status, problem.detail)
    seen = None
    if "seen_currency" in form:
        tax_seen, shipping_seen, free_from_seen = (parse_hidden(form.get(name, "")) for name in SEEN_TERMS)
        seen = (tax_seen, shipping_seen, free_from_seen) if form["seen_currency"] == currency else (0, 0, 0)
    result = await view.run(SetTerms(currency, tax_ppm, shipping, free_from, seen))
    if isinstance(result, TermsDiffer):
        view.form = {"currency": currency}
    if isinstance(result, Refusal):
        return await desk(view, refused(result).status, f"{result}.")
    return view.go("/desk")
