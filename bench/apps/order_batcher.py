"""Lets the orders of waiting callers share one statement, as replog's commands share a log slot."""

import asyncio
from collections.abc import Awaitable, Callable, Sequence

from .order_ledger import Basket

type Order = tuple[str, Basket]
type _Waiting = tuple[Order, asyncio.Future[int]]

BATCH_ORDERS_MAX = 128
"""Half of the 256 callers, so that the client prepares one batch while the server runs the other."""


class OrderBatcher:
    """Sends one batch at a time, because two transactions that each lock many products would deadlock.

    Args:
        place_all: Places orders in one transaction, and returns their totals after the commit.
    """

    def __init__(self, place_all: Callable[[Sequence[Order]], Awaitable[list[int]]]) -> None:
        self._place_all = place_all
        self._waiting: list[_Waiting] = []
        self._sender: asyncio.Task[None] | None = None

    async def place(self, order: str, basket: Basket) -> int:
        """Return the order's total when its batch has committed, or raise the order's own error."""
        total: asyncio.Future[int] = asyncio.Future()
        self._waiting.append(((order, basket), total))
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_waiting())
        return await total

    async def _send_waiting(self) -> None:
        while batch := self._waiting[:BATCH_ORDERS_MAX]:
            del self._waiting[:BATCH_ORDERS_MAX]
            await self._send(batch)

    async def _send(self, batch: Sequence[_Waiting]) -> None:
        try:
            totals = await self._place_all([order for order, _ in batch])
            for (_, future), total in zip(batch, totals, strict=True):
                if not future.done():  # its caller may have been cancelled
                    future.set_result(total)
        except Exception as error:
            # A refused order rolls its batch back. Retrying each order alone avoids a savepoint for every order.
            for order, future in batch:
                if len(batch) > 1:
                    await self._send([(order, future)])
                elif not future.done():
                    future.set_exception(error)
