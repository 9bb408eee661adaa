"""The log in a folder: LMDB, its journal's file, and the one store over both.

Never: leave LMDB open where the journal is refused.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from .interface import Identity
from .journal.file import FileOnDisk, name_of
from .journal.store import JournaledLogStore
from .lmdb_store import LmdbLogStore
from .space import LogLimits


def open_log(
    path: Path, expected: Identity | None, limits: LogLimits | None = None, *, on_begun: Callable[[], None]
) -> JournaledLogStore:
    """The log in the folder ``path``, see ``open_log_environment``, and its journal, see ``open_journal``.

    Nothing that is found in the journal is in the log before ``recover``, which calls ``on_begun``. Raises
    ``StorageError``.
    """
    limits = limits or LogLimits()
    log = LmdbLogStore.open(path, expected, limits)
    try:
        return JournaledLogStore(log, FileOnDisk(name_of(path)), is_wanted=limits.journal, on_begun=on_begun)
    except BaseException:
        log.close()
        raise
