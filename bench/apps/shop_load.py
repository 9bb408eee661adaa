"""The load generator of ``bench apps`` for replicas of the shop. ``bench quick`` uses its backend too."""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import anyio

import replog
from bench.errors import WrongResult
from bench.load.plan import LoadPlan
from bench.load.workloads import prepare
from replog.client import ask_status
from shop_sm import ShopClient
from shop_sm.commands import PlaceOrder, Wanted, encode_command
from shop_sm.results import OrderPlaced, decode_result

from .generator import run_generator
from .order_ledger import Basket, ShopTotals

_TIMEOUT_S = 60.0
_POLL_INTERVAL_S = 0.1


class ShopBackend:
    """An ``OrderBackend`` on one client.

    Args:
        endpoints: The nodes that ``settle`` waits for.

    Attributes:
        last_slot: The slot of the order for which ``place`` returned last.
    """

    def __init__(self, client: replog.Client, endpoints: Sequence[str] = ()) -> None:
        self._endpoints = endpoints
        self._client = client
        self.last_slot = 0

    async def open_shop(self) -> None:
        await prepare(self._client, LoadPlan(work="order"))

    async def place(self, order: str, basket: Basket) -> int:
        command = PlaceOrder(order, basket.customer, [Wanted(sku, 1) for sku in basket.skus])
        receipt = await self._client.submit(encode_command(command), timeout=_TIMEOUT_S)
        result = decode_result(receipt.reply)
        self.last_slot = receipt.slot
        if not isinstance(result, OrderPlaced):
            raise WrongResult(f"order {order} was refused: {result}")
        return result.total_minor

    async def shop_totals(self) -> ShopTotals:
        shop = ShopClient(self._client, timeout_s=_TIMEOUT_S)
        orders = sum(currency.orders for currency in (await shop.totals()).currencies)
        return ShopTotals(orders, Counter({product.sku: product.reserved async for product in shop.products()}))

    async def settle(self) -> None:
        for endpoint in self._endpoints:
            while (await ask_status(endpoint, timeout=_TIMEOUT_S)).durable_through < self.last_slot:  # noqa: ASYNC110
                await anyio.sleep(_POLL_INTERVAL_S)


@asynccontextmanager
async def _connect(endpoints: Sequence[str]) -> AsyncIterator[ShopBackend]:
    async with replog.connect(endpoints) as client:
        yield ShopBackend(client, endpoints)


if __name__ == "__main__":
    run_generator(_connect)
