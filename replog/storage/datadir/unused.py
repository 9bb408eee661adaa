"""Directories that were formatted and have never run: nothing was promised there, so nothing is lost with them.

Never: take one away that may have promised anything.
"""

from __future__ import annotations

import shutil
from pathlib import Path

from replog.errors import StorageError
from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG
from replog.storage.files.atomic import sync_folder
from replog.storage.log.read_only import open_pinned_log

from .genesis import GENESIS_FILE
from .layout import IDENTITY_FILE, LOG_FOLDER, ORIGIN_FILE

_MADE = {IDENTITY_FILE, LOG_FOLDER, ORIGIN_FILE, GENESIS_FILE}


def is_unused(path: Path) -> bool:
    """Whether ``path`` has what formatting makes, all of it or a part, and no node has ever run there."""
    names = {entry.name for entry in path.iterdir()} if path.is_dir() else set()
    if LOG_FOLDER not in names or not names <= _MADE:
        return False  # a node that has run left a lock and a state
    try:
        with open_pinned_log(path / LOG_FOLDER) as log:
            promised = log.promise()
            is_empty = log.last_slot() is None and log.chosen_through == BEFORE_LOG
            return is_empty and promised.ballot == BALLOT_ZERO and not promised.distrust
    except StorageError:
        return False


def unmake(path: Path) -> None:
    """Leave an empty folder. Interrupted, it leaves one that ``is_unused`` still. Raises ``OSError``."""
    for name in (IDENTITY_FILE, ORIGIN_FILE, GENESIS_FILE):
        (path / name).unlink(missing_ok=True)
    sync_folder(path)
    shutil.rmtree(path / LOG_FOLDER)
    sync_folder(path)
