"""The results of the shop's commands, as a closed union. Failures are values, never exceptions.

A rejected command changes nothing and returns a subclass of ``Refusal``, whose ``str`` is a readable message.
"""

import msgspec

from .commands import Command, cluster_version_needed, version_needed
from .limits import MARKED_STOCK
from .order_status import CardRefund, Status


class ProductStored(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=1):
    """A successful result: the product was stored and is now at ``revision``, which is 1 for a new product.

    Storing a product again with identical content does not increase its revision.
    """

    sku: str
    revision: int


class StockAdjusted(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=2):
    """The stock was adjusted. ``on_hand`` is the available stock immediately afterwards."""

    sku: str
    on_hand: int


class CustomerRegistered(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=3):
    customer: str


class OrderPlaced(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=4):
    """The order was placed. Its goods are reserved until log time ``due_ms``."""

    order: str
    total_minor: int
    currency: str
    units: int
    placed_ms: int
    due_ms: int


class OrderAdvanced(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=5):
    """The order moved to ``status`` at log time ``at_ms``."""

    order: str
    status: Status
    at_ms: int


class OrdersExpired(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=6):
    """``count`` overdue orders were expired. ``is_more`` is true if more are overdue."""

    count: int
    is_more: bool


class RefundOwed(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=8):
    """The payment arrived after the order had expired or been cancelled. It is recorded, and a refund is due."""

    order: str
    reference: str

    def __str__(self) -> str:
        return f"payment {self.reference} arrived after order {self.order} closed; it is recorded, and a refund is due"


class CartChanged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=9):
    revision: int


class TermsSet(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=10):
    currency: str


class LinesCancelled(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=11):
    """The result of a partial cancellation or return: the order's total fell by ``value_minor`` to ``total_minor``.

    Both amounts are in minor currency units, such as cents. ``is_owed`` is true if the customer is due a refund.
    """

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
    """The change feed is enabled. ``next_event`` is the number that the next event will get."""

    next_event: int


class ReadMarked(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=14):
    """The result of ``MarkRead``: the consumer has acknowledged the change feed through event number ``event``."""

    reader: str
    event: int


class PaymentTried(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=15):
    order: str
    reference: str


class ClockRead(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=52):
    """The log time of a ``ReadClock``, in milliseconds since the Unix epoch."""

    now_ms: int


class AddressSet(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=16):
    order: str


class OrderImported(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=17):
    order: str


class CustomerForgotten(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=18):
    """The customer's name, login and cart are deleted.

    Attributes:
        customer: The ID that the customer's orders have from now on.
        addresses_removed: The number of orders whose address this call removed.
        addresses_kept: The number of orders that keep their address, because they are still to be shipped.
        next_cursor: Where the next ``ForgetCustomer`` continues; empty after the last order.
    """

    customer: str
    addresses_removed: int
    addresses_kept: int
    next_cursor: bytes = b""


class PaymentRecorded(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=19):
    """The result of ``RecordPayment``. For a step of a refund, ``refund`` is the state that the refund has now."""

    order: str
    refund: CardRefund | None = None


