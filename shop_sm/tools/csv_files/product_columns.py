"""Refuse a product file if a column that is not read may change a price, the stock or what is for sale."""

import re
from collections.abc import Mapping, Sequence

from .count_sheets import COUNTED, NOT_FOR_SALE
from .flag_columns import PRODUCT_FLAGS, has_unknown_numbers
from .import_diagnostics import FileError
from .number_and_date_parsing import is_figure
from .product_formats import PRODUCT_TABLE
from .reader import Options
from .table import Record, Table, bare_key_of, column_option, ignore_options, key_of

RIVAL_HEADERS = {
    "price": "price|unit price|sale price|special price|offer price|discount price|discounted price|discount",
    "stock": "|".join([PRODUCT_TABLE.columns["stock"], "available", *COUNTED.values(), *NOT_FOR_SALE.values()]),
}
"""For a field of a plain table, the columns beside it whose figures may overrule it."""
PRICE_HEADER = re.compile("price|preis|prix|precio|prezzo|prijs|preco|discount|rabatt|promo|offer|sale$")
STOCK_HEADER = re.compile("stock|bestand|inventory|qty|quantity|menge|onhand|avail")
HELD_HEADER = re.compile("reserv|committed|allocated|unavailable|damaged|discount$|rabatt")
"""Such a column changes the stock or the price, but is neither."""
NOT_RIVAL_HEADER = re.compile(
    "cost|purchase|wholesale|supplier|einkauf|compareat|msrp|^(list|regular|rrp|min|max|low|reorder|safety)|value$"
)


def check_unread_columns(table: Table, records: Sequence[Record], options: Options) -> None:
    """Raise ``FileError`` for a doubtful column. A count checks its figures itself, and needs prices to change more."""
    headers = [header for header in options.in_doubt(table.unknown) if not _is_replaced(header, table, options)]
    ignored = {header: {one.ignored.get(header, "") for one in records} for header in headers}
    if options.is_count:
        if "price" not in table.headers:
            return
        ignored = {header: cells for header, cells in ignored.items() if not _may_be_about_count(header)}
    _refuse_rival_columns(table, ignored, options)
    _refuse_status_columns(ignored, options)


def _is_replaced(header: str, table: Table, options: Options) -> bool:
    """Return whether a column is unread because ``--column`` has given its field another column, or none."""
    return not options.columns.keys().isdisjoint(table.format.locate([header], {}))


def _may_be_about_count(header: str) -> bool:
    is_known = re.search(f"{PRICE_HEADER.pattern}|{PRODUCT_FLAGS.positive}|{PRODUCT_FLAGS.negative}", key_of(header))
    return not is_known or bool(STOCK_HEADER.search(key_of(header)))


def _refuse_rival_columns(table: Table, ignored: Mapping[str, set[str]], options: Options) -> None:
    """Raise ``FileError`` if an ignored column such as ``Sale price`` may have the price or the stock."""
    rivals = [header for header, cells in ignored.items() if _is_rival(header, cells, table, options)]
    if not rivals:
        return
    first, *others = rivals
    lacks_price = "price" not in table.headers and not STOCK_HEADER.search(key_of(first))
    field = "price" if lacks_price or PRICE_HEADER.search(key_of(first)) else "stock"
    ways_out = [f"{ignore_options(rivals)} to leave them out"]
    if not HELD_HEADER.search(key_of(first)):
        reading = f"{column_option(field, first)} {ignore_options(others)}".rstrip()
        ways_out.insert(0, f"{reading} if {first!r} is the {field}")
    raise FileError(
        f"the figures under {', '.join(map(repr, rivals))} may change what is for sale or its price; "
        f"pass {', or '.join(ways_out)}"
    )


def _is_rival(header: str, cells: set[str], table: Table, options: Options) -> bool:
    """Return whether a column may overrule the price or the stock. Choosing among known rivals settles them all."""
    key = bare_key_of(header)
    for field, names in RIVAL_HEADERS.items():
        keys = set(map(key_of, names.split("|")))
        if key in keys:
            chosen = options.columns.get(field)
            is_settled = chosen == "" or bare_key_of(chosen or "") in keys
            return any(map(is_figure, cells)) and not is_settled
    if NOT_RIVAL_HEADER.search(key) or not has_unknown_numbers(header, cells):
        return False
    lacks_figures = not {"price", "stock"} <= {*table.headers, *options.columns}
    is_flag = cells <= {"", "0", "1"}
    has_telling_header = any(pattern.search(key) for pattern in (PRICE_HEADER, STOCK_HEADER, HELD_HEADER))
    return has_telling_header or (lacks_figures and not is_flag)


def _refuse_status_columns(ignored: Mapping[str, set[str]], options: Options) -> None:
    """Raise ``FileError`` if an ignored column such as ``Active`` may say that a product is not for sale."""
    for header, cells in ignored.items():
        if PRODUCT_FLAGS.may_exclude(header, cells):
            ways_out = ["write withdrawn for those in a column status and delete this one"]
            if not (PRODUCT_FLAGS.is_negative(header) or options.columns.get("status")):
                ways_out.append(f"pass {column_option('status', header)} if yes means on sale")
            ways_out.append(f"pass {ignore_options([header])} to ignore it")
            raise FileError(f"{header!r} may say that some products are not for sale; {', or '.join(ways_out)}")
