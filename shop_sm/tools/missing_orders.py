"""Find the imported orders that a newer file lacks. An export's filter can hide that the old shop has closed them."""

from contextlib import aclosing

from shop_sm.answers import OrderAnswer
from shop_sm.client import ShopClient
from shop_sm.limits import PAGE_MAX
from shop_sm.order_status import HOLDING, NOT_SHIPPED, Holding

from .csv_files.order_spool import OrderSpool


async def find_missing_orders(shop: ShopClient, spool: OrderSpool, *, omits_closed: bool) -> list[OrderAnswer]:
    """Return the imported orders between a file's first and last one that it lacks, and that are not closed here.

    If the file ``omits_closed`` orders, its first or last order may be a missing one. So an open order then also counts
    from the start of the file's first day until the file was saved.
    """
    missing = []
    async with aclosing(shop.orders(page_size=PAGE_MAX)) as orders:
        async for order in orders:
            if order.booked_day < spool.first_day:
                break
            if not order.is_imported or HOLDING[order.status] is Holding.NOWHERE:
                continue
            is_within = spool.first_placed_ms <= order.placed_ms <= spool.last_placed_ms
            is_at_edge = omits_closed and order.status in NOT_SHIPPED and order.placed_ms <= spool.saved_ms
            if (is_within or is_at_edge) and order.order not in spool:
                missing.append(order)
    return missing[::-1]