class Refusal(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """Base class of the results that reject a command."""


class Malformed(Refusal, frozen=True, tag=20):
    """The payload is not a valid shop command.

    The decoder's error text is omitted: it varies between library versions, and all replicas must reply identically.
    """

    def __str__(self) -> str:
        return "the bytes are not a command of this shop; is the client newer than the replicas?"


class NeedsUpgrade(Refusal, frozen=True, tag=47):
    """A refusal: the command needs ``version`` of the shop's state machine, which the cluster has not activated yet.

    Replicas reply ``Malformed`` to such a command, and the client converts that reply to this result.
    """

    version: int

    def __str__(self) -> str:
        return (
            f"this needs version {self.version} of the shop; finish the upgrade of all nodes, then run "
            f"`replog upgrade activate {self.version}`"
        )


class NeedsFinalize(Refusal, frozen=True, tag=49):
    """A refusal: the command needs a newer cluster version. The client converts the reply ``Malformed`` to this."""

    def __str__(self) -> str:
        return "this needs a newer cluster version; finish the upgrade of all nodes"


class InvalidField(Refusal, frozen=True, tag=21):
    """A refusal: a field of the command has an invalid value, such as one outside the bounds in ``shop_sm.limits``."""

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
        return f"product {self.sku} appears in two lines of the order; merge them into one line"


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
    """The command would take a total or a count beyond its limit."""

    what: str
    limit: int

    def __str__(self) -> str:
        return f"{self.what} would exceed the limit of {self.limit}; use a smaller amount"


class NameTaken(Refusal, frozen=True, tag=30):
    name: str

    def __str__(self) -> str:
        return f"another customer is called {self.name}; choose a different name"


class CustomerDiffers(Refusal, frozen=True, tag=31):
    customer: str
    name: str

    def __str__(self) -> str:
        return f"customer {self.customer} is already registered as {self.name}; a new one needs a new id"


class OrderDiffers(Refusal, frozen=True, tag=32):
    order: str

    def __str__(self) -> str:
        return f"order {self.order} already exists with different content; a new order needs a new id"


class OrderChanged(Refusal, frozen=True, tag=50):
    """A refusal: a condition of ``IfUnchanged`` does not hold."""

    order: str

    def __str__(self) -> str:
        return f"order {self.order} has changed since you saw it, so nothing was done; check it and try again"


class UnknownPayment(Refusal, frozen=True, tag=51):
    reference: str

    def __str__(self) -> str:
        return f"payment {self.reference} has paid no order"


class OrderInUse(Refusal, frozen=True, tag=48):
    """A refusal: an import cannot replace the order. ``reason`` completes a sentence that starts with "because"."""

    order: str
    reason: str

    def __str__(self) -> str:
        return f"order {self.order} cannot be replaced, because {self.reason}"


class AdjustmentDiffers(Refusal, frozen=True, tag=33):
    sku: str
    reference: str
    delta: int

    def __str__(self) -> str:
        return (
            f"adjustment {self.reference} of {self.sku} is already recorded as {self.delta:+}; "
            "a new one needs a new reference"
        )


class WrongAmount(Refusal, frozen=True, tag=34):
    order: str
    expected_minor: int
    currency: str

    def __str__(self) -> str:
        return (
            f"order {self.order} costs exactly {self.expected_minor} minor units of {self.currency}; "
            "this payment is not recorded"
        )


class AlreadyPaid(Refusal, frozen=True, tag=35):
    """A different payment already paid the order. The shop does not record this one, so the caller must refund it."""

    order: str
    reference: str

    def __str__(self) -> str:
        return f"order {self.order} was already paid by {self.reference}; this payment is not recorded, so refund it"


class PaymentUsed(Refusal, frozen=True, tag=37):
    """The payment reference has already paid a different order."""

    reference: str
    order: str

    def __str__(self) -> str:
        return f"payment {self.reference} has paid order {self.order}; each payment needs a unique reference"


class TriedTooOften(Refusal, frozen=True, tag=46):
    """A refusal to record another card payment attempt, because the order already has the maximum number."""

    order: str
    limit: int

    def __str__(self) -> str:
        return f"{self.limit} payments were tried for order {self.order}, which is the limit; retry one of them"


class TransitionRefused(Refusal, frozen=True, tag=36):
    """The order's current status does not allow the requested action."""

    order: str
    status: Status
    action: str

    def __str__(self) -> str:
        return f"order {self.order} is {self.status.name.lower()}: {self.action} is not possible in this status"


class PriceChanged(Refusal, frozen=True, tag=38):
    order: str
    total_minor: int
    currency: str

    def __str__(self) -> str:
        return f"the order now costs {self.total_minor} minor units of {self.currency}; nothing was ordered"


class CancellationDiffers(Refusal, frozen=True, tag=39):
    order: str
    reference: str

    def __str__(self) -> str:
        return (
            f"cancellation {self.reference} of order {self.order} already exists with different content; "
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
        return f"the idempotency key {self.key} was already used for a different request; use a new key"


class ProductChanged(Refusal, frozen=True, tag=42):
    """The product is not at the expected revision. ``revision`` is the current one, or 0 if there is no product."""

    sku: str
    revision: int

    def __str__(self) -> str:
        if not self.revision:
            return f"there is no product {self.sku} any more; nothing was changed"
        return (
            f"product {self.sku} has changed and is at revision {self.revision}; nothing was changed. "
            "Reload the product, or use a different SKU for a new one"
        )


class CartDiffers(Refusal, frozen=True, tag=43):
    """The cart has changed since the caller read it. ``revision`` is the cart's current revision."""

    customer: str
    revision: int

    def __str__(self) -> str:
        return f"the cart of {self.customer} has changed or was ordered; reload it"


class UnitsDiffer(Refusal, frozen=True, tag=44):
    """A refusal of a shipment or return, because the order's item count is not what the caller assumed.

    ``units`` is the count that the caller sent, and ``expected`` is the order's current count.
    """

    order: str
    units: int
    expected: int

    def __str__(self) -> str:
        return (
            f"order {self.order} has {self.expected} units, not {self.units}. Nothing was recorded: count again, and "
            "check whether part of it was cancelled or returned"
        )


class TermsDiffer(Refusal, frozen=True, tag=45):
    """The tax and shipping settings have changed since the caller read them."""

    currency: str

    def __str__(self) -> str:
        return (
            f"tax and shipping for {self.currency} were changed by another request; nothing was saved, so reload them"
        )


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
    | AddressSet
    | ClockRead
    | OrderImported
    | CustomerForgotten
    | PaymentRecorded
    | Malformed
    | NeedsFinalize
    | OrderChanged
    | UnknownPayment
    | NeedsUpgrade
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
    | OrderInUse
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
    """The results of a batch: one for each command, in order."""

    results: list[SingleResult]


Result = SingleResult | BatchDone

_encoder = msgspec.msgpack.Encoder()
_decoder: msgspec.msgpack.Decoder[Result] = msgspec.msgpack.Decoder(Result)


def explained[Outcome: Result](
    command: Command, result: Outcome
) -> Outcome | InvalidField | NeedsUpgrade | NeedsFinalize:
    """Return ``result``, but replace ``Malformed`` with its cause if ``command`` shows one.

    The cause is a field of the wrong type, or a command that needs a newer version of the shop. Version 1 must reply
    ``Malformed`` to a newer command, because that is what replicas of the older release reply.
    """
    if not isinstance(result, Malformed):
        return result
    if invalid := _field_of_wrong_type(command):
        return invalid
    if cluster_version_needed(command) >= MARKED_STOCK:  # no running cluster lacks the older commands
        return NeedsFinalize()
    return NeedsUpgrade(version) if (version := version_needed(command)) > 1 else result


def _field_of_wrong_type(record: object) -> InvalidField | None:
    """Find the innermost field of a command that the replicas cannot decode."""
    for field in msgspec.structs.fields(record) if isinstance(record, msgspec.Struct) else ():
        value = getattr(record, field.name)
        try:
            msgspec.msgpack.decode(_encoder.encode(value), type=field.type)
        except msgspec.ValidationError as error:
            inner = map(_field_of_wrong_type, value if isinstance(value, list) else [value])
            return next(filter(None, inner), InvalidField(field.name, f"wrong type ({error})"))
    return None


def encode_result(result: Result) -> bytes:
    return _encoder.encode(result)


def decode_result(reply: bytes) -> Result:
    """Decode a result. Raises ``msgspec.DecodeError`` if the reply comes from a newer shop version."""
    return _decoder.decode(reply)
