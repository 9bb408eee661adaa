"""The responses to the shop's queries, as a closed union. Each paged response carries the next page's cursor."""

import enum

import msgspec

from .commands import THE_REST
from .order_status import HOLDING, Capture, CardRefund, Holding, Status


class NotFound(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """The requested product, customer or order does not exist."""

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
    """A product and its stock levels, where ``on_hand - shortage + reserved + sold == received``.

    ``on_hand`` units are available to order. ``reserved`` units belong to unpaid orders. ``shortage`` units are needed
    by open orders, but a count has not found them. ``needs_count`` says that an import may have left the stock too low.
    """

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
    shortage: int = 0
    needs_count: bool = False


class StockAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    sku: str
    on_hand: int
    reserved: int
    sold: int
    received: int
    shortage: int = 0


class ProductsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """A page of products. Pass ``next_after`` as ``after`` to get the next page; it is empty on the last page."""

    products: list[ProductAnswer]
    next_after: str


class CustomerAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """A customer. One who was forgotten has an empty ``name``, and ``registered_ms`` is 0."""

    customer: str
    name: str
    registered_ms: int


class LineAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One line of an order. ``name`` is the product's name at order time, or empty if the order did not store it."""

    sku: str
    quantity: int
    price_minor: int
    name: str = ""

    @property
    def total_minor(self) -> int:
        return self.quantity * self.price_minor


class CancellationAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A partial cancellation of an order: the ``units`` removed from each line, worth ``value_minor`` with tax."""

    reference: str
    units: list[int]
    value_minor: int
    at_ms: int
    is_owed: bool
    refunded_ms: int

    @property
    def is_shipping(self) -> bool:
        """Whether this is a refund of the shipping charge, which removes no units."""
        return not any(self.units)


class OrderAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """The current state of an order. Timestamps are log time in milliseconds, or 0 if the step has not happened.

    Attributes:
        lines: The lines as originally ordered.
        total_minor: The price of the remaining goods plus shipping and tax, after partial cancellations.
        units: The units that remain after partial cancellations.
        booked_day: The accounting day, in days since 1970-01-01.
        payment: The reference of the payment.
        tax_minor: The sum of the tax on each line and on shipping.
        tried: Payment references under which a card may have been authorised.
        is_imported: Whether the order came from a file. Its ``customer`` is empty for a guest, its SKUs need not be in
            the catalogue, and its quantities and total are negative for a credit note.
        discount_minor, refunded_before_minor: An imported order's discount and earlier partial refunds. Both are
            already subtracted from ``total_minor``.
        utc_offset_min, imported_status: The time zone and the status that ``ImportOrder`` gave, if it made the order.
        is_delivery_assumed, shipped_units, included_tax_minor: As the import gave them; see ``ImportDetailedOrder``.
        capture: Whether the money of a card payment has arrived.
        card_refunds: The state of each refund through the provider, by its part's reference or ``THE_REST``.
        left_by_ms: By SKU, the latest time at which the old shop can have shipped units of an imported order.
        returned_tax_minor, returned_discount_minor: The shares of an imported order's tax and discount that went with
            its cancellations and returns. ``tax_minor`` and ``discount_minor`` exclude them.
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
    is_imported: bool = False
    discount_minor: int = 0
    refunded_before_minor: int = 0
    utc_offset_min: int = 0
    imported_status: Status | None = None
    customer_name: str = ""
    is_delivery_assumed: bool = False
    shipped_units: list[int] = []
    included_tax_minor: int = 0
    capture: Capture = Capture.UNTRACKED
    card_refunds: dict[str, CardRefund] = {}
    left_by_ms: dict[str, int] = {}
    returned_tax_minor: int = 0
    returned_discount_minor: int = 0

    @property
    def lines_left(self) -> list[tuple[LineAnswer, int]]:
        """Each order line with the number of its units that were not cancelled."""
        return [
            (line, line.quantity - sum(part.units[place] for part in self.cancellations))
            for place, line in enumerate(self.lines)
        ]

    @property
    def lines_to_pack(self) -> list[tuple[LineAnswer, int]]:
        """The lines that had not left before the import, with their remaining units. A partly shipped one is whole."""
        if self.is_delivery_assumed:
            return []
        pairs = zip(self.lines_left, self.shipped_units or [0] * len(self.lines), strict=True)
        to_pack = [(line, units - max(shipped, 0)) for (line, units), shipped in pairs]
        return [(line, units) for line, units in to_pack if units > 0]

    @property
    def returns(self) -> list[CancellationAnswer]:
        """The entries of ``cancellations`` that took shipped goods back. An import gives no time of shipping."""
        has_left = self.status in (Status.SHIPPED, Status.DELIVERED)
        return [part for part in self.cancellations if has_left and part.at_ms >= self.shipped_ms and any(part.units)]

    @property
    def refunds_due(self) -> dict[str, int]:
        """The amounts still to be refunded, by the reference of their part. ``THE_REST`` comes last."""
        due = {part.reference: part.value_minor for part in self.cancellations if part.is_owed and not part.refunded_ms}
        if self.status is Status.REFUND_DUE:
            due[THE_REST] = self.total_minor
        return due

    @property
    def paid_minor(self) -> int:
        """The amount paid or payable for the order, excluding parts cancelled before payment."""
        return self.total_minor + sum(part.value_minor for part in self.cancellations if part.is_owed)

    @property
    def owed_minor(self) -> int:
        """The amount that still has to be refunded to the customer."""
        return sum(self.refunds_due.values())


class OrdersPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """A page of orders. Pass ``next_cursor`` as ``cursor`` to get the next page; it is empty on the last page."""

    orders: list[OrderAnswer]
    next_cursor: bytes


class DayTotals(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Totals of the orders booked on one day in one currency. In ``Totals`` they cover all days, and ``day`` is 0.

    Attributes:
        by_status: The number of orders in each status, indexed by ``Status``.
        units: Units in orders that are paid and not cancelled.
        revenue_minor: The value of those orders.
        reserved_units: Units in orders that are placed but not yet paid.
        refund_due_minor: Money that was received and still has to be refunded.
    """

    day: int
    currency: str
    orders: int
    by_status: list[int]
    units: int
    revenue_minor: int
    reserved_units: int
    refund_due_minor: int

    @property
    def paid_orders(self) -> int:
        """The number of orders that ``units`` and ``revenue_minor`` count."""
        return sum(self.by_status[status] for status in Status if HOLDING[status] is Holding.SOLD)


class DaysPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    days: list[DayTotals]
    next_cursor: bytes


class TermsAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """The tax and shipping settings for a currency. All values are 0 if none were set."""

    currency: str
    tax_ppm: int
    shipping_minor: int
    free_from_minor: int


class Totals(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """Shop-wide totals. ``currencies`` and ``terms`` (tax and shipping settings) are sorted by currency code."""

    product_count: int
    customer_count: int
    currencies: list[DayTotals]
    terms: list[TermsAnswer] = []


class AuditPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """The result of checking one range of records against the shop's invariants.

    Attributes:
        record_count: The number of records checked.
        violations: A message for each record that is inconsistent with itself or with another record.
        balances: This range's contribution to each double-entry check (such as reserved stock against unpaid orders),
            modulo ``handlers.invariants.MODULUS``. Summed over all pages of one state, every balance must be 0.
        next_cursor: The cursor of the next page; empty on the last page.
    """

    record_count: int
    violations: list[str]
    balances: dict[str, int]
    next_cursor: bytes


class FullAudit(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=19):
    """The check of all records as a single page, and the totals of the same state."""

    page: AuditPage
    totals: Totals


class LoginAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """A customer's credentials.

    ``epoch`` is a counter that is incremented to log the customer out everywhere. A login session that was issued under
    a lower value is invalid. So are the ``ended_sessions``.
    """

    customer: str
    name: str
    password_hash: str
    is_merchant: bool
    epoch: int
    ended_sessions: list[str] = []


class CartLine(msgspec.Struct, array_like=True, frozen=True, gc=False):
    product: ProductAnswer
    quantity: int


class CartAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """A cart, priced with the current prices, tax and shipping.

    If the cart is empty or mixes currencies, ``currency`` is empty and the amounts are 0.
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
    """One event of the change feed. ``kind`` is, say, ``order.paid``; ``subject`` is the order, SKU or customer."""

    number: int
    kind: str
    subject: str
    customer: str
    at_ms: int


class EventsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """A page of the change feed.

    ``first`` is the number of the oldest retained event, and ``next_event`` is the number that the next event will get.
    Both are 0 until the feed is enabled with ``OpenFeed``.
    """

    events: list[EventAnswer]
    first: int
    next_event: int


class AdjustmentAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One stock adjustment. ``on_hand`` is the available stock immediately afterwards; a shortage is negative."""

    reference: str
    delta: int
    on_hand: int
    at_ms: int
    reason: str


class AdjustmentsPage(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """A page of stock adjustments. Pass ``next_after`` as ``after`` for the next page; empty on the last page."""

    adjustments: list[AdjustmentAnswer]
    next_after: str


class CommandsAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    """The version of the command set that a replica supports: its ``commands.COMMANDS_VERSION``."""

    version: int


class SpellingsAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=18):
    """For each ID of a ``SpellingsQuery`` that exists only in another spelling, that spelling."""

    stored: dict[str, str]


class Shelf(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """The units of a product that have not left the warehouse.

    Attributes:
        on_hand: The units on sale, or 0 if the product does not exist.
        open_units: The units of unpaid and unshipped orders, including imported ones.
        booked_reason: The reason of the adjustment with the query's reference, or None if there is no such adjustment.
        shortage: The part of ``open_units`` that an earlier count did not find.
        partly_shipped_order: An open order of which an unknown part of this product has left, or an empty string.
    """

    on_hand: int
    open_units: int
    booked_reason: str | None
    shortage: int = 0
    partly_shipped_order: str = ""


class ShelvesAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=20):
    """One entry for each SKU of a ``ShelvesQuery``, all read at one slot."""

    shelves: list[Shelf]


class StockDoubts(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=21):
    """The cause and the way out for each refused product of a ``StockDoubtsQuery``, by its ID."""

    doubts: dict[str, str]


class Verdict(enum.Enum):
    """How the shop treats an imported stock figure."""

    FIRST = "first"
    NEW = "new"
    CONFIRMED = "confirmed"
    """It repeats the last figure, and no order has changed that. Like the first two, it sets the stock."""
    REPEATED = "repeated"
    """It repeats the last figure despite later orders, or in a file that looks edited. It can only lower the stock."""
    REVERTED = "reverted"
    """It repeats a figure that a later one has replaced. It can only lower the stock."""
    KNOWN = "known"
    """It repeats the last figure, and its file is no newer than what the shop knows. It changes nothing."""
    OLDER_FILE = "older file"
    ADJUSTED_HERE = "adjusted here"
    OWN_EXPORT = "own export"
    """Like the previous two, it is skipped."""
    OUTDATED = "outdated"
    """Its file may be older than an imported order. It is refused."""


class FigureEffect(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """What an ``ImportFigure`` does to a product. Free units are those that no order holds, and may be negative.

    Attributes:
        free: The free units afterwards.
        free_by_figure: The free units if the figure counted in full.
        own_units: The units of this shop's own orders, which the figure includes.
        is_marked: Whether the product is one to count afterwards.
        is_restocked_here: Whether it replaces a cancellation or return in this shop, which the old shop may not know.
        has_fallen: Whether the figure is new and below the last one, as after a sale in the old shop.
    """

    verdict: Verdict
    free: int
    free_by_figure: int
    own_units: int = 0
    is_marked: bool = False
    is_restocked_here: bool = False
    has_fallen: bool = False


class FigureEffects(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=26):
    effects: list[FigureEffect]


class PendingLine(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A line of an imported order. Unless ``is_certain``, the old shop may have subtracted or cancelled it since."""

    sku: str
    name: str
    units: int
    is_certain: bool


class PendingGoods(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=27):
    lines: list[PendingLine]


class GuestCartAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=28):
    """The copy of a guest's cart. Its ``revision`` is 0 if the shop has none."""

    revision: int
    content: str


class CachedReplies(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=29):
    """The encoded result for each key that has one."""

    replies: list[bytes]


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
    | SpellingsAnswer
    | FullAudit
    | ShelvesAnswer
    | StockDoubts
    | FigureEffects
    | PendingGoods
    | GuestCartAnswer
    | CachedReplies
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Answer] = msgspec.msgpack.Decoder(Answer)


def encode_answer(answer: Answer) -> bytes:
    return _encoder.encode(answer)


def decode_answer(data: bytes) -> Answer:
    return _decoder.decode(data)
