"""What a query answers. Closed; every page says where the next one goes on."""

from __future__ import annotations

import msgspec

from .order_status import Status


class NotFound(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """There is no such product, customer or order."""

    what: str
    name: str

    def __str__(self) -> str:
        return f"there is no {self.what} {self.name}"


class InvalidQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    field: str
    reason: str

    def __str__(self) -> str:
        return f"{self.field}: {self.reason}"


class ProductAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """``on_hand`` is free to order; ``reserved`` waits for payment; ``on_hand + reserved + sold == received``."""

    sku: str
    name: str
    picture_url: str
    price_minor: int
    currency: str
    revision: int
    is_withdrawn: bool
    on_hand: int
    reserved: int
    sold: int
    received: int


class StockAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    sku: str
    on_hand: int
    reserved: int
    sold: int
    received: int


class ProductsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """``next_after``: the ``after`` of the next page, empty on the last one."""

    products: list[ProductAnswer]
    next_after: str


class CustomerAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    customer: str
    name: str
    registered_ms: int


class LineAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """``name`` is what the product was called when it was ordered; orders that did not keep it have none."""

    sku: str
    quantity: int
    price_minor: int
    name: str = ""

    @property
    def total_minor(self) -> int:
        return self.quantity * self.price_minor


class CancellationAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A part of an order that was cancelled: ``units`` of each line, worth ``value_minor`` with tax."""

    reference: str
    units: list[int]
    value_minor: int
    at_ms: int
    is_owed: bool
    refunded_ms: int


class OrderAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """An order as it stands; times are log time in ms, 0 where it has not come to that.

    ``lines`` are as they were ordered, ``total_minor`` and ``units`` are of what is left; the total is the goods, the
    tax on each line and on shipping (``tax_minor`` together), and shipping.
    ``booked_day`` counts days since 1970-01-01; ``payment`` is the payment's reference, and under those in ``tried``
    money may have been set aside.
    """

    order: str
    customer: str
    lines: list[LineAnswer]
    total_minor: int
    currency: str
    units: int
    status: Status
    booked_day: int
    placed_ms: int
    due_ms: int
    payment: str
    paid_ms: int
    shipped_ms: int
    delivered_ms: int
    closed_ms: int
    refunded_ms: int
    tax_ppm: int = 0
    tax_minor: int = 0
    shipping_minor: int = 0
    cancellations: list[CancellationAnswer] = []
    ship_to: str = ""
    tried: list[str] = []

    @property
    def lines_left(self) -> list[tuple[LineAnswer, int]]:
        """Each line with the units of it that were not cancelled: those are paid for, packed and sent."""
        return [
            (line, line.quantity - sum(part.units[place] for part in self.cancellations))
            for place, line in enumerate(self.lines)
        ]

    @property
    def paid_minor(self) -> int:
        """What one pays, or has paid, for it: what was cancelled before the payment is not in it."""
        return self.total_minor + sum(part.value_minor for part in self.cancellations if part.is_owed)

    @property
    def owed_minor(self) -> int:
        """What of that is to go back, and has not."""
        parts = sum(part.value_minor for part in self.cancellations if part.is_owed and not part.refunded_ms)
        return parts + (self.total_minor if self.status is Status.REFUND_DUE else 0)


class OrdersPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """``next_cursor``: the ``cursor`` of the next page, empty on the last one."""

    orders: list[OrderAnswer]
    next_cursor: bytes


class DayTotals(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Totals of orders booked on a day (of all days in ``Totals``, where ``day`` is 0).

    Parameters
    ----------
    by_status: how many orders stand at each ``Status``, in its order.
    units, revenue_minor: of the orders paid and not cancelled.
    reserved_units: of the orders placed and not yet paid.
    refund_due_minor: taken, and owed back.
    """

    day: int
    currency: str
    orders: int
    by_status: list[int]
    units: int
    revenue_minor: int
    reserved_units: int
    refund_due_minor: int


class DaysPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    days: list[DayTotals]
    next_cursor: bytes


class TermsAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """All 0 in a currency for which no terms were set."""

    currency: str
    tax_ppm: int
    shipping_minor: int
    free_from_minor: int


class Totals(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """One row a currency, in order of its code; ``terms`` are those that were set, in the same order."""

    product_count: int
    customer_count: int
    currencies: list[DayTotals]
    terms: list[TermsAnswer] = []


class AuditPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """What a stretch of records showed.

    Parameters
    ----------
    record_count: records looked at.
    violations: sentences about records that contradict themselves or one another.
    balances: per kind of account what this stretch adds to it, modulo ``audit.MODULUS``. Over all pages of one
        state every account sums to 0.
    next_cursor: empty on the last page.
    """

    record_count: int
    violations: list[str]
    balances: dict[str, int]
    next_cursor: bytes


class LoginAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """``epoch``: sessions that were begun under another one have ended."""

    customer: str
    name: str
    password_hash: str
    is_merchant: bool
    epoch: int


class CartLine(msgspec.Struct, array_like=True, frozen=True, gc=False):
    product: ProductAnswer
    quantity: int


class CartAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """A cart at the prices and terms of the moment.

    ``currency`` is empty, and the sums are 0, if there is nothing in it or more than one currency.
    """

    revision: int
    lines: list[CartLine]
    currency: str
    goods_minor: int
    tax_ppm: int
    tax_minor: int
    shipping_minor: int
    total_minor: int


class EventAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """``kind`` like ``order.paid``; ``subject`` is the order, the sku or the customer that it is about."""

    number: int
    kind: str
    subject: str
    customer: str
    at_ms: int


class EventsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """``first`` is the oldest event that is kept, ``next_event`` the number of the next one; 0: no feed was opened."""

    events: list[EventAnswer]
    first: int
    next_event: int


class AdjustmentAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """``on_hand`` was free to order right after it."""

    reference: str
    delta: int
    on_hand: int
    at_ms: int
    reason: str


class AdjustmentsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """``next_after``: the ``after`` of the next page, empty on the last one."""

    adjustments: list[AdjustmentAnswer]
    next_after: str


class CommandsAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    """``version`` is the replica's ``commands.COMMANDS_VERSION``."""

    version: int


Answer = (
    NotFound
    | InvalidQuery
    | ProductAnswer
    | StockAnswer
    | ProductsPage
    | CustomerAnswer
    | OrderAnswer
    | OrdersPage
    | DaysPage
    | Totals
    | AuditPage
    | LoginAnswer
    | CartAnswer
    | EventsPage
    | AdjustmentsPage
    | TermsAnswer
    | CommandsAnswer
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)


def encode_answer(answer: Answer) -> bytes:
    return _encoder.encode(answer)


def decode_answer(data: bytes) -> Answer:
    return _decoder.decode(data)
