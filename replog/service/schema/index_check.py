"""Finds an index whose stored entries are not those that its function computes from the rows.

A fingerprint misses a change in a library, and a function without source has none. So these checks compare the values.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from replog.service.class_members import Layout
from replog.service.context import Frame
from replog.service.tables.index_functions import names_used_by
from replog.service.tables.stored_form import StoredIndex
from replog.service.values.record_codecs import LOCAL_ERRORS

SAMPLED_ROWS: Final = 16
"""How many rows of a table a starting node looks up in its indexes. Reading all of them would delay the start."""
FAILED: Final = [b""]
"""Stands for the entries of a row for which the index function fails."""


def bytecode_of(index: StoredIndex) -> tuple[object, ...]:
    """Return the instructions, names and simple constants of an index function, or the name of a built-in one."""
    if (code := getattr(index.value_of, "__code__", None)) is None:
        return (names_used_by(index.value_of),)
    return code.co_code, code.co_names, [one for one in code.co_consts if isinstance(one, (int, float, str))]


def stored_indexes(frame: Frame) -> Iterator[StoredIndex]:
    """Yield the indexes whose entries are complete. That excludes those which are still being built."""
    return (index for index in map(StoredIndex, frame.layout.indexes) if index.source(frame) == b"")


def clear_entry_caches(layout: Layout) -> None:
    """Make the indexes forget the rows of earlier passes. Call this before each pass that checks stored entries."""
    for index in layout.indexes:
        index._entry_cache.clear()


def entries_for(frame: Frame, index: StoredIndex, key: bytes, data: bytes) -> list[bytes] | None:
    """Return the entries that a stored row must have, ``FAILED`` if the function fails, or None if decoding does."""
    entries = None
    try:
        row = frame.layout.stored_tables[index.table.name].decode_row(data)
        entries = FAILED
        return index.entries(key, row)
    except LOCAL_ERRORS:
        raise
    except Exception:
        return entries


def lacks_entry(frame: Frame, index: StoredIndex, stored_key: bytes, data: bytes) -> bool:
    """Return whether the index lacks an entry of a row."""
    entries = entries_for(frame, index, stored_key[len(index.table.prefix) :], data)
    if entries is not FAILED and None not in map(frame.state.get, entries or ()):
        return False
    return frame.state.get(stored_key) == data  # a running cluster may have changed the row


def is_stale_entry(frame: Frame, index: StoredIndex, entry: bytes, key: bytes) -> bool:
    """Return whether a stored entry belongs to no row, or to a row that now has another value."""
    if index.cache.has(key, entry):
        return False
    data = frame.state.get(index.table.prefix + key)
    if data is not None and not index.cache.is_current(key, data):
        if (entries := entries_for(frame, index, key, data)) is None:
            return False
        index.cache.add(key, data, entries)
        if entry in entries:
            return False
    return frame.state.get(entry) is not None and frame.state.get(index.table.prefix + key) == data


def first_rows_match(frame: Frame, index: StoredIndex) -> bool:
    """Return whether the first rows of the table have their entries. A true result proves nothing for the others."""
    rows = islice(frame.state.scan(index.table.prefix), SAMPLED_ROWS)
    return not any(lacks_entry(frame, index, stored_key, data) for stored_key, data in rows)
