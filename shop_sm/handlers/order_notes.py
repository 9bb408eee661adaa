"""Track the open imported orders whose goods the old shop's stock figure may include.

WooCommerce subtracts an order's goods only once it is paid or on hold. It also puts those of a cancelled order back,
although its default export then omits the order. In both cases the order is open here, and the figure has its goods.
"""

from collections.abc import Iterator

from replog.state_machine import State, StateView
from shop_sm.answers import Answer, InvalidQuery, PendingGoods, PendingLine
from shop_sm.commands import Interval, NoteOrder
from shop_sm.limits import LOG_TIME_MS_MAX, OPEN_ORDERS_READ_MAX, SAME_EXPORT_MS
from shop_sm.model import keys, records
from shop_sm.model.pricing import units_left
from shop_sm.model.records import ImportedOrder, OrderNote, TrackedImport
from shop_sm.model.validation import may_be_stored, short
from shop_sm.order_status import HOLDING, Holding, Status
from shop_sm.results import OrderImported, SingleResult, UnknownOrder

from . import catalogue, stock_figures


def find_note(view: StateView, order_id: str) -> OrderNote | None:
    stored = view.get(keys.order_note(order_id))
    return None if stored is None else records.decode_order_note(stored)


def new_note(subtracted: Interval, saved_ms: int) -> OrderNote:
    """Return the note for an order of a file that was saved at ``saved_ms``."""
    earliest_ms, latest_ms = subtracted
    is_pending = earliest_ms >= saved_ms and latest_ms >= LOG_TIME_MS_MAX
    return OrderNote(saved_ms, latest_ms, is_pending)


def is_subtracted(order: ImportedOrder, note: OrderNote | None) -> bool:
    """Return whether the old shop is known to have subtracted the goods of an order, when it was last seen open."""
    if note is None:
        return order.imported_status is not Status.PLACED
    return note.subtracted_ms < LOG_TIME_MS_MAX


def note_order(state: State, command: NoteOrder) -> SingleResult:
    stored = state.get(keys.ORDER + command.order.encode()) if may_be_stored(command.order) else None
    order = None if stored is None else records.decode_order(stored)
    if not isinstance(order, ImportedOrder):
        return UnknownOrder(short(command.order))
    known = find_note(state, command.order)
    if known is not None and known.saved_ms > command.saved_ms:
        return OrderImported(command.order)
    if known is not None and known.is_missing and command.subtracted is None:  # keep the time of the first such file
        return OrderImported(command.order)
    was_subtracted = is_subtracted(order, known)
    if command.subtracted is None:
        subtracted_ms = 0 if was_subtracted else LOG_TIME_MS_MAX
        note = OrderNote(command.saved_ms, subtracted_ms, is_missing=True)
    else:
        note = new_note(command.subtracted, command.saved_ms)
    if is_subtracted(order, note) != was_subtracted:
        for line in order.lines:
            stock_figures.note_later_order(state, line.sku)
    if known is not None and was_subtracted and is_subtracted(order, note):
        note.subtracted_ms = min(note.subtracted_ms, known.subtracted_ms)
    is_implied = order.imported_status is not Status.PLACED and is_subtracted(order, note) and not note.is_missing
    if is_implied:
        state.delete(keys.order_note(command.order))
    else:
        state.put(keys.order_note(command.order), records.encode(note))
    return OrderImported(command.order)


def may_be_back_in_stock(view: StateView, order_id: str, order: ImportedOrder, sku: str) -> bool:
    """Return whether a product's figure may already include the goods of an order that is cancelled here.

    The old shop cancels an order for 2 mugs, and its figure rises from 18 to 20. Its order file only omits the order.
    If the merchant imports the 20 and then cancels the order here, a restock would put 22 mugs on sale.
    """
    note = find_note(view, order_id)
    if note is None or not (note.is_missing and is_subtracted(order, note)):
        return False
    figure = stock_figures.find_figure(view, sku)
    if figure is None or catalogue.last_count(view, sku) is not None:
        return False
    seen_ms = order.seen_ms if isinstance(order, TrackedImport) else 0
    return figure.last_saved_ms > seen_ms


def pending_goods(view: StateView, saved_ms: int, *, is_woocommerce: bool) -> Answer:
    """Return the imported order lines that the old shop may not have subtracted by ``saved_ms``."""
    lines: list[PendingLine] = []
    for count, (order_id, note) in enumerate(_notes_and_unpaid_orders(view)):
        if count == OPEN_ORDERS_READ_MAX and not getattr(view, "long_queries", False):
            return InvalidQuery("query", f"over {count:,} open orders would block this node; set long_queries = True")
        may_be_pending = is_woocommerce if note is None else note.subtracted_ms > saved_ms
        if not may_be_pending:
            continue
        order = records.decode_order(view.get(keys.ORDER + order_id, b""))
        if not isinstance(order, ImportedOrder) or HOLDING[order.status] is Holding.NOWHERE:
            continue
        is_certain = note is not None and note.is_pending and note.saved_ms >= saved_ms - SAME_EXPORT_MS
        for line, name, units in zip(order.lines, order.names, units_left(order), strict=True):
            if units > 0:
                lines.append(PendingLine(line.sku, name, units, is_certain))
    return PendingGoods(lines)


def _notes_and_unpaid_orders(view: StateView) -> Iterator[tuple[bytes, OrderNote | None]]:
    """Yield each noted order once, which may have been paid here, and each unpaid order without a note."""
    notes = {key[1:]: records.decode_order_note(value) for key, value in view.scan(keys.ORDER_NOTE)}
    yield from notes.items()
    for _, order_id in view.scan(keys.UNPAID):
        if order_id not in notes:
            yield order_id, None
