"""What a command answers: done, or refused and why. Closed, and never an exception.

A refusal is a ``Refusal`` and reads as a sentence (``str``). It has changed nothing.
"""

from __future__ import annotations

import msgspec

from .order_status import Status


class ProductStored(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """The product stands at ``revision`` (1 when it is new); an unchanged one keeps its revision."""

    sku: str
    revision: int


class StockAdjusted(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """``on_hand`` is what was free to order right after the adjustment."""

    sku: str
    on_hand: int


class CustomerRegistered(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    customer: str


class OrderPlaced(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The goods are reserved until log time ``due_ms``."""

    order: str
    total_minor: int
    currency: str
    units: int
    placed_ms: int
    due_ms: int


class OrderAdvanced(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The order came to stand at ``status`` at log time ``at_ms``."""

    order: str
    status: Status
    at_ms: int


class OrdersExpired(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """``count`` overdue orders were closed; ``is_more``: others are overdue still."""

    count: int
    is_more: bool


class RefundOwed(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """The money for ``order`` came when that had expired or was cancelled: it is recorded, and its refund is due."""

    order: str
    reference: str

    def __str__(self) -> str:
        return f"order {self.order} was over when payment {self.reference} came; it is recorded, and its refund is due"


class CartChanged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    revision: int


class TermsSet(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    currency: str


class LinesCancelled(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """``value_minor`` was taken off the order, which came to ``total_minor``; ``is_owed``: it had been paid."""

    order: str
    reference: str
    value_minor: int
    total_minor: int
    is_owed: bool
    at_ms: int


class LinesRefunded(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=12):
    order: str
    reference: str
    value_minor: int
    at_ms: int


class FeedOpened(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=13):
    """``next_event`` is the number that the next event has."""

    next_event: int


class ReadMarked(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """The reader goes on behind ``event``."""

    reader: str
    event: int


class PaymentTried(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    order: str
    reference: str


class Refusal(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Base of every refusal."""


class Malformed(Refusal, frozen=True, tag=20):
    """The bytes are no command of this shop.

    It does not say where they stop being one: a decoder's words change with its version, and replies must not.
    """

    def __str__(self) -> str:
        return "the bytes are not a command of this shop; is the client newer than the replicas?"


class InvalidField(Refusal, frozen=True, tag=21):
    """A field is outside its bounds (``limits``)."""

    field: str
    reason: str

    def __str__(self) -> str:
        return f"{self.field}: {self.reason}"


class UnknownSku(Refusal, frozen=True, tag=22):
    sku: str

    def __str__(self) -> str:
        return f"there is no product {self.sku}"


class ProductWithdrawn(Refusal, frozen=True, tag=23):
    sku: str

    def __str__(self) -> str:
        return f"product {self.sku} is withdrawn and takes no new orders"


class UnknownCustomer(Refusal, frozen=True, tag=24):
    customer: str

    def __str__(self) -> str:
        return f"there is no customer {self.customer}; register it first"


class UnknownOrder(Refusal, frozen=True, tag=25):
    order: str

    def __str__(self) -> str:
        return f"there is no order {self.order}"


class DuplicateSku(Refusal, frozen=True, tag=26):
    sku: str

    def __str__(self) -> str:
        return f"product {self.sku} stands in two lines of the order; join them"


class OutOfStock(Refusal, frozen=True, tag=27):
    sku: str
    wanted: int
    on_hand: int

    def __str__(self) -> str:
        return f"product {self.sku}: {self.wanted} wanted, {self.on_hand} on hand"


class MixedCurrencies(Refusal, frozen=True, tag=28):
    sku: str
    currency: str
    expected: str

    def __str__(self) -> str:
        return f"product {self.sku} is sold in {self.currency}, the rest of the order in {self.expected}"


class AmountTooLarge(Refusal, frozen=True, tag=29):
    """A sum would leave the range that is kept exactly."""

    what: str
    limit: int

    def __str__(self) -> str:
        return f"{self.what} would pass {self.limit}; take less at once"


class NameTaken(Refusal, frozen=True, tag=30):
    name: str

    def __str__(self) -> str:
        return f"another customer is called {self.name}; add something that tells them apart"


class CustomerDiffers(Refusal, frozen=True, tag=31):
    customer: str
    name: str

    def __str__(self) -> str:
        return f"customer {self.customer} is registered already, as {self.name}; a new one needs a new id"


class OrderDiffers(Refusal, frozen=True, tag=32):
    order: str

    def __str__(self) -> str:
        return f"order {self.order} was placed before with other content; a new order needs a new id"


class AdjustmentDiffers(Refusal, frozen=True, tag=33):
    sku: str
    reference: str
    delta: int

    def __str__(self) -> str:
        return (
            f"adjustment {self.reference} of {self.sku} was booked before, as {self.delta:+}; "
            "a new one needs a new reference"
        )


class WrongAmount(Refusal, frozen=True, tag=34):
    order: str
    expected_minor: int
    currency: str

    def __str__(self) -> str:
        return (
            f"order {self.order} costs {self.expected_minor} minor units of {self.currency}, no more and no less; "
            "this payment is not recorded"
        )


class AlreadyPaid(Refusal, frozen=True, tag=35):
    """Another payment has paid it. Money of this one is owed back by whoever took it: the shop knows nothing of it."""

    order: str
    reference: str

    def __str__(self) -> str:
        return (
            f"order {self.order} was paid already, by {self.reference}; this payment is not recorded, so let its "
            "money go back"
        )


class PaymentUsed(Refusal, frozen=True, tag=37):
    """A payment pays one order."""

    reference: str
    order: str

    def __str__(self) -> str:
        return f"payment {self.reference} has paid order {self.order}; each payment has a reference of its own"


class TriedTooOften(Refusal, frozen=True, tag=46):
    """An order keeps so many payments that were tried, and no more."""

    order: str
    limit: int

    def __str__(self) -> str:
        return (
            f"{self.limit} payments were tried for order {self.order}, and no new one is taken; try one of them again"
        )


class TransitionRefused(Refusal, frozen=True, tag=36):
    """The order's life cycle has no such step from where it stands."""

    order: str
    status: Status
    action: str

    def __str__(self) -> str:
        return f"order {self.order} is {self.status.name.lower()}: {self.action} is not possible from there"


class PriceChanged(Refusal, frozen=True, tag=38):
    order: str
    total_minor: int
    currency: str

    def __str__(self) -> str:
        return f"the order costs {self.total_minor} minor units of {self.currency} by now; nothing was ordered"


class CancellationDiffers(Refusal, frozen=True, tag=39):
    order: str
    reference: str

    def __str__(self) -> str:
        return (
            f"cancellation {self.reference} of order {self.order} was made before, of something else; "
            "a new one needs a new reference"
        )


class NothingOwed(Refusal, frozen=True, tag=40):
    order: str
    reference: str

    def __str__(self) -> str:
        return f"order {self.order} has no paid cancellation {self.reference}, so nothing is owed for it"


class KeyReused(Refusal, frozen=True, tag=41):
    key: str

    def __str__(self) -> str:
        return f"the idempotency key {self.key} came with another request before; a new request needs a new key"


class ProductChanged(Refusal, frozen=True, tag=42):
    """Somebody changed the product since, or made it; ``revision`` 0: it is not there."""

    sku: str
    revision: int

    def __str__(self) -> str:
        if not self.revision:
            return f"there is no product {self.sku} any more; nothing was changed"
        return (
            f"there is a product {self.sku} at revision {self.revision}, which you have not seen; nothing was changed. "
            "Look at it first, or give a new one another number"
        )


class CartDiffers(Refusal, frozen=True, tag=43):
    """``revision`` is the one that the cart stands at."""

    customer: str
    revision: int

    def __str__(self) -> str:
        return f"the cart of {self.customer} has changed since you looked, or was ordered; look at it again"


class UnitsDiffer(Refusal, frozen=True, tag=44):
    """Whoever packs or takes back counted on ``units`` pieces, and the order has ``expected``."""

    order: str
    units: int
    expected: int

    def __str__(self) -> str:
        return (
            f"order {self.order} has {self.expected} pieces, not {self.units}. Nothing was recorded: count again, and "
            "look whether a part of it was cancelled or came back"
        )


class TermsDiffer(Refusal, frozen=True, tag=45):
    """Somebody changed the terms since."""

    currency: str

    def __str__(self) -> str:
        return f"the terms of {self.currency} are not as you saw them; nothing was changed, so look at them again"


SingleResult = (
    ProductStored
    | StockAdjusted
    | CustomerRegistered
    | OrderPlaced
    | OrderAdvanced
    | OrdersExpired
    | RefundOwed
    | CartChanged
    | TermsSet
    | LinesCancelled
    | LinesRefunded
    | FeedOpened
    | ReadMarked
    | PaymentTried
    | Malformed
    | InvalidField
    | UnknownSku
    | ProductWithdrawn
    | UnknownCustomer
    | UnknownOrder
    | DuplicateSku
    | OutOfStock
    | MixedCurrencies
    | AmountTooLarge
    | NameTaken
    | CustomerDiffers
    | OrderDiffers
    | AdjustmentDiffers
    | WrongAmount
    | AlreadyPaid
    | PaymentUsed
    | TransitionRefused
    | PriceChanged
    | CancellationDiffers
    | NothingOwed
    | KeyReused
    | ProductChanged
    | CartDiffers
    | UnitsDiffer
    | TermsDiffer
    | TriedTooOften
)


class BatchDone(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=7):
    """One result a command of the batch, in order."""

    results: list[SingleResult]


Result = SingleResult | BatchDone

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


def encode_result(result: Result) -> bytes:
    return _encoder.encode(result)


def decode_result(reply: bytes) -> Result:
    """Raises ``msgspec.DecodeError`` when the reply is of a shop newer than this client."""
    return _decoder.decode(reply)
