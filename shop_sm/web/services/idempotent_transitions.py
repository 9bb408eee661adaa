"""Make order status transitions idempotent for web requests.

If a response is lost, the web process or the user retries. The shop refuses the retry because the order already has
the target status, and this module treats that refusal as success.
"""

from shop_sm.commands import CancelOrder, DeliverOrder, ShipOrder
from shop_sm.order_status import Status
from shop_sm.results import Refusal, SingleResult, TransitionRefused

type Step = ShipOrder | DeliverOrder | CancelOrder

REACHED: dict[type[Step], tuple[Status, ...]] = {
    ShipOrder: (Status.SHIPPED, Status.DELIVERED),
    DeliverOrder: (Status.DELIVERED,),
    CancelOrder: (Status.CANCELLED, Status.REFUND_DUE, Status.REFUNDED),
}


def refusal_of(step: Step, result: SingleResult) -> Refusal | None:
    """Return the refusal in ``result``, or None on success. "Already in that status" counts as success."""
    if not isinstance(result, Refusal) or (
        isinstance(result, TransitionRefused) and result.status in REACHED[type(step)]
    ):
        return None
    return result
