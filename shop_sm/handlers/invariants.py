"""Check the shop's invariants, record by record and with double-entry bookkeeping.

A scan checks each record against itself and the records it refers to, and posts its amounts to accounts. For example,
a product adds its reserved units and each placed order subtracts its quantities, so every account must sum to zero.

``find_violations`` scans a whole state with one account per SKU and day, and reports each account that does not
balance. ``audit_page`` and ``audit_all_records`` scan a running replica, and merge all accounts of a kind. They weight
each amount with the checksum of the account's name, so a scan returns only a few numbers, and errors in different
accounts do not cancel out. The sums of pages are meaningful only if all were read from the same state.

The rule numbers (S1, S2, ...) match those in ``shop_sm/README.md``.
"""

import zlib
from collections.abc import Callable, Iterator
from typing import Protocol

import msgspec

from replog.state_machine import StateView
from shop_sm.answers import AuditPage
from shop_sm.commands import THE_REST
from shop_sm.limits import ENDED_SESSIONS_MAX, EVENTS_KEPT, QUANTITY_MAX
from shop_sm.model import keys, records
from shop_sm.model.context import INDEX_COMPLETE, INDEX_PARTIAL, load_context
from shop_sm.model.pricing import goods_of, owed_minor_of, total_of, units_left
from shop_sm.model.validation import are_shipped_units
from shop_sm.order_status import HOLDING, Capture, CardRefund, Holding, Status

from .accounts import login_name_key
from .orders import index_key

MODULUS = 2**61 - 1
VIOLATIONS_MAX = 10_000
"""The number of violations after which ``audit_all_records`` only counts them, because an answer's size is limited."""


STATUSES_AT_CAPTURE = {Capture.REFUSED: (Status.CANCELLED,), Capture.RELEASED: (Status.REFUNDED,)}


class Books(Protocol):
    """The double-entry ledger of the invariant check: records post amounts to accounts, which must each sum to zero.

    ``account`` is the kind of account, such as reserved stock. ``name`` selects one account of that kind, such as a
    SKU.
    """

    def book(self, account: str, name: bytes, amount: int) -> None: ...


class ExactBooks:
    """A double-entry ledger with one balance per account, so that the invariant check can name an unbalanced one."""

    def __init__(self) -> None:
        self.accounts: dict[tuple[str, bytes], int] = {}

    def book(self, account: str, name: bytes, amount: int) -> None:
        self.accounts[account, name] = self.accounts.get((account, name), 0) + amount

    def violations(self) -> Iterator[str]:
        for (account, name), amount in self.accounts.items():
            if amount != 0:
                yield f"{account} of {name!r} does not balance: {amount:+}"


class FoldedBooks:
    """A compact double-entry ledger for the paged invariant check, with one balance for each kind of account.

    Each amount is multiplied by a checksum of its account's name, so that errors in different accounts do not cancel
    out.
    """

    def __init__(self) -> None:
        self.balances: dict[str, int] = {}

    def book(self, account: str, name: bytes, amount: int) -> None:
        weighted = amount * (zlib.crc32(name) + 1)
        self.balances[account] = (self.balances.get(account, 0) + weighted) % MODULUS


def find_violations(view: StateView) -> Iterator[str]:
    """Scan the whole state and yield a message for each invariant violation."""
    books = ExactBooks()
    for key, value in view.scan():
        yield from check_record(view, key, value, books)
    yield from books.violations()


def audit_page(view: StateView, cursor: bytes, limit: int) -> AuditPage:
    """Check up to ``limit`` records after ``cursor`` against the invariants."""
    books = FoldedBooks()
    violations: list[str] = []
    record_count = 0
    last = cursor
    for key, value in view.scan(start=cursor[:500] + b"\0", stop=b"\xff"):
        if record_count == limit:
            return AuditPage(record_count, violations, books.balances, last)
        violations.extend(check_record(view, key, value, books))
        record_count += 1
        last = key
    return AuditPage(record_count, violations, books.balances, b"")


def audit_all_records(view: StateView) -> AuditPage:
    """Check every record against the invariants, in constant memory."""
    books = FoldedBooks()
    violations: list[str] = []
    record_count = violation_count = 0
    for key, value in view.scan(stop=b"\xff"):
        record_count += 1
        for violation in check_record(view, key, value, books):
            violation_count += 1
            if violation_count <= VIOLATIONS_MAX:
                violations.append(violation)
    if violation_count > VIOLATIONS_MAX:
        violations.append(f"{violation_count - VIOLATIONS_MAX:,} more violations are not listed")
    return AuditPage(record_count, violations, books.balances, b"")


