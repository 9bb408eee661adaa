"""Forget a customer: delete the personal data, and keep the orders with their IDs and amounts."""

from __future__ import annotations

import itertools

from replog.state_machine import KEY_BYTES_MAX, State
from shop_sm.commands import ForgetCustomer
from shop_sm.limits import ERASED_PER_COMMAND_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.validation import may_be_stored, short
from shop_sm.results import CustomerForgotten, SingleResult, UnknownCustomer

from .accounts import login_name_key
from .cancellations import NOT_SHIPPED
from .idempotency import delete_reply


def forget_customer(state: State, command: ForgetCustomer, context: CommandContext) -> SingleResult:
    """Delete the customer's account if it still exists, and then the next batch of cached replies and addresses."""
    customer = command.customer
    stored = state.get(keys.CUSTOMER + customer.encode()) if may_be_stored(customer) else None
    if stored is None:
        return UnknownCustomer(short(customer))
    if stored != records.FORGOTTEN_CUSTOMER:
        delete_account(state, customer.encode(), records.decode_customer(stored).name)
        context.emit(state, "customer.forgotten", customer, customer)

    # The replies sort before the order index, so one cursor serves both.
    start = command.cursor[: KEY_BYTES_MAX - 1] + b"\0"
    scans = (state.scan(prefix, start=start) for prefix in (keys.reply(customer, ""), keys.customer_orders(customer)))
    rows = list(itertools.islice(itertools.chain.from_iterable(scans), ERASED_PER_COMMAND_MAX))
    removed = kept = 0
    for key, value in rows:
        if key.startswith(keys.REPLY):
            delete_reply(state, key, records.decode_reply(value).until_ms)
            continue
        order = records.decode_order(state.get(keys.ORDER + value, b""))
        if not (isinstance(order, records.ChargedOrder) and order.ship_to):
            continue
        if order.status in NOT_SHIPPED:
            kept += 1
        else:
            order.ship_to = ""
            state.put(keys.ORDER + value, records.encode(order))
            removed += 1
    return CustomerForgotten(customer, removed, kept, rows[-1][0] if len(rows) == ERASED_PER_COMMAND_MAX else b"")


def delete_account(state: State, customer: bytes, name: str) -> None:
    """Replace a customer's record with a tombstone, and delete the name, login and cart. Sessions need a login."""
    state.put(keys.CUSTOMER + customer, records.FORGOTTEN_CUSTOMER)
    for key in (keys.NAME + name.encode(), keys.LOGIN + customer, keys.CART + customer):
        state.delete(key)
    if state.get(login_name_key(name)) == customer:  # it may belong to the same name in another letter case
        state.delete(login_name_key(name))
