"""Find the entries of a data directory that replog did not write, such as an operator's copy of the state."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from replog.storage.files.file_systems import entries_of
from replog.storage.lmdb.environment import DATA_FILE, READERS_FILE
from replog.storage.log import file_defragmentation
from replog.storage.log.journal.file import JOURNAL_FILE
from replog.storage.state import compaction
from replog.storage.state.environment import FRESH_FOLDER, INCOMING_FOLDER

from .bootstrap_marker import CANDIDATE_FILE
from .cluster_fingerprint_file import GENESIS_FILE
from .first_release_migration import MIGRATED_FILE
from .known_peers import PEERS_FILE
from .layout import IDENTITY_FILE, LOCK_FILE, LOG_FOLDER, ORIGIN_FILE, REJOIN_FILE, STATE_FOLDER
from .revealed_file import REVEALED_FILE

_SMALL_FILES: Final = (
    *(IDENTITY_FILE, ORIGIN_FILE, LOCK_FILE, REJOIN_FILE, GENESIS_FILE),
    *(REVEALED_FILE, CANDIDATE_FILE, MIGRATED_FILE, PEERS_FILE),
)
"""The files beside the two stores. None holds an application's data."""
_OWN_ENTRIES: Final = {
    "": {*_SMALL_FILES, LOG_FOLDER, STATE_FOLDER},
    LOG_FOLDER: {DATA_FILE, READERS_FILE, JOURNAL_FILE, file_defragmentation.COMPACTING_FOLDER},
    STATE_FOLDER: {DATA_FILE, READERS_FILE, INCOMING_FOLDER, FRESH_FOLDER, compaction.COMPACTING_FOLDER},
}
_PARTIAL_FILES: Final = {f"{name}.partial" for name in (*_SMALL_FILES, JOURNAL_FILE)}


def other_files(path: Path) -> list[Path]:
    """Return the foreign entries of the data directory ``path``, relative to it. Raises ``OSError``."""
    return [
        Path(folder, name)
        for folder, own in _OWN_ENTRIES.items()
        if (path / folder).is_dir()
        for name in entries_of(path / folder)
        if name not in own and name not in _PARTIAL_FILES
    ]
