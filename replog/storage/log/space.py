"""Manage the log's disk space and memory map, and detect a nearly full disk.

LMDB has a fixed map size, and notices a full disk only in the middle of a commit, which is fatal. So the map is
enlarged and disk blocks are preallocated before each transaction. If that fails, nothing has been written and the write
can safely be retried.

There are two thresholds. Once ``is_nearly_full`` is true, the node refuses new commands, while promises, in-flight
accepts and compaction use the remaining space. Only when that is exhausted does a write raise ``StorageFull``.

Promises and compaction may use the last pages, and a promise without a reservation goes directly to LMDB. A promise
queued behind a waiting acceptance waits too, because the core relies on write order.
"""

import contextlib
import os
import threading
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import attrs
import lmdb
from attrs.validators import ge, instance_of, optional

from replog.errors import AddressSpaceFull, StorageError, StorageFull
from replog.paxos.option_validation import with_type_checks
from replog.process.operating_system import free_disk_bytes, fsync, has_volatile_drive_cache
from replog.storage.files.file_systems import is_copy_on_write, usable_bytes
from replog.storage.files.preallocation import DISK_FULL, allocate_blocks, can_allocate
from replog.storage.lmdb.environment import begin_reading, enlarge_map, has_open_readers, live_pages, whole_pages
from replog.storage.lmdb.long_readers import ReaderWatch

MIB: Final = 2**20
PATH_BYTES: Final = 128 * 1024
"""A generous allowance for the branch and metadata pages that every transaction rewrites."""
_ALLOCATION_BYTES: Final = MIB // 4
_OWN_SHARE: Final = 16
"""The log itself must be able to write one part in this many of the reserve."""


