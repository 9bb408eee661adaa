"""Loads 6,919 real orders into three local nodes, kills the leader midway, and checks the totals.

The file gives each order's units and total price, but no products. The demo therefore has one product for each price.
"""

import asyncio
from collections import Counter
from collections.abc import Iterator

import replog
from shop_sm.tools.cdnow_dataset import Purchase, read_purchases, sample_file, split_price, totals_of

from .shop import Shop

CALLERS = 64


async def stock_up(client: replog.Client, purchases: list[Purchase]) -> None:
    """Stock exactly what the orders need, so that an order that ran twice would cause another to be rejected."""
    needed = Counter[int]()
    for purchase in purchases:
        needed.update(dict(split_price(purchase)))

    async def add(cents: int, units: int) -> None:
        await client.call(Shop.put_product, f"cd-{cents}", f"CD at ${cents / 100:.2f}", cents)
        await client.call(Shop.restock, f"cd-{cents}", units)

    await asyncio.gather(*(add(cents, units) for cents, units in needed.items()))


async def buy(client: replog.Client, purchases: Iterator[Purchase], halfway: int, is_halfway: asyncio.Event) -> None:
    for purchase in purchases:
        units = {f"cd-{cents}": count for cents, count in split_price(purchase)}
        order_id = await client.call(Shop.place_order, purchase.customer, units)
        await client.call(Shop.pay, order_id)
        if order_id >= halfway:
            is_halfway.set()


async def main() -> None:
    with sample_file() as path:
        purchases = read_purchases(path)
    name = f"{Shop.__module__}:Shop"
    async with replog.local_cluster(state_machine=name) as cluster, cluster.client() as client:
        await stock_up(client, purchases)
        remaining = iter(purchases)
        is_halfway = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            for _ in range(CALLERS):
                tasks.create_task(buy(client, remaining, len(purchases) // 2, is_halfway))
            await is_halfway.wait()
            cluster.kill(leader := await cluster.leader())
            print(f"killed the leader, {leader}, halfway through the orders")

        days = (await client.call(Shop.recent_sales)).values()
        orders = sum(d.orders for d in days)
        units = sum(d.units for d in days)
        cents = sum(d.cents for d in days)
        customers = await client.call(Shop.customer_count)
        charges = (await client.call(Shop.charges.counts))["ready"]
    print(f"{orders:,} orders of {customers:,} customers: {units:,} units for ${cents / 100:,.2f}")
    print(f"{charges:,} charges wait for a worker")
    known = totals_of(purchases)
    if (orders, customers, units, cents) != (known.orders, known.customers, known.units, known.revenue_minor):
        raise SystemExit(f"the totals differ from those of the file: {known}")


if __name__ == "__main__":
    asyncio.run(main())
