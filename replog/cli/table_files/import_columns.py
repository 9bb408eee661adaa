"""Matches the column names of a file with a table's key and fields, for ``replog table import``."""

import re
import shlex
from collections.abc import Mapping, Sequence
from typing import Final

import attrs

from replog.errors import ConfigError
from replog.operations.data.data_reader import TableInfo
from replog.service.tools.json.csv_cells import Spelling
from replog.service.tools.json.json_scalars import closest, shown
from replog.service.tools.queries.import_check import Columns

from .export_formats import key_header, row_headers

COLUMNS_MAX: Final = 2**14
"""As many as a spreadsheet has. The limit bounds the memory for a file without line ends."""
_LISTED_MAX: Final = 100


@attrs.frozen(kw_only=True)
class FileOptions:
    """The options of ``replog table import`` that say how to read the file.

    Attributes:
        kind: The value of ``--format``. A file's name does not count, because people call any export ``.csv``.
        columns: A header for each field's name.
    """

    kind: str | None = None
    key: Sequence[str] = ()
    columns: Mapping[str, str] = attrs.Factory(dict)
    ignored: Sequence[str] = ()
    null: str | None = None
    decimal_mark: str | None = None
    is_verbatim: bool = False
    unescapes: bool = False


def folded(name: str, gap: str = "") -> str:
    """Return a name in lower case, with ``gap`` between its words."""
    return re.sub(r"[\s_-]+", gap, name.strip().casefold())


class ColumnMatch:
    """The use of each column of the header on ``line``. ``fields`` is None if the table's row is not a record.

    The constructor raises ``ConfigError`` unless every column with a name has a use.

    Attributes:
        key, fields: As in ``Columns``.
        used: The columns of both.
        ignored, unnamed: The other columns.
    """

    def __init__(self, line: int, header: Sequence[str], fields: Sequence[str] | None, options: FileOptions) -> None:
        names = row_headers(fields)
        self._line = line
        self._header = header
        self._known = {key_header(fields), *names}
        if unknown := sorted(options.columns.keys() - names):
            known = closest(unknown[0], names) or f"; its fields are {', '.join(names)}."
            raise ConfigError(f"--column: the row has no field {shown(unknown[0])}{known}")
        advice = self._key_advice(names, options)
        self.key = [self._column(name, advice) for name in options.key or [key_header(fields)]]
        self.fields = {name: self._column(one, "check --column") for name, one in options.columns.items()}
        self.ignored = {*self._ignored_columns(name) for name in options.ignored}
        taken = self.ignored | set(self.fields.values())
        for name in names:
            if name in self.fields:
                continue
            is_required = fields is None  # a record's field may have a default
            if set(self._find(name)) - taken or is_required:
                self.fields[name] = self._column(name, f"name the row's column with --column {name}=HEADER")
        self.used = {*self.key, *self.fields.values()}
        others = sorted(set(range(len(header))) - self.used - self.ignored)
        self.unnamed = [at for at in others if not header[at]]
        if unmatched := [at for at in others if header[at]][:_LISTED_MAX]:
            free = set(names) - self.fields.keys()
            raise ConfigError(
                "\n".join(f"line {line}, column {at + 1}: {no_field(header[at], free)}" for at in unmatched)
            )

    def _key_advice(self, names: Sequence[str], options: FileOptions) -> str:
        """Return the advice for a header that lacks a column of the key. ``names`` are the row's fields."""
        advice = "check --key" if options.key else "name each column of the key with --key HEADER"
        has_any_field = any(map(self._find, [*names, *options.columns.values()]))
        if not has_any_field:
            advice += ", and delete any title above the header. COPY writes a header with HEADER, sqlite3 with -header"
        return advice

    def _ignored_columns(self, name: str) -> list[int]:
        """Return all columns that ``--ignore name`` stands for. Raise ``ConfigError`` if there is none."""
        return self._find(name) or [self._column(name, "check --ignore")]

    def _find(self, name: str) -> list[int]:
        """Return the columns with this name. If there is none, letter case and the gaps between words do not matter."""
        if exact := [at for at, one in enumerate(self._header) if one == name]:
            return exact
        is_distinct = sum(folded(one) == folded(name) for one in self._known) < 2
        others = [(at, one) for at, one in enumerate(self._header) if one not in self._known]
        found = [at for at, one in others if folded(one, "_") == folded(name, "_")]
        return found or [at for at, one in others if is_distinct and folded(one) == folded(name)]

    def _column(self, name: str, advice: str) -> int:
        if len(found := self._find(name)) > 1:
            raise ConfigError(f"line {self._line}: two columns are named {shown(name)}; rename one of them.")
        if not found:
            listed = ", ".join(map(shown, self._header[:40]))
            raise ConfigError(
                f"line {self._line} must name the columns, and none is {shown(name)}; {advice}. It has {listed}."
            )
        return found[0]


def spellings_by_column(table: TableInfo, columns: Columns) -> list[tuple[int, Spelling]]:
    """Return the first column of the key and the column of each field that the file has, each with its spelling."""
    names = row_headers(table.fields)
    places = [columns.key[0], *map(columns.fields.get, names)]
    return [(at, spelling) for at, spelling in zip(places, table.spellings, strict=False) if at is not None]


def no_field(header: str, free: set[str]) -> str:
    """Return the message for a column without a use. ``free`` are the fields that have no column."""
    name = " ".join(header[:60].split())
    advice = f"Pass --column {shlex.quote(f'FIELD={name}')} or --ignore {shlex.quote(name)}."
    return f"{shown(header)} is no field of the row{closest(header, free) or '.'} {advice}"
