"""Records that money went back, once however often it is said.

An amount alone tells no refund from the next one: when a command is repeated, as much may be owed for another part. So
parts are named; an order that was cancelled whole owes nothing new.
"""

from __future__ import annotations

from collections.abc import Sequence

from replog.errors import ConfigError, Refused
from shop_sm.answers import NotFound, OrderAnswer
from shop_sm.client import ShopClient
from shop_sm.commands import RefundLines, RefundOrder
from shop_sm.model.money import format_amount, format_money, parse_money
from shop_sm.model.refunds_due import CANCELLED_WHOLE, refund_command
from shop_sm.results import LinesRefunded, NothingOwed, OrderAdvanced, Refusal, SingleResult
from shop_sm.web.services.payments import is_of_provider

from .output import time_text


async def refund(
    shop: ShopClient, order: str, sent: str | None, references: Sequence[str], *, is_by_hand: bool
) -> SingleResult | NotFound:
    """All that is owed for these parts, or for an order that was cancelled whole, was sent, or nothing is recorded.

    Raises ``ConfigError`` as ``check_refund`` does, and ``Refused`` if nothing is owed, unless this is what went back.
    ``sent`` may be None if no part of the order was cancelled or returned, because only the total can be owed then.
    """
    known = await shop.order(order)
    if isinstance(known, NotFound):
        return known
    if sent is None and (references or known.cancellations):
        raise ConfigError(
            f"--amount is required to refund parts of an order, so nothing was recorded; `shop order show {order}` "
            "lists what is owed"
        )
    refunds = refunds_of(known, references)
    unknown = set(references) - {one.reference for one in refunds}
    if unknown:
        return NothingOwed(order, min(unknown))
    owed = [one for one in refunds if not one.at_ms]
    if not owed:
        return await shop.run(RefundOrder(order)) if sent is None else last_refund(known, refunds, sent)
    if is_of_provider(known) and not is_by_hand:
        raise ConfigError(
            f"{order} was paid by card, and the shop's web processes give its money back by themselves; "
            "--by-hand records that you gave it back instead"
        )
    if sent is not None:
        check_refund(known, references, sum(one.value_minor for one in owed), sent)
    steps = [RefundLines(order, one.reference) if one.reference else RefundOrder(order) for one in owed]
    results = await shop.run_batch(steps)
    return next((result for result in results if isinstance(result, Refusal)), results[-1])


def refunds_of(order: OrderAnswer, references: Sequence[str]) -> list[LinesRefunded]:
    """Of these parts, or of all and the order itself, which has no reference; ``at_ms`` is 0 for what is owed."""
    refunds = [
        LinesRefunded(order.order, part.reference, part.value_minor, part.refunded_ms)
        for part in order.cancellations
        if part.is_owed and (part.reference in references or not references)
    ]
    if order.status in CANCELLED_WHOLE and not references:
        refunds.append(LinesRefunded(order.order, "", order.total_minor, order.refunded_ms))
    return refunds


def last_refund(order: OrderAnswer, refunds: Sequence[LinesRefunded], sent: str) -> SingleResult:
    """What was answered when ``sent`` was recorded. Raises ``Refused`` if that was another amount, or never."""
    at_ms = max((one.at_ms for one in refunds), default=0)
    value_minor = sum(one.value_minor for one in refunds if one.at_ms == at_ms)
    if not at_ms:
        raise Refused(f"nothing is owed for {order.order}.")
    if parse_amount(sent, order.currency) != value_minor:
        value = format_money(value_minor, order.currency)
        raise Refused(f"nothing is owed for {order.order}; {value} went back at {time_text(at_ms)}.")
    return refunds[-1] if refunds[-1].reference else OrderAdvanced(order.order, order.status, at_ms)


def check_refund(order: OrderAnswer, references: Sequence[str], owed_minor: int, sent: str) -> None:
    """Raises ``ConfigError`` if no part is named where one should be, or if another amount is owed."""
    if not references and order.status not in CANCELLED_WHOLE:
        raise ConfigError(
            f"{order.order} was not cancelled as a whole, so nothing was recorded; say for which parts money went "
            f"back, like `{refund_command(order)}`"
        )
    if parse_amount(sent, order.currency) != owed_minor:
        raise ConfigError(
            f"--amount {sent}: {format_money(owed_minor, order.currency)} is owed for "
            f"{' and '.join(references) or order.order}, so nothing was recorded; `shop order show {order.order}` says "
            f"for what, and when all of it went back, say --amount {format_amount(owed_minor, order.currency)}"
        )


def parse_amount(text: str, currency: str) -> int:
    """Raises ``ConfigError``."""
    try:
        return parse_money(text, currency)
    except ValueError as error:
        raise ConfigError(f"--amount: {error}") from None
