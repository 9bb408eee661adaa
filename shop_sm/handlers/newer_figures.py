"""Set a product's stock from a newer export of the old shop.

The old shop's figure excludes its own orders, and knows nothing of this shop's. So a figure of 48 puts 45 units on sale
if this shop has sold 2, and an order for 1 is pending in the old shop. That replaces whatever order imports have
booked, and clears the product's mark.

A file's time is when it was last saved, so an old export looks new after an edit. A figure that an earlier file had is
therefore in doubt if the old shop's stock has changed since. It can then only lower the stock, and marks the product.

Order files do not show every change. A file has 20 mugs, and an earlier order for 2 then turns up as paid, without a
date. Its import leaves 18 and a mark. A new export with 20 proves that the payment came first, but an edited one proves
nothing. So a repeated figure counts only if the file's text is the same too, or if its other figures show a sale.
"""

from typing import NamedTuple

from replog.state_machine import State, StateView
from shop_sm.answers import FigureEffect, Verdict
from shop_sm.commands import AdjustStock, ImportFigure, ImportOrder, ImportUnclearOrder, OrderTimes
from shop_sm.limits import LOG_TIME_MS_MAX, ZONE_AHEAD_MS_MAX, ZONE_BEHIND_MS_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import ImportedOrder, MarkedProduct, Product, StockFigure, WatchedFigure
from shop_sm.order_status import NOT_SHIPPED, Status

from . import catalogue, imported_stock, order_notes, stock_figures

MINUTE_MS = 60_000
DAY_MS = 86_400_000
NO_PRODUCT = Product("", "", 0, "", revision=0)
PENDING_REFERENCE = "unpaid-"
"""The start of the references under which clients of release 0.14 take the goods of pending orders."""


class History(NamedTuple):
    """What a product's stock ledger shows.

    Attributes:
        figures: The imported figures, oldest first.
        is_adjusted: Whether the merchant has adjusted or counted the stock here.
        restocked_ms: When this shop last restocked goods of an imported order that the old shop may hold as sold.
    """

    figures: list[int]
    is_adjusted: bool
    restocked_ms: int


def read_history(view: StateView, sku: str) -> History:
    figures = []
    restocked_ms = 0
    ledger = keys.adjustments(sku)
    for key, value in view.scan(ledger):
        reference = key[len(ledger) :].decode()
        entry = records.decode_adjustment(value)
        reason = entry.reason if isinstance(entry, records.ExplainedAdjustment) else ""
        if reference.startswith(keys.IMPORTED_STOCK):
            figures.append(records.figure_of(entry))
        elif reference.startswith(keys.RESTOCKED):
            if is_restocked_only_here(view, reason):
                restocked_ms = max(restocked_ms, entry.at_ms)
        elif not (reference.startswith(PENDING_REFERENCE) and reason == catalogue.MAY_BE_SOLD):
            return History(figures, True, restocked_ms)  # the references of imports sort first
    return History(figures, False, restocked_ms)


def is_restocked_only_here(view: StateView, reason: str) -> bool:
    """Return whether a ledger entry is a cancellation or return in this shop that the old shop may not know."""
    if not reason.startswith(catalogue.BACK_FROM_ORDER):
        return False
    note = order_notes.find_note(view, reason.removeprefix(catalogue.BACK_FROM_ORDER))
    return note is None or not (note.is_missing or note.is_pending)


