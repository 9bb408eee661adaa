"""A consistent snapshot of one key range of the state, including the changes that are not flushed yet."""

from collections.abc import Callable, Iterable, Iterator
from functools import partial

import lmdb

from .environment import StateEnvironment
from .write_buffer import Changes, Generation, Row, Window, merge_buffered, scan_by_windows


class LmdbRangeSnapshot:
    """A ``RangeSnapshot`` made of an LMDB read transaction and a copy of the range's buffered changes."""

    def __init__(
        self,
        environment: StateEnvironment,
        start: bytes,
        stop: bytes | None,
        on_close: Callable[[LmdbRangeSnapshot], None],
    ) -> None:
        self._environment = environment
        self._start = start
        self._stop = stop
        self._on_close = on_close
        self._transaction: lmdb.Transaction[bytes] | None = None
        self._buffered = Generation()

    def begin(self, buffers: Iterable[Generation], ahead_bytes: int) -> bool:
        """Take the snapshot, given the store's write buffers from oldest to newest. Return False if a flush is writing.

        The transaction may already include a buffer. That is harmless, because the buffer has the same values.
        """
        self._transaction = self._environment.try_begin_snapshot(self, ahead_bytes)
        if self._transaction is None:
            return False
        for buffer in buffers:
            self._buffered.pairs.update(buffer.between(self._start, self._stop, len(buffer.pairs) + 1, False)[0])
        return True

    def rows(self) -> Iterator[Row]:
        """Iterate over the rows in key order."""
        window = partial(merge_buffered, self._stored, (self._buffered,))
        return scan_by_windows(window, self._start, self._stop, is_reverse=False)

    def _stored(self, start: bytes, stop: bytes | None, count: int, _is_reverse: bool, covered: Changes) -> Window:
        assert self._transaction is not None, "the snapshot is closed"
        return self._environment.rows_in(self._transaction, start, stop, count, covered)

    def close(self) -> None:
        """Release the read transaction. Idempotent."""
        if self._transaction is not None:
            self._transaction.abort()
            self._transaction = None
            self._environment.end_snapshot(self)
            self._on_close(self)
