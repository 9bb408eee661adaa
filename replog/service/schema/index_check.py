"""Finds an index whose stored entries are not those that its function computes from the rows.

A deploy can change an index function by one number, or through a helper that it calls. No comparison of the code finds
every such change, so these checks compare the values.
"""

import zlib
from collections.abc import Iterator
from itertools import islice
from typing import Final

from replog.service.class_members import Layout
from replog.service.context import Frame
from replog.service.tables.stored_form import StoredIndex
from replog.service.values.record_codecs import LOCAL_ERRORS

from .index_summary import names_used_by

SAMPLED_ROWS: Final = 16
"""How many rows of a table a starting node looks up in its indexes. Reading all of them would delay the start."""


def bytecode_of(index: StoredIndex) -> tuple[object, ...]:
    """Return the instructions, names and simple constants of an index function, or the name of a built-in one."""
    if (code := getattr(index.value_of, "__code__", None)) is None:
        return (names_used_by(index.value_of),)
    return code.co_code, code.co_names, [one for one in code.co_consts if isinstance(one, (int, float, str))]


def index_code(layout: Layout) -> int:
    """Return a checksum of the bytecode of the index functions. It does not cover the functions that they call."""
    parts = list(map(bytecode_of, map(StoredIndex, layout.indexes)))
    return zlib.crc32(ascii(parts).encode(), 0 if layout.previous is None else index_code(layout.previous))


def stored_indexes(frame: Frame) -> Iterator[StoredIndex]:
    """Yield the indexes whose entries are complete. That excludes those which a migration is still building."""
    return (index for index in map(StoredIndex, frame.layout.indexes) if index.source(frame) == b"")


def entry_for(frame: Frame, index: StoredIndex, key: bytes, data: bytes) -> bytes | None:
    """Return the entry that a stored row must have, ``b""`` if the index function fails, or None if decoding does."""
    entry = None
    try:
        row = frame.layout.stored_tables[index.table.name].decode_row(data)
        entry = b""
        return index.entry(key, row)
    except LOCAL_ERRORS:
        raise
    except Exception:
        return entry


def lacks_entry(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> bool:
    """Return whether the index lacks the entry of a row."""
    entry = entry_for(frame, index, stored_key[len(index.table.prefix) :], data)
    if entry is None or (entry and frame.state.get(entry) is not None):
        return False
    return frame.state.get(stored_key) == data  # a running cluster may have changed the row


def is_stale_entry(frame: Frame, index: StoredIndex, entry: bytes, key: bytes) -> bool:
    """Return whether a stored entry belongs to no row, or to a row that now has another value."""
    data = frame.state.get(index.table.prefix + key)
    if data is not None and entry_for(frame, index, key, data) in (entry, None):
        return False
    return frame.state.get(entry) is not None and frame.state.get(index.table.prefix + key) == data


def first_rows_match(frame: Frame, index: StoredIndex) -> bool:
    """Return whether the first rows of the table have their entries. A true result proves nothing for the others."""
    rows = islice(frame.state.scan(index.table.prefix), SAMPLED_ROWS)
    return not any(lacks_entry(frame, index, stored_key, data) for stored_key, data in rows)


def all_entries_match(frame: Frame, index: StoredIndex) -> bool:
    """Compare every row with every entry. It keeps the index in memory, because a lookup may be a network request."""
    unmatched = dict(frame.state.scan(index.prefix))
    prefix = index.table.prefix
    for stored_key, data in frame.state.scan(prefix):
        is_found = unmatched.pop(entry_for(frame, index, stored_key[len(prefix) :], data) or b"", None) is not None
        if not is_found and lacks_entry(frame, index, stored_key, data):
            return False
    return not any(is_stale_entry(frame, index, entry, key) for entry, key in unmatched.items())
