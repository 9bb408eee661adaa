"""Waiting orders share a statement, and each caller gets its own result."""

import asyncio
from collections.abc import Sequence

from bench.apps.order_batcher import BATCH_ORDERS_MAX, Order, OrderBatcher
from bench.apps.order_ledger import Basket


def place(totals: Sequence[int]) -> tuple[list[int | BaseException], list[int]]:
    """Return each caller's result, and the sizes of the committed batches. A negative total is refused."""
    sizes = []

    async def place_all(orders: Sequence[Order]) -> list[int]:
        await asyncio.sleep(0)
        if any(basket.total_minor < 0 for _, basket in orders):
            raise LookupError
        sizes.append(len(orders))
        return [basket.total_minor for _, basket in orders]

    async def run() -> list[int | BaseException]:
        batcher = OrderBatcher(place_all)
        calls = (batcher.place(str(total), Basket("ann", [], total)) for total in totals)
        return await asyncio.gather(*calls, return_exceptions=True)

    return asyncio.run(run()), sizes


def test_waiting_orders_share_a_statement() -> None:
    totals = list(range(BATCH_ORDERS_MAX + 5))
    assert place(totals) == (totals, [BATCH_ORDERS_MAX, 5])


def test_a_refused_order_fails_alone() -> None:
    (first, refused, last), sizes = place([1, -1, 2])
    assert (first, type(refused), last, sum(sizes)) == (1, LookupError, 2, 2)
