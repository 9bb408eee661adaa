"""Splits JSON with one flat object for each row into cells, for ``replog table import``.

The objects follow each other, as in JSON Lines, or are the items of one array. Only one object is in memory at a time.
A member's value stays JSON text, which the node parses.
"""

import itertools
import json
import re
from collections.abc import Iterator, Sequence
from typing import Final

import msgspec

from replog.errors import ConfigError
from replog.operations.data.table_import import Findings
from replog.service.tools.json.csv_cells import CellStyle
from replog.service.tools.json.json_scalars import shown
from replog.service.tools.queries.import_check import Columns, Content

from . import import_copy_text as copy_text
from .import_columns import COLUMNS_MAX, ColumnMatch, FileOptions, folded, no_field
from .import_file import RECORD_CHARACTERS_MAX, Lines

_STRING: Final = r'"(?:[^"\\]++|\\.)*+"'
_TOKEN: Final = re.compile(rf'(?:[^"\[\]{{}},]++|{_STRING})++|.')
"""A bracket, a comma, the text between two of those, or a quote that is never closed."""
_NAME: Final = re.compile(rf"\s*({_STRING})\s*:")
_NEXT_STATE: Final = {
    ("start", "["): "first item",
    ("start", "{"): "lines",
    ("lines", "{"): "lines",
    ("first item", "{"): "after item",
    ("first item", "]"): "end",
    ("after item", ","): "next item",
    ("after item", "]"): "end",
    ("next item", "{"): "after item",
}
"""The grammar outside the objects."""
_RECORDS: Final = "write one object for each row, as pandas does with orient='records'"

type Members = list[tuple[str, str]]
"""The names of an object's members, with their values as JSON text."""


def is_flat(first_line: str, fields: Sequence[str] | None) -> bool:
    """Return whether JSON starts otherwise than an export, whose lines have ``key`` and ``row``."""
    try:
        names = msgspec.json.decode(first_line, type=dict[str, msgspec.Raw]).keys()
    except msgspec.DecodeError, RecursionError:
        return '"row"' not in first_line or first_line.startswith("[")
    return "row" not in names or ("row" in (fields or ()) and names != {"key", "row"})


def _objects(lines: Lines) -> Iterator[tuple[int, Members]]:
    """Yield each object with its first line. An object that shares its line gets the next free number."""
    tokens = ((number, found[0]) for number, line in lines for found in _TOKEN.finditer(line))
    state = "start"
    last = 0
    for number, token in tokens:
        if not token.strip("\ufeff \t\r\n"):
            continue
        if not (state := _NEXT_STATE.get((state, token), "")):
            advice = copy_text.ADVICE if "\\" in token else _RECORDS
            raise ConfigError(f"line {number}: {shown(token.strip())} is not expected here; {advice}.")
        if token == "{":
            yield (last := max(number, last + 1)), _members(number, tokens)
    if state not in ("lines", "end"):
        raise ConfigError("the JSON array is never closed; check that the file is complete.")


def _members(line: int, tokens: Iterator[tuple[int, str]]) -> Members:
    """Read up to the end of the object that has just begun."""
    members: Members = []
    text = ""
    depth = 0
    size = 0
    for _, token in tokens:
        size += len(token)
        if token == '"' or size > RECORD_CHARACTERS_MAX or len(members) > COLUMNS_MAX:
            break
        if depth or token not in ",}":
            depth += (token in "[{") - (token in "]}")
            text += token
            continue
        if not ((name := _NAME.match(text)) and _is_json(name[1])):
            break
        members.append((json.loads(name[1]), text[name.end() :].strip()))
        if token == "}":
            return members
        text = ""
    raise ConfigError(
        f"line {line}: the object is not a row in valid JSON; check that it is complete, or {copy_text.ADVICE}."
    )


def _is_json(text: str) -> bool:
    try:
        msgspec.json.decode(text, type=msgspec.Raw)
    except msgspec.DecodeError, RecursionError:
        return False
    return True


class JsonFile:
    """A file of flat objects, with the interface of ``CsvFile``. The first object's names are the header.

    Any object may leave out a field that has a default, so the header also gets the names that the first one lacks.
    """

    def __init__(self, lines: Lines, fields: Sequence[str] | None, options: FileOptions) -> None:
        objects = _objects(lines)
        first = list(itertools.islice(objects, 1))
        line, members = first[0] if first else (1, [(name, "") for name in options.key or ["key"]])
        self._objects = itertools.chain(first, objects)
        self._may_be_escaped = options.kind is None
        self.header = [name for name, _ in members]
        is_nested = all(text.startswith(("{", "[")) for _, text in members)
        has_table_data = "data" in self.header and "data" not in (*(fields or ()), *options.columns.values())
        if is_nested and (has_table_data or all(re.match(r'\{\s*"[0-9]+"', text) for _, text in members)):
            raise ConfigError(f"line {line} has a whole table; {_RECORDS}.")
        if self.header == ["key", "row"] and fields is not None and "row" not in fields and not options.columns:
            raise ConfigError("write each object with key and row on one line, as `jq -c` does, and leave out --key.")
        wanted = [*(options.columns.get(name, name) for name in fields or ["row"]), *options.ignored]
        present = set(map(folded, self.header))
        self.header += dict.fromkeys(name for name in wanted if folded(name) not in present)
        self._match = match = ColumnMatch(line, self.header, fields, options)
        self.columns = Columns(match.key, match.fields, CellStyle(is_suspect=not options.is_verbatim, is_json=True))
        self._seen: set[int] = set()

    def has_column(self, field: str) -> bool:
        return self.columns.fields.get(field) in self._seen

    def records(self, invalid: Findings) -> Iterator[tuple[int, Content]]:
        """Yield the used members of each object by their columns, or report the object in ``invalid``."""
        match = self._match
        first_backslash_line = 0
        names = [(name, at) for at, name in enumerate(self.header) if at not in match.unnamed]
        exact = dict(names)
        loose = {folded(name): at for name, at in names}
        for line, members in self._objects:
            cells: dict[int, str] = {}
            for name, text in members:
                at = exact[name] if name in exact else loose.get(folded(name))
                if at is None:
                    invalid.add(line, no_field(name, set(match.fields)))
                elif at in cells:
                    invalid.add(line, f"the object has {shown(name)} twice", at)
                elif at in match.used:
                    cells[at] = text
                if self._may_be_escaped and "\\" in text:  # COPY doubles every backslash of the JSON
                    is_doubled = "\\" not in text.replace("\\\\", "")
                    self._may_be_escaped = is_doubled and _is_json(copy_text.unescaped(text))
                    first_backslash_line = first_backslash_line or line
            self._seen.update(cells)
            yield line, cells
        if first_backslash_line and self._may_be_escaped:
            raise ConfigError(
                f"line {first_backslash_line}: every backslash is doubled; {copy_text.ADVICE}, or else --format jsonl."
            )
