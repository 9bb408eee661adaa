"""Splits a CSV file, or one in the text format of PostgreSQL, into cells for ``replog table import``.

An empty cell without quotes is None, and ``""`` is an empty string, as in PostgreSQL. The ``csv`` module does not say
which other cells had quotes, or in which column a quote is misplaced, so this module has its own parser for RFC 4180.
"""

import itertools
import re
import shlex
from collections.abc import Iterator, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import attrs

from replog.errors import ConfigError
from replog.operations.data.data_reader import TableInfo
from replog.operations.data.table_import import Findings
from replog.service.tools.json.csv_cells import QUOTED_EMPTY, CellStyle, Spelling
from replog.service.tools.json.json_scalars import shown
from replog.service.tools.queries.import_check import Columns, Content
from replog.support.spreadsheet_cells import SEPARATORS, has_lost_digits, is_error_value

from . import import_copy_text as copy_text
from .export_formats import is_escaped, is_export_header, key_header, row_headers
from .import_columns import COLUMNS_MAX, ColumnMatch, FileOptions, folded, spellings_by_column
from .import_file import RECORD_CHARACTERS_MAX, Lines

_INSIDE_QUOTES: Final = re.compile(r'(?:[^"]++|"")*+')
_TOTAL: Final = re.compile(r" *(?=[A-Z])(?i:(grand |sub)?totals?|sum|summe|gesamt(summe|ergebnis)?):? *")
"""How a spreadsheet labels the row below the data. Only the last row is checked, because this is a valid key too."""
_MAY_BE_SPECIAL: Final = re.compile(r"['#\\]|E\+|Err:")
_HEADER_CHARACTERS_MAX: Final = 2**18
_UNQUOTED_ADVICE: Final = "If sqlite3 or psql wrote it without quoting, write it again as CSV"


class _Record(NamedTuple):
    """The cells of one row, the columns of those that had quotes, and the row's last line end."""

    cells: list[str]
    quoted: list[int]
    line_end: str


def _split(number: int, line: str, more: Lines, separator: str, *, is_padded: bool) -> _Record:
    """Split the row that starts with ``line``. A quoted cell may continue in ``more``.

    With ``is_padded``, spaces around a cell are no part of it. Raises ``ConfigError`` for a misplaced quote.
    """
    line = line.removeprefix("\ufeff")  # files that were joined with `cat` have a mark on a later line too
    if '"' not in line and not is_padded:
        text = line.rstrip("\r\n")
        return _Record(text.split(separator, COLUMNS_MAX), [], line[len(text) :])
    cells: list[str] = []
    quoted = []
    at = 0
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
        if is_quoted:
            cells.append(text)
        else:
            cells.append(rest.rstrip(" ") if is_padded else rest)
        if end < 0 or len(cells) > COLUMNS_MAX:
            return _Record(cells, quoted, line[at + len(rest) :])
        at = end + 1


def _quoted_cell(line: str, at: int, more: Lines, place: str) -> tuple[str, str, int]:
    """Read from ``at`` to the closing quote. Return the text, the line with that quote, and the position after it."""
    parts = []
    size = 0
    while size < RECORD_CHARACTERS_MAX and (found := _INSIDE_QUOTES.match(line, at)):
        parts.append(found[0])
        if found.end() < len(line):
            return "".join(parts).replace('""', '"'), line, found.end() + 1
        size += len(found[0])
        at = 0
        _, line = next(more, (0, ""))
        if not line:
            break
    raise ConfigError(f"{place}: the quote is never closed; check that the file is complete.")


