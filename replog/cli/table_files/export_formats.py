"""The lines of ``replog table export``: JSON Lines, or CSV as in RFC 4180.

Every line starts with a character that opens something, ``{`` or ``"``. Output that ends just after it is malformed,
which is how an unfinished export on stdout differs from a finished one.
"""

import json
import re
from collections.abc import Sequence
from typing import Any, Final, Literal

from replog.service.tools.json.csv_cells import Spelling, spelled
from replog.service.tools.json.json_form import dumps
from replog.support.spreadsheet_cells import FORMULA_START

type Format = Literal["jsonl", "csv"]

_FORMULA: Final = re.compile(rf"'*(?:[\t\r\n]|\s*{FORMULA_START.pattern})")
"""Starts text that a spreadsheet would run (CSV injection), or that looks as if it had been escaped."""
_NUMBER: Final = re.compile(r"-(?:[0-9]+\.?[0-9]*(?:[Ee][+-]?[0-9]+)?|Infinity)")
_NEEDS_QUOTES: Final = re.compile(r'[",;\s]|^$')
_nested: Final = json.JSONEncoder(separators=(",", ":"), ensure_ascii=False).encode


def header_lines(kind: Format, fields: Sequence[str] | None) -> list[str]:
    """Return what precedes the rows. ``fields`` are those of the row's record, or None for any other row type."""
    if kind == "jsonl":
        return []
    return [_csv_line(key_header(fields), row_headers(fields))]


def row_headers(fields: Sequence[str] | None) -> Sequence[str]:
    """Return the names of the row's columns: the fields of a record, and otherwise ``row``."""
    return ["row"] if fields is None else fields


def key_header(fields: Sequence[str] | None) -> str:
    """Return the name of the key's column, which differs from those of the fields."""
    key = "key"
    while key in (fields or ()):
        key = f"_{key}"
    return key


def row_lines(
    kind: Format, fields: Sequence[str] | None, rows: Sequence[tuple[Any, Any]], spellings: Sequence[Spelling] = ()
) -> list[str]:
    """Return one line for each key and row, which are JSON data. ``fields`` and ``spellings`` are the table's."""
    if kind == "jsonl":
        return [dumps({"key": key, "row": row}) + "\n" for key, row in rows]
    key_name = key_header(fields)
    special = [(at, one) for at, one in enumerate(spellings) if one.json_types]
    lines = []
    for key, row in rows:
        cells = [key, row] if fields is None else [key, *map(row.get, fields)]
        for at, spelling in special:
            if not at or fields is None or fields[at - 1] in row:
                cells[at] = spelled(cells[at], spelling)
        lines.append(_csv_line(cells[0], cells[1:], quotes_all=key == key_name))  # so no row equals the header
    return lines


def is_export_header(names: Sequence[str], quoted: Sequence[int]) -> bool:
    """Return whether an export wrote a header, given the columns that have quotes.

    Other programs quote all names, or only those that need it. An export also quotes the key's name.
    """
    needed = [at for at, name in enumerate(names) if _NEEDS_QUOTES.search(name)]
    is_distinct = len(quoted) < len(names) or len(names) == 1
    return is_distinct and quoted == [0, *needed] and re.fullmatch("_*key", names[0]) is not None


def is_escaped(cell: str) -> bool:
    """Return whether an export writes this cell for the text that follows its first character, an apostrophe."""
    return cell.startswith("'") and _cell(cell[1:]) == cell


def _csv_line(first: Any, others: Sequence[Any], *, quotes_all: bool = False) -> str:
    cells = [_quoted(_cell(first))]
    for data in others:  # None is an empty cell, and an empty string has quotes, as in PostgreSQL
        cell = _cell(data)
        if data is not None and (quotes_all or _NEEDS_QUOTES.search(cell)):
            cell = _quoted(cell)
        cells.append(cell)
    return ",".join(cells) + "\n"


def _cell(data: Any) -> str:
    if type(data) is str:
        return f"'{data}" if _FORMULA.match(data) and not _NUMBER.fullmatch(data) else data
    if data is None:
        return ""
    return str(data) if type(data) is int else _nested(data)


def _quoted(cell: str) -> str:
    return '"' + cell.replace('"', '""') + '"'
