"""Assemble the production log store from LMDB and the write-ahead journal."""

from collections.abc import Callable
from pathlib import Path

from replog.support.cleanup import on_error

from .interface import Identity
from .journal.file import DiskJournalFile, name_of
from .journal.store import JournaledLogStore
from .lmdb_store import LmdbLogStore
from .space import LogLimits


def open_log(
    path: Path,
    expected: Identity | None,
    limits: LogLimits,
    *,
    on_begun: Callable[[], None],
    on_opened: Callable[[LmdbLogStore], None] = lambda _log: None,
) -> JournaledLogStore:
    """Open the LMDB log and the write-ahead journal in the directory ``path`` as one store.

    The journal is not replayed until ``recover``, which then calls ``on_begun``. Raises ``StorageError``; LMDB is
    closed again if the journal is refused. ``on_opened`` receives the LMDB log first.
    """
    log = LmdbLogStore.open(path, expected, limits)
    with on_error(log.close):
        on_opened(log)
        return JournaledLogStore(log, DiskJournalFile(name_of(path)), is_wanted=limits.journal, on_begun=on_begun)
