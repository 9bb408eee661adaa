"""A cache of the keys that counts have read from the state file, and whose rows they have verified.

Reading and verifying a row costs about thirty times as much as taking its key from a list. So a range's first count
reads the file, and later counts read this cache.

The cache mirrors the file, so the write buffers apply on top of it. While a flush runs, it may hold a flushed key as it
was before or after the commit. The flushing buffer hides that difference, and ``apply_flush`` removes it.

No answer depends on what is cached. Only queries count through the cache, and only one thread at a time uses it.

The cache is dropped after a flush of more than 2,048 keys, or when it is full and has refused 1 GiB of keys.
"""

from bisect import bisect_left, bisect_right
from itertools import repeat
from operator import attrgetter, itemgetter
from typing import Final

import attrs

from .environment import StateEnvironment
from .row_checksums import DATA
from .write_buffer import Changes, Row, Window, apply_change

COUNTED_KEYS_BYTES_MAX: Final = 32 * 2**20
_KEY_OVERHEAD_BYTES: Final = 128
"""An upper bound for the memory of one cached key, beyond its bytes."""
_BLOCK_OVERHEAD_BYTES: Final = 2048
"""An upper bound for the memory of an empty block. It also limits the number of blocks, and so the time to add one."""
_REFUSED_BYTES_MAX: Final = 32 * COUNTED_KEYS_BYTES_MAX
"""A full cache is emptied once it has refused this many bytes, so that it follows a change of the workload.

Evicting the oldest block instead would make every read of a range that exceeds the cache a miss.
"""
_FLUSHED_KEYS_MAX: Final = 2048
"""A flush of more keys empties the cache, because applying them would block the node for too long."""
_BLOCK_ROWS_MAX: Final = 8192
"""A block that grows beyond this is dropped, because an insertion moves all its later rows."""
_START: Final = attrgetter("start")
_KEY: Final = itemgetter(0)


@attrs.define
class _Block:
    """Every stored key with ``start <= key < stop``."""

    start: bytes
    stop: bytes
    rows: list[Row]
    """The keys in ascending order, with empty values."""
    size_bytes: int
    """An upper bound for the memory of the block."""


class CountedKeys:
    """The verified keys of some ranges of a state file's data, within ``COUNTED_KEYS_BYTES_MAX`` of memory."""

    def __init__(self, environment: StateEnvironment) -> None:
        self._environment = environment
        self._clear()

    def _clear(self) -> None:
        self._blocks: list[_Block] = []
        """In ascending order, and without overlaps."""
        self._size_bytes = 0
        """The sum of the blocks' sizes. It never stays above ``COUNTED_KEYS_BYTES_MAX``."""
        self._refused_bytes = 0
        """The sum of the sizes of the blocks that did not fit in the cache."""

    def window(self, start: bytes, stop: bytes | None, count: int, is_reverse: bool, covered: Changes) -> Window:
        """Return the first stored keys of a range, as a ``Read`` does. The caller must ignore their values."""
        if is_reverse or stop is None:
            return self._environment.rows(DATA, start, stop, count, is_reverse, covered)
        rows: list[Row] = []
        while start < stop:
            block = self._block_of(start)
            if block is None:
                return (rows, rows[-1][0]) if rows else self._read(start, stop, count, covered)
            first = bisect_left(block.rows, (start,))
            end = bisect_left(block.rows, (stop,))
            missing = count - len(rows)
            rows += block.rows[first : min(end, first + missing)]
            if len(rows) == count:
                return rows, rows[-1][0]
            start = block.stop
        return rows, None

    def apply_flush(self, flushed: Changes) -> None:
        """Apply the changes that a flush has written to the file."""
        if not self._blocks or len(flushed) > _FLUSHED_KEYS_MAX:
            self._clear()
            return
        for key, value in flushed.items():
            block = self._block_of(key)
            if block is None:
                continue
            rows_before = len(block.rows)
            apply_change(block.rows, key, None if value is None else b"")
            added_bytes = (len(block.rows) - rows_before) * (len(key) + _KEY_OVERHEAD_BYTES)
            block.size_bytes += added_bytes
            self._size_bytes += added_bytes
            if len(block.rows) > _BLOCK_ROWS_MAX or self._size_bytes > COUNTED_KEYS_BYTES_MAX:
                del self._blocks[bisect_left(self._blocks, block.start, key=_START)]
                self._size_bytes -= block.size_bytes

    def _block_of(self, key: bytes) -> _Block | None:
        """Return the block whose range includes ``key``, or None."""
        after = bisect_right(self._blocks, key, key=_START)
        if after and key < self._blocks[after - 1].stop:
            return self._blocks[after - 1]
        return None

    def _read(self, start: bytes, stop: bytes, count: int, covered: Changes) -> Window:
        """Read a window from the file, and cache it up to the next block. No block may include ``start``."""
        rows, bound = self._environment.keys(start, stop, count, covered)
        if bound is not None:
            stop = bound + b"\0"
        at = bisect_right(self._blocks, start, key=_START)
        if at < len(self._blocks):
            stop = min(stop, self._blocks[at].start)
        keys = list(map(_KEY, rows[: bisect_left(rows, (stop,))]))
        size_bytes = _BLOCK_OVERHEAD_BYTES + len(keys) * _KEY_OVERHEAD_BYTES + len(b"".join(keys))
        if self._size_bytes + size_bytes <= COUNTED_KEYS_BYTES_MAX:
            self._blocks.insert(at, _Block(start, stop, list(zip(keys, repeat(b""))), size_bytes))
            self._size_bytes += size_bytes
        else:
            self._refused_bytes += size_bytes
            if self._refused_bytes > _REFUSED_BYTES_MAX:
                self._clear()
        return rows, bound