@attrs.frozen(kw_only=True, field_transformer=with_type_checks)
class LogLimits:
    """Size limits and storage options of the log.

    Raises:
        ValueError: A limit is too small.
    """

    map_step_bytes: int = attrs.field(default=64 * MIB, validator=ge(MIB))
    """The log's memory map grows by this much at a time, or by a quarter of its size if that is more."""
    reserve_bytes: int = attrs.field(default=64 * MIB, validator=ge(0))
    """With less space than this for the log or state, the node accepts only commands that free space, until there is
    1.25 times as much. Free pages inside the files count as available.
    """
    bytes_max: int | None = attrs.field(default=None, validator=optional(ge(4 * MIB)))
    """The size limit of the log file, excluding the journal. If None, only the disk limits it."""
    recover_bytes_max: int = attrs.field(default=256 * MIB, validator=ge(0))
    """How many bytes of the newest committed records are verified at startup. A background scrub checks the rest."""
    journal: bool = attrs.field(default=True, validator=instance_of(bool))
    """Whether writes go to an 8 MiB write-ahead journal first, which needs one fsync per commit instead of two."""

    @property
    def effective_reserve_bytes(self) -> int:
        """``reserve_bytes``, but at most a quarter of ``bytes_max``."""
        return self.reserve_bytes if self.bytes_max is None else min(self.reserve_bytes, self.bytes_max // 4)


class LogSpace:
    """Space accounting for one log. Only the writing thread may call ``prepare``; any may call ``is_nearly_full``."""

    def __init__(
        self, env: lmdb.Environment, slots: Any, data_path: Path, limits: LogLimits, map_lock: threading.Lock
    ) -> None:
        self._data_path = data_path
        self._limits = limits
        self._map_lock = map_lock
        self._reserve_bytes = limits.effective_reserve_bytes
        self._is_copy_on_write = is_copy_on_write(data_path)
        self._is_nearly_full = False
        self.state_spare_bytes: Callable[[], int] = int
        """Returns the space inside the state file that new rows can use, if that file is on the same disk."""
        self.attach(env, slots)

    def attach(self, env: lmdb.Environment, slots: Any) -> None:
        """Start accounting for a newly opened log file. The caller closes the descriptor of the previous one."""
        self._env = env
        self._slots = slots
        self.readers = ReaderWatch()
        self._descriptor = os.open(self._data_path, os.O_RDWR | os.O_CLOEXEC)
        info = env.info()
        self._page_size: int = env.stat()["psize"]
        self._map_bytes: int = info["map_size"]
        self._file_bytes = os.fstat(self._descriptor).st_size
        self._spare_bytes = 0
        """The preallocated bytes of the file that are neither used nor reserved."""
        self._reserved_bytes = 0
        """The bytes that are reserved for the next transaction."""
        self._is_refused = False
        """Whether the last allocation failed. If so, a quota may apply and the reported free space is unreliable."""

    @property
    def file_bytes(self) -> int:
        """The size of the log file, including preallocated space."""
        return self._file_bytes

    def prepare(self, need_bytes: int, *, is_essential: bool) -> None:
        """Ensure space for a transaction of at most ``need_bytes``. No transaction may be open in this process.

        Args:
            is_essential: The transaction is a promise or a compaction, which may use the last free space. It is refused
                only while a reader pins the free pages.

        Raises:
            OSError: The disk failed during preallocation.
            StorageFull: There is no space. Nothing was written, so the write may be retried.
        """
        need_bytes += PATH_BYTES
        if not self._take(need_bytes) and (not is_essential or self._is_blocked_by_reader(need_bytes)):
            raise self._full(need_bytes)

    def reserve(self, need_bytes: int) -> bool:
        """Reserve ``need_bytes`` for a later transaction, until ``release``. Return False if there is no space.

        No transaction may be open in this process. Raises ``OSError`` if the disk fails during preallocation.
        """
        if not self._reserved_bytes:
            need_bytes += PATH_BYTES
        if not self._take(need_bytes):
            return False
        self._reserved_bytes += need_bytes
        return True

    def release(self) -> None:
        """Clear all reservations, after the transaction that used them."""
        self._reserved_bytes = 0

    def _take(self, need_bytes: int) -> bool:
        """Deduct ``need_bytes`` from the preallocated space, allocating more if needed. Return False if that fails."""
        if need_bytes <= self._spare_bytes:
            self._spare_bytes -= need_bytes
            return True
        used_bytes = self._refresh()
        with contextlib.suppress(AddressSpaceFull):  # free pages may suffice; if not, LMDB fails before writing
            self.grow_map(used_bytes + self._reserved_bytes + need_bytes)
        missing_bytes = need_bytes - self._spare_bytes
        if missing_bytes > 0 and not self._allocate(missing_bytes):
            return self._has_free_pages(need_bytes + self._reserved_bytes)
        self._spare_bytes -= need_bytes
        return True

    def _full(self, need_bytes: int) -> StorageFull:
        return StorageFull(
            f"{self._data_path}: no space for {need_bytes} bytes more ({self._limit_text()}); "
            "nothing was written. Free some space."
        )

    def grow_map(self, wanted_bytes: int) -> None:
        """Enlarge the memory map in whole steps to at least ``wanted_bytes``. Raises ``AddressSpaceFull``."""
        if wanted_bytes <= self._map_bytes:
            return
        step = max(self._limits.map_step_bytes, self._map_bytes // 4)
        steps = -(-(wanted_bytes - self._map_bytes) // step)
        map_bytes = self._map_bytes + steps * (step // self._page_size * self._page_size + self._page_size)
        with self._map_lock:
            enlarge_map(self._env, map_bytes)
        self._map_bytes = map_bytes

    def grow_map_again(self) -> None:
        """Enlarge the memory map by one step, after LMDB reported it full because the estimate was too low."""
        self._spare_bytes = 0
        self.grow_map(self._map_bytes + 1)

    def is_nearly_full(self) -> bool:
        """Return whether space is so low that new commands should be refused. Cheap enough to call every second.

        Free pages in the state file count towards most of the reserve: the state will not take the disk space that is
        left, and the log needs little when it is compacted early. They are no help against the log's own quota.
        """
        wanted = self._reserve_bytes * 5 // 4 if self._is_nearly_full else self._reserve_bytes
        credit = min(self.state_spare_bytes(), wanted - wanted // _OWN_SHARE)
        self._is_nearly_full = self.left_bytes(credit) < wanted
        return self._is_nearly_full

    def is_exhausted(self) -> bool:
        """Return whether the emergency reserve is used up too, so that even commands that free space are refused."""
        return self.left_bytes() < min(self._reserve_bytes // (2 * _OWN_SHARE), 8 * MIB)

    def is_short(self) -> bool:
        """Return whether disk space is below twice the emergency reserve, so that the log should be compacted early."""
        return self.left_bytes() < 2 * self._reserve_bytes

    def left_bytes(self, credit_bytes: int = 0) -> int:
        """Return the writable space: free disk or quota, plus preallocated space, plus half of the reusable pages.

        ``credit_bytes`` counts as free disk space.
        """
        disk_bytes = self._disk_bytes()
        outside = disk_bytes + credit_bytes
        if self._limits.bytes_max is not None:
            outside = min(outside, max(0, self._limits.bytes_max - self._file_bytes))
        wanted = max(_ALLOCATION_BYTES, self._reserve_bytes)
        if self._is_refused and min(outside, disk_bytes) >= wanted:
            is_there_more = can_allocate(self._data_path.parent, self._file_bytes, wanted)
            outside = outside if is_there_more else 0
        with self._map_lock:
            last_bytes = self._last_page_bytes()
            self.readers.update(self._env, last_bytes)
            inside = max(0, self._file_bytes - last_bytes)
            inside += 0 if self.readers.reader else (last_bytes - self._live_bytes()) // 2
        return outside + (usable_bytes(inside, disk_bytes) if self._is_copy_on_write else inside)

    def used_and_free_bytes(self) -> tuple[int, int]:
        """Return the bytes in live pages and in reusable pages. Safe to call from any thread."""
        with self._map_lock:
            live_bytes = self._live_bytes()
            return live_bytes, self._last_page_bytes() - live_bytes

    def free_bytes(self) -> int:
        """Return the bytes in reusable pages, or 0 if LMDB cannot be read."""
        try:
            return self.used_and_free_bytes()[1]
        except lmdb.Error, StorageError:
            return 0

    def finish_commit(self) -> None:
        """Make an LMDB commit durable on macOS, where its last write may be in a cache. Raises ``OSError``."""
        if has_volatile_drive_cache():
            fsync(self._descriptor, self._data_path)

    @property
    def descriptor(self) -> int:
        """The open descriptor of the log file."""
        return self._descriptor

    def close(self) -> None:
        """Close the descriptor of the log file."""
        os.close(self._descriptor)

    def _last_page_bytes(self) -> int:
        return (int(self._env.info()["last_pgno"]) + 1) * self._page_size

    def _live_bytes(self) -> int:
        """Return the bytes in live pages, excluding the pages of the free list itself."""
        with begin_reading(self._env) as transaction:
            stats = (transaction.stat(self._slots), self._env.stat())
        return live_pages(stats) * self._page_size

    def _refresh(self) -> int:
        """Recompute the unused preallocated space, and return the number of bytes in use.

        LMDB may have grown the file beyond the estimate, and zero-filling must start at the file's real end.
        """
        used_bytes = self._last_page_bytes()
        if used_bytes > self._file_bytes:
            self._file_bytes = max(used_bytes, os.fstat(self._descriptor).st_size)
        self._spare_bytes = self._file_bytes - used_bytes - self._reserved_bytes
        return used_bytes

    def _allocate(self, missing_bytes: int) -> bool:
        """Preallocate at least ``missing_bytes``. Return False if the disk or the quota has no space."""
        self._is_refused = False
        for wanted in (max(_ALLOCATION_BYTES, whole_pages(missing_bytes)), whole_pages(missing_bytes)):
            if self._limits.bytes_max is not None and self._file_bytes + wanted > self._limits.bytes_max:
                continue
            # Zeroing shortens a commit's fsync, but costs a write. With the journal, no reply depends on that fsync.
            if allocate_blocks(self._descriptor, self._file_bytes, wanted, is_written=not self._limits.journal):
                self._file_bytes += wanted
                self._spare_bytes += wanted
                self._is_refused = False
                return True
            self._is_refused = True
        return False

    def _has_free_pages(self, need_bytes: int) -> bool:
        """Return whether a write of ``need_bytes`` fits into the space that the log file already has.

        Twice that amount must be free, because LMDB cannot reuse recently freed pages yet.
        """
        if self._is_blocked_by_reader(2 * need_bytes):
            return False
        ahead_bytes = self._spare_bytes + self._reserved_bytes
        return self.used_and_free_bytes()[1] + ahead_bytes >= 2 * need_bytes

    def _is_blocked_by_reader(self, need_bytes: int) -> bool:
        """Return whether the disk is full while an open read transaction stops LMDB from reusing free pages.

        A commit would then fail midway. Reaching the log's size limit (``bytes_max``) does not count as a full disk
        here, because the file may exceed that limit while the reader is open.
        """
        if not self._is_refused and self._disk_bytes() >= need_bytes:
            return False
        with self._map_lock:  # excludes this process's own readers
            return has_open_readers(self._env)

    def _disk_bytes(self) -> int:
        """Return the free disk space that ``statvfs`` reports."""
        return free_disk_bytes(self._data_path)

    def _limit_text(self) -> str:
        if self._limits.bytes_max is None or self._is_refused:
            return DISK_FULL
        return f"its quota, [log] bytes_max, is {self._limits.bytes_max} bytes"
