"""Fill a page from queries that scan records without an index, within a time limit."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import TypeVar

import anyio

from shop_sm.answers import ProductAnswer, ProductsPage
from shop_sm.client import Consistency
from shop_sm.limits import PAGE_MAX
from shop_sm.queries import ProductsQuery

from .request_handling import View

SEARCHED_S = 1.0

Item = TypeVar("Item")
Cursor = TypeVar("Cursor", str, bytes)


async def collect(
    fetch: Callable[[Cursor, int], Awaitable[tuple[list[Item], Cursor]]], cursor: Cursor, limit: int
) -> tuple[list[Item], Cursor]:
    """Call ``fetch`` with a cursor and a count until it has found ``limit`` items or ``SEARCHED_S`` has passed.

    Return the items and the cursor at which the next page continues, which is empty at the end.
    """
    until_s = anyio.current_time() + SEARCHED_S
    found: list[Item] = []
    while True:
        more, cursor = await fetch(cursor, limit - len(found))
        found += more
        if not cursor or len(found) == limit or anyio.current_time() > until_s:
            return found, cursor


async def find_products(view: View, limit: int, *, is_public: bool) -> tuple[list[ProductAnswer], str]:
    """Return the products after ``?after=`` whose name or SKU has every word of ``?q=``, and the next cursor.

    The public gets only products that are on sale, with stale reads from the nearest replica.
    """
    begin, words = view.query("after"), view.query("q").casefold().split()
    consistency: Consistency = "stale" if is_public else "linearizable"

    def is_shown(product: ProductAnswer) -> bool:
        text = f"{product.name} {product.sku}".casefold()
        return not (is_public and product.is_withdrawn) and all(word in text for word in words)

    async def fetch(after: str, count: int) -> tuple[list[ProductAnswer], str]:
        query = ProductsQuery("", after, limit if after == begin else PAGE_MAX)
        page = await view.ask(query, ProductsPage, consistency=consistency)
        shown = list(filter(is_shown, page.products))
        return shown[:count], shown[count - 1].sku if len(shown) > count else page.next_after

    return await collect(fetch, begin, limit)
