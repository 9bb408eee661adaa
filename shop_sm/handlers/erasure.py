"""Forget a customer: delete the personal data, and keep the orders with their amounts.

An ID can itself be personal data. From cluster version 16, the orders and events of such an ID move to an opaque one.
The shop keeps only a digest of the former ID, so that a later import or sign-up cannot bring it back.
"""

import itertools

from replog.state_machine import KEY_BYTES_MAX, State
from shop_sm.commands import ForgetAddress, ForgetCustomer
from shop_sm.limits import ERASED_PER_COMMAND_MAX, EVENTS_ERASED_PER_COMMAND_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import ChargedOrder, ImportedOrder, Order
from shop_sm.model.validation import may_be_stored, short, tracks_orders
from shop_sm.order_status import NOT_SHIPPED, Action
from shop_sm.results import (
    AddressSet,
    CustomerForgotten,
    SingleResult,
    TransitionRefused,
    UnknownCustomer,
    UnknownOrder,
)

from . import catalogue, orders
from .accounts import login_name_key
from .idempotency import delete_reply


def forget_customer(state: State, command: ForgetCustomer, context: CommandContext) -> SingleResult:
    """Delete the customer's account if it still exists, and then the next batch of the other personal data."""
    customer = command.customer
    new_id = catalogue.current_id(state, customer)
    stored = state.get(keys.CUSTOMER + customer.encode()) if may_be_stored(customer) else None
    if stored is None:
        if new_id == customer:
            return UnknownCustomer(short(customer))
        return erase_orders(state, new_id, new_id, command.cursor)  # a repeat, which only counts the kept addresses
    if new_id == customer and tracks_orders(state) and is_personal_id(state, customer):
        new_id = assign_opaque_id(state, customer, context)
    if stored != records.FORGOTTEN_CUSTOMER:
        delete_account(state, customer.encode(), records.decode_customer(stored).name)
        context.emit(state, "customer.forgotten", new_id, new_id)
    has_orders = first_order_of(state, customer) is not None
    if new_id != customer and command.cursor.startswith(keys.EVENT) and not has_orders:
        return erase_events(state, customer, new_id, command.cursor)
    return erase_orders(state, customer, new_id, command.cursor)


def is_personal_id(state: State, customer: str) -> bool:
    """Return whether an ID may identify a person: an email address, or one that an import derived from a name."""
    if customer.startswith(keys.FORGOTTEN_PREFIX) and orders.is_forgotten(state, customer):
        return False
    return "@" in customer or isinstance(first_order_of(state, customer), ImportedOrder)


def first_order_of(state: State, customer: str) -> Order | None:
    for _, order_id in state.scan(keys.customer_orders(customer)):
        return orders.find_order(state, order_id.decode())
    return None


def assign_opaque_id(state: State, customer: str, context: CommandContext) -> str:
    """Register a forgotten customer under an unused ID that says nothing about ``customer``."""
    candidates = (f"{keys.FORGOTTEN_PREFIX}{number:x}" for number in itertools.count(context.now_ms))
    new_id = next(one for one in candidates if state.get(keys.CUSTOMER + one.encode()) is None)
    state.put(keys.CUSTOMER + new_id.encode(), records.FORGOTTEN_CUSTOMER)
    state.put(keys.former_id(customer), new_id.encode())
    catalogue.count(state, customers=1)
    return new_id


def erase_orders(state: State, customer: str, new_id: str, cursor: bytes) -> CustomerForgotten:
    """Delete one batch of cached replies and addresses, and move those orders to ``new_id`` if that is another ID."""
    # The replies sort before the order index, so one cursor serves both.
    start = cursor[: KEY_BYTES_MAX - 1] + b"\0"
    scans = (state.scan(prefix, start=start) for prefix in (keys.reply(customer, ""), keys.customer_orders(customer)))
    rows = list(itertools.islice(itertools.chain.from_iterable(scans), ERASED_PER_COMMAND_MAX))
    removed = kept = 0
    for key, value in rows:
        if key.startswith(keys.REPLY):
            delete_reply(state, key, records.decode_reply(value).until_ms)
            continue
        order = records.decode_order(state.get(keys.ORDER + value, b""))
        if new_id != customer:
            order.customer = new_id
            state.delete(key)
            state.put(keys.customer_orders(new_id) + order.position, value)
            state.put(keys.ORDER + value, records.encode(order))
        needs_address = records.awaits_shipping(order) if tracks_orders(state) else order.status in NOT_SHIPPED
        if needs_address:
            kept += bool(records.address_of(order))
        else:
            removed += erase_address(state, value, order)
    if len(rows) == ERASED_PER_COMMAND_MAX:
        return CustomerForgotten(new_id, removed, kept, rows[-1][0])
    return CustomerForgotten(new_id, removed, kept, b"" if new_id == customer else keys.EVENT)


def erase_events(state: State, customer: str, new_id: str, cursor: bytes) -> CustomerForgotten:
    """Replace the former ID in one batch of events. After the last batch nothing refers to it, so delete it."""
    events = state.scan(keys.EVENT, start=cursor[: KEY_BYTES_MAX - 1] + b"\0")
    rows = list(itertools.islice(events, EVENTS_ERASED_PER_COMMAND_MAX))
    for key, value in rows:
        event = records.decode_event(value)
        if event.customer == customer:
            event.customer = new_id
            if event.kind.startswith("customer."):
                event.subject = new_id
            state.put(key, records.encode(event))
    if len(rows) == EVENTS_ERASED_PER_COMMAND_MAX:
        return CustomerForgotten(new_id, 0, 0, rows[-1][0])
    state.delete(keys.CUSTOMER + customer.encode())
    catalogue.count(state, customers=-1)
    return CustomerForgotten(new_id, 0, 0)


def forget_address(state: State, command: ForgetAddress) -> SingleResult:
    order = orders.find_order(state, command.order)
    if order is None:
        return UnknownOrder(short(command.order))
    if records.awaits_shipping(order) and records.address_of(order):
        return TransitionRefused(command.order, order.status, Action.FORGET_ADDRESS)
    erase_address(state, command.order.encode(), order)
    return AddressSet(command.order)


def erase_address(state: State, order_id: bytes, order: Order) -> bool:
    """Delete an order's address. Return whether it had one."""
    if not (isinstance(order, ChargedOrder) and order.ship_to):
        return False
    order.ship_to = ""
    state.put(keys.ORDER + order_id, records.encode(order))
    return True


def delete_account(state: State, customer: bytes, name: str) -> None:
    """Replace a customer's record with a tombstone, and delete the name, login and cart. Sessions need a login."""
    state.put(keys.CUSTOMER + customer, records.FORGOTTEN_CUSTOMER)
    for key in (keys.NAME + name.encode(), keys.LOGIN + customer, keys.CART + customer):
        state.delete(key)
    if state.get(login_name_key(name)) == customer:  # it may belong to the same name in another letter case
        state.delete(login_name_key(name))
