"""Whether a backup can be restored: shown by doing it, in a folder that is thrown away."""

from __future__ import annotations

import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

from replog.apply.applier import Applier
from replog.apply.metadata import read_meta
from replog.errors import Damaged
from replog.storage.state.backup_file import BackupFacts, BackupFile, Progress
from replog.storage.state.lmdb_store import LmdbStateStore

from .restore import load_into, session_options


def check_backup(
    path: Path,
    *,
    make_machine: Callable[[], Any] | None = None,
    progress: Progress = lambda _done, _all: None,
) -> tuple[BackupFacts, list[str]]:
    """Load the backup ``path`` into a state store; returns what it is, and what the state machine finds wrong with it.

    Parameters
    ----------
    make_machine: makes the state machine whose ``violations`` are asked for; None: none are.
    progress: told how many bytes are read, and of how many.

    Raises
    ------
    Refused: it is no backup of this release; or there is no room for it where temporary files are (TMPDIR).
    Damaged: it is damaged; the message names the place.
    StorageError: that disk fails.
    OSError: it can't be read.
    """
    with BackupFile(path) as backup, tempfile.TemporaryDirectory(prefix="replog-verify-") as folder:
        store = LmdbStateStore.open(Path(folder) / "state")
        try:
            load_into(store, backup, Path(folder), progress)
            meta, facts = read_meta(store), backup.facts
            if (meta.applied_through, meta.digest.hex()) != (facts.slot, facts.digest):
                raise Damaged(f"{path} holds the state at slot {meta.applied_through}, not the one that it says.")
            if make_machine is None:
                return facts, []
            return facts, Applier(make_machine(), store, session_options(facts.terms)).violations()
        finally:
            store.close()
