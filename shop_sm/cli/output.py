"""Print the shop's results and query answers as text, tables or JSON.

A refusal exits with code 4. It is printed on stderr or, with ``--json``, as an object whose ``result`` names its class.
"""

import datetime
import enum
from collections.abc import Iterable
from contextlib import nullcontext
from typing import Any

import msgspec
lazy from rich.table import Table

from replog.cli.kit import ExitCode, new_table, print_json, print_note, print_table, print_text, reporting_result
from shop_sm.answers import DayTotals, OrderAnswer, ProductAnswer, TermsAnswer
from shop_sm.model.money import format_money, format_percent
from shop_sm.order_status import Status
from shop_sm.results import SingleResult

EPOCH = datetime.date(1970, 1, 1)
LAST_MS = 253_402_300_799_999
"""The last millisecond of the year 9999, the latest time that ``datetime`` supports."""


def fields_of(value: object) -> Any:
    """Convert a Struct to a mapping for ``--json`` output, with statuses as names and days as ISO dates."""
    match value:
        case enum.Enum():
            return value.name.lower()
        case msgspec.Struct():
            fields = {name: fields_of(getattr(value, name)) for name in value.__struct_fields__}
            return fields | extra_fields(value)
        case bytes():
            return value.hex()
        case list():
            return [fields_of(item) for item in value]
    return value


def extra_fields(value: msgspec.Struct) -> dict[str, Any]:
    match value:
        case DayTotals():
            by_status = {status.name.lower(): value.by_status[status] for status in Status}
            return {"by_status": by_status, "day": day_text(value.day) if value.day else None}
        case OrderAnswer():
            return {"booked_day": day_text(value.booked_day), "owed_minor": value.owed_minor}
    return {}


def present(value: msgspec.Struct, sentence: str, *, is_refused: bool, as_json: bool) -> int:
    """Print a result or query answer as ``sentence`` or as JSON, and return the exit code."""
    what = "the command was refused and changed nothing" if is_refused else "the command was applied"
    with reporting_result(what) if isinstance(value, SingleResult) else nullcontext():
        if as_json:
            print_json({"result": type(value).__name__, **fields_of(value)})
        elif is_refused:
            print_note(f"refused: {value}")
        else:
            print_text(sentence)
    return ExitCode.REFUSED if is_refused else ExitCode.OK


def present_list(
    name: str, items: Iterable[msgspec.Struct], table: Table, *, is_more: bool, go_on: str = "", as_json: bool
) -> int:
    """Print a list as a table or JSON and report any truncation. ``go_on`` is the hint for listing the rest."""
    if as_json:
        print_json({name: [fields_of(item) for item in items], "is_more": is_more})
    else:
        print_table(table)
        if is_more:
            print_note(f"there are more: {go_on or 'raise --limit'}")
    return ExitCode.OK


def present_fields(fields: Iterable[tuple[str, object]], *, title: str) -> None:
    """Print (label, value) pairs as a two-column table."""
    table = new_table("", "", title=title)
    table.show_header = False
    for name, value in fields:
        table.add_row(name, str(value))
    print_table(table)


def products_table(products: Iterable[ProductAnswer]) -> Table:
    table = new_table(
        "SKU", "NAME", "PRICE", "ON HAND", "RESERVED", "SOLD", "REVISION", "",
        right=("PRICE", "ON HAND", "RESERVED", "SOLD", "REVISION"), whole=("SKU",),
    )  # fmt: skip
    for one in products:
        remarks = {"withdrawn": one.is_withdrawn, "to count": one.needs_count}
        table.add_row(
            one.sku,
            one.name,
            format_money(one.price_minor, one.currency),
            f"{one.on_hand:,}",
            f"{one.reserved:,}",
            f"{one.sold:,}",
            str(one.revision),
            ", ".join(remark for remark, applies in remarks.items() if applies),
        )
    return table


def orders_table(orders: Iterable[OrderAnswer]) -> Table:
    numbers = ("UNITS", "TOTAL", "OWED")
    table = new_table("ORDER", "CUSTOMER", "DAY", "STATUS", *numbers, right=numbers, whole=("ORDER", "CUSTOMER"))
    for one in orders:
        table.add_row(
            one.order,
            one.customer,
            day_text(one.booked_day),
            status_text(one.status),
            f"{one.units:,}",
            format_money(one.total_minor, one.currency),
            format_money(one.owed_minor, one.currency) if one.owed_minor else "",
        )
    return table


def totals_table(rows: Iterable[DayTotals], *, by_day: bool) -> Table:
    numbers = ("ORDERS", "UNITS", "REVENUE", "UNPAID", "REFUND DUE")
    table = new_table(*(("DAY",) if by_day else ()), *numbers, right=numbers)
    for row in rows:
        table.add_row(
            *((day_text(row.day),) if by_day else ()),
            f"{row.orders:,}",
            f"{row.units:,}",
            format_money(row.revenue_minor, row.currency),
            f"{row.by_status[Status.PLACED]:,}",
            format_money(row.refund_due_minor, row.currency),
        )
    return table


def terms_table(rows: Iterable[TermsAnswer]) -> Table:
    numbers = ("TAX", "SHIPPING", "FREE FROM")
    table = new_table("CURRENCY", *numbers, right=numbers)
    for row in rows:
        free_from = format_money(row.free_from_minor, row.currency) if row.free_from_minor else "-"
        shipping = format_money(row.shipping_minor, row.currency)
        table.add_row(row.currency, f"{format_percent(row.tax_ppm)} %", shipping, free_from)
    return table


def counted(number: int, noun: str) -> str:
    """Return a number with its noun, such as ``1 order`` or ``1,200 orders``."""
    return f"{number:,} {noun}{'' if number == 1 else 's'}"


def status_text(status: Status) -> str:
    return status.name.lower().replace("_", " ")


def day_text(day: int) -> str:
    return (EPOCH + datetime.timedelta(days=day)).isoformat()


def time_text(at_ms: int) -> str:
    """Format a timestamp from the replicated log in UTC. Return a dash for 0, which means "has not happened yet"."""
    if at_ms == 0:
        return "-"
    if at_ms > LAST_MS:
        return f"{at_ms} ms after 1970"
    return datetime.datetime.fromtimestamp(at_ms / 1000, datetime.UTC).isoformat(sep=" ", timespec="seconds")
