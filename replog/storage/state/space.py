"""Enlarge the state's memory map and preallocate its disk blocks before each transaction.

LMDB notices a full disk or map only in the middle of a commit. Making space beforehand means that ``StorageFull`` and
``AddressSpaceFull`` are raised while nothing has been written, so the transaction may be retried.

The map can be resized only while this process has no open transaction. An open snapshot therefore blocks growth, and
``reserve`` enlarges the map before a snapshot begins.
"""

from __future__ import annotations

import contextlib
import os
import threading
from pathlib import Path
from typing import Any, Final

import lmdb

from replog.errors import AddressSpaceFull, StorageFull
from replog.process.operating_system import fsync, has_volatile_drive_cache
from replog.storage.files.preallocation import DISK_FULL, allocate_blocks
from replog.storage.lmdb.environment import begin_reading, enlarge_map, has_open_readers

MIB: Final = 2**20
PATH_BYTES: Final = 128 * 1024
"""A generous allowance for the branch and metadata pages that every transaction rewrites."""
_ALLOCATION_MIN: Final = 1 * MIB
_ALLOCATION_MAX: Final = 64 * MIB
_FREE_PAGES_FACTOR: Final = 3
"""Only a third of the free pages count as available space.

LMDB cannot reuse the pages freed by the last two transactions, and large values need contiguous pages.
"""


class StateSpace:
    """Space accounting for one state file. Used by the thread that writes the file."""

    def __init__(
        self, env: lmdb.Environment, trees: list[Any], data_path: Path, step_bytes: int, lock: threading.Lock
    ) -> None:
        self._env = env
        self._trees = trees
        self._data_path = data_path
        self._step_bytes = step_bytes
        self._lock = lock
        self._page_size: int = env.stat()["psize"]
        self._map_bytes: int = env.info()["map_size"]
        self._descriptor = os.open(data_path, os.O_RDWR | os.O_CLOEXEC)
        self._file_bytes = os.fstat(self._descriptor).st_size

    @property
    def file_bytes(self) -> int:
        """The size of the state file, including preallocated space."""
        return self._file_bytes

    def read(self, offset: int, length: int) -> bytes:
        """Read bytes from the file, bypassing LMDB. Uses the open descriptor, so it cannot run out of descriptors."""
        return os.pread(self._descriptor, length, offset)

    def prepare(self, need_bytes: int, *, is_map_held: bool) -> None:
        """Ensure space for a transaction of at most ``need_bytes``. This thread must have no open transaction.

        Raises:
            StorageFull: There is no space. Nothing was written.
            OSError, lmdb.Error: The disk failed.
        """
        need_bytes += PATH_BYTES
        used_bytes = self._used_bytes()
        if used_bytes + need_bytes > self._map_bytes and not is_map_held:
            with contextlib.suppress(AddressSpaceFull):  # free pages may suffice; if not, LMDB fails before writing
                self._grow_map(used_bytes + need_bytes)
        missing_bytes = used_bytes + need_bytes - self._file_bytes
        if missing_bytes <= 0 or self._allocate(missing_bytes):
            return
        with self._lock:  # excludes this process's own readers, except snapshots
            is_held_back = is_map_held or has_open_readers(self._env)
        if not is_held_back and used_bytes - self._live_bytes() >= _FREE_PAGES_FACTOR * need_bytes:
            # Free pages suffice. Still extend the file over every page that LMDB may use: a short file counts as
            # corrupt.
            with contextlib.suppress(OSError):
                os.ftruncate(self._descriptor, self._file_bytes + missing_bytes)
                self._file_bytes += missing_bytes
                return
        raise StorageFull(
            f"{self._data_path}: no space for {need_bytes} bytes more ({DISK_FULL}); nothing was written. "
            "Free some space; the node retries by itself."
        )

    def grow_map_again(self, *, is_map_held: bool) -> None:
        """Enlarge the memory map by one step after LMDB reported it full.

        Raises ``StorageFull`` if an open snapshot prevents that, or ``AddressSpaceFull``.
        """
        if is_map_held:
            raise StorageFull(
                f"{self._data_path}: its LMDB memory map of {self._map_bytes} bytes is full and can't grow while a "
                "snapshot of the state is being sent; nothing was written. The node retries by itself when the "
                "transfer ends."
            )
        self._grow_map(self._map_bytes + 1)

    def reserve(self, ahead_bytes: int) -> None:
        """Enlarge the memory map to ``ahead_bytes`` beyond the used pages. This takes address space, not RAM or disk.

        If that fails, the amount is halved repeatedly. Raises ``AddressSpaceFull`` if not even one step fits.
        """
        try:
            self._grow_map(self._used_bytes() + ahead_bytes)
        except AddressSpaceFull:
            if ahead_bytes <= self._step_bytes:
                raise
            self.reserve(ahead_bytes // 2)

    def free_bytes(self) -> int:
        """Return the bytes in reusable pages."""
        return self._used_bytes() - self._live_bytes()

    def finish_commit(self) -> None:
        """Make an LMDB commit durable on macOS, where its last write may be in a cache. Raises ``OSError``."""
        if has_volatile_drive_cache():
            fsync(self._descriptor, self._data_path)

    def close(self) -> None:
        """Close the descriptor of the state file."""
        os.close(self._descriptor)

    def _grow_map(self, wanted_bytes: int) -> None:
        if wanted_bytes <= self._map_bytes:
            return
        steps = -(-(wanted_bytes - self._map_bytes) // self._step_bytes)
        step_bytes = -(-self._step_bytes // self._page_size) * self._page_size
        with self._lock:
            enlarge_map(self._env, self._map_bytes + steps * step_bytes)
            self._map_bytes += steps * step_bytes

    def _used_bytes(self) -> int:
        return (int(self._env.info()["last_pgno"]) + 1) * self._page_size

    def _live_bytes(self) -> int:
        """Return the bytes in live pages, excluding the pages of the free list itself."""
        with self._lock, begin_reading(self._env) as transaction:
            stats = [transaction.stat(tree) for tree in self._trees]
        stats.append(self._env.stat())
        pages = sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats)
        return (int(pages) + 2) * self._page_size

    def _allocate(self, missing_bytes: int) -> bool:
        """Preallocate at least ``missing_bytes``. Return False if the disk is full."""
        step = min(max(self._file_bytes // 8, _ALLOCATION_MIN), _ALLOCATION_MAX)
        for wanted in (max(step, missing_bytes), missing_bytes):
            if allocate_blocks(self._descriptor, self._file_bytes, wanted, is_written=False):
                self._file_bytes += wanted
                return True
        return False
