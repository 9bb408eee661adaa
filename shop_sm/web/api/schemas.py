"""What the API takes and gives, as JSON: the types from which its description is made, too.

Amounts are whole minor units, times milliseconds since 1970, as everywhere in the shop.
What is taken has no field that is not named here: a misspelt ``lines`` would cancel a whole order.
"""

from __future__ import annotations

from typing import Annotated, Literal

import msgspec

from shop_sm import answers
from shop_sm.limits import (
    ADJUSTMENT_MAX,
    DAY_MINOR_MAX,
    LINES_MAX,
    NAME_BYTES_MAX,
    PAGE_MAX,
    PICTURE_URL_BYTES_MAX,
    PRICE_MINOR_MAX,
    QUANTITY_MAX,
    REASON_BYTES_MAX,
    SHIP_TO_BYTES_MAX,
)
from shop_sm.model.currencies import DECIMALS
from shop_sm.model.validation import IDENTIFIER
from shop_sm.order_status import Status

Identifier = Annotated[str, msgspec.Meta(pattern=f"^{IDENTIFIER.pattern}$", min_length=1, max_length=64)]
Name = Annotated[str, msgspec.Meta(min_length=1, max_length=NAME_BYTES_MAX)]
Password = Annotated[str, msgspec.Meta(min_length=8, max_length=200)]
Quantity = Annotated[int, msgspec.Meta(ge=1, le=QUANTITY_MAX)]
Units = Annotated[int, msgspec.Meta(ge=1, le=LINES_MAX * QUANTITY_MAX)]
Minor = Annotated[int, msgspec.Meta(ge=0, le=DAY_MINOR_MAX)]
Currency = Annotated[str, msgspec.Meta(extra_json_schema={"enum": sorted(DECIMALS)})]
Cursor = Annotated[str, msgspec.Meta(pattern="^([0-9a-f]{2})*$", max_length=128)]
Limit = Annotated[int, msgspec.Meta(ge=1, le=PAGE_MAX)]
StatusName = Literal["placed", "paid", "shipped", "delivered", "cancelled", "expired", "refund_due", "refunded"]

STATUS_NAMES: dict[Status, StatusName] = {
    Status.PLACED: "placed",
    Status.PAID: "paid",
    Status.SHIPPED: "shipped",
    Status.DELIVERED: "delivered",
    Status.CANCELLED: "cancelled",
    Status.EXPIRED: "expired",
    Status.REFUND_DUE: "refund_due",
    Status.REFUNDED: "refunded",
}


class Login(msgspec.Struct, forbid_unknown_fields=True):
    name: Name
    password: Password


class Session(msgspec.Struct):
    """``token`` goes into ``Authorization: Bearer``."""

    customer: str
    token: str


class Done(msgspec.Struct):
    """It is so."""

    ok: bool = True


class ProductsAsked(msgspec.Struct):
    """``after`` is the sku behind which the page begins."""

    prefix: Annotated[str, msgspec.Meta(max_length=64)] = ""
    after: Annotated[str, msgspec.Meta(max_length=64)] = ""
    limit: Limit = 100


class AdjustmentsAsked(msgspec.Struct):
    """``after`` is the reference behind which the page begins."""

    after: Annotated[str, msgspec.Meta(max_length=64)] = ""
    limit: Limit = 100


class OrdersAsked(msgspec.Struct):
    """``status`` is for merchants: without it a customer's own orders are meant."""

    status: StatusName | None = None
    cursor: Cursor = ""
    limit: Limit = 100


class EventsAsked(msgspec.Struct):
    after: Annotated[int, msgspec.Meta(ge=0, le=2**53)] = 0
    limit: Limit = 100


class NewProduct(msgspec.Struct, forbid_unknown_fields=True):
    name: Name
    price_minor: Annotated[int, msgspec.Meta(ge=0, le=PRICE_MINOR_MAX)]
    currency: Currency
    picture_url: Annotated[str, msgspec.Meta(max_length=PICTURE_URL_BYTES_MAX)] = ""


class Product(msgspec.Struct):
    """``on_hand`` is free to order."""

    sku: str
    name: str
    picture_url: str
    price_minor: int
    currency: str
    revision: int
    is_withdrawn: bool
    on_hand: int


class Products(msgspec.Struct):
    """``next`` is the ``after`` of the next page, empty on the last one."""

    products: list[Product]
    next: str


class NewAdjustment(msgspec.Struct, forbid_unknown_fields=True):
    """``reference`` makes it happen once."""

    delta: Annotated[int, msgspec.Meta(ge=-ADJUSTMENT_MAX, le=ADJUSTMENT_MAX, extra_json_schema={"not": {"const": 0}})]
    reference: Identifier
    reason: Annotated[str, msgspec.Meta(max_length=REASON_BYTES_MAX)] = ""


class Stock(msgspec.Struct):
    sku: str
    on_hand: int


class Adjustment(msgspec.Struct):
    """``on_hand`` was free to order right after it."""

    reference: str
    delta: int
    on_hand: int
    reason: str
    at_ms: int


class Adjustments(msgspec.Struct):
    """``next`` is the ``after`` of the next page, empty on the last one."""

    adjustments: list[Adjustment]
    next: str


class WantedLine(msgspec.Struct, forbid_unknown_fields=True):
    sku: Identifier
    quantity: Quantity


class NewQuantity(msgspec.Struct, forbid_unknown_fields=True):
    quantity: Annotated[int, msgspec.Meta(ge=0, le=QUANTITY_MAX)]


