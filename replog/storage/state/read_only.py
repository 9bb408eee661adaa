"""Read a state from another process: report on it, verify its rows, or take a snapshot.

The node may be running and does no work for these reads. A snapshot taken here has the same bytes as one that the node
takes. While a snapshot is open, the node's file grows by everything that the node writes.
"""

import os
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import chain, islice
from pathlib import Path
from typing import Any, Final

import attrs
import lmdb

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import decode_membership
from replog.storage.lmdb.meta_pages import UnfinishedCommit, read_roots
from replog.storage.lmdb.page_check import RecordProgress, no_progress
from replog.storage.lmdb.prefetch import Prefetcher
from replog.storage.lmdb.read_only import PinnedEnvironment, pinned, pinned_records, pinned_rows

from .cache_warming import start_warming
from .environment import POSITION_KEY, STATE_LAYOUT, decode_position
from .errors import StateFile, UnknownFormat, describe_damaged, rebuild, unknown_format
from .interface import BARE_KEY, GENESIS_KEY, MEMBERSHIP_KEY, TIMER_COUNT_KEY
from .row_checksums import RECORDS, SUM_BYTES, TREE_NAMES, damaged_keys, is_sound
from .snapshot_stream import LmdbStateSnapshot

DAMAGED_ROWS_SHOWN: Final = 20
_ROWS_PER_REPORT: Final = 1_000


@attrs.frozen(kw_only=True)
class StateReport:
    """A point-in-time summary of ``state/``.

    Attributes:
        applied_through: The last slot in the state on disk. A starting node replays the log from there.
        row_count: The number of rows of the state machine and the sessions.
        file_bytes: The file size, including preallocated space.
        live_bytes: The size of the pages in use.
        free_bytes: The size of the pages that LMDB can reuse.
        unfinished: A flush that is complete except for writing LMDB's meta page, if any.
        is_bare: Whether this is a witness's state, which has no state machine data.
        installed_through: The slot of the last installed snapshot; 0 if none was installed.
        timer_count: The number of pending timers.
    """

    applied_through: Slot
    row_count: int
    page_count: int
    file_bytes: int
    live_bytes: int
    free_bytes: int
    unfinished: UnfinishedCommit | None
    is_bare: bool = False
    installed_through: Slot = BEFORE_LOG
    timer_count: int = 0


def inspect_state(path: Path, progress: RecordProgress = no_progress) -> StateReport:
    """Check the structure of the state in the directory ``path``, and return a summary.

    Raises ``StorageError`` if the file is missing or unreadable, and ``Damaged`` if it is corrupt.
    """
    with _pinned_state(path, progress) as environment:
        return _report(environment)


def verify_state(path: Path, progress: RecordProgress = no_progress) -> tuple[StateReport, list[str]]:
    """Check the structure and every row of the state in ``path``. Return a summary and a list of corrupt rows.

    Raises ``StorageError`` if the file is missing or unreadable, and ``Damaged`` if its structure is corrupt.
    """
    with _pinned_state(path, progress) as environment:
        return _report(environment), damaged_rows(environment, progress)


@contextmanager
def _pinned_state(path: Path, progress: RecordProgress) -> Iterator[PinnedEnvironment]:
    with (
        _refusing_unknown_format(path),
        pinned(path, STATE_LAYOUT, next_step=rebuild(path), progress=progress, buffers=False) as environment,
    ):
        yield environment


@contextmanager
def _refusing_unknown_format(path: Path) -> Iterator[None]:
    try:
        yield
    except UnknownFormat as error:
        raise unknown_format(path, error) from error


def damaged_rows(environment: PinnedEnvironment, progress: RecordProgress = no_progress) -> list[str]:
    """Return a message for each of the first corrupt rows, followed by a count of any others."""
    found: list[str] = []
    count = done = 0
    for tree, handle in enumerate(environment.trees):
        rows = environment.prefetcher.scan(environment.transaction, TREE_NAMES[tree], handle, b"")
        for batch, first in enumerate(rows):
            progress("verifying the checksums of the state", done + batch * _ROWS_PER_REPORT, environment.pages.entries)
            for key in damaged_keys(tree, chain([first], islice(rows, _ROWS_PER_REPORT - 1))):
                count += 1
                if count <= DAMAGED_ROWS_SHOWN:
                    found.append(describe_damaged(tree, key))
        done += environment.transaction.stat(handle)["entries"]
    if count > len(found):
        found.append(f"{count - len(found):,} more rows fail their checksums")
    return found


