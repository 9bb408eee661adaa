"""Order files: the shop's own columns, invoice lines, and the export of Shopify. Each row is one line of an order."""

from __future__ import annotations

import datetime
import time
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

from shop_sm.answers import OrderAnswer
from shop_sm.commands import ImportedLine, ImportOrder
from shop_sm.limits import SHIP_TO_BYTES_MAX
from shop_sm.model.money import format_amount
from shop_sm.model.validation import check_imported_order
from shop_sm.order_status import Status

from .formula_escaping import clean, customer_id, derived_id, escaped, read_choice, read_id, shortened, unescaped
from .number_and_date_parsing import DAY_MS
from .order_spool import FileOrder, OrderSpool
from .reader import Options, Reader, Watch, note_leading_zeros
from .table import Format, Row, open_table

CHARGES = ("order_shipping", "order_tax", "order_discount", "order_refunded")
"""Amounts of the whole order. Without the prefix, a file's ``tax`` of one line would be taken for one of them."""
ADDRESS = ("Name", "Company", "Address1", "Address2", "Zip", "City", "Province", "Country")

ORDER_TABLE = Format(
    "CSV",
    {
        "order": "order|order id|order number|order no|invoice|invoice no|invoice number",
        "date": "date|order date|invoice date",
        "customer": "customer|customer id|customer email|email",
        "sku": "sku|stock code|product code|product id",
        "quantity": "quantity|qty",
        "price": "price|unit price",
        "total": "total|line total",
        "currency": "currency",
        "status": "status|order status",
        "product_name": "product_name|description",
        **{field: field for field in (*CHARGES, "ship_to")},
    },
    required=("order", "date", "sku", "quantity", "price|total"),
    foreign=dict.fromkeys(("Handle+Title", "Regular price+Type"), "the file has products; use `shop product import`"),
)
SHOPIFY_ORDERS = Format(
    "Shopify orders",
    {
        "order": "Name",
        "date": "Created at",
        "customer": "Email",
        "sku": "Lineitem sku",
        "quantity": "Lineitem quantity",
        "price": "Lineitem price",
        "currency": "Currency",
        "product_name": "Lineitem name",
        "order_shipping": "Shipping",
        "order_tax": "Taxes",
        "order_discount": "Discount Amount",
        "order_refunded": "Refunded Amount",
        "order_total": "Total",
        "payment": "Financial Status",
        "fulfilment": "Fulfillment Status",
        "cancelled": "Cancelled at",
        **{part: f"Shipping {part}" for part in ADDRESS},
    },
    required=("order", "date", "quantity", "price", "payment"),
)
WATCHED_EVERY = 1_024
EXPORTED = [field for field in ORDER_TABLE.columns if field != "total"]
OF_LINE = ("sku", "quantity", "price", "total", "product_name")
NUMBERS = ("quantity", "price", "total", "order_total", *CHARGES)

STATUSES = {status.name.lower().replace("_", " "): status for status in Status} | {
    "pending": Status.PLACED, "unpaid": Status.PLACED, "on hold": Status.PLACED, "processing": Status.PAID,
    "fulfilled": Status.SHIPPED, "completed": Status.DELIVERED, "complete": Status.DELIVERED,
    "canceled": Status.CANCELLED, "failed": Status.CANCELLED,
}  # fmt: skip
PAYMENTS = {
    **dict.fromkeys(("paid", "partially refunded"), Status.PAID),
    **dict.fromkeys(("pending", "authorized", "partially paid", "unpaid", "due"), Status.PLACED),
    "refunded": Status.REFUNDED,
    "voided": Status.CANCELLED,
    "expired": Status.EXPIRED,
}
IS_SHIPPED = {"fulfilled": True} | dict.fromkeys(
    ("", "unfulfilled", "partial", "restocked", "pending", "scheduled", "on hold", "in progress"), False
)


def read_orders(path: Path, options: Options, spool: OrderSpool, watch: Watch) -> tuple[str, list[str]]:
    """Read and check a whole order file into ``spool``, and return its format and the notes. Raises ``FileError``.

    The rows of an order need not be adjacent.
    """
    reader = Reader(options)
    columns = dict(options.columns)
    if columns.get("price") or columns.get("total"):
        columns = {"price": "", "total": "", **columns}  # choosing one of the two excludes the other
    with open_table(path, (SHOPIFY_ORDERS, ORDER_TABLE), columns, reader.findings) as table:
        if table.format is ORDER_TABLE:
            reader.note_columns(table)
        if "customer" not in table.headers:
            reader.findings.note("no column was recognised for customer, so all orders are those of guests")
        spool.add_rows(observed(table.rows, reader, watch))
    customers: dict[str, int] = {}
    for name, rows in spool.rows_by_order():
        with reader.reading(rows[0][0]):
            one = read_order(name, rows, reader)
            customers.setdefault(one.order.customer, one.lines[0])
            spool.add_order(one)
        watch("checking orders", 1)
    reader.findings.check()
    note_leading_zeros(customers, reader.findings)
    return table.format.name, reader.findings.notes()


