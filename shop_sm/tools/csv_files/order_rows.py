"""Read the rows of one order: the cells that they share, their repeats, and each row's quantity and price."""

import itertools
from collections import Counter
from collections.abc import Sequence

from shop_sm.model.money import format_amount

from .formula_escaping import read_id
from .import_diagnostics import FileError
from .number_and_date_parsing import is_zero, number_key
from .order_formats import (
    CHARGES,
    NO_CHARGE,
    NUMBERS,
    OF_LINE,
    ORDER_AMOUNTS,
)
from .reader import Reader
from .table import Row, Table, column_option

type OrderRows = Sequence[tuple[int, Row]]
"""The rows of one order, each with its line number."""


def read_charge(head: Row, field: str, currency: str, reader: Reader) -> int:
    return 0 if head.get(field, "") in NO_CHARGE else reader.money(head, field, currency)


def goods_in_total(head: Row, currency: str, reader: Reader) -> int:
    """Return the value of an order's goods, from its total and its charges."""
    total_minor = reader.money(head, "order_total", currency)
    shipping, tax, discount, _ = (read_charge(head, field, currency, reader) for field in CHARGES)
    reductions = discount if total_minor < 0 else abs(discount)
    return total_minor - shipping - tax + reductions


class RepeatedTotals:
    """Detects that a column such as ``Total`` has the total of the order, and not that of the line, on each row."""

    def __init__(self) -> None:
        self._orders: Counter[bool] = Counter()  # by whether all rows have the same total
        self._first_line = 0

    def observe(self, rows: OrderRows, currency: str, reader: Reader) -> None:
        if len(rows) > 1 and all(_has_only_total(row) for _, row in rows):
            totals = {reader.notation.money("total", row["total"], currency) for _, row in rows}
            if any(totals):
                self._orders[len(totals) == 1] += 1
            if any(totals) and len(totals) == 1:
                self._first_line = self._first_line or rows[0][0]

    def check(self, table: Table) -> None:
        """Raise ``FileError`` if most orders of several rows have the same total on all of them."""
        if self._orders[True] > self._orders[False]:
            header = table.headers["total"]
            of_order, of_line = (column_option(field, header) for field in ("order_total", "line_total"))
            raise FileError(
                f"line {self._first_line}: {header!r} is the same on all rows of the order, so it may be the order's "
                f"total; pass {of_order} if it is, or {of_line} to add the rows up"
            )


def _has_only_total(row: Row) -> bool:
    """Return whether a row's only amount is in the column ``total``, which may mean the line or the whole order."""
    return "total" in row and "line_total" not in row and not row.get("price")


def check_repeats(name: str, rows: OrderRows, quantity_header: str, reader: Reader) -> None:
    """Refuse the rows of an order that overlapping exports may contain twice.

    If only some rows are repeated, a product may also have been scanned twice. Choosing the quantity's column says so.
    Rows that differ in an ignored column are distinct, and so are the further rows of a Shopify order.
    """
    if len(rows) == 1:
        return
    lines = [line for line, _ in rows]
    contents = [tuple((row | {"other_cells": ""}).values()) for _, row in rows]
    half = len(rows) // 2
    are_halves_apart = lines[half] > lines[half - 1] + 1
    is_copy_apart = are_halves_apart and contents[:half] == contents[half:]
    copies = Counter(tuple(row.values()) for _, row in rows)
    is_each_repeated = min(copies.values()) > 1
    may_repeat = "payment" in rows[0][1] or "quantity" in reader.options.columns
    seen = set()
    for (reader.line, row), cells in zip(rows, contents, strict=True):
        if cells in seen:
            if is_copy_apart or is_each_repeated or row.get("payment"):
                raise ValueError(
                    f"order {name} is in the file twice, first on line {lines[0]}; "
                    "delete one copy, or add up the quantities if all rows are real"
                )
            if copies[tuple(row.values())] > 1 and not may_repeat:
                raise ValueError(
                    f"order {name} has this row twice; delete the copy, "
                    f"or pass {column_option('quantity', quantity_header)} to add up such rows"
                )
            reader.note("repeats an earlier row of its order, and the quantities are added up")
        seen.add(cells)
    reader.line = lines[0]


def without_coupon_copies(rows: OrderRows) -> OrderRows:
    """Drop the copies of an item that WooCommerce's export writes for each further coupon of the order."""
    coupons: dict[str, str] = {}  # the first of each item
    kept = []
    for line, row in rows:
        item = row.get("item")
        coupon = row.get("coupon", "")
        if not item or coupons.setdefault(item, coupon) == coupon:
            kept.append((line, row))
    return kept


