"""Bound the time at which an imported stock figure was exported. A product file does not state it.

The figure is no newer than its file. It is no older than the order file that came with it, which is the next one to be
imported. If a shop imports orders before it has any figure, the last of those files comes with its first figures.

Say that the orders end on Monday, and the product file was saved on Wednesday. The figure then excludes the goods of
Monday's orders, and not those of Thursday's. If a later order file has an order of Tuesday, that one is in doubt.
"""

from replog.state_machine import State, StateView
from shop_sm.commands import Interval, OrderTimes
from shop_sm.model import keys, records
from shop_sm.model.context import CommandContext
from shop_sm.model.records import OrderFile, StockFigure, WatchedFigure

from . import catalogue

OUTDATED = "the shop has imported orders that may be newer than this file, so their goods could go on sale"


def find_figure(view: StateView, sku: str) -> StockFigure | None:
    """Return the record of a product's last figure. One from below cluster version 16 has only its ledger entry."""
    stored = view.get(keys.stock_figure(sku))
    if stored is not None:
        return records.decode_stock_figure(stored)
    _, entry = catalogue.last_import(view, sku)
    return None if entry is None else StockFigure(entry.at_ms, entry.at_ms, order_file=1)


def first_adjustment(view: StateView, sku: str) -> StockFigure | None:
    """Date a stock that was entered by hand like a figure, from its first adjustment."""
    ledger = keys.adjustments(sku)
    entries = view.scan(ledger, start=keys.past(ledger + keys.RESTOCKED.encode()))
    at_ms = min((records.decode_adjustment(value).at_ms for _, value in entries), default=None)
    return None if at_ms is None else StockFigure(at_ms, at_ms, order_file=0)


def last_order_file(view: StateView) -> tuple[int, OrderFile | None]:
    for key, value in view.scan(keys.ORDER_FILE, is_reverse=True):
        return int.from_bytes(key[1:], "big"), records.decode_order_file(value)
    return 0, None


def exported_within(view: StateView, figure: StockFigure, times: OrderTimes | None) -> Interval:
    """Return when a figure's last file may have been exported, for an order with these times."""
    stored = view.get(keys.order_file(figure.order_file))
    earliest_ms = figure.last_saved_ms
    if stored is not None and times is not None:
        companion = records.decode_order_file(stored)
        if times.saved_ms > max(companion.imported_ms, companion.saved_ms):  # not a further part of that export
            earliest_ms = min(earliest_ms, companion.newest_ms)
    return earliest_ms, figure.last_saved_ms


def is_older_than_orders(view: StateView, saved_ms: int) -> bool:
    """Return whether a file may be older than an order that the shop has imported."""
    _, last = last_order_file(view)
    return last is not None and last.newest_ms > saved_ms


def record_figure(state: State, sku: str, saved_ms: int, *, is_repeat: bool) -> None:
    """Record a figure's file, unless it repeats the figure of a file that is at least as new."""
    known = find_figure(state, sku)
    if known is None or not is_repeat or saved_ms > known.last_saved_ms:
        state.put(keys.stock_figure(sku), records.encode(dated_figure(state, sku, saved_ms, is_repeat=is_repeat)))


def dated_figure(view: StateView, sku: str, saved_ms: int, *, is_repeat: bool) -> StockFigure:
    """Date a figure by its file. A repeated figure in a newer file may be a new export, or the old one saved again."""
    known = find_figure(view, sku)
    first_saved_ms = known.first_saved_ms if known is not None and is_repeat else saved_ms
    number, last = last_order_file(view)
    came_after_its_orders = known is None and last is not None and not last.had_figures
    has_last_orders = came_after_its_orders and is_of_first_export(view, saved_ms, number)
    return StockFigure(first_saved_ms, saved_ms, number if has_last_orders else number + 1)


def was_first_saved_before(view: StateView, sku: str, at_ms: int) -> bool:
    figure = find_figure(view, sku)
    return figure is not None and figure.first_saved_ms < at_ms


def note_later_order(state: State, sku: str) -> None:
    """Record that an order has changed the old shop's stock of a product since its figure was first exported."""
    figure = find_figure(state, sku)
    if isinstance(figure, WatchedFigure) and not figure.has_later_orders:
        figure.has_later_orders = True
        state.put(keys.stock_figure(sku), records.encode(figure))


def is_of_first_export(view: StateView, saved_ms: int, order_file: int) -> bool:
    """Return whether a file has the shop's first figures, or is a further part that was saved before their import."""
    for key, value in view.scan(keys.STOCK_FIGURE):
        _, entry = catalogue.last_import(view, key[1:].decode())
        other = records.decode_stock_figure(value)
        imported_ms = other.last_saved_ms if entry is None else entry.at_ms
        return other.order_file == order_file and saved_ms <= imported_ms
    return True


def record_order_file(state: State, times: OrderTimes, context: CommandContext) -> None:
    """Record the file of an imported order, unless the previous order came from it too."""
    number, last = last_order_file(state)
    if last is not None and last.saved_ms == times.saved_ms and last.newest_ms >= times.newest_ms:
        return
    newest_ms = times.newest_ms if last is None else max(times.newest_ms, last.newest_ms)
    had_figures = any(state.scan(keys.STOCK_FIGURE))
    file = OrderFile(times.saved_ms, context.now_ms, newest_ms, had_figures)
    state.put(keys.order_file(number + 1), records.encode(file))