def observed(rows: Iterator[tuple[int, Row]], reader: Reader, watch: Watch) -> Iterator[tuple[str, int, Row]]:
    """Yield (order ID, line number, row) for each CSV row, while detecting the file's decimal mark and date order.

    ``watch`` is a progress callback.
    """
    for count, (line, row) in enumerate(rows, 1):
        for field in NUMBERS:
            if field in row:
                reader.notation.observe_number(row[field])
        reader.notation.observe_date(row["date"])
        if not count % WATCHED_EVERY:
            watch("reading rows", WATCHED_EVERY)
        try:
            yield read_id("order", row["order"]), line, row
        except ValueError as error:
            reader.findings.errors.add(line, str(error))


def read_order(name: str, rows: Sequence[tuple[int, Row]], reader: Reader) -> FileOrder:
    first_line, head = rows[0][0], order_cells(rows, reader)
    if not (name and head["date"]):
        raise ValueError(
            f"{'date' if name else 'order'} is empty; fill in this cell, or delete the row if it is not an order"
        )
    currency, moment = reader.currency(head), reader.notation.moment(head["date"])
    if moment.at_ms > time.time() * 1000 + DAY_MS:
        reader.note("the date is in the future")
    check_repeats(name, rows, reader)
    shipping, tax, discount, refunded = (reader.money(head, one, currency) if head.get(one) else 0 for one in CHARGES)
    merged: dict[tuple[str, int], tuple[int, ImportedLine]] = {}
    for reader.line, row in rows:
        for line in read_lines(row, currency, reader):
            number, known = merged.setdefault((line.sku, line.price_minor), (reader.line, line))
            if known is not line:
                added = msgspec.structs.replace(known, quantity=known.quantity + line.quantity)
                merged[line.sku, line.price_minor] = number, added
    reader.line = first_line
    address = [unescaped(head[field]) for field in ("ship_to", *ADDRESS) if head.get(field)]
    customer = read_id("customer", head.get("customer", ""))
    if customer_id(customer).lower() not in ("", customer.lower()):
        reader.note("the customer is not a valid ID, so one is derived from it")
    order = ImportOrder(
        name,
        customer_id(customer),
        [line for _, line in merged.values()],
        currency,
        moment.at_ms,
        moment.utc_offset_min,
        read_choice("status", head["status"], STATUSES) if head.get("status") else Status.DELIVERED,
        shipping,
        tax,
        discount,
        refunded,
        shortened("\n".join(map(clean, "\n".join(address).splitlines())), SHIP_TO_BYTES_MAX),
    )
    if "payment" in head:
        order = from_shopify(order, head, reader)
    if order.total_minor < 0 and order.status not in (Status.DELIVERED, Status.PLACED, Status.CANCELLED):
        order = msgspec.structs.replace(order, status=Status.DELIVERED)
    refusal = check_imported_order(order)
    if refusal is not None:
        raise ValueError(f"order {name[:80]}: {refusal}")
    return FileOrder(order, [number for number, _ in merged.values()])


def check_repeats(name: str, rows: Sequence[tuple[int, Row]], reader: Reader) -> None:
    """Refuse an order that overlapping exports contain twice. Other equal rows are a product that was scanned twice."""
    half, seen = len(rows) // 2, set()
    is_apart = half and rows[half][0] > rows[half - 1][0] + 1
    is_copy = is_apart and [row for _, row in rows[:half]] == [row for _, row in rows[half:]]
    for reader.line, row in rows if half else ():
        cells = tuple(row.values())
        if cells in seen:
            if (is_copy and reader.line >= rows[half][0]) or row.get("payment"):
                raise ValueError(f"order {name} is in the file twice, first on line {rows[0][0]}; delete one copy")
            reader.note("repeats an earlier row of its order, and the quantities are added up")
        seen.add(cells)
    reader.line = rows[0][0]


def order_cells(rows: Sequence[tuple[int, Row]], reader: Reader) -> Row:
    """Merge the CSV rows of one order, and return its order-level cells, such as the date and the customer.

    Raises ``ValueError`` if two rows give different values for such a cell. An empty cell is no conflict.
    """
    first_line, head = rows[0][0], dict(rows[0][1])
    for reader.line, row in rows[1:]:
        for field, cell in row.items():
            if cell and field not in OF_LINE and cell != head[field]:
                if head[field] and value_of(field, cell, reader) != value_of(field, head[field], reader):
                    raise ValueError(
                        f"{field} is {cell!r}, but {head[field]!r} on line {first_line}; "
                        "all rows of one order must have the same value"
                    )
                head[field] = head[field] or cell
    reader.line = first_line
    return head


def value_of(field: str, cell: str, reader: Reader) -> object:
    """Normalise a CSV cell, so that it can be compared with the same field in the other rows of its order.

    A date is reduced to its day, because a cash register may give each row its own time. Text ignores letter case.
    """
    return reader.notation.moment(cell).day if field == "date" else read_id(field, cell).casefold()


