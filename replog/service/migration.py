"""Rewrites rows and indexes after a new service version was activated, a few hundred keys per step.

The work is a list of key ranges that depends only on the code and the two versions. First the dropped tables and the
outdated indexes are deleted. Then each affected table's rows are rewritten and indexed. Commands run between the steps
and maintain the indexes as usual, so a row behind the cursor stays correct.
"""

from __future__ import annotations

from functools import partial
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from .class_members import Layout
from .context import Frame
from .table import Table

if TYPE_CHECKING:
    from collections.abc import Callable

STEP_KEYS_MAX: Final = 256
STEP_BYTES_MAX: Final = 4 * 2**20


def migrate_step(frame: Frame, old: int, cursor: bytes) -> bytes | None:
    """Run one step of the migration of rows and indexes from service version ``old``.

    Returns the cursor for the next step, or None after the last step. A cursor is the number of the current key range
    in two bytes, followed by the key to continue at.
    """
    ranges = _ranges(frame, old)
    number, size = int.from_bytes(cursor[:2]), 0
    if number >= len(ranges):
        return None
    prefix, process = ranges[number]
    for count, (key, value) in enumerate(islice(frame.state.scan(prefix, start=cursor[2:]), STEP_KEYS_MAX + 1)):
        if count == STEP_KEYS_MAX or size >= STEP_BYTES_MAX:
            return number.to_bytes(2) + bytes(key)
        process(key, value)
        size += len(value)
    return (number + 1).to_bytes(2) if number + 1 < len(ranges) else None


def _ranges(frame: Frame, old: int) -> list[tuple[bytes, Callable[[bytes, bytes], None]]]:
    """List the work of a migration from version ``old``, in order, as pairs of a key prefix and a function.

    The migration calls the function with every key and value under the prefix. The first pairs delete dropped tables
    and outdated indexes. The others convert a table's rows and build its new indexes.
    """
    layout: Layout = frame.layout
    before, new = layout.at(old), frame.version
    rebuilt = [index for index in layout.indexes if layout.is_rebuilt(index, old, new)]
    outdated = {
        index._prefix for index in (*rebuilt, *before.indexes) if index in rebuilt or index not in layout.indexes
    }
    outdated |= {table._prefix for name, table in before.tables.items() if name not in layout.tables}
    ranges: list[tuple[bytes, Callable[[bytes, bytes], None]]] = [
        (prefix, lambda key, _: frame.state.delete(key)) for prefix in sorted(outdated)
    ]
    for name, table in sorted(layout.tables.items(), key=lambda item: item[0]):
        indexes = [index for index in rebuilt if index._table.name == name]
        is_converted = layout.is_converted(table, old, new)
        if indexes or is_converted:
            ranges.append((table._prefix, partial(_rewrite, frame, table, indexes, is_converted)))
    return ranges


def _rewrite(
    frame: Frame, table: Table[Any, Any], indexes: list[Any], is_converted: bool, stored_key: bytes, data: bytes
) -> None:
    if is_converted and (converted := table._encode_row(table._decode_row(data), frame.version)) != data:
        frame.state.put(stored_key, data := converted)
    key, row = stored_key[len(table._prefix) :], table._decode_row(data)
    for index in indexes:
        frame.state.put(index._entry(key, row), key)
