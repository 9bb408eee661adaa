"""The fast path for a run of consecutive ``PlaceOrder`` commands.

A run loads the context once, decodes each product once, and looks up the IDs of several orders together. It decides
only the usual case: a new order that is accepted, is booked today and does not move the expiry timer.
"""

from __future__ import annotations

from typing import Any

import msgspec

from shop_sm.commands import PlaceOrder
from shop_sm.limits import DAY_MAX, DAY_MINOR_MAX, DAY_ORDERS_MAX, LINES_MAX, PAY_WITHIN_MS_MAX, QUANTITY_MAX
from shop_sm.model import keys
from shop_sm.model.context import load_context
from shop_sm.model.records import FORGOTTEN_CUSTOMER, Day, Line, Order, Product, decode_day, decode_product, encode
from shop_sm.model.validation import is_identifier, may_be_stored
from shop_sm.results import OrderPlaced, encode_result

from .orders import DAY_MS, EVENTS, NO_DAY, PLACED

Writes = list[tuple[bytes, bytes | None]]

_decode_order = msgspec.msgpack.Decoder(PlaceOrder).decode


class OrderRun:
    """Computes exactly the replies and writes of ``Shop.apply`` with ``orders.place_order``, in the same order.

    Any difference makes replicas diverge. ``replog.apply.execution.fast_path`` describes the arguments and the rules.
    """

    def __init__(self, shop: Any, store: Any, time_ms: int, versions: Any, value_bytes_max: int) -> None:
        self._store = store
        self._value_bytes_max = value_bytes_max
        self._context = load_context(store, time_ms, shop.shop_version_at(versions.machine))
        self._products: dict[str, tuple[bytes, Product]] = {}
        self._days: dict[str, tuple[bytes, Day]] = {}

    def __call__(self, payloads: list[bytes]) -> tuple[list[bytes], Writes]:
        """Return the replies and the writes of the leading usual orders."""
        replies: list[bytes] = []
        writes: Writes = []
        orders = _leading_orders(payloads)
        if orders and self._context.version >= 4 and self._context.unpaid_index and self._context.is_canonical:
            customers = [keys.CUSTOMER + command.customer.encode() for command in orders.values()]
            rows = self._store.get_all([*orders, *customers])
            for (key, command), stored, customer in zip(orders.items(), rows, rows[len(orders) :], strict=False):
                if stored is not None or customer is None or customer == FORGOTTEN_CUSTOMER:
                    break
                complete_writes = len(writes)
                if (reply := self._place(key, command, writes)) is None:
                    del writes[complete_writes:]
                    break
                replies.append(reply)
        return replies, writes

    def _place(self, order_key: bytes, command: PlaceOrder, writes: Writes) -> bytes | None:
        """Add the writes of a new order to ``writes``, and return its reply.

        Return None in any unusual case. The run must then end, because its decoded rows may be partly changed.
        """
        context = self._context
        products = self._products
        name = command.order
        customer = command.customer
        now_ms = context.now_ms
        within_ms = command.pay_within_ms
        if command.booked_day or not 0 < len(command.lines) <= LINES_MAX or not 0 < within_ms <= PAY_WITHIN_MS_MAX:
            return None

        lines: dict[str, Line] = {}
        total_minor = units = 0
        currency = ""
        for line in command.lines:
            sku = line.sku
            quantity = line.quantity
            if sku in lines or not 0 < quantity <= QUANTITY_MAX:
                return None
            if sku in products:
                key, product = products[sku]
            elif may_be_stored(sku):
                key = keys.PRODUCT + sku.encode()
                stored = self._store.get(key)
                if not stored:
                    return None
                product = decode_product(stored)
                products[sku] = key, product
            else:
                return None
            currency = currency or product.currency
            if quantity > product.on_hand or product.is_withdrawn or product.currency != currency:
                return None
            product.on_hand -= quantity
            product.reserved += quantity
            if len(product_row := encode(product)) > self._value_bytes_max:
                return None
            writes.append((key, product_row))
            lines[sku] = Line(sku, quantity, product.price_minor)
            total_minor += quantity * product.price_minor
            units += quantity

        day_key, day = self._days.get(currency) or self._read_day(currency)
        number = day.next_number
        due = keys.due(now_ms + within_ms)
        if total_minor > DAY_MINOR_MAX or number >= DAY_ORDERS_MAX or due < context.next_due:
            return None
        day.placed_count += 1
        day.by_status[PLACED] += 1
        day.reserved_units += units

        order_id = name.encode()
        position = keys.position(day_key, number)
        order = Order(position, customer, [*lines.values()], total_minor, units, PLACED, now_ms, 0, within_ms)
        if len(order_row := encode(order)) > self._value_bytes_max:
            return None
        writes += (
            (day_key, encode(day)),
            (order_key, order_row),
            (keys.customer_orders(customer) + position, order_id),
            (keys.UNPAID + due + position, order_id),
            (keys.PLACED_ORDER + position, order_id),
        )
        if context.next_event:
            context.collect_event(writes, EVENTS[PLACED], name, customer)
        return encode_result(OrderPlaced(name, total_minor, currency, units, now_ms, now_ms + within_ms))

    def _read_day(self, currency: str) -> tuple[bytes, Day]:
        key = keys.day_key(min(self._context.now_ms // DAY_MS, DAY_MAX), currency)
        self._days[currency] = key, decode_day(self._store.get(key) or NO_DAY)
        return self._days[currency]


def _leading_orders(payloads: list[bytes]) -> dict[bytes, PlaceOrder]:
    """Decode the payloads up to another command, or an invalid or repeated ID. Return the orders by their keys."""
    orders: dict[bytes, PlaceOrder] = {}
    for payload in payloads:
        try:
            command = _decode_order(payload)
        except (msgspec.DecodeError, UnicodeDecodeError):
            break
        key = keys.ORDER + command.order.encode()
        if key in orders or not is_identifier(command.order) or not may_be_stored(command.customer):
            break
        orders[key] = command
    return orders
