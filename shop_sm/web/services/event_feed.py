"""Follows the shop's events: settles the money of what was paid or cancelled, and wakes whoever listens.

Every web process does so, from where the log says that all is settled. That is harmless: a provider takes each
reference once, and so does the shop. So a web process that dies between a payment and its capture costs nobody
anything.
"""

from __future__ import annotations

import logging
import time
from collections.abc import AsyncGenerator
from contextlib import suppress

import anyio

from replog.errors import ReplogError
from shop_sm.answers import EventAnswer, EventsPage, OrderAnswer, OrdersPage
from shop_sm.commands import ExpireOrders, MarkRead, OpenFeed, RefundLines, RefundOrder
from shop_sm.model.refunds_due import MAY_OWE
from shop_sm.order_status import Status
from shop_sm.queries import EventsQuery, OrderQuery, StatusOrdersQuery
from shop_sm.results import OrdersExpired

from .payments import PaymentProvider, is_of_provider, unused_references
from .retrying_client import WITHIN_S, PatientShop

LOGGER = logging.getLogger(__name__)
FEED_INTERVAL_S = 0.25
AGAIN_INTERVAL_S = 2.0
EXPIRE_INTERVAL_S = 20.0
MONEY = "money"
"""Under this name the log remembers how far the money is settled."""
MARKED_EACH = 200
"""Events after which that is written down; so many at most are settled again by who starts."""
THE_REST = "~rest"
"""No part that was cancelled has this name: theirs begin with a letter or a digit."""
SETTLED_AT_ONCE = 16
NEWS_WITHIN_S = 3.0
"""What takes longer with a provider is cut off, and done again beside the news: each step may be repeated."""
AGAIN_WITHIN_S = 60.0
"""The same for what is tried again. A call that never returns would else be the last one that is."""
PAGE = 500
SETTLED = {"order.paid", "order.refund_due", "order.reduced", "order.cancelled", "order.expired"}


async def expire_forever(shop: PatientShop) -> None:
    """Gives back what nobody paid for, until it is cancelled.

    Log time moves only with commands: while nobody sends one, a thing that was put aside would be sold out for ever.
    """
    while True:
        is_more = False
        with suppress(ReplogError):
            soonest = await shop.ask(StatusOrdersQuery(Status.PLACED, b"", 1), within_s=WITHIN_S, consistency="stale")
            if isinstance(soonest, OrdersPage) and any(one.due_ms <= time.time() * 1000 for one in soonest.orders):
                expired = await shop.run(ExpireOrders(), within_s=WITHIN_S)
                is_more = isinstance(expired, OrdersExpired) and expired.is_more
        await anyio.sleep(0 if is_more else EXPIRE_INTERVAL_S)


