"""Splits a CSV file into cells for ``replog table import``, and matches its header with a table's key and fields.

An empty cell without quotes is None, and ``""`` is an empty string, as in PostgreSQL. The ``csv`` module tells them
apart only from Python 3.12 on, so this module has its own parser for RFC 4180.
"""

from __future__ import annotations

import re
import shlex
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import attrs

from replog.cli_kit.printing import note
from replog.client.data.table_import import Findings
from replog.errors import ConfigError
from replog.service.tools.json.csv_cells import QUOTED_EMPTY, CellStyle
from replog.service.tools.json.json_scalars import closest, shown
from replog.service.tools.queries.import_check import Columns, Content

from .export_formats import is_escaped, is_export_header, key_header
from .import_file import RECORD_CHARACTERS_MAX, Lines

_SEPARATORS: Final = ",;\t|"
_INSIDE_QUOTES: Final = re.compile(r'(?:[^"]++|"")*+')
_ROUNDED: Final = re.compile(r" *-?[0-9]([.,][0-9]+)?E\+[0-9]{2,} *")
"""How a spreadsheet shows a long number, of which it then saves only the digits shown."""
_ERROR_VALUE: Final = re.compile(
    r"#(REF|VALUE|DIV/0|NUM|NULL|SPILL|CALC|ERROR|BEZUG|WERT|ZAHL|VALEUR)!|#(NAME\?|N/A|NV)|Err:5[0-9]{2}|#{6,}"
)
_TOTAL: Final = re.compile(r" *(?=[A-Z])(?i:(grand |sub)?totals?|sum|summe|gesamt(summe|ergebnis)?):? *")
"""How a spreadsheet labels the row below the data. Only the last row is checked, because this is a valid key too."""
_MAY_BE_SPECIAL: Final = re.compile(r"['#\\]|E\+|Err:")


@attrs.frozen(kw_only=True)
class CsvOptions:
    """The options of ``replog table import`` that apply to CSV. ``columns`` has a header for each field's name."""

    key: Sequence[str] = ()
    columns: Mapping[str, str] = attrs.Factory(dict)
    ignored: Sequence[str] = ()
    null: str | None = None
    decimal_mark: str = "."
    is_verbatim: bool = False
    unescapes: bool = False


class _Record(NamedTuple):
    """The cells of one row, the columns of those that had quotes, and the row's last line end."""

    cells: list[str]
    quoted: list[int]
    end: str


def _split(number: int, line: str, more: Lines, separator: str, *, is_padded: bool) -> _Record:
    """Split the row that starts with ``line``. A quoted cell may continue in ``more``.

    With ``is_padded``, spaces around a cell are no part of it. Raises ``ConfigError`` for a misplaced quote.
    """
    line = line.removeprefix("\ufeff")  # files that were joined with `cat` have a mark on a later line too
    if '"' not in line and not is_padded:
        text = line.rstrip("\r\n")
        return _Record(text.split(separator), [], line[len(text) :])
    cells: list[str] = []
    quoted, at = [], 0
    while True:
        while is_padded and line.startswith(" ", at):
            at += 1
        if is_quoted := line.startswith('"', at):
            quoted.append(len(cells))
            text, line, at = _quoted_cell(line, at + 1, more, f"line {number}, column {len(cells) + 1}")
        end = line.find(separator, at)
        rest = line[at:].rstrip("\r\n") if end < 0 else line[at:end]
        if is_quoted and rest.strip(" "):
            raise ConfigError(
                f'line {number}, column {len(cells) + 1}: text follows the closing quote; inside quotes, write " as "".'
            )
        cells.append(text if is_quoted else rest.rstrip(" ") if is_padded else rest)
        if end < 0:
            return _Record(cells, quoted, line[at + len(rest) :])
        at = end + 1


def _quoted_cell(line: str, at: int, more: Lines, place: str) -> tuple[str, str, int]:
    """Read from ``at`` to the closing quote. Return the text, the line with that quote, and the position after it."""
    parts, size = [], 0
    while size < RECORD_CHARACTERS_MAX and (found := _INSIDE_QUOTES.match(line, at)):
        parts.append(found[0])
        if found.end() < len(line):
            return "".join(parts).replace('""', '"'), line, found.end() + 1
        size, at, (_, line) = size + len(found[0]), 0, next(more, (0, ""))
        if not line:
            break
    raise ConfigError(f"{place}: the quote is never closed; check that the file is complete.")