def _split_text(number: int, line: str, separator: str, null: str) -> _Record:
    """Split a row of PostgreSQL's text format. Every cell but ``null`` counts as quoted, and so as literal."""
    if (text := line.rstrip("\r\n")) in ("", copy_text.END_OF_DATA):
        return _Record([], [], "")
    if not copy_text.may_be_escaped(text):
        raise ConfigError(f"line {number} has a backslash that PostgreSQL would not write; check --format.")
    cells = list(itertools.islice(copy_text.escaped_cells(text, separator), COLUMNS_MAX + 1))
    if null != copy_text.NULL and copy_text.NULL in cells:
        raise ConfigError(f"line {number} has {copy_text.NULL}, which stands for None; leave out --null.")
    quoted = [at for at, cell in enumerate(cells) if cell != null]
    texts = [cell if cell == null else copy_text.unescaped(cell) for cell in cells]
    return _Record(texts, quoted, line[len(text) :])


def _without_quotes(text: str) -> tuple[str, bool]:
    """Return ``text`` without the quotes around it, and whether it had them."""
    if len(text) > 1 and text[0] == text[-1] == '"':
        return text[1:-1], True
    return text, False


def _null_doubt(cell: str, *, is_quoted: bool) -> str:
    """Return the message about a cell that may be another program's spelling of None."""
    null = shlex.quote(f'"{cell}"' if is_quoted else cell)
    return (
        f"{cell} may stand for None; pass --null {null} if it does (an empty cell is then an empty string), "
        "or else --verbatim"
    )


class _NullCheck:
    """Finds the words such as ``NA`` that may stand for None. They are text if the file writes None as an empty cell.

    Args:
        columns: The columns whose type allows None, with their spellings.
        quotes_all: Whether every name in the header has quotes.
    """

    def __init__(self, columns: Sequence[tuple[int, Spelling]], *, quotes_all: bool) -> None:
        self._columns = columns
        self._quotes_all = quotes_all
        self._doubts = Findings()
        self._is_none_empty = self._is_none_word = False

    def see(self, number: int, record: _Record, invalid: Findings) -> None:
        are_quotes_forced = self._quotes_all and len(record.quoted) == len(record.cells)
        for at, spelling in self._columns:
            cell = record.cells[at]
            is_text = spelling.has_empty_text
            self._is_none_empty |= not (cell or is_text or spelling.spells_null)
            if cell in spelling.null_words and (are_quotes_forced or at not in record.quoted):
                self._is_none_word |= not is_text
                findings = self._doubts if is_text else invalid
                findings.add(number, _null_doubt(cell, is_quoted=at in record.quoted), at)
                self._doubts.finish_lines(number)

    def finish(self, invalid: Findings) -> None:
        if self._is_none_word or not self._is_none_empty:
            invalid.extend(self._doubts)


class _DialectCheck:
    """Finds out whether a file that is read as CSV could as well be one without quoting, with other values.

    The file is CSV if a row has the right width only as CSV, or if every value has quotes. A doubled quote inside
    quotes shows it too, unless a cell without quotes contains a quote or is PostgreSQL's NULL.
    """

    def __init__(self, separator: str, width: int, used: set[int], null: str | None) -> None:
        self._separator = separator
        self._width = width
        self._used = used
        self._null = null
        self._quote = self._backslash = ""
        self._needs_quoting = self._has_plain_backslash = False
        self._has_doubled_quote = self._is_unlike_csv = self._has_bare_value = False

    def see(self, number: int, record: _Record) -> None:
        if self._needs_quoting:
            return
        text = self._separator.join(record.cells)
        quoted = set(record.quoted)
        if self._has_bare_value and not (quoted or '"' in text or "\\" in text):
            return
        lines = re.split("\r\n|\r|\n", text)
        if quoted and len(record.cells) == self._width:
            self._needs_quoting = any(line.count(self._separator) != self._width - 1 for line in lines)
        self._has_plain_backslash |= not copy_text.may_be_escaped(text)
        for at, cell in enumerate(record.cells):
            if at in quoted:
                self._has_doubled_quote |= '"' in cell and len(lines) == 1  # several lines may be several rows
                if not self._quote and (at in self._used or len(lines) > 1):
                    self._quote = f"line {number}, column {at + 1}: the quotes may be part of the text"
            else:
                self._is_unlike_csv |= '"' in cell or cell == copy_text.NULL != self._null
                self._has_bare_value |= cell not in ("", self._null)
            may_escape = "\\" in cell if at in self._used else cell.endswith("\\")
            if may_escape and cell != self._null and not self._backslash:
                self._backslash = f"line {number}, column {at + 1}: the backslash may be an escape"

    def finish(self) -> None:
        """Raise ``ConfigError`` if a cell has two readings, and no row has shown which one is right."""
        quotes_all = self._width > 1 and not self._has_bare_value
        if self._needs_quoting or quotes_all or (self._has_doubled_quote and not self._is_unlike_csv):
            return
        if doubt := self._quote or ("" if self._has_plain_backslash else self._backslash):
            raise ConfigError(f"{doubt}; {copy_text.ADVICE}. {_UNQUOTED_ADVICE}. Otherwise pass --format csv.")


