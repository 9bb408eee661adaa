"""The shop's read-only queries. A paged query continues from the cursor that the previous page returned."""

import re
from typing import Literal

import msgspec

from .commands import ImportDatedProduct, ImportFigure, Wanted
from .order_status import Status

type IdKind = Literal["order", "customer", "sku"]
NUMERIC_ID = re.compile(r"[0-9]{1,64}(\.[0-9]{1,64})?")
"""An ID that a spreadsheet takes for a number."""


class ProductQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """Get a product and its stock levels."""

    sku: str


class ProductsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """List the products whose SKU starts with ``prefix``, in SKU order."""

    prefix: str = ""
    after: str = ""
    limit: int = 100


class LowStockQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    """List products on sale with at most ``at_most`` units on hand, in SKU order.

    A page may hold few or no products even though more pages follow.
    """

    at_most: int
    after: str = ""
    limit: int = 100


class CustomerQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """Get a customer by ID or, if the ID is empty, by name.

    An exact match wins. From version 2 on, a customer with a login is also found in any other letter case.
    """

    customer: str = ""
    name: str = ""


class OrderQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    order: str


class CustomerOrdersQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """List a customer's orders, newest first."""

    customer: str
    cursor: bytes = b""
    limit: int = 100


class StatusOrdersQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """List the orders with a status, oldest first. ``PLACED`` orders are sorted by payment deadline."""

    status: Status
    cursor: bytes = b""
    limit: int = 100


class TotalsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """Get the shop-wide totals, with one row per currency."""


class DaysQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    """List the totals for each day and currency, oldest first."""

    cursor: bytes = b""
    limit: int = 100


class AuditQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    """Check a range of records against the shop's invariants; see ``handlers.invariants``."""

    cursor: bytes = b""
    limit: int = 1_000


class StockQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """Get only the stock levels of a product."""

    sku: str


class LoginQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    """Get a customer's credentials by ID or, if the ID is empty, by name; see ``CustomerQuery``."""

    customer: str = ""
    name: str = ""


class CartQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """Get a customer's cart with its price. If ``customer`` is empty, price ``lines`` instead."""

    customer: str = ""
    lines: list[Wanted] = []


class EventsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """List the change feed's events after event number ``after``.

    If ``reader`` names a consumer of the feed, events that it has acknowledged with ``MarkRead`` are also skipped.
    """

    after: int = 0
    limit: int = 100
    reader: str = ""


class AdjustmentsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    """List a product's stock adjustments, sorted by reference."""

    sku: str
    after: str = ""
    limit: int = 100


class TermsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    """Get the tax and shipping settings for a currency."""

    currency: str


class CommandsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    """Get the version of the command set that a replica supports. Releases older than this query fail on it."""


class OrdersQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=18):
    """List orders, newest first. A search may return few or no orders even though more pages follow.

    Attributes:
        status: List only the orders with this status.
        search: List only the orders that have each of these words in their ID, their customer's ID or name, their
            address, or a line's SKU or product name. Letter case, accents and a ``#`` before the ID are ignored.
        label: List only the orders with this label; see ``handlers.order_search.labels_of``.
    """

    status: Status | None = None
    search: str = ""
    cursor: bytes = b""
    limit: int = 100
    label: str = ""


class OrdersByIdQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=19):
    """Get those of up to ``PAGE_MAX`` orders that exist, as one ``OrdersPage``."""

    orders: list[str]


class SpellingsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=20):
    """Find the stored IDs that differ only in zeros from some of up to ``SPELLED_IDS_MAX`` numeric IDs."""

    kind: IdKind
    ids: list[str]


class ProductSearchQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=21):
    """List the products whose name or SKU contains each word of ``search``, in SKU order.

    Letter case and accents are ignored.

    ``is_on_sale`` leaves out withdrawn products. A page may hold few or no products even though more pages follow.
    """

    search: str
    is_on_sale: bool = False
    after: str = ""
    limit: int = 100


class RefundsDueQuery(StatusOrdersQuery, frozen=True, tag=22):
    """Read the same page as ``StatusOrdersQuery``, but return only its orders that have a refund due."""


class FullAuditQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=23):
    """Check all records of one snapshot. A node without long queries answers ``InvalidQuery`` and reads nothing."""


class ShelvesQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=24):
    """Get what the count ``reference`` should find of up to 10,000 products. This reads every open order."""

    skus: list[str]
    reference: str


class StockDoubtsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=25):
    """Find which of up to 256 products have an outdated stock figure. Only clients of release 0.14 send it."""

    records: list[ImportDatedProduct]


class ProductsToCountQuery(ProductSearchQuery, frozen=True, tag=26):
    """Read the same page as ``ProductSearchQuery``, but return only its products that are marked as ones to count."""


class FigureEffectsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=30):
    """Find what up to 256 stock figures would do."""

    figures: list[ImportFigure]


class PendingGoodsQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=31):
    """Find the imported order lines that the old shop may not have subtracted in a file saved at ``saved_ms``.

    If the file ``is_woocommerce``, that includes the unpaid orders of which the shop knows nothing more.
    """

    saved_ms: int
    is_woocommerce: bool


class GuestCartQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=32):
    """Get the copy of a guest's cart that ``KeepGuestCart`` has stored."""

    guest: str


class CachedRepliesQuery(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=33):
    """Get the results that ``Once`` has cached for up to 256 of a customer's idempotency keys."""

    customer: str
    keys: list[str]


Query = (
    ProductQuery
    | ProductsQuery
    | LowStockQuery
    | CustomerQuery
    | OrderQuery
    | CustomerOrdersQuery
    | StatusOrdersQuery
    | TotalsQuery
    | DaysQuery
    | AuditQuery
    | StockQuery
    | LoginQuery
    | CartQuery
    | EventsQuery
    | AdjustmentsQuery
    | TermsQuery
    | CommandsQuery
    | OrdersQuery
    | OrdersByIdQuery
    | SpellingsQuery
    | ProductSearchQuery
    | RefundsDueQuery
    | FullAuditQuery
    | ShelvesQuery
    | StockDoubtsQuery
    | FigureEffectsQuery
    | PendingGoodsQuery
    | ProductsToCountQuery
    | GuestCartQuery
    | CachedRepliesQuery
)

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Query] = msgspec.msgpack.Decoder(Query)


def encode_query(query: Query) -> bytes:
    return _encoder.encode(query)


def decode_query(request: bytes) -> Query:
    return _decoder.decode(request)
