"""Decide whether a row with too few cells lacks only its last ones. The full rows show what each column holds.

Under ``sku,name,price,stock``, the row ``bulb,Bulb,2.00`` lacks its stock, because no stock has decimals. The row
``bulb,Bulb,2`` may also lack its price.
"""

import enum
from collections.abc import Iterator, Sequence

from .number_and_date_parsing import is_date, is_number

FULL_ROWS_SAMPLED = 1_000


class Kind(enum.Enum):
    """What a cell holds."""

    EMPTY = enum.auto()
    WHOLE = enum.auto()
    AMOUNT = enum.auto()
    DATE = enum.auto()
    TEXT = enum.auto()


NUMBER_KINDS = frozenset({Kind.WHOLE, Kind.AMOUNT})


class ShortRows:
    """The short rows of a table with ``width`` columns. Rows whose cells are of the same kinds count as one."""

    def __init__(self, width: int) -> None:
        self._width = width
        self._full_rows: list[Sequence[str]] = []
        self._first_lines: dict[tuple[Kind, ...], int] = {}

    def observe(self, line: int, cells: Sequence[str]) -> None:
        if len(cells) < self._width:
            self._first_lines.setdefault(tuple(map(kind_of, cells)), line)
        elif len(self._full_rows) < FULL_ROWS_SAMPLED:
            self._full_rows.append(cells)

    def ambiguous(self) -> Iterator[tuple[int, int]]:
        """Yield the line and the number of cells of each row that may lack an earlier cell."""
        if not self._first_lines:
            return
        columns = [{kind_of(row[at]) for row in self._full_rows} - {Kind.EMPTY} for at in range(self._width)]
        for kinds, line in self._first_lines.items():
            if not fits_in_place(kinds, columns) or fits_further_right(kinds, columns):
                yield line, len(kinds)


def kind_of(cell: str) -> Kind:
    text = cell.strip()
    if not text:
        return Kind.EMPTY
    if is_number(text):
        return Kind.WHOLE if text.removeprefix("-").isdigit() else Kind.AMOUNT
    return Kind.DATE if is_date(text) else Kind.TEXT


def fits(kind: Kind, column: set[Kind]) -> bool:
    """Return whether a column has cells like this one. A whole number is an amount too."""
    return kind is Kind.EMPTY or kind in column or (kind is Kind.WHOLE and Kind.AMOUNT in column)


def fits_in_place(kinds: Sequence[Kind], columns: Sequence[set[Kind]]) -> bool:
    """Return whether no cell contradicts the column that it is in. Any number fits a column of numbers."""
    for kind, column in zip(kinds, columns, strict=False):
        is_among_numbers = kind in NUMBER_KINDS and not NUMBER_KINDS.isdisjoint(column)
        if column and not (fits(kind, column) or is_among_numbers):
            return False
    return True


def fits_further_right(kinds: Sequence[Kind], columns: Sequence[set[Kind]]) -> bool:
    """Return whether a filled cell moves if each cell, from the last on, takes the last column that fits it."""
    column_at = len(columns)
    for at, kind in reversed(list(enumerate(kinds))):
        later_columns = range(column_at - 1, at, -1)
        column_at = next((one for one in later_columns if fits(kind, columns[one])), at)
        if column_at > at and kind is not Kind.EMPTY:
            return True
    return False