def _report(environment: PinnedEnvironment) -> StateReport:
    position = decode_position(bytes(environment.transaction.get(POSITION_KEY, b"")), allow_first_release=True)
    pages = environment.pages
    timers = bytes(environment.transaction.get(TIMER_COUNT_KEY, b"", db=environment.trees[RECORDS]))
    return StateReport(
        applied_through=position.applied_through,
        row_count=pages.entries,
        page_count=pages.live_pages,
        file_bytes=environment.file_bytes,
        live_bytes=pages.live_pages * pages.page_size,
        free_bytes=pages.free_pages * pages.page_size,
        unfinished=pages.unfinished,
        is_bare=environment.transaction.get(BARE_KEY, db=environment.trees[RECORDS]) is not None,
        installed_through=position.installed_through,
        timer_count=int.from_bytes(timers[:-SUM_BYTES]),
    )


class _Pinned(StateFile):
    """A ``SnapshotSource`` for a single snapshot, over a read transaction that the caller owns and closes."""

    def __init__(
        self, path: Path, transaction: lmdb.Transaction[bytes], trees: Sequence[Any], prefetcher: Prefetcher
    ) -> None:
        super().__init__(path)
        self.trees = trees
        self.prefetcher = prefetcher
        self._transaction = transaction
        self._is_warming = False
        self.closed = threading.Event()

    def begin_snapshot(self, _snapshot: object, _ahead_bytes: int) -> lmdb.Transaction[bytes]:
        return self._transaction

    def end_snapshot(self, _snapshot: object) -> None:
        """Do nothing, because the caller closes the read transaction."""

    def expect_scan(self) -> None:
        """Start warming the cache once. For a file that fits in memory, that takes far fewer reads than prefetching."""
        if not self._is_warming:
            self._is_warming = True
            root, _older = read_roots(self.prefetcher.read, os.fstat(self.prefetcher.descriptor).st_size)
            start_warming(self.data_path, (root.last_page + 1) * root.page_size, self.closed)


class ReadOnlyRecords:
    """Read-only access to the metadata records (such as client sessions) in a state file.

    Implements ``apply.records.Records``.
    """

    def __init__(self, path: Path, read: Callable[[bytes, bytes], bytes | None]) -> None:
        self._file = StateFile(path)
        self._read = read

    def get_record(self, key: bytes) -> bytes | None:
        """Return the record with this key, or None. Raises ``Damaged``."""
        try:
            stored = self._read(TREE_NAMES[RECORDS], key)
        except Damaged as error:
            raise self._file.damaged(error) from error
        if stored is None:
            return None
        if not is_sound(RECORDS, key, stored):
            raise self._file.damaged_row(RECORDS, key)
        return stored[:-SUM_BYTES]


@contextmanager
def open_records_read_only(path: Path) -> Iterator[ReadOnlyRecords]:
    """Open the metadata records (such as client sessions) of the state in ``path`` read-only.

    Raises ``PermissionError``, ``StorageError`` or ``Damaged`` if the file cannot be read.
    """
    with _refusing_unknown_format(path), pinned_records(path, STATE_LAYOUT, next_step=rebuild(path)) as read:
        yield ReadOnlyRecords(path, read)


def read_genesis(path: Path) -> bytes:
    """Return the fingerprint of the cluster's first log batch from the state in ``path``; ``b""`` if unavailable."""
    return _read_record(path, GENESIS_KEY)


def read_members(path: Path) -> Membership | None:
    """Return the membership recorded in the state in the directory ``path``, or None if it is unavailable."""
    return decode_membership(_read_record(path, MEMBERSHIP_KEY))


def _read_record(path: Path, key: bytes) -> bytes:
    """Return one metadata record from the state file, or ``b""`` if it is missing or unreadable."""
    try:
        with open_records_read_only(path) as records:
            return records.get_record(key) or b""
    except StorageError:
        return b""


@contextmanager
def open_snapshot_read_only(path: Path) -> Iterator[LmdbStateSnapshot]:
    """Open a read-only snapshot of the last flush of the state in the directory ``path``.

    Raises:
        PermissionError: This user may not read the file.
        StorageError: The file is unreadable or has an unsupported format.
        Damaged: A part of the file that was read is corrupt.
    """
    with _refusing_unknown_format(path), pinned_rows(path, STATE_LAYOUT, next_step=rebuild(path)) as opened:
        source = _Pinned(path, *opened)
        try:
            yield LmdbStateSnapshot(source, 0, lambda _snapshot: None)
        finally:
            source.closed.set()
