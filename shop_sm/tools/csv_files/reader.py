"""The options of an import, and what the readers of product files and of order files have in common."""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from decimal import Decimal

import attrs

from shop_sm.limits import IDENTIFIER_CHARS_MAX, NAME_BYTES_MAX
from shop_sm.model.currencies import DECIMALS

from .formula_escaping import read_id, read_text, shortened, with_digest
from .import_diagnostics import FileError, Findings
from .number_and_date_parsing import Notation
from .table import Row, Table

DEFAULT_CURRENCY = "USD"

Watch = Callable[[str, int], None]
"""A progress callback. It gets the name of a pass, and the number of items that the pass has just finished."""


@attrs.frozen
class Options:
    """The user's options for reading a CSV file. An empty value is detected from the file's content.

    Attributes:
        columns: The column header to read each field from (``--column``). An empty header ignores the field.
    """

    currency: str = ""
    columns: Mapping[str, str] = attrs.Factory(dict)
    decimal_mark: str = ""
    date_order: str = ""


class Reader:
    """Reads the cells of one file, and collects its errors and notes. ``line`` is the line that is being read."""

    def __init__(self, options: Options) -> None:
        self.options = options
        self.notation = Notation(options.decimal_mark, options.date_order)
        self.findings = Findings()
        self.line = 0

    @contextmanager
    def reading(self, line: int) -> Iterator[None]:
        """Record a ``ValueError`` as an error of the current line. A ``FileError`` concerns all lines and is raised."""
        self.line = line
        try:
            yield
        except FileError as error:
            raise FileError(f"line {self.line}: {error}") from None
        except ValueError as error:
            self.findings.errors.add(self.line, str(error))

    def note(self, text: str) -> None:
        self.findings.note(text, self.line)

    def note_columns(self, table: Table) -> None:
        """Tell the user which CSV columns are read as a field of another name, and which columns are ignored."""
        renamed = [f"{field} from {header!r}" for field, header in table.headers.items() if header.lower() != field]
        if renamed:
            self.findings.note(f"reading {', '.join(renamed)}")
        if table.ignored:
            self.findings.note(f"ignoring the columns {', '.join(map(repr, table.ignored))}")

    def currency(self, row: Row) -> str:
        currency, given = row.get("currency", "").upper(), self.options.currency
        if currency and currency not in DECIMALS:
            raise ValueError(f"currency {currency[:20]!r} is not an ISO 4217 code, like USD")
        if currency and given not in ("", currency):
            raise FileError(f"the currency is {currency}, but --currency is {given}; amounts are not converted")
        if not currency and not given:
            if "currency" in row:
                raise ValueError("currency is empty; fill it in, or pass --currency")
            self.findings.note(f"the file names no currency, so it is read as {DEFAULT_CURRENCY}; see --currency")
        return currency or given or DEFAULT_CURRENCY

    def money(self, row: Row, field: str, currency: str) -> int:
        return self.rounded(self.notation.money(field, row.get(field, ""), currency))

    def rounded(self, minor: Decimal) -> int:
        whole = round(minor)
        if whole != minor:
            self.note("an amount has more decimals than its currency, and is rounded")
        return whole

    def sku(self, cell: str) -> str:
        sku = read_id("sku", cell)
        if len(sku) > IDENTIFIER_CHARS_MAX:
            self.note(f"the SKU is shortened to {IDENTIFIER_CHARS_MAX} characters, the last of which are a digest")
            return with_digest(sku, sku)
        return sku

    def name(self, cell: str) -> str:
        name = read_text(cell)
        if len(name.encode()) > NAME_BYTES_MAX:
            self.note(f"the name is shortened to {NAME_BYTES_MAX} bytes")
            return shortened(name, NAME_BYTES_MAX)
        return name


def note_leading_zeros(customers: Mapping[str, int], findings: Findings) -> None:
    """Warn about customer numbers that differ only in leading zeros. ``customers`` maps each to one of its lines."""
    spellings: dict[str, str] = {}
    pairs = 0
    for customer, line in customers.items():
        other = spellings.setdefault(customer.lstrip("0"), customer) if customer.isdigit() else customer
        pairs += other != customer
        if other != customer and pairs <= 5:
            findings.note(f"customers {other} and {customer} both occur, and are imported as two customers", line)
    if pairs > 5:
        findings.note(f"{pairs:,} customer numbers differ from another one only in leading zeros")
