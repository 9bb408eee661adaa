"""The load generator of ``bench apps`` for replicas of ``OrderService``. ``bench quick`` uses its backend too."""

from collections import Counter
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager

import replog
from bench.load.workloads import CUSTOMERS, ENDLESS_STOCK, PRODUCTS, customer_id, price_minor, sku

from .generator import run_generator
from .order_ledger import Basket, ShopTotals
from .order_service import Customer, OrderService, Product, Wanted

_TIMEOUT_S = 60.0


class TypedOrderBackend:
    """An ``OrderBackend`` on one client.

    Attributes:
        last_slot: The slot of the order for which ``place`` returned last.
    """

    def __init__(self, client: replog.Client) -> None:
        self._client = client.with_options(timeout=_TIMEOUT_S)
        self.last_slot = 0

    async def open_shop(self) -> None:
        products = {sku(id): Product(f"Product {id}", price_minor(id), "USD", ENDLESS_STOCK) for id in range(PRODUCTS)}
        customers = {customer_id(id): Customer(f"Customer {id}") for id in range(CUSTOMERS)}
        await self._client.call(OrderService.add_products, products)
        await self._client.call(OrderService.add_customers, customers)

    async def place(self, order: str, basket: Basket) -> int:
        wanted = [Wanted(sku, 1) for sku in basket.skus]
        total_minor, self.last_slot = await self._client.call_with_slot(
            OrderService.place, order, basket.customer, wanted
        )
        return total_minor

    async def shop_totals(self) -> ShopTotals:
        orders = await self._client.call(OrderService.count_orders)
        return ShopTotals(orders, Counter(await self._client.call(OrderService.reserved)))


@asynccontextmanager
async def _connect(endpoints: Sequence[str]) -> AsyncIterator[TypedOrderBackend]:
    async with replog.connect(endpoints) as client:
        yield TypedOrderBackend(client)


if __name__ == "__main__":
    run_generator(_connect)
