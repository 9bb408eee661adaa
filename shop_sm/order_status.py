"""The life cycle of an order: the allowed status transitions, and how each status counts stock and revenue.

        place          pay          ship            deliver
    (stock) -> PLACED ------> PAID -------> SHIPPED ---------> DELIVERED
                 |   \\          \\
          cancel |    \\ expire   \\ cancel         refund
                 v     v          v              |
            CANCELLED EXPIRED  REFUND_DUE --------> REFUNDED
                 |     |   pay     ^
                 +-----+-----------+

The goods of a PLACED order are reserved. From PAID on they count as sold. Cancellation and expiry return them to
stock. Once an order is SHIPPED, only an explicit return restocks its lines (``handlers.cancellations``), and a return
does not change the order's status.
"""

import enum


class Status(enum.IntEnum):
    """The status of an order. The numeric values are stored, so their meaning must never change."""

    PLACED = 0
    PAID = 1
    SHIPPED = 2
    DELIVERED = 3
    CANCELLED = 4
    EXPIRED = 5
    REFUND_DUE = 6
    REFUNDED = 7


class Action(enum.StrEnum):
    """An operation that can be requested on an order."""

    PAY = "pay"
    SHIP = "ship"
    DELIVER = "deliver"
    CANCEL = "cancel"
    REFUND = "refund"
    EXPIRE = "expire"
    TAKE_BACK = "take back"
    SET_ADDRESS = "change of address"
    REFUND_SHIPPING = "refund of shipping"
    SHIP_UNCHARGED = "shipping before the card is charged"
    REFUND_UNCHARGED = "a refund before the card is charged"
    FORGET_ADDRESS = "erasing the address that the parcel needs"


class Capture(enum.StrEnum):
    """Whether the money of a card payment has arrived. The values are stored."""

    UNTRACKED = "untracked"
    """The order was not paid with ``PayByCard``."""
    PENDING = "pending"
    CAPTURED = "captured"
    REFUSED = "refused"
    """The provider refused the capture, so the order was cancelled."""
    RELEASED = "released"
    """The order was cancelled before a capture was recorded, and the provider has released the payment."""


class CardRefund(enum.StrEnum):
    """The state of a refund through the payment provider. The values are stored."""

    STARTED = "started"
    DONE = "done"
    FAILED = "failed"
    """The money did not reach the customer, so the merchant must pay it back."""
    UNKNOWN = "unknown"
    """The provider gave no answer while a retry was safe, so the merchant must look the refund up."""


NOT_SHIPPED = (Status.PLACED, Status.PAID)
MAY_OWE = (Status.REFUND_DUE, Status.PAID, Status.SHIPPED, Status.DELIVERED, Status.REFUNDED)
"""Statuses in which an order can have a refund due. Even a ``REFUNDED`` order may still owe a partial refund."""


TRANSITIONS: dict[tuple[Status, Action], Status] = {
    (Status.PLACED, Action.PAY): Status.PAID,
    (Status.CANCELLED, Action.PAY): Status.REFUND_DUE,
    (Status.EXPIRED, Action.PAY): Status.REFUND_DUE,
    (Status.PLACED, Action.CANCEL): Status.CANCELLED,
    (Status.PLACED, Action.EXPIRE): Status.EXPIRED,
    (Status.PAID, Action.SHIP): Status.SHIPPED,
    (Status.PAID, Action.CANCEL): Status.REFUND_DUE,
    (Status.SHIPPED, Action.DELIVER): Status.DELIVERED,
    (Status.REFUND_DUE, Action.REFUND): Status.REFUNDED,
}


class Holding(enum.IntEnum):
    """The stock counter that includes an order's goods: reserved, sold or neither."""

    NOWHERE = 0
    RESERVED = 1
    SOLD = 2


HOLDING: dict[Status, Holding] = {
    Status.PLACED: Holding.RESERVED,
    Status.PAID: Holding.SOLD,
    Status.SHIPPED: Holding.SOLD,
    Status.DELIVERED: Holding.SOLD,
    Status.CANCELLED: Holding.NOWHERE,
    Status.EXPIRED: Holding.NOWHERE,
    Status.REFUND_DUE: Holding.NOWHERE,
    Status.REFUNDED: Holding.NOWHERE,
}
"""The stock counter for each order status. An order counts as revenue exactly while its goods are ``SOLD``."""