def _with_text_defaults(options: FileOptions) -> FileOptions:
    """Return the options for PostgreSQL's text format. It is read verbatim, because no spreadsheet has touched it."""
    null = copy_text.NULL if options.null is None else options.null
    return attrs.evolve(options, null=null, is_verbatim=True)


class CsvFile:
    """A file with separators between its cells.

    The constructor reads the header. It raises ``ConfigError`` unless every column has a use.

    Attributes:
        header: The names of the columns.
        columns: Which of them have the key and the fields.
    """

    def __init__(self, lines: Lines, table: TableInfo, options: FileOptions) -> None:
        is_from_postgresql = options.kind == "text" and not options.is_verbatim
        if options.kind == "text":
            options = _with_text_defaults(options)
        self._lines = lines
        self._options = options
        names = row_headers(table.fields)
        number = self._read_header([key_header(table.fields), *names, *options.key, *options.columns.values()])
        self._is_export = (
            is_export_header(self._header_record.cells, self._header_record.quoted) and not self._is_padded
        )
        unescapes = self._is_export or options.unescapes
        self.header = [
            (cell[1:] if unescapes and is_escaped(cell) else cell).strip() for cell in self._header_record.cells
        ]
        self._reports_ambiguity = not (self._is_export or options.is_verbatim)
        """Whether another program may have written the file, so that ambiguous cells must be reported."""
        self._quotes_all = len(self._header_record.quoted) == len(self.header) > 1
        self._match = ColumnMatch(number, self.header, table.fields, options)
        style = self._cell_style(unescapes=unescapes, is_from_postgresql=is_from_postgresql)
        self.columns = Columns(self._match.key, self._match.fields, style)
        self._nulls = _NullCheck(self._columns_with_null_words(table), quotes_all=self._quotes_all)
        self._may_be_unquoted = self._resembles_text_format()

    def _cell_style(self, *, unescapes: bool, is_from_postgresql: bool) -> CellStyle:
        """Return how the node must read the cells, according to the options and the header."""
        options = self._options
        is_mark_unknown = self._separator in ";\t" and self._reports_ambiguity and not options.decimal_mark
        return CellStyle(
            unescapes=unescapes,
            is_suspect=self._reports_ambiguity,
            is_null_explicit=options.null not in (None, QUOTED_EMPTY),
            decimal_mark=options.decimal_mark or ".",
            quotes_all=self._quotes_all and self._reports_ambiguity and options.null is None,
            may_group_digits=is_mark_unknown,
            may_have_comma=is_mark_unknown,
            is_from_postgresql=is_from_postgresql,
        )

    def _columns_with_null_words(self, table: TableInfo) -> list[tuple[int, Spelling]]:
        """Return the columns in which a word such as ``NA`` may stand for None, each with its spelling."""
        style = self.columns.style
        if not self._reports_ambiguity or style.unescapes or style.is_null_explicit:
            return []
        return [(at, spelling) for at, spelling in spellings_by_column(table, self.columns) if spelling.null_words]

    def _resembles_text_format(self) -> bool:
        """Return whether the file may come from a program that quotes no cell, although no option says so."""
        options = self._options
        if not self._reports_ambiguity or options.kind or self.columns.style.unescapes or self._header_record.quoted:
            return False
        return self._separator in "\t|" or options.null == copy_text.NULL

    def has_column(self, field: str) -> bool:
        return field in self.columns.fields

    # --- the header ---

    def _read_header(self, known: Sequence[str]) -> int:
        """Find the separator and split the header. Return the number of its line."""
        number, line = self._next_line()
        if declared := re.fullmatch(r'"?sep=(.)"?[,;\s]*', line):  # Excel's way to name the separator
            number, line = self._next_line()
        if len(line) > _HEADER_CHARACTERS_MAX:
            raise ConfigError(f"line {number} is too long for a header; check that the file has line ends.")
        ahead = []
        size = 0
        quotes = line.count('"')
        while quotes % 2 and size < _HEADER_CHARACTERS_MAX and (more := next(self._lines, None)):
            ahead.append(more)  # a name may have a line break
            size += len(more[1])
            quotes += more[1].count('"')

        def fit(separator: str) -> tuple[int, int]:
            """Return how many known names a separator finds in the header, and how many cells."""
            with suppress(ConfigError):
                cells = _split(0, line, iter(ahead), separator, is_padded=True).cells
                found = set(map(folded, cells)) & set(map(folded, known))
                return len(found), len(cells)
            return 0, 0

        self._separator = declared[1] if declared else max(SEPARATORS, key=fit)
        first = _split(number, line, iter(ahead), self._separator, is_padded=False)
        named = [(at, cell) for at, cell in enumerate(first.cells) if at and cell]
        are_padded = [cell[0] == " " and at not in first.quoted for at, cell in named]
        self._is_padded = bool(named) and all(are_padded)
        self._lines = itertools.chain(ahead, self._lines)
        self._header_record = _split(number, line, self._lines, self._separator, is_padded=self._is_padded)
        if len(self._header_record.cells) > COLUMNS_MAX:
            raise ConfigError(f"line {number} has over {COLUMNS_MAX:,} columns; check that the file has line ends.")
        return number

    def _next_line(self) -> tuple[int, str]:
        for number, line in self._lines:
            if line.strip(f'{SEPARATORS}"\ufeff \r\n'):
                return number, line.removeprefix("\ufeff")
        raise ConfigError("the file is empty; a CSV file starts with a line that names its columns.")

    # --- the rows ---

    def _rows(self) -> Iterator[tuple[int, _Record]]:
        separator = self._separator
        null = self._options.null
        if self._options.kind == "text":
            yield from ((number, _split_text(number, line, separator, null or "")) for number, line in self._lines)
            return
        dialect = _DialectCheck(separator, len(self.header), self._match.used, null)
        for number, line in self._lines:
            try:
                record = _split(number, line, self._lines, separator, is_padded=self._is_padded)
            except ConfigError as error:
                if self._may_be_unquoted:
                    error.add_note(f"{copy_text.ADVICE}. {_UNQUOTED_ADVICE}.")
                raise
            if self._may_be_unquoted and not self._is_empty(record):
                dialect.see(number, record)
            yield number, record
        dialect.finish()

    def records(self, invalid: Findings) -> Iterator[tuple[int, Content]]:
        """Yield each row with its first line, or report it in ``invalid``. The cells of unused columns are None."""
        width_max = len(self.header)
        # Some programs end only the header with a separator, so a row may lack the unnamed columns at the end.
        width_min = max(self._match.used | self._match.ignored) + 1
        expects_line_ends = self._is_export or self._options.kind == "text"
        null, is_null_quoted = _without_quotes(self._options.null or "")
        last_number = 0
        last_key = ""
        for number, record in self._rows():
            if self._is_empty(record):
                continue
            if expects_line_ends and not record.line_end:
                invalid.add(number, "the export seems cut off, because the row has no line end; add one if it is whole")
                continue
            if not width_min <= len(record.cells) <= width_max:
                invalid.add(number, self._width_problem(len(record.cells)))
                continue
            if self._repeats_header(record) and not self._options.is_verbatim:
                invalid.add(number, "the row repeats the header; delete it, or pass --verbatim if it is a row")
                continue
            self._nulls.see(number, record, invalid)
            for text, at in self._problems(record):  # the node still checks the other cells
                invalid.add(number, text, at)
            yield number, self._content(record, null, is_null_quoted=is_null_quoted)
            last_number = number
            last_key = record.cells[self.columns.key[0]]
        self._nulls.finish(invalid)
        if self._reports_ambiguity and _TOTAL.fullmatch(last_key):
            text = f"{shown(last_key)} may label a row of totals; delete the row, or pass --verbatim if it is a key"
            invalid.add(last_number, text, self.columns.key[0])

    def _repeats_header(self, record: _Record) -> bool:
        header = self._header_record
        return record.cells == header.cells and record.quoted == header.quoted

    def _content(self, record: _Record, null: str, *, is_null_quoted: bool) -> Content:
        """Return the text of each cell, or None if its column is unused or the cell spells ``null``.

        With ``--null NA``, the cell ``NA`` is None and the cell ``"NA"`` is text. If the option itself has quotes
        (``is_null_quoted``), both are None.
        """
        used = self._match.used
        content: list[str | None] = []
        for at, cell in enumerate(record.cells):
            is_null = cell == null and (is_null_quoted or at not in record.quoted)
            if is_null or at not in used:
                content.append(None)
            else:
                content.append(self._text(cell))
        return content

    def _width_problem(self, cell_count: int) -> str:
        """Return the message for a row with too few or too many cells."""
        width = len(self.header)
        count = cell_count if cell_count <= COLUMNS_MAX else "too many"
        text = f"the row has {count} cells, and the header has {width}"
        if cell_count > width:
            text += "; put quotes around a cell that contains the separator"
        if self._may_be_unquoted:
            text += f". {_UNQUOTED_ADVICE}"
        return text

    def _is_empty(self, record: _Record) -> bool:
        """Return whether a row has no value. ``""`` is a value, unless the file puts quotes around every cell."""
        if "".join(record.cells).strip():
            return False
        is_blank = self._quotes_all and not "".join(record.cells)
        return not record.quoted or is_blank or len(record.cells) < len(self.header)

    def _problems(self, record: _Record) -> Iterator[tuple[str, int]]:
        """Yield why cells of a row of the right width are ambiguous or damaged, with their columns."""
        cells = record.cells
        options = self._options
        for at in self._match.unnamed:
            if at < len(cells) and cells[at].strip():
                yield "the cell has a value, and its column has no name; name it, or pass --ignore ''", at
        if not (self._reports_ambiguity and _MAY_BE_SPECIAL.search("".join(cells))):
            return
        for at in sorted(self._match.used):
            cell = cells[at]
            is_bare = at not in record.quoted
            if is_bare and cell == options.null:
                continue
            if has_lost_digits(cell.strip(" ")):
                yield f"{shown(cell)} looks rounded by a spreadsheet; restore all its digits, or pass --verbatim", at
            if is_error_value(cell.strip(" ")):
                yield f"{shown(cell)} is a spreadsheet's error value; restore the value, or pass --verbatim", at
            if is_bare and cell == "\\N" and options.null is None:
                yield _null_doubt(cell, is_quoted=False), at
            if is_escaped(cell) and not options.unescapes:
                advice = "pass --unescape if the file comes from an export, or else --verbatim"
                yield f"the apostrophe of {shown(cell)} may be an export's escape for a formula; {advice}", at

    def _text(self, cell: str) -> str:
        if self._is_export and self._header_record.line_end not in ("\n", ""):  # a program has converted every line end
            cell = cell.replace(self._header_record.line_end, "\n")
        return cell[1:] if self.columns.style.unescapes and is_escaped(cell) else cell
