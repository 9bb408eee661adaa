"""Record what the payment provider has done with a card payment: its capture, and each refund.

``PayByCard`` leaves the capture pending, which keeps the order from being shipped or refunded. Several web processes
report the same steps in any order, so the first outcome of a capture wins, and a failed refund stays failed.
"""

from replog.state_machine import State
from shop_sm.commands import THE_REST, PaymentStep, RecordPayment
from shop_sm.limits import REFUND_RETRIED_MS
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.pricing import owed_for_parts
from shop_sm.model.records import Cancellation, ProviderRefund, TrackedImport, TrackedOrder
from shop_sm.model.validation import is_identifier, short
from shop_sm.order_status import Action, Capture, CardRefund, Status
from shop_sm.results import NothingOwed, PaymentRecorded, SingleResult, TransitionRefused, UnknownPayment

from . import orders
from .cancellations import add_refund_due, mark_refunded, owed_part

type Tracked = TrackedOrder | TrackedImport


def record_payment(state: State, command: RecordPayment, context: CommandContext) -> SingleResult:
    stored = state.get(keys.PAYMENT + command.payment.encode()) if is_identifier(command.payment) else None
    if stored is None:
        return UnknownPayment(short(command.payment))
    order_id = stored.decode()
    order = records.as_tracked(records.decode_order(state.get(keys.ORDER + stored, b"")))
    if command.step not in (PaymentStep.CAPTURED, PaymentStep.CAPTURE_REFUSED):
        return record_refund(state, command, order_id, order, context)
    if order.card.capture is Capture.PENDING:
        if command.step is PaymentStep.CAPTURE_REFUSED:
            cancel_uncharged(state, order_id, order, context)
        elif not awaits_release(order):  # a provider may answer the capture of a released payment with success
            order.card.capture = Capture.CAPTURED
            state.put(keys.ORDER + stored, records.encode(order))
            context.emit(state, "order.captured", order_id, order.customer)
    return PaymentRecorded(order_id)


def awaits_release(order: Tracked) -> bool:
    """Return whether the order was cancelled in one piece, so that its payment is released instead of captured."""
    return order.status is Status.REFUND_DUE and not any(part.is_owed for part in order.cancellations)


def cancel_uncharged(state: State, order_id: str, order: Tracked, context: CommandContext) -> None:
    """Cancel an order whose money never arrived, as if it had not been paid."""
    add_refund_due(state, order, -owed_for_parts(order))
    for part in order.cancellations:
        part.is_owed = False
    state.delete(keys.PAYMENT + order.payment.encode())
    order.payment = ""
    order.paid_ms = 0
    order.card = records.CardPayment(Capture.REFUSED)
    orders.move(state, order_id, order, Status.CANCELLED, context)


def record_refund(
    state: State, command: RecordPayment, order_id: str, order: Tracked, context: CommandContext
) -> SingleResult:
    """Record a step of the refund of one part, or of the rest of a cancelled order."""
    part = owed_part(order, command.part)
    is_rest = command.part == THE_REST and order.status in (Status.REFUND_DUE, Status.REFUNDED)
    if part is None and not is_rest:
        return NothingOwed(order_id, short(command.part))
    if order.card.capture is Capture.PENDING and not awaits_release(order):
        return TransitionRefused(order_id, order.status, Action.REFUND_UNCHARGED)
    is_due = order.status is Status.REFUND_DUE if part is None else not part.refunded_ms
    first = ProviderRefund(CardRefund.STARTED if is_due else CardRefund.DONE, context.now_ms)
    refund = order.card.refunds.setdefault(command.part, first)
    if refund.state is CardRefund.FAILED:
        return PaymentRecorded(order_id, refund.state)
    if command.step is PaymentStep.REFUND_FAILED:
        was_paid_by_hand = refund.state is CardRefund.STARTED
        if not (is_due or was_paid_by_hand):
            owe_again(state, order_id, order, part, context)
        refund.state = CardRefund.FAILED
        order.card.capture = Capture.CAPTURED  # only money that has arrived can fail to go back
        context.emit(state, "order.refund_failed", order_id, order.customer)
    elif not is_due:
        return PaymentRecorded(order_id, CardRefund.DONE)
    elif command.step is PaymentStep.REFUNDED:
        refund.state = CardRefund.DONE
        settle(state, order_id, order, part, context)
    elif context.now_ms >= refund.started_ms + REFUND_RETRIED_MS and order.card.capture is not Capture.PENDING:
        refund.state = CardRefund.UNKNOWN
    state.put(keys.ORDER + order_id.encode(), records.encode(order))
    return PaymentRecorded(order_id, refund.state)


def settle(state: State, order_id: str, order: Tracked, part: Cancellation | None, context: CommandContext) -> None:
    """Mark ``part`` as refunded, or the whole order if it is None."""
    if order.card.capture is Capture.PENDING:
        order.card.capture = Capture.RELEASED
    if part is None:
        orders.move(state, order_id, order, Status.REFUNDED, context)
    else:
        mark_refunded(state, order_id, order, part, context)


def owe_again(state: State, order_id: str, order: Tracked, part: Cancellation | None, context: CommandContext) -> None:
    """Undo ``settle``."""
    if part is None:
        order.refunded_ms = 0
        orders.move(state, order_id, order, Status.REFUND_DUE, context)
    else:
        part.refunded_ms = 0
        add_refund_due(state, order, part.value_minor)
