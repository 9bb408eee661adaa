"""The merchant's page that books a count of one product's shelves. A count clears the mark that an import has set.

The shelves also hold the goods of open orders. Placing, paying or cancelling an order does not change how many units
the books expect there, so the shop can sell during a count. A shipment or a delivery does, and outdates the form.
"""

from starlette.responses import Response

from shop_sm import answers, queries
from shop_sm.commands import CountStock, MarkToCount
from shop_sm.limits import PAGE_MAX
from shop_sm.order_status import NOT_SHIPPED, Status
from shop_sm.results import Refusal
from shop_sm.tools.similar_products import SimilarProducts
from shop_sm.web.forms import parse_count
from shop_sm.web.problems import Problem
from shop_sm.web.urls import segment

from .request_handling import View
from .wording import explain

MOVED = "Goods have been shipped or booked since this page was shown, so nothing was saved. Count again."
STAYS_MARKED = "An open imported order may need fewer units, so count this product again once that order has left."


async def show_count(view: View, status: int = 200, trouble: str = "") -> Response:
    product = await view.ask(queries.ProductQuery(view.parameter("sku")), answers.ProductAnswer)
    shelf = await shelf_of(view, product.sku, "unused")
    return await view.page(
        "desk_count.html",
        status,
        product=product,
        open_units=shelf.open_units,
        expected=units_expected(shelf),
        trouble=trouble,
    )


async def book_count(view: View) -> Response:
    """Book the difference between a count and the books, once for each page.

    The books have 10 units on sale and 2 in open orders, so they expect 12. A count of 15 adds 3, and 13 are on sale.
    """
    product = await view.ask(queries.ProductQuery(view.parameter("sku")), answers.ProductAnswer)
    product_page = f"/desk/products/{segment(product.sku)}"
    try:
        units = parse_count(view.form.get("units", ""))
    except Problem as problem:
        return await show_count(view, problem.status, problem.detail)
    reference = f"desk-{view.form.get('nonce', '')[:12]}"
    reason = f"Counted {units}"
    shelf = await shelf_of(view, product.sku, reference)
    if shelf.booked_reason == reason:
        return view.go(product_page, "This count was already saved.")
    if shelf.booked_reason is not None or view.form.get("expected") != str(units_expected(shelf)):
        view.form = {}
        return await show_count(view, 409, MOVED)
    unclear = await unclear_open_units(view, product)
    count = CountStock(product.sku, units - unclear - units_expected(shelf), reference, reason)
    stays_marked = bool(unclear or shelf.partly_shipped_order)
    result, *_ = await view.run_batch([count, MarkToCount(product.sku, reference)] if stays_marked else [count])
    if isinstance(result, Refusal):
        return await show_count(view, 409, explain(result))
    return view.go(product_page, f"Count saved. {STAYS_MARKED}" if stays_marked else "Count saved.")


async def shelf_of(view: View, sku: str, reference: str) -> answers.Shelf:
    return (await view.ask(queries.ShelvesQuery([sku], reference), answers.ShelvesAnswer)).shelves[0]


def units_expected(shelf: answers.Shelf) -> int:
    return shelf.on_hand + shelf.open_units - shelf.shortage


async def unclear_open_units(view: View, product: answers.ProductAnswer) -> int:
    """Return the units that open orders may need of a product, in imported lines that lack or misspell its SKU."""
    similar = SimilarProducts([product])
    lines = [line for status in NOT_SHIPPED for order in await orders_at(view, status) for line in order.lines_to_pack]
    suspects = [(line.sku, units) for line, units in lines if similar.candidates(line.sku, line.name)]
    other_products = await view.products({sku for sku, _ in suspects})
    return sum(units for sku, units in suspects if sku not in other_products)


async def orders_at(view: View, status: Status) -> list[answers.OrderAnswer]:
    found: list[answers.OrderAnswer] = []
    cursor = b""
    while True:
        page = await view.ask(queries.StatusOrdersQuery(status, cursor, PAGE_MAX), answers.OrdersPage)
        found += page.orders
        cursor = page.next_cursor
        if not cursor:
            return found