def effect_of(view: StateView, command: ImportFigure) -> FigureEffect:
    """Return what a figure does to its product's stock. The command is valid, and its ``stock`` is not None."""
    assert command.stock is not None
    sku = command.product.sku
    stored = view.get(keys.PRODUCT + sku.encode())
    product = NO_PRODUCT if stored is None else records.decode_product(stored)
    history = read_history(view, sku)
    verdict = judge(view, command, history)
    own_units = 0 if command.is_own_export else product.reserved + product.sold
    free_before = records.free_units(product)
    free_by_figure = command.stock - command.pending_units - own_units
    free = free_before
    is_marked = isinstance(product, MarkedProduct)
    is_restocked_here = False
    if verdict in (Verdict.FIRST, Verdict.NEW, Verdict.CONFIRMED):
        earlier = stock_figures.find_figure(view, sku)
        is_restocked_here = earlier is not None and history.restocked_ms > earlier.last_saved_ms
        free = free_by_figure
        is_marked = command.may_be_too_low or is_restocked_here
    elif verdict in (Verdict.REPEATED, Verdict.REVERTED):
        free = min(free_before, free_by_figure)
        is_marked = is_marked or free_by_figure != free_before or command.may_be_too_low
    has_fallen = verdict is Verdict.NEW and any(command.stock < last for last in history.figures[-1:])
    return FigureEffect(verdict, free, free_by_figure, own_units, is_marked, is_restocked_here, has_fallen)


def judge(view: StateView, command: ImportFigure, history: History) -> Verdict:
    figure = stock_figures.find_figure(view, command.product.sku)
    if command.is_own_export and (figure is not None or history.is_adjusted):
        return Verdict.OWN_EXPORT
    if history.is_adjusted:
        return Verdict.ADJUSTED_HERE
    is_older_than_orders = stock_figures.is_older_than_orders(view, command.saved_ms)
    if figure is None:
        return Verdict.OUTDATED if is_older_than_orders else Verdict.FIRST
    is_last = command.stock in history.figures[-1:]
    if is_last and (is_older_than_orders or command.saved_ms <= figure.last_saved_ms):
        return Verdict.KNOWN
    if is_older_than_orders:
        return Verdict.OUTDATED
    if command.saved_ms < figure.last_saved_ms:
        return Verdict.OLDER_FILE
    if is_last:
        is_confirmed = is_current(figure) and is_new_export(command, figure)
        return Verdict.CONFIRMED if is_confirmed else Verdict.REPEATED
    if command.stock in history.figures and not command.is_new_export:
        return Verdict.REVERTED
    return Verdict.NEW


def is_current(figure: StockFigure | None) -> bool:
    """Return whether no imported order has changed a figure. That is unknown for one from below cluster version 18."""
    return isinstance(figure, WatchedFigure) and not figure.has_later_orders


def is_new_export(command: ImportFigure, figure: StockFigure) -> bool:
    """Return whether a file counts as exported again. Unless its other figures tell, its text must be unchanged."""
    if command.is_new_export is not None:
        return command.is_new_export
    return command.file_digest == digest_of(figure)


def digest_of(figure: StockFigure | None) -> bytes:
    return figure.file_digest if isinstance(figure, WatchedFigure) else b""


def book(state: State, command: ImportFigure, effect: FigureEffect, context: CommandContext) -> None:
    """Give a stored product the stock and the mark of ``effect``, and date its figure.

    A figure in doubt does not become the product's last one, so the next export is still compared with that.
    """
    is_new = effect.verdict in (Verdict.FIRST, Verdict.NEW)
    is_in_doubt = effect.verdict in (Verdict.REPEATED, Verdict.REVERTED)
    if not (is_new or is_in_doubt or effect.verdict is Verdict.CONFIRMED):
        return
    sku = command.product.sku
    earlier = stock_figures.find_figure(state, sku)
    dated = stock_figures.dated_figure(state, sku, min(command.saved_ms, context.now_ms), is_repeat=not is_new)
    has_later_orders = not (is_new or is_current(earlier))
    digest = digest_of(earlier) if is_in_doubt else command.file_digest
    watched = WatchedFigure(dated.first_saved_ms, dated.last_saved_ms, dated.order_file, has_later_orders, digest)
    state.put(keys.stock_figure(sku), records.encode(watched))

    product = catalogue.find_product(state, sku)
    assert product is not None
    product = records.with_mark(product, is_marked=effect.is_marked)
    state.put(keys.PRODUCT + sku.encode(), records.encode(product))
    delta = effect.free - records.free_units(product)
    if delta or is_new:
        count, last = catalogue.last_import(state, sku)
        figure = command.stock if is_new or last is None else records.figure_of(last)
        adjustment = AdjustStock(sku, delta, keys.imported_stock(count + 1), "Imported")
        catalogue.book_adjustment(state, adjustment, product, context, figure)


