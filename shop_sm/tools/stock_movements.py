"""Find the goods that have left or reached the shelves since a count sheet was saved.

A sheet has 50 mugs, and the shop then ships 2. Booking the sheet would put those 2 on sale again. They cannot simply be
subtracted, because their parcel may have been packed before the count, and a delivery may have been counted already.
"""

from collections.abc import Iterable, Iterator
from contextlib import aclosing

from shop_sm.answers import AdjustmentsPage, NotFound, OrderAnswer
from shop_sm.client import ShopClient, page
from shop_sm.commands import CountStock
from shop_sm.limits import PAGE_MAX, ZONE_AHEAD_MS_MAX
from shop_sm.model.keys import IMPORTED_STOCK, RESTOCKED
from shop_sm.order_status import Status
from shop_sm.queries import AdjustmentsQuery

from .concurrent_requests import for_each

QUERIES_IN_FLIGHT = 32


async def movements_since(shop: ShopClient, counts: Iterable[CountStock], saved_ms: int) -> dict[tuple[str, str], str]:
    """Describe one movement after ``saved_ms`` for each SKU and name, from the counted ledgers and every order.

    The name is that of an imported line, whose SKU may be wrong. It is empty for any other movement.
    """
    found: dict[tuple[str, str], str] = {}

    async def read_ledger(count: CountStock) -> None:
        if reference := await later_adjustment(shop, count, saved_ms):
            found[count.sku, ""] = f"was adjusted or counted under {reference}"

    await for_each(counts, read_ledger, QUERIES_IN_FLIGHT)
    for status in Status:  # in the order of the life cycle, so that a step meanwhile hides nothing
        async with aclosing(shop.orders_at(status)) as orders:
            async for order in orders:
                moved = dict(movements_of(order, saved_ms))
                for line in order.lines:
                    if line.sku in moved:
                        found[line.sku, line.name if order.is_imported else ""] = moved[line.sku]
    return found


async def later_adjustment(shop: ShopClient, count: CountStock, saved_ms: int) -> str:
    """Return the reference of a later adjustment, or an empty string. Imports and an equal count move no goods."""
    after = ""
    while True:
        reply = await shop.ask(AdjustmentsQuery(count.sku, after, PAGE_MAX))
        if isinstance(reply, NotFound):  # the sheet adds this product
            return ""
        answer = page(reply, AdjustmentsPage)
        for entry in answer.adjustments:
            is_bookkeeping = entry.reference.startswith((IMPORTED_STOCK, RESTOCKED)) or entry.reason == count.reason
            if entry.at_ms > saved_ms and not is_bookkeeping:
                return entry.reference
        after = answer.next_after
        if not after:
            return ""


def movements_of(order: OrderAnswer, saved_ms: int) -> Iterator[tuple[str, str]]:
    """Yield the SKUs that an order has or may have moved after ``saved_ms``, each with a description."""
    for sku, left_by_ms in order.left_by_ms.items():
        if left_by_ms > saved_ms:
            yield sku, f"was shipped for the imported order {order.order}, possibly"
    if not order.shipped_ms and order.status not in (Status.SHIPPED, Status.DELIVERED):
        return
    left_ms = order.shipped_ms
    lines = order.lines_to_pack
    if not (order.shipped_ms or order.left_by_ms):  # imported below cluster version 16; it left after it was placed
        left_ms = order.placed_ms if order.utc_offset_min else order.placed_ms - ZONE_AHEAD_MS_MAX
        lines = order.lines_left
    if left_ms > saved_ms:
        yield from ((line.sku, f"was shipped for the order {order.order}") for line, units in lines if units > 0)
    for part in order.cancellations:
        if part.at_ms > max(saved_ms, left_ms):
            returned = [line for line, units in zip(order.lines, part.units, strict=True) if units]
            yield from ((line.sku, f"came back from the order {order.order}") for line in returned)
