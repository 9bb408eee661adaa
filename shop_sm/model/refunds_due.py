"""Orders of which money is to go back, and has not.

Parts that were cancelled or came back are owed whatever their order has come to since, and no list has those alone. The
books say on which days something is owed: only orders of those are looked through, until all is found.
"""

from __future__ import annotations

import shlex
from collections.abc import AsyncGenerator, Awaitable, Callable

from shop_sm.answers import Answer, DaysPage, DayTotals, OrderAnswer, OrdersPage
from shop_sm.limits import PAGE_MAX
from shop_sm.order_status import Status
from shop_sm.queries import DaysQuery, Query, StatusOrdersQuery

from . import keys
from .money import format_amount

MAY_OWE = (Status.REFUND_DUE, Status.PAID, Status.SHIPPED, Status.DELIVERED, Status.REFUNDED)
"""What is owed as a whole first. An order that went back may still owe a part that was cancelled before."""

CANCELLED_WHOLE = (Status.REFUND_DUE, Status.REFUNDED)

Ask = Callable[[Query], Awaitable[Answer]]


async def find_debts(ask: Ask) -> AsyncGenerator[OrderAnswer, None]:
    """By the day they are booked on, oldest first; each page is a read of its own."""
    for day in await days_that_owe(ask):
        begin = keys.day_key(day.day, day.currency)[1:]
        left_minor = day.refund_due_minor
        for status in MAY_OWE:
            cursor = begin
            while left_minor > 0 and cursor.startswith(begin):
                page = await ask(StatusOrdersQuery(status, cursor, PAGE_MAX))
                assert isinstance(page, OrdersPage), page
                for order in page.orders:
                    if order.owed_minor and (order.booked_day, order.currency) == (day.day, day.currency):
                        left_minor -= order.owed_minor
                        yield order
                cursor = page.next_cursor


async def days_that_owe(ask: Ask) -> list[DayTotals]:
    found: list[DayTotals] = []
    cursor = b""
    while True:
        page = await ask(DaysQuery(cursor, PAGE_MAX))
        assert isinstance(page, DaysPage), page
        found += [day for day in page.days if day.refund_due_minor]
        cursor = page.next_cursor
        if not cursor:
            return found


def refund_command(order: OrderAnswer) -> str:
    """What a merchant types when all that is owed for the order went back."""
    words = ["shop", "order", "refund", order.order]
    if order.status not in CANCELLED_WHOLE:
        for part in order.cancellations:
            words += ["--for", part.reference] * (part.is_owed and not part.refunded_ms)
    return shlex.join([*words, "--amount", format_amount(order.owed_minor, order.currency)])
