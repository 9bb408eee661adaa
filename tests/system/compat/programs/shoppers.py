"""Buy from the shop until a file appears: ``shoppers.py ENDPOINTS NAME STOP_FILE``. Runs with every web release.

Each round pays one order, returns part of every third, and leaves another order to expire. It then prints the units
and the revenue that the replies so far add up to. The program exits at its first failed or refused call.
"""

import itertools
import json
import sys

import trio

import replog
from shop_sm import ShopClient
from shop_sm.results import Refusal


async def main(endpoints, name, stop_file):
    async def done(call):
        result = await call
        assert not isinstance(result, Refusal), result
        return result

    units = revenue_minor = 0
    async with replog.connect(endpoints.split(",")) as client:
        shop = ShopClient(client, timeout_s=120.0)
        await done(shop.sign_up(name, f"{name}@example.org", "$argon2id$"))
        await done(shop.set_terms("EUR", 190_000, shipping_minor=499))
        await done(shop.put_product(name, "Tea", 333, "EUR"))
        await done(shop.adjust_stock(name, 10**6, "delivery"))
        for number in itertools.count():
            order = f"{name}-{number}"
            placed = await done(shop.check_out(order, name, [(name, 2 + number % 5)], ship_to="1 Street"))
            await done(shop.pay_order(order, placed.total_minor, "EUR", order))
            units, revenue_minor = units + placed.units, revenue_minor + placed.total_minor
            if number % 3 == 0:
                await done(shop.ship_order(order))
                returned = await done(shop.return_lines(order, "back", [(name, 1)]))
                units, revenue_minor = units - 1, revenue_minor - returned.value_minor
            await done(shop.place_order(f"{order}-unpaid", name, [(name, 1)], pay_within_ms=300))
            print(json.dumps({"reply": order, "units": units, "revenue_minor": revenue_minor}), flush=True)
            if await trio.Path(stop_file).exists():
                return
            await trio.sleep(0.02)


if __name__ == "__main__":
    trio.run(main, *sys.argv[1:])