class NewOrder(msgspec.Struct, forbid_unknown_fields=True):
    """``total_minor`` and ``currency`` are what the customer saw: another price is refused; left out, any is taken."""

    lines: Annotated[list[WantedLine], msgspec.Meta(min_length=1, max_length=LINES_MAX)]
    total_minor: Minor | None = None
    ship_to: Annotated[str, msgspec.Meta(max_length=SHIP_TO_BYTES_MAX)] = ""
    currency: Currency | None = None


class PlacedOrder(msgspec.Struct):
    """Its goods are reserved until ``due_ms``."""

    order: str
    total_minor: int
    currency: str
    units: int
    placed_ms: int
    due_ms: int


class CartLine(msgspec.Struct):
    sku: str
    name: str
    quantity: int
    price_minor: int
    on_hand: int


class Cart(msgspec.Struct):
    """What a check-out would cost. The sums are 0 in a cart of several currencies, which takes several orders."""

    revision: int
    lines: list[CartLine]
    currency: str
    goods_minor: int
    tax_ppm: int
    tax_minor: int
    shipping_minor: int
    total_minor: int


class OrderLine(msgspec.Struct):
    """``quantity`` is as it was ordered; ``cancelled`` units of it are neither sent nor in the order's total.

    ``name`` is what the product was called when it was ordered; empty if the order did not keep it.
    """

    sku: str
    quantity: int
    price_minor: int
    cancelled: int
    name: str


class Order(msgspec.Struct):
    """Times are 0 where it has not come to that; ``total_minor`` is of what is left of it."""

    order: str
    customer: str
    status: StatusName
    lines: list[OrderLine]
    units: int
    currency: str
    tax_minor: int
    shipping_minor: int
    total_minor: int
    ship_to: str
    placed_ms: int
    due_ms: int
    paid_ms: int
    shipped_ms: int
    delivered_ms: int
    closed_ms: int


class Orders(msgspec.Struct):
    """``next`` is the ``cursor`` of the next page, empty on the last one."""

    orders: list[Order]
    next: str


class NewPayment(msgspec.Struct, forbid_unknown_fields=True):
    """``attempt`` is the same for each repetition, and another one after a card was declined.

    An order that costs nothing needs no ``card``.
    """

    card: Annotated[str, msgspec.Meta(max_length=40)] = ""
    attempt: Annotated[str, msgspec.Meta(pattern="^[a-z0-9]{1,16}$")] = "1"


class NewCancellation(msgspec.Struct, forbid_unknown_fields=True):
    """Without both the whole order; with both that part of it, once under ``reference``.

    One without the other is refused: a part without its lines would be the whole, and a second part under a reference
    that nobody chose would be taken for the first one again.
    """

    lines: Annotated[list[WantedLine], msgspec.Meta(min_length=1, max_length=LINES_MAX)] | None = None
    reference: Identifier | None = None

    def __post_init__(self) -> None:
        if (self.lines is None) != (self.reference is None):
            raise ValueError("A part of an order needs `lines` and a `reference`, the whole order neither")


class Parcel(msgspec.Struct):
    """``units`` are the pieces in it: refused if the order has others by then. Left out, nobody counted."""

    units: Units | None = None


class NewReturn(msgspec.Struct, forbid_unknown_fields=True):
    """What came back, once under ``reference``; refused if the order has others than the ``units`` that were seen."""

    lines: Annotated[list[WantedLine], msgspec.Meta(min_length=1, max_length=LINES_MAX)]
    reference: Identifier
    units: Units | None = None


class Standing(msgspec.Struct):
    """Where an order stands."""

    order: str
    status: StatusName
    total_minor: int


class Day(msgspec.Struct):
    """Totals of one day (1970-01-01 is 0) and currency."""

    day: int
    currency: str
    orders: int
    units: int
    revenue_minor: int
    refund_due_minor: int


class Days(msgspec.Struct):
    days: list[Day]
    next: str


class Event(msgspec.Struct):
    number: int
    kind: str
    subject: str
    customer: str
    at_ms: int


class Events(msgspec.Struct):
    """``first``: the oldest event that is kept. A reader that is further behind begins anew from the records."""

    events: list[Event]
    first: int


def same_fields(kind: type[msgspec.Struct], answer: object) -> dict[str, object]:
    """The fields of ``answer`` that ``kind`` has under the same name."""
    return {name: getattr(answer, name) for name in kind.__struct_fields__ if hasattr(answer, name)}


def product_view(answer: answers.ProductAnswer) -> Product:
    return Product(
        answer.sku,
        answer.name,
        answer.picture_url,
        answer.price_minor,
        answer.currency,
        answer.revision,
        answer.is_withdrawn,
        answer.on_hand,
    )


def cart_view(answer: answers.CartAnswer) -> Cart:
    lines = [
        CartLine(one.product.sku, one.product.name, one.quantity, one.product.price_minor, one.product.on_hand)
        for one in answer.lines
    ]
    return msgspec.convert({**same_fields(Cart, answer), "lines": lines}, Cart)


def order_view(answer: answers.OrderAnswer) -> Order:
    lines = [
        OrderLine(line.sku, line.quantity, line.price_minor, line.quantity - left, line.name)
        for line, left in answer.lines_left
    ]
    fields = {**same_fields(Order, answer), "lines": lines, "status": STATUS_NAMES[answer.status]}
    return msgspec.convert(fields, Order)


def day_view(answer: answers.DayTotals) -> Day:
    return msgspec.convert(same_fields(Day, answer), Day)
