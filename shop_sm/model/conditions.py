"""Evaluate the conditions of ``IfUnchanged``."""

from shop_sm.commands import IfUnchanged, PayOrder, SetAddress
from shop_sm.order_status import NOT_SHIPPED, Status


def is_outdated(seen: IfUnchanged, status: Status, total_minor: int, ship_to: str) -> bool:
    """Return whether an order with this status, total and address is not as the caller saw it.

    A retry finds the change of its own first attempt, and must not count as outdated. So an order that is no longer
    open is left to the command, which names the status, and so is an address that is already the new one. A payment's
    conditions apply only while the order is unpaid.
    """
    if status not in NOT_SHIPPED:
        return False
    if isinstance(seen.command, PayOrder) and status is not Status.PLACED:
        return False
    if isinstance(seen.command, SetAddress) and seen.command.ship_to == ship_to:
        return False
    return (
        seen.status not in (None, status)
        or seen.total_minor not in (None, total_minor)
        or seen.ship_to not in (None, ship_to)
    )