def order_cells(rows: OrderRows, reader: Reader) -> Row:
    """Merge the CSV rows of one order, and return its order-level cells, such as the date and the customer.

    Raises ``ValueError`` if two rows give different values for such a cell. An empty cell is no conflict.
    Neither is an amount of 0, because many exports have the order's amounts on one row and 0 on the others.
    """
    first_line = rows[0][0]
    head = dict(rows[0][1])
    for reader.line, row in rows[1:]:
        for field, cell in row.items():
            if cell and field not in OF_LINE and cell != head[field]:
                if field in ORDER_AMOUNTS and (is_nothing(cell) or is_nothing(head[field])):
                    head[field] = cell if not head[field] or not is_nothing(cell) else head[field]
                    continue
                if head[field] and value_of(field, cell, reader) != value_of(field, head[field], reader):
                    raise ValueError(
                        f"{field} is {cell!r}, but {head[field]!r} on line {first_line}; "
                        "all rows of one order must have the same value"
                    )
                head[field] = head[field] or cell
    reader.line = first_line
    return head


def is_nothing(amount: str) -> bool:
    """Return whether an amount is empty, a dash or 0."""
    return amount in NO_CHARGE or is_zero(amount)


def value_of(field: str, cell: str, reader: Reader) -> object:
    """Normalise a CSV cell, so that it can be compared with the same field in the other rows of its order.

    A date is reduced to its day, because a cash register may give each row its own time. Text ignores letter case.
    """
    if field == "date":
        return reader.notation.moment(cell).day
    return number_key(cell) if field in NUMBERS else read_id(field, cell).casefold()


def shares_of(goods_minor: int, rows: OrderRows, reader: Reader) -> list[int]:
    """Divide the value of an order's goods among its rows by their quantities, so that the sum stays exact."""
    quantities = [abs(reader.notation.count("quantity", row["quantity"])) for _, row in rows]
    if len(rows) > 1:
        reader.note("the file has no prices, so the order's total is divided equally among its units")
    if not any(quantities):
        return [goods_minor, *quantities[1:]]
    all_units = sum(quantities)
    sums = [goods_minor * units // all_units for units in itertools.accumulate(quantities, initial=0)]
    return [after - before for before, after in itertools.pairwise(sums)]


def read_units(row: Row, currency: str, reader: Reader, share_minor: int | None) -> list[tuple[int, int]]:
    """Return a row's quantities with their unit prices. Raises ``ValueError`` if the row is invalid.

    A row normally gives one pair. If its total is not divisible by its quantity, it gives two whose unit prices differ
    by one cent, so that the total stays exact. ``share_minor`` is the total of a row without an amount.
    """
    quantity = reader.notation.count("quantity", row["quantity"])
    if "line_total" in row:
        row = row | {"total": row["line_total"]}
    has_price = share_minor is None and (bool(row.get("price")) or "total" not in row)
    price = reader.notation.money("price", row["price"], currency) if has_price else None
    if share_minor is not None:
        total_minor = share_minor
    elif price is None or row.get("total"):
        if not row["total"]:
            raise ValueError("total is empty; if the column has each order's total, pass --column order_total=HEADER")
        total_minor = reader.money(row, "total", currency)
        rounding_minor = max(1, abs(quantity) / 2)
        if price is not None and abs(price * quantity - total_minor) > rounding_minor:
            raise ValueError(
                f"total {row['total']!r} is not {quantity} x {row['price']!r}; choose the column that is right for "
                "one line with --column price=HEADER or --column total=HEADER, or pass --column order_total=HEADER "
                "if it is the whole order's total"
            )
    else:
        total_minor = reader.rounded(price * quantity)
    if quantity == 0:
        if total_minor:
            raise ValueError(f"quantity is 0, but total is {format_amount(total_minor, currency)}")
        return [(0, round(price or 0))]
    if quantity < 0 < total_minor:
        raise ValueError(
            "the quantity is negative, but the line's total is positive; write a refund with a negative quantity "
            "and a positive unit price"
        )
    sign = 1 if quantity > 0 else -1
    price_minor, rest = divmod(total_minor * sign, quantity * sign)
    cheaper = (quantity - rest * sign, price_minor)
    return [cheaper, (rest * sign, price_minor + 1)] if rest else [cheaper]
