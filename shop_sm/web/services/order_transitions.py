"""Steps of an order as requests ask for them: one that was taken already is done, not refused.

An answer that was lost is asked for again, here or by whoever clicked, and then the order stands where it was to go.
"""

from __future__ import annotations

from shop_sm.commands import CancelOrder, DeliverOrder, ShipOrder
from shop_sm.order_status import Status
from shop_sm.results import Refusal, SingleResult, TransitionRefused

Step = ShipOrder | DeliverOrder | CancelOrder

REACHED: dict[type[Step], tuple[Status, ...]] = {
    ShipOrder: (Status.SHIPPED, Status.DELIVERED),
    DeliverOrder: (Status.DELIVERED,),
    CancelOrder: (Status.CANCELLED, Status.REFUND_DUE, Status.REFUNDED),
}


def refusal_of(step: Step, result: SingleResult) -> Refusal | None:
    """Why the order is not where the step leads; None if it is."""
    if not isinstance(result, Refusal) or (
        isinstance(result, TransitionRefused) and result.status in REACHED[type(step)]
    ):
        return None
    return result
