"""Track which version of the state machine is in force, and expire orders while it is version 1."""

import time
from contextlib import suppress

import anyio
import attrs

from replog import Client
from replog.errors import ReplogError
from shop_sm.answers import OrdersPage
from shop_sm.commands import ExpireOrders
from shop_sm.order_status import Status
from shop_sm.queries import StatusOrdersQuery
from shop_sm.replicas import active_version
from shop_sm.results import OrdersExpired

from .retrying_client import WITHIN_S, RetryingShop

CHECK_INTERVAL_S = 5.0


@attrs.define
class ShopVersion:
    """Tracks the shop's active state machine version, so that the web pages offer only its features."""

    active: int = 1

    async def follow(self, log: Client, shop: RetryingShop) -> None:
        """Poll the shop's active version until it is 2 or newer, and expire overdue unpaid orders meanwhile.

        From version 2 on, a timer in the state machine expires them.
        """
        while True:
            with suppress(ReplogError):
                self.active = await active_version(log)
                if self.active >= 2:
                    return
                await expire_overdue(shop)
            await anyio.sleep(CHECK_INTERVAL_S)


async def expire_overdue(shop: RetryingShop) -> None:
    """Expire the overdue orders. Version 1 acts only on commands, so an idle shop would reserve their stock forever."""
    soonest = await shop.ask(StatusOrdersQuery(Status.PLACED, b"", 1), within_s=WITHIN_S, consistency="stale")
    unpaid = soonest.orders if isinstance(soonest, OrdersPage) else []
    is_more = any(one.due_ms <= time.time() * 1000 for one in unpaid)
    while is_more:
        expired = await shop.run(ExpireOrders(), within_s=WITHIN_S)
        is_more = isinstance(expired, OrdersExpired) and expired.is_more
