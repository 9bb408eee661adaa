"""Space for the log: how large its map is, how much of the disk it has taken, and when it is nearly full.

LMDB wants to know the size of its map beforehand, and finds out that a disk is full in the middle of a commit, when it
is too late to say no. So space is made *before* a transaction begins: the map grows in steps, and the file's blocks are
allocated ahead of use. What can't be allocated is refused while nothing has been tried, which makes it safe to try
again later; a failed commit never is.

Two thresholds. ``is_nearly_full`` is the early one: new commands are refused while promises, acceptances already under
way and compaction go on in the space that is left. Only when that is used up too does a write raise ``StorageFull``.
"""

from __future__ import annotations

import contextlib
import os
import threading
from pathlib import Path
from typing import Any, Final

import attrs
import lmdb
from attrs.validators import ge, instance_of, optional

from replog.errors import AddressSpaceFull, StorageError, StorageFull
from replog.paxos.option_validation import kinds_checked
from replog.storage.files.preallocation import DISK_FULL, are_blocks_given, take_blocks
from replog.storage.lmdb.environment import begin_reading, enlarge_map, is_looked_at, whole_pages

MIB: Final = 2**20
PATH_BYTES: Final = 128 * 1024
"""Pages that any transaction rewrites on the way to its records, several times over."""
_ALLOCATION_BYTES: Final = MIB // 4


@attrs.frozen(kw_only=True, field_transformer=kinds_checked)
class LogLimits:
    """How large the log may become, and how early it says so.

    Raises
    ------
    ValueError: a limit is too small to work with.
    """

    map_step_bytes: int = attrs.field(default=64 * MIB, validator=ge(MIB))
    """The map grows by this much at a time (or a quarter of itself, if that is more)."""
    reserve_bytes: int = attrs.field(default=64 * MIB, validator=ge(0))
    """With less space than this the log is nearly full; it has space again at five quarters of it."""
    bytes_max: int | None = attrs.field(default=None, validator=optional(ge(4 * MIB)))
    """Quota of the log's file; None: the disk is the limit. The journal comes on top."""
    recover_bytes_max: int = attrs.field(default=256 * MIB, validator=ge(0))
    """How many bytes of chosen records are verified when the log is opened, newest first; a scrub does the rest."""
    journal: bool = attrs.field(default=True, validator=instance_of(bool))
    """Whether writes are made durable in a journal of 8 MiB first, by one flush of the disk instead of two."""