def read_lines(row: Row, currency: str, reader: Reader) -> list[ImportedLine]:
    """Convert a CSV row to order lines. Raises ``ValueError`` if the row is invalid.

    A row normally gives one line. If its total is not divisible by its quantity, it gives two lines whose unit prices
    differ by one cent, so that the total stays exact.
    """
    name = reader.name(row.get("product_name", ""))
    sku = reader.sku(row.get("sku", "")) or (name and derived_id(name))
    if not sku:
        raise ValueError("sku is empty")
    quantity = reader.notation.count("quantity", row["quantity"])
    has_price = bool(row.get("price")) or "total" not in row
    price = reader.notation.money("price", row["price"], currency) if has_price else None
    if price is None or row.get("total"):
        total_minor = reader.money(row, "total", currency)
        if price is not None and abs(price * quantity - total_minor) > max(1, abs(quantity) / 2):
            raise ValueError(
                f"total {row['total']!r} is not {quantity} x {row['price']!r}; choose the column that is right for "
                "one line with --column price=HEADER or --column total=HEADER"
            )
    else:
        total_minor = reader.rounded(price * quantity)
    if quantity == 0:
        if total_minor:
            raise ValueError(f"quantity is 0, but total is {row['total']!r}")
        return [ImportedLine(sku, 0, round(price or 0), name)]
    if quantity < 0 < total_minor:
        raise ValueError(
            "the quantity is negative, but the line's total is positive; write a refund with a negative quantity "
            "and a positive unit price"
        )
    sign = 1 if quantity > 0 else -1
    price_minor, rest = divmod(total_minor * sign, quantity * sign)
    lines = [ImportedLine(sku, quantity - rest * sign, price_minor, name)]
    return [*lines, ImportedLine(sku, rest * sign, price_minor + 1, name)] if rest else lines


def from_shopify(order: ImportOrder, head: Row, reader: Reader) -> ImportOrder:
    """Set an order's status from Shopify's two statuses, and make its amounts add up to Shopify's total."""
    status = read_choice("Financial Status", head["payment"], PAYMENTS)
    fulfilment = head.get("fulfilment", "").casefold()
    is_shipped = read_choice("Fulfillment Status", fulfilment, IS_SHIPPED)
    if head.get("cancelled") or fulfilment == "restocked":
        status = {Status.PLACED: Status.CANCELLED, Status.PAID: Status.REFUND_DUE}.get(status, status)
    if status is Status.PAID and is_shipped:
        status = Status.SHIPPED
    if status is Status.PLACED:
        reader.note("not paid in full, so it is no revenue until `shop order pay`")
    elif status is Status.PAID and fulfilment == "partial":
        reader.note("partly shipped, but listed to pack with all its lines")
    if "refunded" in head["payment"].casefold() and status is not Status.REFUNDED and not order.refunded_minor:
        reader.note("partly refunded, but the file has no Refunded Amount, so the full total counts as revenue")
    tax_minor, discount_minor = order.tax_minor, order.discount_minor
    if "order_total" in head:
        excess_minor = order.total_minor + order.refunded_minor - reader.money(head, "order_total", order.currency)
        if excess_minor == tax_minor:  # the prices include the tax
            tax_minor = 0
        elif excess_minor:
            reader.note("the amounts do not add up to Total, which is kept; the difference is stored as a discount")
            discount_minor += excess_minor
    refunded_minor = 0 if status is Status.REFUNDED else order.refunded_minor
    return msgspec.structs.replace(
        order, status=status, tax_minor=tax_minor, discount_minor=discount_minor, refunded_minor=refunded_minor
    )


def as_imported(order: OrderAnswer) -> ImportOrder:
    """Convert a stored order to the ``ImportOrder`` that would recreate it, without cancelled or returned units."""
    left = order.lines_left if order.cancellations else [(line, line.quantity) for line in order.lines]
    has_own_time = (order.placed_ms + order.utc_offset_min * 60_000) // DAY_MS == order.booked_day
    return ImportOrder(
        order.order,
        order.customer,
        [ImportedLine(line.sku, units, line.price_minor, line.name) for line, units in left],
        order.currency,
        order.placed_ms // 1000 * 1000 if has_own_time else order.booked_day * DAY_MS,
        order.utc_offset_min,
        order.status,
        order.shipping_minor,
        order.tax_minor,
        order.discount_minor,
        order.refunded_before_minor,
        order.ship_to,
    )


def date_text(order: ImportOrder) -> str:
    zone = datetime.timezone(datetime.timedelta(minutes=order.utc_offset_min))
    return datetime.datetime.fromtimestamp(order.placed_ms // 1000, zone).isoformat().removesuffix("T00:00:00+00:00")


def order_rows(answer: OrderAnswer) -> Iterator[list[str]]:
    """Yield an order's rows for an export, whose header is ``EXPORTED``. Only the first row has the charges."""
    order = as_imported(answer)
    charges = (order.shipping_minor, order.tax_minor, order.discount_minor, order.refunded_minor)
    once = [*(format_amount(minor, order.currency) for minor in charges), escaped(order.ship_to)]
    start = [escaped(order.order), date_text(order), escaped(order.customer)]
    for line in order.lines:
        price = format_amount(line.price_minor, order.currency)
        status = order.status.name.lower()
        yield [*start, escaped(line.sku), str(line.quantity), price, order.currency, status, escaped(line.name), *once]
        once = [""] * len(once)
