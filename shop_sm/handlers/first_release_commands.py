"""The shop's rules in the first release, for its commands that a migrated log still holds.

A replica that replays such a command must write the rows that the first release wrote, because other replicas applied
it before the upgrade. These rules differ from today's:

- An identifier is any 1 to 64 printable ASCII characters without a blank.
- A currency is any three capital letters.
- A payment for an expired or cancelled order is refused. Today it is accepted and a refund is due.
- Payment references are not recorded, so one reference can pay several orders.

Only the writes matter. No client can ask for the reply to such a command.
"""

import msgspec

from replog.state_machine import State
from shop_sm.commands import (
    AdjustStock,
    Batch,
    CancelOrder,
    Command,
    DeliverOrder,
    ExpireOrders,
    PayOrder,
    PlaceOrder,
    PutProduct,
    RefundOrder,
    RegisterCustomer,
    ShipOrder,
    WithdrawProduct,
    decode_command,
)
from shop_sm.limits import (
    ADJUSTMENT_MAX,
    BATCH_COMMANDS_MAX,
    DAY_MINOR_MAX,
    EXPIRED_PER_COMMAND_MAX,
    PICTURE_URL_BYTES_MAX,
    PRICE_MINOR_MAX,
    RECEIVED_MAX,
    SWEEP_MAX,
)
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext, load_context
from shop_sm.model.records import Adjustment, Customer, Product
from shop_sm.model.validation import check_name, may_be_stored
from shop_sm.order_status import Action, Status

from . import catalogue, orders
from .expiry import expire_orders


def apply_old_command(state: State, payload: bytes, time_ms: int) -> None:
    """Apply a command logged by the first release under that release's rules, so that replay gives the same state."""
    try:
        command = decode_command(payload)
    except msgspec.DecodeError, UnicodeDecodeError:
        return
    context = load_context(state, time_ms)
    expire_orders(state, context, EXPIRED_PER_COMMAND_MAX)
    if not isinstance(command, Batch):
        _run(state, command, context)
    elif len(command.commands) <= BATCH_COMMANDS_MAX:
        for single in command.commands:
            _run(state, single, context)
    context.save(state)


def _run(state: State, command: Command, context: CommandContext) -> None:
    match command:
        case PlaceOrder():
            _place_order(state, command, context)
        case PayOrder():
            _pay_order(state, command, context)
        case ShipOrder():
            orders.advance_order(state, command.order, Action.SHIP, context)
        case DeliverOrder():
            orders.advance_order(state, command.order, Action.DELIVER, context)
        case CancelOrder():
            orders.advance_order(state, command.order, Action.CANCEL, context)
        case RefundOrder():
            orders.advance_order(state, command.order, Action.REFUND, context)
        case PutProduct():
            _put_product(state, command)
        case WithdrawProduct():
            catalogue.withdraw_product(state, command, context)
        case AdjustStock():
            _adjust_stock(state, command, context)
        case RegisterCustomer():
            _register_customer(state, command, context)
        case ExpireOrders() if 0 < command.orders_max <= SWEEP_MAX:
            expire_orders(state, context, command.orders_max)


def _is_identifier(text: str) -> bool:
    return may_be_stored(text) and text.isascii() and " " not in text


def _is_currency(text: str) -> bool:
    return len(text) == 3 and text.isascii() and text.isalpha() and text.isupper()


def _place_order(state: State, command: PlaceOrder, context: CommandContext) -> None:
    if not _is_identifier(command.order) or orders.find_order(state, command.order) is not None:
        return
    if orders.check_order(state, command) is not None:
        return
    basket = orders.fill_basket(state, command.lines)
    if isinstance(basket, orders.Basket):
        orders.enter_order(state, command.order, orders.new_order(command, basket, context), basket, context)


def _pay_order(state: State, command: PayOrder, context: CommandContext) -> None:
    order = orders.find_order(state, command.order)
    if not _is_identifier(command.reference) or order is None or order.status is not Status.PLACED:
        return
    if (command.amount_minor, command.currency) != (order.total_minor, keys.currency_of(order.position)):
        return
    if context.now_ms >= order.placed_ms + order.pay_within_ms:
        orders.move(state, command.order, order, Status.EXPIRED, context)
    elif orders.money_of_day(state, order) + order.total_minor <= DAY_MINOR_MAX:
        order.payment = command.reference
        order.paid_ms = context.now_ms
        orders.move(state, command.order, order, Status.PAID, context)


def _put_product(state: State, command: PutProduct) -> None:
    if not (
        _is_identifier(command.sku)
        and 0 <= command.price_minor <= PRICE_MINOR_MAX
        and len(command.picture_url.encode()) <= PICTURE_URL_BYTES_MAX
        and check_name(command.name) is None
        and _is_currency(command.currency)
    ):
        return
    product = catalogue.find_product(state, command.sku)
    if product is None:
        catalogue.count(state, products=1)
        product = Product("", "", 0, "", revision=0)
    elif catalogue.is_same_product(product, command):
        return
    product.name = command.name
    product.picture_url = command.picture_url
    product.price_minor = command.price_minor
    product.currency = command.currency
    product.is_withdrawn = False
    product.revision += 1
    state.put(keys.PRODUCT + command.sku.encode(), records.encode(product))


def _adjust_stock(state: State, command: AdjustStock, context: CommandContext) -> None:
    product = catalogue.find_product(state, command.sku)
    if not _is_identifier(command.reference) or not 0 < abs(command.delta) <= ADJUSTMENT_MAX or product is None:
        return
    key = keys.adjustments(command.sku) + command.reference.encode()
    product.on_hand += command.delta
    product.received += command.delta
    if state.get(key) is None and product.on_hand >= 0 and product.received <= RECEIVED_MAX:
        state.put(key, records.encode(Adjustment(command.delta, product.on_hand, context.now_ms)))
        state.put(keys.PRODUCT + command.sku.encode(), records.encode(product))


def _register_customer(state: State, command: RegisterCustomer, context: CommandContext) -> None:
    if not _is_identifier(command.customer) or check_name(command.name) is not None:
        return
    key = keys.CUSTOMER + command.customer.encode()
    name_key = keys.NAME + command.name.encode()
    if state.get(key) is None and state.get(name_key) is None:
        state.put(key, records.encode(Customer(command.name, context.now_ms)))
        state.put(name_key, command.customer.encode())
        catalogue.count(state, customers=1)
