"""Expire unpaid orders at their payment deadline and return their goods to stock.

Deadlines use log time, the timestamp replicated with each command. It advances only with commands, so expiry runs
before each command. It closes at most ``EXPIRED_PER_COMMAND_MAX`` orders, earliest deadline first.
``CommandContext.next_due`` is a lower bound on all deadlines: placing an order lowers it, and expiry raises it. It is
nearly always in the future, so no scan is needed.
"""

from __future__ import annotations

from replog.state_machine import State
from shop_sm.model import keys
from shop_sm.model.context import CommandContext
from shop_sm.order_status import Status

from .orders import find_order, move


def expire_orders(state: State, context: CommandContext, orders_max: int) -> int:
    """Expire up to ``orders_max`` overdue orders and return how many were expired."""
    now = keys.due(context.now_ms)
    if context.next_due > now:
        return 0
    overdue, next_due = due_orders(state, context.next_due, now, orders_max)
    for order_id in overdue:
        order = find_order(state, order_id)
        if order is not None:
            move(state, order_id, order, Status.EXPIRED, context)
    context.next_due = next_due
    return len(overdue)


def due_orders(state: State, first_due: bytes, now: bytes, orders_max: int) -> tuple[list[str], bytes]:
    """Return the IDs of the orders to expire and the next remaining deadline. The scan does not modify the state.

    No order is due before ``first_due``, so the scan starts there. Starting earlier would step through thousands of
    recently deleted keys one by one.
    """
    overdue: list[str] = []
    for key, order_id in state.scan(keys.UNPAID, start=keys.UNPAID + first_due):
        due = key[1 : 1 + keys.DUE_BYTES]
        if due > now or len(overdue) == orders_max:
            return overdue, due
        overdue.append(order_id.decode())
    return overdue, keys.NEVER_DUE
