"""Bound the time at which the old shop subtracted an order's goods from its stock.

Most shops do so when the order is placed. WooCommerce does so once the order is paid or on hold, and it may be pending
for days before that. The payment method is no bound, because a customer can choose another one after a failed payment.
"""

from shop_sm.commands import Departure, Interval
from shop_sm.limits import LOG_TIME_MS_MAX, SAME_EXPORT_MS, SETTLED_AFTER_MS
from shop_sm.order_status import NOT_SHIPPED, Status

from .formula_escaping import keyword
from .ignored_columns import LATER_DATES, payment_date_header
from .order_formats import WOOCOMMERCE_ORDERS
from .order_states import read_time
from .reader import Reader
from .table import Row, Table
from .translations import DRAFT_ORDER, ORDER_STATUSES, PENDING_PAYMENT

WOOCOMMERCE_STATUSES = frozenset(map(keyword, "|".join([*ORDER_STATUSES.values(), "Refunded"]).split("|")))
NOT_SUBTRACTED = frozenset(map(keyword, f"{PENDING_PAYMENT}|{DRAFT_ORDER}".split("|")))
ABOUT_PAID_DATE = (
    "WooCommerce's stock includes an order's goods until it is paid, and the file does not say when that was; an order "
    "that may have been paid after the product export takes its goods and marks them to count; "
    "export the column Paid Date to avoid this doubt"
)


class SubtractionTimes:
    """Bounds that time for the orders of one file, which was saved at ``saved_ms``."""

    def __init__(self, table: Table, reader: Reader, saved_ms: int, *, is_export: bool) -> None:
        self._reader = reader
        self._saved_ms = saved_ms
        self._is_export = is_export
        self._is_woocommerce = table.format is WOOCOMMERCE_ORDERS
        self._has_paid_dates = bool(payment_date_header(table.ignored))

    def of_order(
        self, head: Row, status: Status, placed: Interval, departure: Departure, *, has_shipments: bool
    ) -> Interval:
        """Return when an order's goods were subtracted. It ends at ``LOG_TIME_MS_MAX`` if they may not be yet.

        An order was placed on Monday, and completed on Thursday. It was subtracted between the two, so a product file
        of Wednesday leaves a doubt. If it was paid on Tuesday, that file excludes its goods.
        """
        cell = head.get("status", "")
        word = keyword(cell)
        earliest_ms, placed_by_ms = placed
        if word in NOT_SUBTRACTED or cell.startswith("wc-pending"):
            if not has_shipments:  # the shop dates no shipment before the start of this interval
                earliest_ms = max(earliest_ms, self._saved_ms)
            return earliest_ms, LOG_TIME_MS_MAX
        if word == "pending":  # WooCommerce's, or that of a shop that subtracts at once
            return earliest_ms, LOG_TIME_MS_MAX
        may_be_woocommerce = self._is_woocommerce or (word in WOOCOMMERCE_STATUSES and not self._is_export)
        takes_no_goods = departure.has_left is False
        if takes_no_goods or not may_be_woocommerce:
            return placed
        if not self._has_paid_dates:
            self._reader.findings.note(ABOUT_PAID_DATE)
        if bounds_ms := self._dated_bounds_ms(head, departure):
            latest_ms = min(bounds_ms)
        elif status in NOT_SHIPPED:
            latest_ms = self._saved_ms
        else:
            latest_ms = finished_order_bound_ms(placed_by_ms, self._saved_ms)
        return earliest_ms, max(placed_by_ms, latest_ms)

    def _dated_bounds_ms(self, head: Row, departure: Departure) -> list[int]:
        """Return the times by which the order was paid, shipped, refunded or last modified."""
        intervals = list(departure.left_ms.values())
        for cell in head[LATER_DATES].splitlines():
            if interval := read_time([cell], self._reader, self._saved_ms):
                intervals.append(interval)
        return [latest_ms for _, latest_ms in intervals]


def finished_order_bound_ms(placed_by_ms: int, saved_ms: int) -> int:
    """Estimate by when a completed or refunded order was paid, if the file has no date but that of the order.

    This is the one bound that the file does not prove. The only proven one is ``saved_ms``, and with it a default
    export would take the goods of every order since the old shop opened. So an order counts as paid before it is
    settled, and an earlier order was not both paid and finished while the merchant was exporting the two files.
    """
    exports_began_ms = saved_ms - SAME_EXPORT_MS
    if placed_by_ms > exports_began_ms:
        return saved_ms
    return min(placed_by_ms + SETTLED_AFTER_MS, exports_began_ms)
