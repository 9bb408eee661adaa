"""The grown shop: many earlier orders with random ids. It is filled once, and each cluster starts on a copy.

Before a slice, the benchmark reads replog's state files into the page cache. It gives PostgreSQL spare WAL segments, as
a checkpoint would, because creating one pauses its commits. A slice has 3 s of ramp-up and lasts at least 6 s. The next
one waits until replog has flushed, or PostgreSQL has vacuumed its products and its standbys have caught up.
"""

import itertools
import tempfile
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import trio

from bench.apps.order_ledger import GrownOrderLedger, ShopTotals
from bench.apps.shop_load import ShopBackend
from bench.errors import BenchError
from bench.load.plan import GROWN_WORK, LoadPlan
from bench.load.workloads import CUSTOMERS, YEAR_MS, customer_id, grown_customers, state_machine_for
from bench.node_exits import checked_cluster
from replog.cli.kit import print_note
from shop_sm.commands import Batch, PlaceOrder, RegisterCustomer, SingleCommand, Wanted, encode_command
from shop_sm.limits import BATCH_COMMANDS_MAX

ORDERS = 1_000_000
_FILLING_CALLERS = 4
_TIMEOUT_S = 600.0


def grown_plan(orders: int) -> LoadPlan:
    """Return the load for a shop with this many earlier orders. Its deadline lets PostgreSQL insert them."""
    return LoadPlan(work=GROWN_WORK, outstanding=256, connections=1, keys=orders, deadline_s=_TIMEOUT_S)


def grown_shop(parent: Path, orders: int) -> Path:
    """Return the directory of a stopped cluster with this many orders. Fill it, unless ``parent`` has it already.

    Restoring a backup would pack the pages, so that nearly every new order would split one.
    """
    shop = parent / f"grown-shop-{orders}"
    if not shop.exists():
        print_note(f"filling a shop with {orders:,} orders")
        try:
            parent.mkdir(parents=True, exist_ok=True)
            with tempfile.TemporaryDirectory(dir=parent) as unfinished:
                trio.run(_fill, Path(unfinished, "shop"), orders)
                Path(unfinished, "shop").rename(shop)
        except OSError as error:
            raise BenchError(f"cannot fill a shop in {parent}: {error}; choose another directory.") from error
    return shop


async def _fill(folder: Path, orders: int) -> None:
    customers = grown_customers(orders)
    ledger = GrownOrderLedger(ShopTotals(0, Counter()), customers)
    registrations = (RegisterCustomer(customer_id(id), f"Customer {id}") for id in range(CUSTOMERS, customers))
    placements = (
        PlaceOrder(order, basket.customer, [Wanted(sku, 1) for sku in basket.skus], pay_within_ms=YEAR_MS)
        for order, basket in (ledger.next_order() for _ in range(orders))
    )
    async with (
        checked_cluster(state_machine=state_machine_for(GROWN_WORK), data_dir=folder) as cluster,
        cluster.client() as client,
    ):
        shop = ShopBackend(client, cluster.endpoints)

        async def submit(commands: Iterator[SingleCommand]) -> None:
            while batch := list(itertools.islice(commands, BATCH_COMMANDS_MAX)):
                receipt = await client.submit(encode_command(Batch(batch)), timeout=_TIMEOUT_S)
                shop.last_slot = max(shop.last_slot, receipt.slot)

        await shop.open_shop()
        for commands in (registrations, placements):
            async with trio.open_nursery() as nursery:
                for _ in range(_FILLING_CALLERS):
                    nursery.start_soon(submit, commands)
        ledger.verify(await shop.shop_totals())
        await shop.settle()
