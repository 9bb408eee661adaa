"""The writes of the unchosen batches, on top of a store that holds only chosen slots.

A stored batch need not leave the overlay at once, because the store then has the same values. So two layers suffice,
however many batches wait for their votes: the older one goes when all its batches are stored.
"""

from collections.abc import Iterator, Sequence
from functools import partial
from itertools import islice, takewhile
from typing import Final

from replog.apply.execution.state_access import scan_range
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.storage.state.interface import StateStore
from replog.storage.state.write_buffer import (
    NO_CHANGES,
    Changes,
    Generation,
    Row,
    Tally,
    Window,
    merge_buffered,
    scan_by_windows,
)


class _Layer:
    """The changes of consecutive batches, of which the last begins in ``last_slot``."""

    def __init__(self) -> None:
        self.rows = Generation()
        self.records = Generation()
        self.last_slot = BEFORE_LOG


_NO_LAYER: Final = _Layer()
"""The older layer while the store lacks none of the earlier batches. Only the newer layer is ever written."""


class Overlay:
    """The part of ``StateStore`` that a batch uses. It never writes to ``store``.

    Between two commands, ``store`` may take the delta of an earlier batch of this overlay. That changes no read here.
    """

    def __init__(self, store: StateStore) -> None:
        self._store = store
        self._older = _NO_LAYER
        self._newer = _Layer()
        self._batch_records: Changes = {}
        self.write = self._newer.rows.update

    def begin_batch(self, slot: Slot, stored_through: Slot) -> Changes:
        """Free the layers that the store has caught up with. Return the dict that collects the batch's records."""
        if self._older.last_slot <= stored_through:
            self._older = self._newer if self._newer.last_slot > stored_through else _NO_LAYER
            self._newer = _Layer()
            self.write = self._newer.rows.update
        self._newer.last_slot = slot
        self._batch_records = {}
        return self._batch_records

    def get(self, key: bytes) -> bytes | None:
        if key in (pairs := self._newer.rows.pairs) or key in (pairs := self._older.rows.pairs):
            return pairs[key]
        return self._store.get(key)

    def get_all(self, keys: Sequence[bytes]) -> list[bytes | None]:
        newer = self._newer.rows.pairs
        older = self._older.rows.pairs
        stored = iter(self._store.get_all([key for key in keys if key not in newer and key not in older]))
        values = []
        for key in keys:
            if key in newer:
                values.append(newer[key])
            elif key in older:
                values.append(older[key])
            else:
                values.append(next(stored))
        return values

    def window(
        self, start: bytes, stop: bytes | None, count: int, is_reverse: bool, covered: Changes = NO_CHANGES
    ) -> Window:
        layers = self._older.rows, self._newer.rows
        return merge_buffered(self._store.window, layers, start, stop, count, is_reverse, covered)

    def count(self, start: bytes, stop: bytes | None, newer: Sequence[Generation] = ()) -> Tally:
        return self._store.count(start, stop, (self._older.rows, self._newer.rows, *newer))

    def get_record(self, key: bytes) -> bytes | None:
        if key in (pairs := self._newer.records.pairs) or key in (pairs := self._older.records.pairs):
            return pairs[key]
        return self._store.get_record(key)

    def put_record(self, key: bytes, value: bytes | None) -> None:
        self._batch_records[key] = value
        self._newer.records.write(key, value)

    def write_records(self, changes: Changes) -> None:
        self._batch_records.update(changes)
        self._newer.records.update(changes)

    def scan_records(self, prefix: bytes, start: bytes = b"") -> Iterator[Row]:
        window = partial(merge_buffered, self._stored_records, (self._older.records, self._newer.records))
        return scan_by_windows(window, *scan_range(prefix, start, None), is_reverse=False)

    def _stored_records(self, start: bytes, stop: bytes | None, count: int, *_: object) -> Window:
        stored = self._store.scan_records(b"", start)
        in_range = takewhile(lambda row: stop is None or row[0] < stop, stored)
        rows = list(islice(in_range, count))
        return rows, rows[-1][0] if len(rows) == count else None
