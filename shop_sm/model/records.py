"""What the shop keeps, one Struct a record; the tag is the record's version.

A record is read, changed in place and written back within one command, so records are not frozen; they never leave the
state machine. A later version of a record gets a tag of its own and joins its decoder's union; it is written only where
it says more than the one before, so that a shop that uses nothing new keeps the bytes it had.
"""

from __future__ import annotations

from typing import TypeVar

import msgspec

from shop_sm.order_status import Status


class Product(msgspec.Struct, array_like=True, gc=False, tag=1):
    """A product and its stock: ``on_hand + reserved + sold == received`` at all times."""

    name: str
    picture_url: str
    price_minor: int
    currency: str
    revision: int
    is_withdrawn: bool = False
    on_hand: int = 0
    reserved: int = 0
    sold: int = 0
    received: int = 0


class Adjustment(msgspec.Struct, array_like=True, gc=False, tag=1):
    """One booking of the stock ledger; ``on_hand`` after it is what its repetition answers."""

    delta: int
    on_hand: int
    at_ms: int


class ExplainedAdjustment(Adjustment, array_like=True, gc=False, tag=2):
    """An adjustment that says why."""

    reason: str = ""


class Customer(msgspec.Struct, array_like=True, gc=False, tag=1):
    name: str
    registered_ms: int


class Line(msgspec.Struct, array_like=True, gc=False):
    """A line of an order, at the price of the catalogue when it was placed."""

    sku: str
    quantity: int
    price_minor: int


class Order(msgspec.Struct, array_like=True, gc=False, tag=1):
    """An order with its payment. Times are log time in ms, 0 where it has not come to that.

    Parameters
    ----------
    position: see ``keys``.
    booked_day, pay_within_ms: as the client sent them, to tell a repetition from another order.
    payment: the payment's reference; its amount is ``total_minor``, for no other is taken.
    paid_ms: 0 also if the money came when the order was over, so that it is owed back.
    closed_ms: when it was cancelled or expired.
    """

    position: bytes
    customer: str
    lines: list[Line]
    total_minor: int
    units: int
    status: Status
    placed_ms: int
    booked_day: int
    pay_within_ms: int
    payment: str = ""
    paid_ms: int = 0
    shipped_ms: int = 0
    delivered_ms: int = 0
    closed_ms: int = 0
    refunded_ms: int = 0


class Cancellation(msgspec.Struct, array_like=True, gc=False):
    """A part of an order that was cancelled.

    Parameters
    ----------
    units: taken off each line, in the order of the lines.
    value_minor: what they cost, tax included; ``total_minor`` is the order's total right after.
    is_owed: it was paid for, so its money goes back; ``refunded_ms`` is when that was done, 0 before.
    """

    reference: str
    units: list[int]
    value_minor: int
    total_minor: int
    at_ms: int
    is_owed: bool
    refunded_ms: int = 0


class ChargedOrder(Order, array_like=True, gc=False, tag=2):
    """An order with tax, shipping or parts that were cancelled: ``total_minor`` and ``units`` are of what is left.

    ``tax_ppm`` is on top of each line and of shipping, each rounded for itself (``pricing``).
    """

    tax_ppm: int = 0
    shipping_minor: int = 0
    cancellations: list[Cancellation] = []
    ship_to: str = ""


class LargeOrder(ChargedOrder, array_like=True, gc=False, tag=3):
    """An order that was sent for nothing because its goods came to ``free_from_minor``; else it was
    ``full_shipping_minor``, which is due when less than that is left."""

    free_from_minor: int = 0
    full_shipping_minor: int = 0


class NamedOrder(LargeOrder, array_like=True, gc=False, tag=4):
    """An order, large or not (``free_from_minor`` is 0 then), with the ``names`` that its lines had."""

    names: list[str] = []


class TriedOrder(NamedOrder, array_like=True, gc=False, tag=5):
    """An order for which money may be set aside under the references in ``tried``; of older ones there are no names."""

    tried: list[str] = []


class Login(msgspec.Struct, array_like=True, gc=False, tag=1):
    """``epoch`` is in every session's token: when it grows all sessions end."""

    password_hash: str
    is_merchant: bool
    epoch: int


class Cart(msgspec.Struct, array_like=True, gc=False, tag=1):
    """``quantities`` is by sku, in the order in which they came; ``revision`` grows with each change."""

    revision: int
    quantities: dict[str, int]


class Terms(msgspec.Struct, array_like=True, gc=False, tag=1):
    """What is added to a check-out's goods; ``free_from_minor`` of them cost no shipping, 0: they always do."""

    tax_ppm: int = 0
    shipping_minor: int = 0
    free_from_minor: int = 0


class KeptReply(msgspec.Struct, array_like=True, gc=False, tag=1):
    """``request`` is a digest of what was asked, ``reply`` the encoded result."""

    request: bytes
    reply: bytes
    until_ms: int


class Event(msgspec.Struct, array_like=True, gc=False, tag=1):
    """``kind`` like ``order.paid``, ``subject`` the order or sku; ``customer`` is whose order it is."""

    kind: str
    subject: str
    customer: str
    at_ms: int


class Day(msgspec.Struct, array_like=True, gc=False, tag=1):
    """Totals of the orders booked on one day in one currency.

    Parameters
    ----------
    placed_count: orders ever placed, which is the next order's number.
    by_status: how many stand at each ``Status``.
    """

    placed_count: int
    by_status: list[int]
    reserved_units: int = 0
    sold_units: int = 0
    revenue_minor: int = 0
    refund_due_minor: int = 0


class Counts(msgspec.Struct, array_like=True, gc=False, tag=1):
    product_count: int = 0
    customer_count: int = 0


Kind = TypeVar("Kind", bound=Order)

encode = msgspec.msgpack.Encoder().encode
decode_product = msgspec.msgpack.Decoder(Product).decode
decode_adjustment = msgspec.msgpack.Decoder(Adjustment | ExplainedAdjustment).decode
decode_customer = msgspec.msgpack.Decoder(Customer).decode
decode_order = msgspec.msgpack.Decoder(Order | ChargedOrder | LargeOrder | NamedOrder | TriedOrder).decode
decode_day = msgspec.msgpack.Decoder(Day).decode
decode_counts = msgspec.msgpack.Decoder(Counts).decode
decode_login = msgspec.msgpack.Decoder(Login).decode
decode_cart = msgspec.msgpack.Decoder(Cart).decode
decode_terms = msgspec.msgpack.Decoder(Terms).decode
decode_reply = msgspec.msgpack.Decoder(KeptReply).decode
decode_event = msgspec.msgpack.Decoder(Event).decode


def as_record(kind: type[Kind], order: Order) -> Kind:
    """The same order as a version of the record that says more."""
    return kind(**{name: getattr(order, name) for name in order.__struct_fields__})


def new_day() -> Day:
    return Day(placed_count=0, by_status=[0] * len(Status))
