"""Switch the kernel's read-ahead for the state's memory map: on for scans, and off for point access.

With read-ahead, a page fault reads hundreds of kilobytes around the page. That makes a scan of an uncached file fast.
For a random key it wastes the disk's time, and evicts useful pages from the cache.

The setting (``madvise``) applies to the whole map, so it follows the workload. A long scan or a large value turns
read-ahead on, which also serves the row lookups of an index scan. The next flush or scrub turns it off. No result
depends on the setting. A system other than Linux always reads ahead.

Point reads fill a cold page cache slowly. So a node that starts on Linux reads its state file once in the background,
up to the last used page. So does ``backup create --directory``. Both skip a state that exceeds half of the available
memory, or half of its cgroup's limit.
"""

import threading
from pathlib import Path
from typing import Final

from replog.process.operating_system import advise_mapping, find_mapping

from .write_buffer import Row

SCAN_ROWS: Final = 512
"""A run of adjoining range reads counts as a long scan from this many rows on."""
_ROW_BYTES: Final = 500
"""Large rows count as one for each so many bytes."""
LARGE_VALUE_BYTES: Final = 32 * 1024
"""A value of this size has so many consecutive pages that reading ahead is faster than a fault for each."""


class ReadAhead:
    """The read-ahead setting of the memory map of one file. It starts off. Any thread may call any method."""

    def __init__(self, data_path: Path) -> None:
        self._data_path = data_path
        self._lock = threading.Lock()
        self._is_on = False
        self._run = b"", b"", 0
        """The key range that the latest adjoining range reads have covered, and their number of rows."""
        self.on_mapped()

    def on_mapped(self) -> None:
        """Apply the setting to a new memory map. Call this whenever LMDB has resized its map."""
        with self._lock:
            self._mapping = find_mapping(self._data_path)
            advise_mapping(self._mapping, is_random=not self._is_on)

    def switch(self, *, is_on: bool) -> None:
        """Turn read-ahead on or off."""
        if is_on != self._is_on:
            with self._lock:
                self._is_on = is_on
                advise_mapping(self._mapping, is_random=not is_on)

    def on_window(self, origin: bytes | None, rows: list[Row], asked_count: int) -> None:
        """Note a range read that more rows may follow, and turn read-ahead on if it belongs to a long scan.

        Reads that continue each other add up, so a client that pages through a table makes a long scan too.

        Args:
            origin: The bound at which the read began; None for the end of the tree.
            rows: The rows that were read, in either direction. Large or slow ones are fewer than ``asked_count``.
        """
        last = rows[-1][0]
        origin = origin or rows[0][0]
        start, stop = (origin, last + b"\0") if origin <= last else (last, origin)
        count = asked_count
        if len(rows) < asked_count < SCAN_ROWS:
            row_count = len(rows)
            read_bytes = sum([len(key) + len(value) for key, value in rows])
            count = max(row_count, read_bytes // _ROW_BYTES)
        run_start, run_stop, run_count = self._run
        if start > run_stop or stop < run_start:
            self._run = start, stop, count
        elif start < run_start or stop > run_stop:
            self._run = min(start, run_start), max(stop, run_stop), run_count + count
        elif count < SCAN_ROWS:
            return  # a repeated read finds its pages cached
        if max(count, self._run[2]) >= SCAN_ROWS:
            self.switch(is_on=True)
