"""A snapshot of a state that another process keeps, read from its file: it costs that process nothing.

The same snapshot gives the same bytes here and there. While it is open its owner's file grows by what is written, as it
does for a snapshot of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import lmdb

from replog.errors import Damaged, StorageError
from replog.paxos.membership import Membership
from replog.paxos.values import decode_membership
from replog.storage.lmdb.read_only import pinned_records, pinned_rows

from .environment import STATE_LAYOUT
from .errors import StateFile, UnknownFormat, rebuild, unknown_format
from .interface import GENESIS_KEY, MEMBERSHIP_KEY
from .rows import RECORDS, SUM_BYTES, TREE_NAMES, is_sound
from .snapshot_stream import LmdbStateSnapshot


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