class LogSpace:
    """Belongs to one store; ``prepare`` to its writer's thread, ``is_nearly_full`` to any."""

    def __init__(
        self, env: lmdb.Environment, slots: Any, data_path: Path, limits: LogLimits, map_lock: threading.Lock
    ) -> None:
        self._env = env
        self._slots = slots
        self._data_path = data_path
        self._limits = limits
        self._map_lock = map_lock
        self._descriptor = os.open(data_path, os.O_RDWR | os.O_CLOEXEC)
        info = env.info()
        self._page_size: int = env.stat()["psize"]
        self._map_bytes: int = info["map_size"]
        self._file_bytes = os.fstat(self._descriptor).st_size
        self._spare_bytes = 0
        self._reserved_bytes = 0
        self._is_nearly_full = False
        self._is_refused = False
        """By the system, when blocks were asked for last. Then the room that it tells is not for this process."""

    @property
    def file_bytes(self) -> int:
        """Size of the file, allocated ahead of use."""
        return self._file_bytes

    def prepare(self, need_bytes: int, *, is_essential: bool) -> None:
        """Make space for a transaction of at most ``need_bytes``; no transaction may be open in this process.

        ``is_essential``: a promise or a compaction, which may use the last space there is; it is refused only while
        somebody looks at the log and holds that back.

        Raises
        ------
        OSError: the disk failed while blocks were taken.
        StorageFull: there is no space; nothing was written, so the same write may be tried again later.
        """
        need_bytes += PATH_BYTES
        if not self._take(need_bytes) and (not is_essential or self._is_held_back(need_bytes)):
            raise self._full(need_bytes)

    def reserve(self, need_bytes: int) -> bool:
        """Keep space for ``need_bytes`` of a transaction that comes later, until ``release``; False if there is none.

        No transaction may be open in this process. Raises ``OSError`` if the disk failed while blocks were taken.
        """
        if not self._reserved_bytes:
            need_bytes += PATH_BYTES
        if not self._take(need_bytes):
            return False
        self._reserved_bytes += need_bytes
        return True

    def release(self) -> None:
        """What was reserved is used."""
        self._reserved_bytes = 0

    def _take(self, need_bytes: int) -> bool:
        """Take ``need_bytes`` from what is allocated and unused, allocating more first; False: there is no space."""
        if need_bytes <= self._spare_bytes:
            self._spare_bytes -= need_bytes
            return True
        used_bytes = self._refresh()
        with contextlib.suppress(AddressSpaceFull):  # free pages may do; if not, LMDB says so before it writes
            self.grow_map(used_bytes + self._reserved_bytes + need_bytes)
        missing_bytes = need_bytes - self._spare_bytes
        if missing_bytes > 0 and not self._allocate(missing_bytes):
            return self._has_free_pages(need_bytes + self._reserved_bytes)
        self._spare_bytes -= need_bytes
        return True

    def _full(self, need_bytes: int) -> StorageFull:
        return StorageFull(
            f"{self._data_path}: no space for {need_bytes} bytes more ({self._limit_text()}); "
            "nothing was written. Make space there."
        )

    def grow_map(self, wanted_bytes: int) -> None:
        """Make the map at least this large, in steps. Raises ``AddressSpaceFull``: the process has no room for it."""
        if wanted_bytes <= self._map_bytes:
            return
        step = max(self._limits.map_step_bytes, self._map_bytes // 4)
        steps = -(-(wanted_bytes - self._map_bytes) // step)
        map_bytes = self._map_bytes + steps * (step // self._page_size * self._page_size + self._page_size)
        with self._map_lock:
            enlarge_map(self._env, map_bytes)
        self._map_bytes = map_bytes

    def grow_map_again(self) -> None:
        """The estimate was too low (LMDB said the map is full, and wrote nothing): one more step."""
        self._spare_bytes = 0
        self.grow_map(self._map_bytes + 1)

    def is_nearly_full(self) -> bool:
        """Whether new commands should be refused; cheap enough to ask every second."""
        left_bytes, reserve = self.left_bytes(), self._reserve_bytes
        self._is_nearly_full = left_bytes < (reserve * 5 // 4 if self._is_nearly_full else reserve)
        return self._is_nearly_full

    def is_short(self) -> bool:
        """Whether what is kept for others alone should go: in time, before new commands are refused."""
        return self.left_bytes() < 2 * self._reserve_bytes

    @property
    def _reserve_bytes(self) -> int:
        quota = self._limits.bytes_max
        return self._limits.reserve_bytes if quota is None else min(self._limits.reserve_bytes, quota // 4)

    def left_bytes(self) -> int:
        """What can still be written: unallocated disk or quota, allocated and unused, and half of the free pages."""
        outside = self._disk_bytes()
        if self._limits.bytes_max is not None:
            outside = min(outside, max(0, self._limits.bytes_max - self._file_bytes))
        wanted = max(_ALLOCATION_BYTES, self._reserve_bytes)
        if self._is_refused and outside >= wanted:
            is_there_more = are_blocks_given(self._data_path.parent, self._file_bytes, wanted)
            outside = outside if is_there_more else 0
        last_bytes = self._last_page_bytes()
        ahead = max(0, self._file_bytes - last_bytes)
        return outside + ahead + (last_bytes - self._live_bytes()) // 2

    def used_and_free_bytes(self) -> tuple[int, int]:
        """Pages in use, and pages that transactions may use again; from any thread."""
        live_bytes = self._live_bytes()
        return live_bytes, self._last_page_bytes() - live_bytes

    def free_bytes(self) -> int:
        """Pages that transactions may use again; 0 if it can't be read."""
        try:
            return self.used_and_free_bytes()[1]
        except (lmdb.Error, StorageError):
            return 0

    def close(self) -> None:
        """Let go of the file."""
        os.close(self._descriptor)

    def _last_page_bytes(self) -> int:
        return (int(self._env.info()["last_pgno"]) + 1) * self._page_size

    def _live_bytes(self) -> int:
        """Pages in use, but for those of the list of free pages."""
        with self._map_lock, begin_reading(self._env) as transaction:
            stats = (transaction.stat(self._slots), self._env.stat())
        pages = sum(stat["branch_pages"] + stat["leaf_pages"] + stat["overflow_pages"] for stat in stats)
        return (int(pages) + 2) * self._page_size

    def _refresh(self) -> int:
        """Learn how much of the allocated file is in use; returns that.

        LMDB may have gone beyond what was estimated: zeros ahead of use must begin where the file really ends.
        """
        used_bytes = self._last_page_bytes()
        if used_bytes > self._file_bytes:
            self._file_bytes = max(used_bytes, os.fstat(self._descriptor).st_size)
        self._spare_bytes = self._file_bytes - used_bytes - self._reserved_bytes
        return used_bytes

    def _allocate(self, missing_bytes: int) -> bool:
        """Take blocks for ``missing_bytes`` and more ahead of use; False if there are none."""
        self._is_refused = False
        for wanted in (max(_ALLOCATION_BYTES, whole_pages(missing_bytes)), whole_pages(missing_bytes)):
            if self._limits.bytes_max is not None and self._file_bytes + wanted > self._limits.bytes_max:
                continue
            if take_blocks(self._descriptor, self._file_bytes, wanted, is_written=True):
                self._file_bytes += wanted
                self._spare_bytes += wanted
                self._is_refused = False
                return True
            self._is_refused = True
        return False

    def _has_free_pages(self, need_bytes: int) -> bool:
        """Whether pages that compaction freed will do; twice the need, since those freed last must rest."""
        if self._is_held_back(2 * need_bytes):
            return False
        ahead_bytes = self._spare_bytes + self._reserved_bytes
        return self._last_page_bytes() - self._live_bytes() + ahead_bytes >= 2 * need_bytes

    def _is_held_back(self, need_bytes: int) -> bool:
        """Whether somebody looks at the log, who keeps LMDB from using free pages again, and the disk has no others.

        It would find out in the middle of a commit. ``bytes_max`` is no such end: the file goes beyond it meanwhile.
        """
        if not self._is_refused and self._disk_bytes() >= need_bytes:
            return False
        with self._map_lock:  # nobody reads in this process
            return is_looked_at(self._env)

    def _disk_bytes(self) -> int:
        """What the disk has, as the system tells it."""
        disk = os.statvfs(self._data_path)
        return disk.f_bavail * disk.f_frsize

    def _limit_text(self) -> str:
        if self._limits.bytes_max is None or self._is_refused:
            return DISK_FULL
        return f"its quota, [log] bytes_max, is {self._limits.bytes_max} bytes"
