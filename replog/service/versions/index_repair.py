"""Finds and repairs the index entries that do not match their rows, a few keys at a time, while the node serves.

A deploy that changes an index function without a version leaves such entries, unless the change shows in the few rows
that a starting node compares. Each node therefore *scrubs* its indexes after it starts: it reads every row and entry in
the background. ``replog upgrade reindex`` corrects the entries through the log, so that all replicas do the same.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

from replog.apply.machine_hooks import ScrubCursor
from replog.service.context import Frame
from replog.service.schema.index_check import entry_for, is_stale_entry, lacks_entry, stored_indexes
from replog.service.tables.stored_form import StoredIndex

from . import migration
from .migration import KeyRange
from .preparation import row_name

SCRUBBED_KEYS_MAX: Final = 128
SCRUBBED_BYTES_MAX: Final = 2**20
"""The most that one step reads, unless its time ends first. The node does nothing else meanwhile."""
_BATCH_ROWS: Final = 4


def scrub_step(frame: Frame, cursor: ScrubCursor, is_late: Callable[[], bool]) -> tuple[ScrubCursor | None, str]:
    """Compare the next rows or entries. Return where to continue, or None at the end, and the first problem or ""."""
    passes = [(index, has_rows) for index in stored_indexes(frame) for has_rows in (True, False)]
    if cursor.number >= len(passes):
        return None, ""
    index, has_rows = passes[cursor.number]
    size = 0
    prefix = index.table.prefix if has_rows else index.prefix
    cursor = cursor._replace(stop=cursor.stop or KeyRange(prefix, None).end(frame.state))
    for count, (key, value) in enumerate(_rows_from(frame, prefix, cursor)):
        if count == SCRUBBED_KEYS_MAX or size >= SCRUBBED_BYTES_MAX or (count and is_late()):
            return cursor._replace(key=key), ""
        if problem := (_row_problem if has_rows else _entry_problem)(frame, index, key, value):
            return cursor._replace(key=key), problem
        size += len(value if has_rows else frame.state.get(index.table.prefix + value, b""))
    return ScrubCursor(cursor.number + 1), ""


def _rows_from(frame: Frame, prefix: bytes, cursor: ScrubCursor) -> Iterator[tuple[bytes, bytes]]:
    """Scan in batches that do not grow, so that a step reads few rows from disk that it has no time to compare."""
    start = cursor.key
    while rows := frame.state.first_rows(prefix, _BATCH_ROWS, start, cursor.stop):
        yield from rows
        start = rows[-1][0] + b"\0"


def _row_problem(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> str:
    if not lacks_entry(frame, index, stored_key, data):
        return ""
    if not entry_for(frame, index, stored_key[len(index.table.prefix) :], data):
        return f"the function of the index {index.name} fails for {row_name(stored_key)}; repair the row or the code"
    return _mismatch(index, stored_key)


def _entry_problem(frame: Frame, index: StoredIndex, entry: bytes, key: bytes) -> str:
    prefix = index.table.prefix
    if is_stale_entry(frame, index, entry, key):
        return _mismatch(index, prefix + key)
    for other_entry, other in index.duplicates(frame, b"", entry, key):
        if not is_stale_entry(frame, index, other_entry, other):
            rows = f"{row_name(prefix + key)} and {row_name(prefix + other)}"
            return f"the unique index {index.name} has the same value for {rows}; change or delete one of these rows"
    return ""


def _mismatch(index: StoredIndex, stored_key: bytes) -> str:
    return (
        f"the index {index.name} does not match {row_name(stored_key)}, so its lookups can be wrong. Its function has "
        "probably changed; once every node has the right code, run `replog upgrade reindex`"
    )


def reindex_step(frame: Frame, cursor: bytes) -> bytes | None:
    """Add some missing entries, or delete some stale ones. Return the next cursor, or None after the last step."""
    ranges = []
    for index in stored_indexes(frame):
        ranges.append(KeyRange(index.table.prefix, partial(_add_entry, frame, index)))
        ranges.append(KeyRange(index.prefix, partial(_delete_if_stale, frame, index)))
    return migration.checked_step(frame, ranges, cursor)


def _add_entry(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> None:
    key = stored_key[len(index.table.prefix) :]
    if (entry := entry_for(frame, index, key, data)) and frame.state.get(entry) is None:
        frame.state.put(entry, key)


def _delete_if_stale(frame: Frame, index: StoredIndex, entry: bytes, key: bytes) -> None:
    if is_stale_entry(frame, index, entry, key):
        frame.state.delete(entry)
