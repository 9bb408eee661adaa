"""Where a state stands, how large it is and which of its rows are damaged, for whoever only looks at it.

A snapshot of a state that another process keeps, read from its file: it costs that process nothing.

The same snapshot gives the same bytes here and there. While it is open its owner's file grows by what is written, as it
does for a snapshot of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Final

import attrs
import lmdb

from replog.errors import Damaged, StorageError
from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.membership import Membership
from replog.paxos.values import decode_membership
from replog.storage.lmdb.meta_pages import UnfinishedCommit
from replog.storage.lmdb.read_only import PinnedEnvironment, pinned, pinned_records, pinned_rows

from .environment import POSITION_KEY, STATE_LAYOUT, decode_position
from .errors import StateFile, UnknownFormat, describe_damaged, rebuild, unknown_format
from .interface import BARE_KEY, GENESIS_KEY, MEMBERSHIP_KEY
from .rows import RECORDS, SUM_BYTES, TREE_NAMES, is_sound
from .snapshot_stream import LmdbStateSnapshot

DAMAGED_ROWS_SHOWN: Final = 20


@attrs.frozen(kw_only=True)
class StateReport:
    """The facts of ``state/`` at one moment.

    Parameters
    ----------
    applied_through: the slot that the data on the disk stands at; the log is replayed from there.
    row_count: rows of the state machine and of the sessions.
    file_bytes: size of the file, part of it allocated ahead of use.
    live_bytes, free_bytes: pages in use, and pages that LMDB will use again.
    unfinished: a flush that is whole but for its root page.
    is_bare: a witness keeps no state: nothing but its position is here.
    installed_through: where the state stood when it came from another node; 0 if it never did.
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


def look_at_state(path: Path) -> StateReport:
    """Check the structure of the state in the folder ``path`` and report on it.

    Raises ``StorageError`` or ``Damaged``, see ``pinned``.
    """
    with _pinned_state(path) as environment:
        return _report(environment)


def verify_state(path: Path) -> tuple[StateReport, list[str]]:
    """Check the structure of the state in the folder ``path`` and every row of it; returns what is wrong with rows.

    Raises ``StorageError`` or ``Damaged``, see ``pinned``.
    """
    with _pinned_state(path) as environment:
        return _report(environment), damaged_rows(environment)


@contextmanager
def _pinned_state(path: Path) -> Iterator[PinnedEnvironment]:
    try:
        with pinned(path, STATE_LAYOUT, next_step=rebuild(path)) as environment:
            yield environment
    except UnknownFormat as error:
        raise unknown_format(path, error) from error


def damaged_rows(environment: PinnedEnvironment) -> list[str]:
    """A sentence a damaged row; of many, the first ones and how many there are."""
    found: list[str] = []
    count = 0
    for tree, handle in enumerate(environment.trees):
        for key, stored in environment.transaction.cursor(handle):
            if not is_sound(tree, bytes(key), bytes(stored)):
                count += 1
                if count <= DAMAGED_ROWS_SHOWN:
                    found.append(describe_damaged(tree, bytes(key)))
    if count > len(found):
        found.append(f"{count - len(found):,} more rows fail their checksums")
    return found


def _report(environment: PinnedEnvironment) -> StateReport:
    position = decode_position(bytes(environment.transaction.get(POSITION_KEY, b"")), allow_first_release=True)
    pages = environment.pages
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
    )


class _Pinned(StateFile):
    """Satisfies ``snapshot.SnapshotSource``, for one snapshot; whoever pinned the file lets it go."""

    def __init__(self, path: Path, transaction: lmdb.Transaction[bytes], trees: Sequence[Any]) -> None:
        super().__init__(path)
        self.trees = trees
        self._transaction = transaction

    def begin_snapshot(self, _snapshot: object, _ahead_bytes: int) -> lmdb.Transaction[bytes]:
        return self._transaction

    def end_snapshot(self, _snapshot: object) -> None:
        """There is nothing to do."""


class RecordsBeside:
    """Single records of a state that is only looked at; satisfies ``apply.records.Records``."""

    def __init__(self, path: Path, read: Callable[[bytes, bytes], bytes | None]) -> None:
        self._file = StateFile(path)
        self._read = read

    def get_record(self, key: bytes) -> bytes | None:
        """None: there is none. Raises ``Damaged``."""
        try:
            stored = self._read(TREE_NAMES[RECORDS], key)
        except Damaged as error:
            raise self._file.damaged(error) from error
        if stored is not None and not is_sound(RECORDS, key, stored):
            raise self._file.damaged_row(RECORDS, key)
        return None if stored is None else stored[:-SUM_BYTES]


@contextmanager
def records_beside(path: Path) -> Iterator[RecordsBeside]:
    """Those of the state in the folder ``path``. Raises as ``snapshot_beside`` does."""
    try:
        with pinned_records(path, STATE_LAYOUT, next_step=rebuild(path)) as read:
            yield RecordsBeside(path, read)
    except UnknownFormat as error:
        raise unknown_format(path, error) from error


def read_genesis(path: Path) -> bytes:
    """With which batch the cluster began whose state is in the folder ``path``; empty where nothing there says so."""
    return _read_record(path, GENESIS_KEY)


def read_members(path: Path) -> Membership | None:
    """Who belongs where the state in the folder ``path`` stands; None where nothing there says so."""
    return decode_membership(_read_record(path, MEMBERSHIP_KEY))


def _read_record(path: Path, key: bytes) -> bytes:
    """Empty where it is not there, or can't be read."""
    try:
        with records_beside(path) as records:
            return records.get_record(key) or b""
    except StorageError:
        return b""


@contextmanager
def snapshot_beside(path: Path) -> Iterator[LmdbStateSnapshot]:
    """The state in the folder ``path`` as its owner made it durable last.

    Raises
    ------
    PermissionError: this user may not read it.
    StorageError: it can't be read, or another release wrote it.
    Damaged: it is damaged, as far as it was looked at.
    """
    try:
        with pinned_rows(path, STATE_LAYOUT, next_step=rebuild(path)) as (transaction, trees):
            yield LmdbStateSnapshot(_Pinned(path, transaction, trees), 0, lambda _snapshot: None)
    except UnknownFormat as error:
        raise unknown_format(path, error) from error
