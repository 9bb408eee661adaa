"""``ItemIndex``: an index with an entry for each item of a row, also called a multi-valued or inverted index.

Its entries have the same form as those of any index. A lookup of a range can meet several entries of one row. It has
the row once, at its *place*: the first of those entries. A page leaves out the rows whose place is before its cursor.

While a node checks or rebuilds such an index, it needs about 8 bytes of memory for each entry, and 250 for each row
with 16 items or more.
"""

from collections.abc import Iterable, Iterator
from typing import Any, Final, override

from replog.service.context import Frame, running

from .index import Duplicate, Index, is_within, shortened
from .pages import KeyRange
from .row_batches import StoredRow

ITEMS_MAX: Final = 5000
"""The most items of a row in one index. Without a limit, a row could grow until no command could delete it."""


def _each_once(rows: Iterable[StoredRow]) -> Iterator[StoredRow]:
    seen = set()
    for stored_key, data in rows:
        if stored_key not in seen:
            seen.add(stored_key)
            yield stored_key, data


class ItemIndex[K, V, I](Index[K, V, I]):
    """The index that ``Table.index_each`` creates."""

    _has_items = True

    @override
    def _values(self, key: bytes, row: V) -> dict[bytes, Any]:
        items = self._function_for(key)(row)
        if items is None:
            return {}
        if isinstance(items, str | bytes | bytearray) or not isinstance(items, Iterable):
            raise TypeError(
                f"the function of the index {self.name} must return a collection of items, such as a list, not "
                f"{type(items).__name__}; for a single value, use index in place of index_each"
            )
        found = {}
        for item in items:
            found[self._encode(item)] = item
            if len(found) > ITEMS_MAX:  # the iterator may be endless
                break
        if (frame := running.get(None)) is not None:
            frame.indexed_items += len(found)
        if len(found) > ITEMS_MAX:
            raise ValueError(f"a row may have at most {ITEMS_MAX:,} items in the index {self.name}")
        return dict(sorted(found.items()))  # the order of a set differs between processes

    @override
    def _entries(self, key: bytes, row: V, is_whole: bool = False) -> list[bytes]:
        end = shortened(key)
        return [self._prefix + (value if is_whole else shortened(value)) + end for value in self._values(key, row)]

    @override
    def _changes(self, frame: Frame, key: bytes, old: list[V], new: list[V]) -> list[tuple[bytes, bytes | None]]:
        before = self._values(key, old[0]) if old else {}
        after = self._values(key, new[0]) if new else {}
        end = shortened(key)
        moves: list[tuple[bytes, bytes | None]] = []
        for encoded in sorted(before.keys() ^ after.keys()):
            position = self._prefix + shortened(encoded)
            is_claimed = self._is_unique and after.get(encoded) is not None
            if is_claimed and self._is_taken(frame, position, key):
                raise Duplicate(self.name, after[encoded])
            moves.append((position + end, key if encoded in after else None))
        return self._in_each_copy(frame, moves)

    @override
    def _stored_rows(
        self, frame: Frame, table: Any, ranges: list[KeyRange], is_reverse: bool, is_whole: bool
    ) -> Iterator[StoredRow]:
        return _each_once(super()._stored_rows(frame, table, ranges, is_reverse, is_whole))

    @override
    def _scan_whole_entries(
        self, frame: Frame, table: Any, is_reverse: bool, key_range: KeyRange
    ) -> Iterator[StoredRow]:
        placed = []  # all are sorted at once, because the entries of a row lie far apart
        for row in _each_once(self._scan_range(frame, table, is_reverse, self._widened(key_range))):
            placed += [(entry, row) for entry in self._whole_entries(table, *row) if is_within([key_range], entry)]
        return (row for _, row in sorted(placed, reverse=is_reverse))

    @override
    def _remaining_rows(
        self, frame: Frame, table: Any, ranges: list[KeyRange], rest: list[KeyRange], is_reverse: bool, is_whole: bool
    ) -> Iterator[StoredRow]:
        def is_ahead(stored: StoredRow) -> bool:
            stored_key, data = stored
            try:
                row = table._decode_row(data)
            except Exception:  # the caller decodes the row too, and reports the error
                return True
            return is_within(rest, self._place(ranges, is_reverse, is_whole, stored_key[len(table._prefix) :], row))

        rows = self._stored_rows(frame, table, rest, is_reverse, is_whole)
        return rows if rest == ranges else filter(is_ahead, rows)
