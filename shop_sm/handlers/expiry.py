"""Expire unpaid orders at their payment deadline and return their goods to stock.

Deadlines use log time, the timestamp replicated with each command. ``CommandContext.next_due`` is a lower bound on all
deadlines: placing an order lowers it, and expiry raises it.

Version 2 keeps one timer set to that bound. A timer per order would add four writes to every order that is paid in
time. Version 1 has no timers, so it expires a few orders before each command.
"""

from replog.state_machine import State, TimerState
from shop_sm.commands import ExpireOrders, encode_command
from shop_sm.limits import EXPIRED_PER_TIMER_MAX, EXPIRY_PAUSE_MS
from shop_sm.model import keys
from shop_sm.model.context import CommandContext
from shop_sm.order_status import Status

from .orders import find_order, move

TIMER = "expire orders"
TIMER_COMMAND = encode_command(ExpireOrders(EXPIRED_PER_TIMER_MAX))


def set_timer(state: TimerState, next_due: bytes) -> None:
    """Schedule the expiry timer for the deadline ``next_due``, or cancel it if no order is unpaid."""
    if next_due == keys.NEVER_DUE:
        state.cancel(TIMER)
    else:
        state.schedule(TIMER, int.from_bytes(next_due, "big"), TIMER_COMMAND)


def next_run(context: CommandContext) -> bytes:
    """Return when the timer should run next: at the next deadline, or after a pause if orders are still overdue.

    A timer that is set in the past runs again in the same slot. Before version 4, all other commands therefore wait
    for a backlog.
    """
    if context.version >= 4 and context.next_due <= keys.due(context.now_ms):
        return keys.due(context.now_ms + EXPIRY_PAUSE_MS)
    return context.next_due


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