class Feed:
    """The events as this process knows them."""

    def __init__(self, shop: PatientShop, provider: PaymentProvider) -> None:
        self._shop = shop
        self._provider = provider
        self._news = anyio.Event()
        self._unsettled: dict[str, int] = {}
        """Orders whose money is to be tried again, each with the number of its first event that is not settled."""
        self._again: dict[str, int] = {}
        """Those that are being tried again."""
        self._marked = 0
        self.last = 0

    async def follow(self) -> None:
        """Runs until it is cancelled."""
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(self._try_again_forever)
            while True:
                try:
                    await self._begin()
                    while True:
                        if await self._go_on() < PAGE:
                            await anyio.sleep(FEED_INTERVAL_S)
                except ReplogError:
                    await anyio.sleep(FEED_INTERVAL_S)

    async def _try_again_forever(self) -> None:
        """Beside the news: a bank that does not answer for some orders may well do so for the next one."""
        while True:
            await anyio.sleep(AGAIN_INTERVAL_S)
            self._again, self._unsettled = self._unsettled | self._again, {}
            await self._settle_some(self._again, AGAIN_WITHIN_S)
            self._again = {}

    async def _begin(self) -> None:
        """Behind the last event of which some process knows that the money of all before is settled.

        If the oldest one that is kept comes next, others may have been forgotten between: then from the very first.
        """
        await self._shop.run(OpenFeed(), within_s=WITHIN_S)
        page = await self._shop.ask(EventsQuery(0, 1, MONEY), within_s=WITHIN_S)
        assert isinstance(page, EventsPage), page
        begin = page.events[0].number if page.events else page.next_event
        self.last = self._marked = 0 if begin == page.first else begin - 1

    async def _go_on(self) -> int:
        """The next events; answers how many. An order that can't be settled is due again, and holds up no other."""
        page = await self.page(self.last)
        if page.next_event <= self.last:  # a replica that is behind, or a shop that was begun anew and counts again
            await self._begin()
            return 0
        events = page.events
        if events and events[0].number > self.last + 1:  # the shop has forgotten what was between
            await self._settle_all()
        orders = {event.subject: event.number for event in reversed(events) if event.kind in SETTLED}
        await self._settle_some(orders, NEWS_WITHIN_S)
        if events:
            self._news.set()
            self._news = anyio.Event()
            self.last = events[-1].number
        settled = min([*self._unsettled.values(), *self._again.values()], default=self.last + 1) - 1
        if settled >= self._marked + MARKED_EACH or (not events and settled > self._marked):
            await self._shop.run(MarkRead(MONEY, settled), within_s=WITHIN_S)
            self._marked = settled
        return len(events)

    async def _settle_all(self) -> None:
        """Where events are missing, the orders themselves say what is to be taken and to go back.

        What was only set aside for the others, a bank lets go by itself after some days.
        """
        for status in MAY_OWE:
            cursor = b""
            while True:
                page = await self._shop.ask(StatusOrdersQuery(status, cursor, PAGE), within_s=WITHIN_S)
                assert isinstance(page, OrdersPage), page
                await self._settle_some({order.order: self.last + 1 for order in page.orders}, NEWS_WITHIN_S)
                cursor = page.next_cursor
                if not cursor:
                    break

    async def _settle_some(self, orders: dict[str, int], within_s: float) -> None:
        """Each with the number of its first event that is not settled, and so much time."""
        at_once = anyio.Semaphore(SETTLED_AT_ONCE)

        async def settle(name: str, number: int) -> None:
            async with at_once:
                await self._try_to_settle(name, number, within_s)

        async with anyio.create_task_group() as tasks:
            for name, number in orders.items():
                tasks.start_soon(settle, name, number)

    async def _try_to_settle(self, name: str, number: int, within_s: float) -> None:
        try:
            with anyio.fail_after(within_s):
                await self._settle(name)
        except Exception as error:  # a provider's own errors too: one refused payment ends no shop
            if name not in self._unsettled and name not in self._again and not isinstance(error, ReplogError):
                LOGGER.warning("the money of order %s is not settled, and is tried again: %r", name, error)
            self._unsettled.setdefault(name, number)

    async def page(self, after: int, limit: int = PAGE) -> EventsPage:
        """Events behind ``after``, from the nearest replica."""
        page = await self._shop.ask(EventsQuery(after, limit), within_s=WITHIN_S, consistency="stale")
        assert isinstance(page, EventsPage), page
        return page

    async def events(self, after: int) -> AsyncGenerator[EventAnswer | None, None]:
        """All events behind ``after``, and on; None when nothing has happened for a while."""
        while True:
            news = self._news
            events = (await self.page(after)).events
            for event in events:
                yield event
                after = event.number
            if not events:
                with anyio.move_on_after(15.0):
                    await news.wait()
                if not news.is_set():
                    yield None

    async def _settle(self, name: str) -> None:
        """Takes the money of an order that is paid, gives back what is owed, lets go what paid for nothing.

        Each step may be repeated.

        What was not paid through the provider, whoever took it gives back and says so (``RefundOrder``); but a card may
        have been tried before, and what was set aside on it is let go.
        """
        order = await self._shop.ask(OrderQuery(name), within_s=WITHIN_S)
        if not isinstance(order, OrderAnswer) or order.status is Status.PLACED:
            return
        for reference in unused_references(order):
            await self._provider.release(reference)
        if not order.payment or (order.paid_minor and not is_of_provider(order)):
            return
        parts = [part for part in order.cancellations if part.is_owed]
        owed = [part for part in parts if not part.refunded_ms]
        is_whole = order.status is Status.REFUND_DUE and not parts
        if order.paid_minor and (owed or not (is_whole or order.status is Status.REFUNDED)):
            await self._provider.capture(order.payment)
        for part in owed:  # before the rest: a part that went back with it would go back twice
            if part.value_minor:
                await self._provider.refund(order.payment, part.reference, part.value_minor)
            await self._shop.run(RefundLines(name, part.reference), within_s=WITHIN_S)
        if order.status is Status.REFUND_DUE:
            if order.total_minor and is_whole:
                await self._provider.release(order.payment)
            elif order.total_minor:  # to the cent: of a part that the merchant gave back the provider knows nothing
                await self._provider.refund(order.payment, THE_REST, order.total_minor)
            await self._shop.run(RefundOrder(name), within_s=WITHIN_S)
