"""Write to a cluster and read it back, with the client of whichever replog is on ``PYTHONPATH``.

    workload.py MACHINE ENDPOINTS seed               create the shop's products, customers and an order in each status
    workload.py MACHINE ENDPOINTS load PREFIX COUNT  submit commands concurrently; print each event as a JSON line
    workload.py MACHINE ENDPOINTS step PREFIX COUNT  the same, one command at a time, so each gets a slot of its own
    workload.py MACHINE ENDPOINTS until PREFIX FILE  the same from a few callers that pause briefly, until FILE exists
    workload.py MACHINE ENDPOINTS expire             close the shop's overdue orders
    workload.py MACHINE ENDPOINTS dump               print the whole state as one JSON object

MACHINE is ``ledger``, ``shop``, ``catalog`` or ``events``. The last two have more commands in ``MACHINE_client``.
This program runs against every release, so it uses nothing that the oldest lacks.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
from collections.abc import Iterator
from itertools import count, takewhile
from typing import Any

import msgspec
import trio
from ledger import body_of

import replog
from shop_sm import ShopClient
from shop_sm.results import OrderPlaced, Refusal

TIMEOUT_S = 60.0
CALLERS = 8
PACED_CALLERS = 4
PAUSE_S = 0.1


def report(**event: object) -> None:
    os.write(1, json.dumps(event).encode() + b"\n")  # One write, so a kill never leaves half a line.


async def seed(shop: ShopClient) -> None:
    results = [
        await shop.register_customer("ann", "Änn"),
        await shop.register_customer("load", "Load generator"),
        await shop.put_product("tea", "Grüner Tee", 250, "EUR"),
        await shop.put_product("mug", "Mug", 900, "EUR"),
        await shop.put_product("load", "Ordered by the load generator", 100, "USD"),
        await shop.adjust_stock("tea", 100, "delivery-1"),
        await shop.adjust_stock("mug", 50, "delivery-2"),
        await shop.adjust_stock("load", 1_000_000, "delivery-3"),
    ]
    histories = {
        "paid": [],
        "shipped": [shop.ship_order],
        "delivered": [shop.ship_order, shop.deliver_order],
        "refund-due": [shop.cancel_order],
        "refunded": [shop.cancel_order, shop.refund_order],
    }
    for order, steps in histories.items():
        results.append(await shop.place_order(order, "ann", [("tea", 2), ("mug", 1)]))
        results.append(await shop.pay_order(order, 1400, "EUR", f"payment-{order}"))
        results += [await step(order) for step in steps]
    results.append(await shop.place_order("cancelled", "ann", [("tea", 1)]))
    results.append(await shop.cancel_order("cancelled"))
    results.append(await shop.withdraw_product("mug"))
    assert not any(isinstance(result, Refusal) for result in results), results


async def submit_each(machine: str, client: replog.Client, names: Iterator[str], pause_s: float = 0.0) -> None:
    for name in names:
        if pause_s:
            await trio.sleep(pause_s)
        report(sent=name)
        if machine == "ledger":
            receipt = await client.submit(f"{name}:{body_of(name)}".encode(), timeout=TIMEOUT_S)
            report(acknowledged=name, reply=int(receipt.reply))
        elif machine == "catalog":
            from catalog import Catalog

            number = await client.with_options(timeout=TIMEOUT_S).call(Catalog.record, name, body_of(name))
            report(acknowledged=name, reply=number)
        elif machine == "events":
            from events_client import record

            report(acknowledged=name, reply=await record(client, name))
        else:
            shop = ShopClient(client, timeout_s=TIMEOUT_S)
            placed = await shop.place_order(name, "load", [("load", 1)])
            assert isinstance(placed, OrderPlaced), placed
            report(acknowledged=name, reply=placed.total_minor)


def plain(value: Any) -> Any:
    """Convert an answer to JSON values. Structs become objects, although they are encoded as arrays."""
    if isinstance(value, msgspec.Struct):
        return {name: plain(getattr(value, name)) for name in value.__struct_fields__}
    return [plain(item) for item in value] if isinstance(value, list | tuple) else msgspec.to_builtins(value)


async def dump_shop(shop: ShopClient) -> dict[str, Any]:
    state = {f"product/{product.sku}": plain(product) async for product in shop.products()}
    for sku in ("tea", "mug", "load"):
        state[f"stock/{sku}"] = plain(await shop.stock(sku))
    for customer in ("ann", "load"):
        state[f"customer/{customer}"] = plain(await shop.customer(customer))
        state |= {f"order/{order.order}": plain(order) async for order in shop.orders_of(customer)}
    return state | {"totals": plain(await shop.totals())}


async def dump_ledger(client: replog.Client) -> dict[str, str]:
    state: dict[str, str] = {}
    while page := json.loads(await client.query(max(state, default="").encode(), timeout=TIMEOUT_S)):
        state |= page
    return state


async def main(machine: str, endpoints: str, *words: str) -> None:
    options = {"options": replog.ClientOptions(timeout_s=TIMEOUT_S)} if machine == "events" else {}
    async with replog.connect(endpoints.split(","), **options) as client:
        shop = ShopClient(client, timeout_s=TIMEOUT_S)
        match words:
            case [command] if machine in ("catalog", "events"):
                await getattr(importlib.import_module(f"{machine}_client"), command)(client)
            case ["seed"]:
                await seed(shop)
            case ["load" | "step" as mode, prefix, total]:
                names = (f"{prefix}-{number}" for number in range(int(total)))
                async with trio.open_nursery() as nursery:
                    for _ in range(CALLERS if mode == "load" else 1):
                        nursery.start_soon(submit_each, machine, client, names)
            case ["until", prefix, file]:
                endless = takewhile(lambda _: not os.path.exists(file), (f"{prefix}-{n}-1" for n in count()))
                async with trio.open_nursery() as nursery:
                    if machine == "events":
                        nursery.start_soon(importlib.import_module("events_client").share, client, endless)
                    for _ in range(PACED_CALLERS):
                        nursery.start_soon(submit_each, machine, client, endless, PAUSE_S)
            case ["expire"]:
                while (await shop.expire_orders()).count:
                    pass
            case ["dump"]:
                print(json.dumps(await (dump_ledger(client) if machine == "ledger" else dump_shop(shop))))
            case _:
                sys.exit(__doc__)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