def _folded(name: str) -> str:
    return re.sub(r"[\s_-]+", "_", name.strip().casefold())


class CsvFile:
    """A CSV file for a table whose row has ``fields``, or is not a record if that is None.

    The constructor reads the header. It raises ``ConfigError`` unless every column has a use.

    Attributes:
        header: The names of the columns.
        columns: Which of them have the key and the fields.
    """

    def __init__(self, lines: Lines, fields: Sequence[str] | None, options: CsvOptions) -> None:
        self._lines, self._options = lines, options
        self._names, self._key_name = ["row"] if fields is None else list(fields), key_header(fields)
        number, line = self._next_line()
        if declared := re.fullmatch(r'"?sep=(.)"?[,;\s]*', line):  # Excel's way to name the separator
            number, line = self._next_line()
        self._separator = declared[1] if declared else max(_SEPARATORS, key=lambda one: self._fit(line, one))
        self._header_line = number
        first = _split(number, line, lines, self._separator, is_padded=False)
        named = [(at, cell) for at, cell in enumerate(first.cells) if at and cell]
        self._is_padded = bool(named) and all(cell[0] == " " and at not in first.quoted for at, cell in named)
        self._first = _split(number, line, lines, self._separator, is_padded=True) if self._is_padded else first
        self._is_export = is_export_header(first.cells, first.quoted)
        unescapes = self._is_export or options.unescapes
        self.header = [(cell[1:] if unescapes and is_escaped(cell) else cell).strip() for cell in self._first.cells]
        self._is_suspect = not (self._is_export or options.is_verbatim)
        self._quotes_all = len(self._first.quoted) == len(self.header) > 1
        self.columns = self._match_header(is_record=fields is not None)
        self._used = sorted({*self.columns.key, *self.columns.fields.values()})

    def _next_line(self) -> tuple[int, str]:
        for number, line in self._lines:
            if line.strip(f'{_SEPARATORS}"\ufeff \r\n'):
                return number, line.removeprefix("\ufeff")
        raise ConfigError("the file is empty; a CSV file starts with a line that names its columns.")

    def _fit(self, line: str, separator: str) -> tuple[int, int]:
        """Return how many known names a separator finds in the header, and how many cells."""
        known = {self._key_name, *self._names, *self._options.key, *self._options.columns.values()}
        with suppress(ConfigError):
            cells = _split(0, line, iter(()), separator, is_padded=True).cells
            return len(set(map(_folded, cells)) & set(map(_folded, known))), len(cells)
        return 0, 0

    # --- the header ---

    def _find(self, name: str) -> list[int]:
        """Return the columns with this name. If there is none, letter case and spaces for underscores do not matter."""
        others = {self._key_name, *self._names}
        exact = [at for at, header in enumerate(self.header) if header == name]
        return exact or [
            at for at, one in enumerate(self.header) if _folded(one) == _folded(name) and one not in others
        ]

    def _column(self, name: str, advice: str) -> int:
        if len(found := self._find(name)) > 1:
            raise ConfigError(f"line {self._header_line}: two columns are named {shown(name)}; rename one of them.")
        if not found:
            listed = ", ".join(map(shown, self.header[:40]))
            raise ConfigError(
                f"line {self._header_line} must name the columns, and none is {shown(name)}; {advice}. It has {listed}."
            )
        return found[0]

    def _match_header(self, *, is_record: bool) -> Columns:
        options = self._options
        if unknown := sorted(options.columns.keys() - self._names):
            known = closest(unknown[0], self._names) or f"; its fields are {', '.join(self._names)}."
            raise ConfigError(f"--column: the row has no field {shown(unknown[0])}{known}")
        advice = "check --key" if options.key else "name each column of the key with --key HEADER"
        if not any(map(self._find, [*self._names, *options.columns.values()])):
            advice += ", and delete any title above the header"
        key = [self._column(name, advice) for name in options.key or [self._key_name]]
        fields = {name: self._column(header, "check --column") for name, header in options.columns.items()}
        self._ignored = {
            at for name in options.ignored for at in self._find(name) or [self._column(name, "check --ignore")]
        }
        taken = self._ignored | set(fields.values())
        for name in self._names:
            if name not in fields and (set(self._find(name)) - taken or not is_record):
                fields[name] = self._column(name, f"name the row's column with --column {name}=HEADER")
        used = {*key, *fields.values(), *self._ignored}
        self._unnamed = [at for at, header in enumerate(self.header) if not header and at not in used]
        for at, header in enumerate(self.header):
            if header and at not in used:
                mapped, ignored = shlex.quote(f"FIELD={header:.60}"), shlex.quote(header[:60])
                hint = closest(header, set(self._names) - fields.keys()) or "."
                raise ConfigError(
                    f"line {self._header_line}, column {at + 1}: {shown(header)} is no field of the row{hint} "
                    f"Pass --column {mapped} or --ignore {ignored}."
                )
        style = CellStyle(
            unescapes=self._is_export or options.unescapes,
            is_suspect=self._is_suspect,
            is_null_explicit=options.null not in (None, QUOTED_EMPTY),
            decimal_mark=options.decimal_mark,
            quotes_all=self._quotes_all and self._is_suspect and options.null is None,
        )
        return Columns(key, fields, style)

    # --- the rows ---

    def records(self, invalid: Findings) -> Iterator[tuple[int, Content]]:
        """Yield each row with its first line, or report it in ``invalid``. The cells of unused columns are None."""
        width, used, is_any_empty_null = len(self.header), set(self._used), self._options.null == QUOTED_EMPTY
        null = "" if is_any_empty_null else self._options.null or ""
        named_width = max([*used, *self._ignored]) + 1  # some programs end only the header with a separator
        last_number, last_key = 0, ""
        for number, line in self._lines:
            record = cells, quoted, end = _split(number, line, self._lines, self._separator, is_padded=self._is_padded)
            if self._is_empty(record):
                continue
            if self._is_export and not end:
                note(f"an export ends with a line end, and line {number} has none; check that the file is complete")
            if not named_width <= len(cells) <= width:
                advice = "; put quotes around a cell that contains the separator" if len(cells) > width else ""
                invalid.add(number, f"the row has {len(cells)} cells, and the header has {width}{advice}")
                continue
            problem = self._problem(record)
            if problem is not None:
                invalid.add(number, *problem)
                continue
            literal = () if is_any_empty_null else quoted
            content = [
                None if at not in used or (cell == null and at not in literal) else self._text(cell)
                for at, cell in enumerate(cells)
            ]
            yield number, content
            last_number, last_key = number, cells[self.columns.key[0]]
        if self._is_suspect and _TOTAL.fullmatch(last_key):
            text = f"{shown(last_key)} may label a row of totals; delete the row, or pass --verbatim if it is a key"
            invalid.add(last_number, text, self.columns.key[0])

    def _is_empty(self, record: _Record) -> bool:
        """Return whether a row has no value. ``""`` is a value, unless the file puts quotes around every cell."""
        if "".join(record.cells).strip():
            return False
        is_blank = self._quotes_all and not "".join(record.cells)
        return not record.quoted or is_blank or len(record.cells) < len(self.header)

    def _problem(self, record: _Record) -> tuple[str, int | None] | None:
        """Return why a row of the right width is ambiguous or damaged, with the column."""
        cells, options = record.cells, self._options
        if record[:2] == self._first[:2] and not options.is_verbatim:
            return "the row repeats the header; delete it, or pass --verbatim if it is a row", None
        for at in self._unnamed:
            if at < len(cells) and cells[at].strip():
                return "the cell has a value, and its column has no name; name it, or pass --ignore ''", at
        for at in self._used if self._is_suspect and _MAY_BE_SPECIAL.search("".join(cells)) else ():
            cell, is_bare = cells[at], at not in record.quoted
            if is_bare and cell == options.null:
                continue
            if _ROUNDED.fullmatch(cell):
                return f"{shown(cell)} looks rounded by a spreadsheet; restore all its digits, or pass --verbatim", at
            if _ERROR_VALUE.fullmatch(cell):
                return f"{shown(cell)} is a spreadsheet's error value; restore the value, or pass --verbatim", at
            if is_bare and cell == "\\N" and options.null is None:
                return "\\N may stand for None; pass --null '\\N' if it does, or else --verbatim", at
            if is_escaped(cell) and not options.unescapes:
                advice = "pass --unescape if the file comes from an export, or else --verbatim"
                return f"the apostrophe of {shown(cell)} may be an export's escape for a formula; {advice}", at
        return None

    def _text(self, cell: str) -> str:
        if self._is_export and self._first.end not in ("\n", ""):  # a program has converted every line end
            cell = cell.replace(self._first.end, "\n")
        return cell[1:] if self.columns.style.unescapes and is_escaped(cell) else cell
