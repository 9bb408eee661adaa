"""Computes the entries of an index from its table's rows, for a lookup that cannot use the stored ones.

Every other call waits for such a scan. So while the leader builds an index, a call that would scan much is refused.
It has no effect, and its client repeats it.
"""

from collections.abc import Iterator
from typing import Any, Final

from replog.errors import IndexNotReady
from replog.service.context import Frame

SCANNED_ROWS_MAX: Final = 10_000
"""The most rows that a table may have for such a scan."""
_SCANS_MAX: Final = 10
"""One call may read that many rows this often. A lookup needs several scans, which compute a row's entries once."""


def scanned_entries(frame: Frame, index: Any, *, skips_failures: bool = False) -> Iterator[tuple[bytes, bytes]]:
    """Scan the table of ``index``, and yield (index entry, encoded row key) for each entry, in the order of the rows.

    Args:
        skips_failures: Leave out a row for which the index function fails, instead of raising its exception.

    Raises:
        IndexNotReady: The index is still being built, and the table is too large to scan.
    """
    table = frame.layout.tables[index._table.name]
    is_limited = index._awaits_build(frame) and not frame.may_scan_all
    rows = _few_rows(frame, table, index.name) if is_limited else frame.state.scan(table._prefix)
    # One call may scan the table several times. Only limited scans fill the cache, so it stays small.
    frame.scanned_entries = frame.scanned_entries or {}
    cache = frame.scanned_entries
    for stored_key, data in rows:
        key = stored_key[len(table._prefix) :]
        entries = cache.get((index._prefix, key, data))
        if entries is None:
            row = table._decode_row(data)
            if skips_failures and index._blocks_build(frame, key, row):
                continue
            entries = index._entries(key, row)
            if is_limited:
                cache[index._prefix, key, data] = entries
        for entry in entries:
            yield entry, key


def _few_rows(frame: Frame, table: Any, index_name: str) -> list[tuple[bytes, bytes]]:
    large_tables = frame.state.versions.large_tables
    if table.name not in large_tables:
        rows = frame.state.first_rows(table._prefix, SCANNED_ROWS_MAX + 1)
        frame.scanned_rows += len(rows)
        if len(rows) > SCANNED_ROWS_MAX:
            large_tables.add(table.name)
        elif frame.scanned_rows <= _SCANS_MAX * SCANNED_ROWS_MAX:
            return rows
    frame.index_refusal = f"the index {index_name} is not ready, so the call had no effect; see `replog status`"
    raise IndexNotReady(frame.index_refusal)