def follow_order(state: State, command: ImportOrder, replaced: ImportedOrder | None, deltas: dict[str, int]) -> None:
    """Update an imported order's note, and flag the figures that it outdates. ``deltas`` is what it has booked."""
    times = imported_stock.times_of(command) or imported_stock.times_without_file(command)
    note = order_notes.new_note(times.placed, times.saved_ms)
    is_subtracted = note.subtracted_ms < LOG_TIME_MS_MAX
    outdated = [sku for sku, delta in deltas.items() if delta > 0 and is_subtracted]
    if replaced is not None:
        known = order_notes.find_note(state, command.order)
        was_subtracted = order_notes.is_subtracted(replaced, known)
        changed = changed_skus(command, replaced, is_subtracted=is_subtracted, was_subtracted=was_subtracted)
        is_closed = imported_stock.is_closed(command.status)
        if is_closed and known is not None and known.is_missing:  # a figure from after that file has its goods
            changed = [sku for sku in changed if stock_figures.was_first_saved_before(state, sku, known.saved_ms)]
        outdated = changed + outdated if was_subtracted else changed
        state.delete(keys.order_note(command.order))
    elif not note.is_pending:
        changed_ms = last_dated_ms(command, times)
        outdated += [sku for sku in deltas if stock_figures.was_first_saved_before(state, sku, changed_ms)]
    for sku in outdated:
        stock_figures.note_later_order(state, sku)
    if command.status is Status.PLACED and imported_stock.times_of(command):
        state.put(keys.order_note(command.order), records.encode(note))


def changed_skus(
    command: ImportOrder, replaced: ImportedOrder, *, is_subtracted: bool, was_subtracted: bool
) -> list[str]:
    """Return the products whose figure the old shop has changed for a known order. A refund need not change it."""
    before = imported_stock.goods_of(replaced, [], has_left=imported_stock.may_have_left(replaced.status))
    has_left = imported_stock.departure_of(command).has_left is not False
    after = imported_stock.goods_of(command, [], has_left=has_left)
    is_refunded = has_left and command.refunded_minor > replaced.refunded_minor
    skus = []
    for sku in before | after:
        units_before = before[sku].total if was_subtracted and sku in before else 0
        units_after = after[sku].total if is_subtracted and sku in after else 0
        if units_after > units_before or (units_after < units_before and not is_refunded):
            skus.append(sku)
    has_unclear_units = bool(skus) or is_subtracted != was_subtracted
    if has_unclear_units and isinstance(command, ImportUnclearOrder):
        skus += command.unclear_units
    return skus


def last_dated_ms(command: ImportOrder, times: OrderTimes) -> int:
    """Return by when an order was placed or, if it is open and its file dates the payment, paid.

    ``times.placed`` extends to the payment. Without a date, that of an open order extends to the file's time.
    """
    earliest_ms, latest_ms = times.placed
    if command.status in NOT_SHIPPED and latest_ms < times.saved_ms:
        return latest_ms
    is_whole_day = command.placed_ms % DAY_MS == 0
    lacks_zone = is_whole_day or command.placed_ms - earliest_ms >= ZONE_AHEAD_MS_MAX
    dated_ms = command.placed_ms + (DAY_MS if is_whole_day else MINUTE_MS)
    if lacks_zone:
        dated_ms += ZONE_BEHIND_MS_MAX
    return min(latest_ms, dated_ms)