def check_record(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    check = CHECKS.get(key[:1])
    if check is None:
        yield f"{key!r} is not a valid shop key"
        return
    try:
        yield from check(view, key, value, books)
    except (msgspec.DecodeError, ValueError) as error:
        yield f"{key!r} can't be read: {error}"


def check_product(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    product = records.decode_product(value)
    sku = key[1:]
    shortage = records.shortage_of(product)
    if min(product.on_hand, product.reserved, product.sold, shortage) < 0:  # S1
        yield f"product {sku.decode()}: negative stock in {product}"
    if product.on_hand and shortage:  # S1
        yield f"product {sku.decode()}: units are on sale despite a shortage in {product}"
    if product.on_hand - shortage + product.reserved + product.sold != product.received:  # S2
        yield f"product {sku.decode()}: on hand + reserved + sold is not received in {product}"
    books.book("reserved units", sku, product.reserved)  # S3
    books.book("sold units", sku, product.sold)  # S3
    books.book("received units", sku, product.received)  # S4
    books.book("product count", b"", 1)  # S9


def check_adjustment(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    sku = key[1:].partition(keys.SEPARATOR)[0]
    books.book("received units", sku, -records.decode_adjustment(value).delta)  # S4
    if view.get(keys.PRODUCT + sku) is None:
        yield f"stock of an unknown product in {key!r}"


def check_last_count(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    product = view.get(keys.PRODUCT + key[1:])
    if records.decode_last_count(value).committed < 0 or product is None:  # S1
        yield f"the count in {key!r} has negative committed units, or is of an unknown product"


def check_stock_figure(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    figure = records.decode_stock_figure(value)
    if figure.first_saved_ms > figure.last_saved_ms or view.get(keys.PRODUCT + key[1:]) is None:
        yield f"the stock figure in {key!r} has its times out of order, or is of an unknown product"


def check_order_file(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    records.decode_order_file(value)
    yield from ()


def check_order_note(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    records.decode_order_note(value)
    stored = view.get(keys.ORDER + key[1:])
    if stored is None or not isinstance(records.decode_order(stored), records.ImportedOrder):
        yield f"the note in {key!r} is not of an imported order"


def check_customer(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    customer = records.decode_customer(value)
    books.book("customer count", b"", 1)  # S9
    if value == records.FORGOTTEN_CUSTOMER:
        login = view.get(keys.LOGIN + key[1:])
        if login or view.get(keys.CART + key[1:]):  # S16
            yield f"customer {key[1:].decode()} was forgotten, but has a login or a cart"
    elif view.get(keys.NAME + customer.name.encode()) != key[1:]:  # S8
        yield f"customer {key[1:].decode()}: the name index entry for {customer.name!r} does not point to this customer"


def check_former_id(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    if view.get(keys.CUSTOMER + value) != records.FORGOTTEN_CUSTOMER:  # S16
        yield f"a forgotten ID points to customer {value.decode()}, who is missing or was not forgotten"


def check_payment(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    stored = view.get(keys.ORDER + value)
    if stored is None or records.decode_order(stored).payment.encode() != key[1:]:  # S11
        yield f"payment {key[1:].decode()!r} points to order {value.decode()}, which it did not pay"


def check_name(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    stored = view.get(keys.CUSTOMER + value)
    if stored is None or records.decode_customer(stored).name.encode() != key[1:]:  # S8
        yield f"name {key[1:].decode()!r} points to customer {value.decode()}, who is missing or has another name"


def check_order(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    order = records.decode_order(value)
    name = key[1:].decode()
    left = units_left(order)
    if total_of(order) != order.total_minor:  # S5
        yield f"order {name}: its lines do not sum to {order.total_minor}"
    if sum(left) != order.units:  # S5
        yield f"order {name}: its lines do not hold {order.units} units"
    if min(left) < 0 and not isinstance(order, records.ImportedOrder):  # S12
        yield f"order {name}: more was cancelled than ordered"
    if bool(order.payment) != (order.status not in (Status.PLACED, Status.CANCELLED, Status.EXPIRED)):  # S6
        yield f"order {name}: {order.status.name} and paid by {order.payment!r}"
    payment_of = view.get(keys.PAYMENT + order.payment.encode()) if order.payment else None
    if payment_of not in (None, key[1:]):  # S11; None: it was paid before payments were kept
        yield f"order {name}: paid by {order.payment!r}, which has paid {payment_of!r}"
    if view.get(index_key(order)) != key[1:]:  # S7
        yield f"order {name}: missing in the list of its status"
    if order.customer and view.get(keys.customer_orders(order.customer) + order.position) != key[1:]:  # S7
        yield f"order {name}: missing in the list of its customer"
    if order.customer and view.get(keys.CUSTOMER + order.customer.encode()) is None:
        yield f"order {name}: of an unknown customer {order.customer}"
    if order.status is Status.PLACED:
        context = load_context(view, 0)
        if context.next_due > index_key(order)[1:9]:  # S10
            yield f"order {name}: its deadline is earlier than the stored earliest deadline"
        if context.unpaid_index == INDEX_COMPLETE and view.get(keys.PLACED_ORDER + order.position) != key[1:]:  # S7
            yield f"order {name}: missing in the list of placed orders"
    if isinstance(order, records.TrackedOrder | records.TrackedImport):
        yield from check_card_payment(name, order)
    if isinstance(order, records.TrackedImport):
        quantities = [line.quantity for line in order.lines]
        if not are_shipped_units(order.shipped_units, quantities):  # S12
            yield f"order {name}: the shipped units {order.shipped_units} do not fit its lines"
    book_order(order, books)


def check_card_payment(name: str, order: records.TrackedOrder | records.TrackedImport) -> Iterator[str]:
    capture = order.card.capture
    refunded = {part.reference: bool(part.refunded_ms) for part in order.cancellations if part.is_owed}
    if order.status in (Status.REFUND_DUE, Status.REFUNDED):
        refunded[THE_REST] = order.status is Status.REFUNDED
    has_left_unpaid = isinstance(order, records.ImportedOrder) and order.is_delivery_assumed
    if capture is Capture.PENDING and (any(refunded.values()) or (order.shipped_ms and not has_left_unpaid)):  # S17
        yield f"order {name}: shipped or refunded before its card was charged"
    if order.status not in STATUSES_AT_CAPTURE.get(capture, Status):  # S17
        yield f"order {name}: {order.status.name}, although its capture is {capture}"
    for part, refund in order.card.refunds.items():
        if part not in refunded or (refund.state is CardRefund.DONE and not refunded[part]):  # S17
            yield f"order {name}: the card refund {part!r} is {refund.state}, which does not match the order"


def book_order(order: records.Order, books: Books) -> None:
    holding = HOLDING[order.status]
    if holding is not Holding.NOWHERE:
        account = "reserved units" if holding is Holding.RESERVED else "sold units"
        for sku, units in goods_of(order):
            books.book(account, sku.encode(), -units)  # S3
    day = keys.day_key_of(order.position)[1:]
    books.book("orders by day", day, -1)  # S5
    books.book("order numbers by day", day, -keys.number_of(order.position))  # S5
    books.book("orders by day and status", day + bytes((order.status,)), -1)
    if holding is Holding.RESERVED:
        books.book("reserved units by day", day, -order.units)
    if holding is Holding.SOLD:
        books.book("sold units by day", day, -order.units)
        books.book("revenue by day", day, -order.total_minor)
    if owed_minor := owed_minor_of(order):
        books.book("refunds due by day", day, -owed_minor)  # S12
    books.book("list entries", b"status", 1)  # S7
    books.book("list entries", b"customer", 1 if order.customer else 0)  # S7


def check_day(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    day = records.decode_day(value)
    name = key[1:]
    books.book("orders by day", name, day.placed_count)
    gap_sum = day.gap_sum if isinstance(day, records.DayWithGaps) else 0
    books.book("order numbers by day", name, day.next_number * (day.next_number - 1) // 2 - gap_sum)
    for status, count in enumerate(day.by_status):
        books.book("orders by day and status", name + bytes((status,)), count)
    books.book("reserved units by day", name, day.reserved_units)
    books.book("sold units by day", name, day.sold_units)
    books.book("revenue by day", name, day.revenue_minor)
    books.book("refunds due by day", name, day.refund_due_minor)
    if sum(day.by_status) != day.placed_count:
        yield f"day {keys.split_day_key(key)}: {day.placed_count} orders, {day.by_status} by status"


def check_status_entry(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    if not key.startswith(keys.PLACED_ORDER):  # an unpaid order counts once, in the deadline index
        books.book("list entries", b"status", -1)  # S7
    stored = view.get(keys.ORDER + value)
    order = None if stored is None else records.decode_order(stored)
    if order is None or key not in (index_key(order), keys.orders_at(order.status) + order.position):
        yield f"status index entry {key!r} points to order {value.decode()}, which does not match it"


def check_customer_entry(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    books.book("list entries", b"customer", -1)  # S7
    customer, _, position = key[1:].partition(keys.SEPARATOR)
    stored = view.get(keys.ORDER + value)
    order = None if stored is None else records.decode_order(stored)
    if order is None or (order.customer.encode(), order.position) != (customer, position):
        yield f"customer index entry {key!r} points to order {value.decode()}, which does not match it"


def check_moment(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    context = load_context(view, 0)
    books.book("events", b"", -min(max(context.next_event - 1, 0), EVENTS_KEPT))  # S14
    if not 1 <= len(value) // keys.DUE_BYTES <= 3 or context.unpaid_index not in (b"", INDEX_PARTIAL, INDEX_COMPLETE):
        yield f"the record of the next deadlines has an invalid length: {value!r}"


def check_counts(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    counts = records.decode_counts(value)
    books.book("product count", b"", -counts.product_count)  # S9
    books.book("customer count", b"", -counts.customer_count)  # S9
    yield from ()


def check_event(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    event = records.decode_event(value)
    books.book("events", b"", 1)  # S14
    if event.kind.startswith("order.") and view.get(keys.ORDER + event.subject.encode()) is None:  # S14
        yield f"event {int.from_bytes(key[1:], 'big')}: {event.kind} of {event.subject}, which does not exist"


def check_reader(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    if int.from_bytes(value, "big") >= load_context(view, 0).next_event:  # S14
        yield f"reader {key[1:].decode()!r} has acknowledged an event that does not exist yet"


def check_reply(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    until_ms = records.decode_expiring(value).until_ms
    books.book("kept replies", key[1:], 1)  # S13
    if view.get(keys.REPLY_UNTIL + keys.due(until_ms) + key[1:]) is None:  # S13
        yield f"the cached reply under {key!r} has no entry in the expiry index"


def check_reply_until(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    books.book("kept replies", key[1 + keys.DUE_BYTES :], -1)  # S13
    if key[1 : 1 + keys.DUE_BYTES] < load_context(view, 0).next_forgotten:  # S13
        yield f"the cached reply under {key[1 + keys.DUE_BYTES :]!r} expires before the stored earliest expiry"


def check_login(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    if len(records.ended_sessions(records.decode_login(value))) > ENDED_SESSIONS_MAX:
        yield f"the login of {key[1:].decode()!r} has more than {ENDED_SESSIONS_MAX} ended sessions"
    if view.get(keys.CUSTOMER + key[1:]) is None:  # S8
        yield f"a login exists for unknown customer {key[1:].decode()!r}"


def check_login_name(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    stored = view.get(keys.CUSTOMER + value) if view.get(keys.LOGIN + value) else None
    if stored is None or login_name_key(records.decode_customer(stored).name) != key:  # S8
        yield f"login name {key[1:].decode()!r} points to customer {value.decode()}, who has no login of that name"


def check_cart(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    cart = records.decode_cart(value)
    if view.get(keys.CUSTOMER + key[1:]) is None:  # S15
        yield f"a cart exists for unknown customer {key[1:].decode()!r}"
    for sku, quantity in cart.quantities.items():
        if not 0 < quantity <= QUANTITY_MAX or view.get(keys.PRODUCT + sku.encode()) is None:  # S15
            yield f"the cart of {key[1:].decode()!r} holds {quantity} of {sku!r}"


def check_terms(view: StateView, key: bytes, value: bytes, books: Books) -> Iterator[str]:
    records.decode_terms(value)
    yield from ()


CHECKS: dict[bytes, Callable[[StateView, bytes, bytes, Books], Iterator[str]]] = {
    keys.PRODUCT: check_product,
    keys.ADJUSTMENT: check_adjustment,
    keys.LAST_COUNT: check_last_count,
    keys.STOCK_FIGURE: check_stock_figure,
    keys.ORDER_FILE: check_order_file,
    keys.ORDER_NOTE: check_order_note,
    keys.CUSTOMER: check_customer,
    keys.FORMER_ID: check_former_id,
    keys.PAYMENT: check_payment,
    keys.NAME: check_name,
    keys.ORDER: check_order,
    keys.DAY: check_day,
    keys.STATUS_ORDER: check_status_entry,
    keys.UNPAID: check_status_entry,
    keys.CUSTOMER_ORDER: check_customer_entry,
    keys.MOMENT: check_moment,
    keys.COUNTS: check_counts,
    keys.EVENT: check_event,
    keys.READER: check_reader,
    keys.REPLY: check_reply,
    keys.REPLY_UNTIL: check_reply_until,
    keys.LOGIN: check_login,
    keys.LOGIN_NAME: check_login_name,
    keys.CART: check_cart,
    keys.TERMS: check_terms,
}
