"""Compaction (defragmentation) of the log file: copy its records into a new file, which then replaces it.

The log's old slots are deleted first, so the copy is small and the writer makes it in one step. It is unused until the
rename, so a crash at any step leaves a complete log. Records are copied as they are, including corrupt ones. Records
below the compaction point, which a crash during a snapshot install leaves behind, are not copied.

The copy has another inode, so the ``origin`` file is deleted before the rename and written again after it, or at the
next start.
"""

import shutil
from pathlib import Path
from typing import Any, Final

import lmdb
import msgspec

from replog.storage.lmdb.environment import DATA_FILE, begin_reading, make_environment

from .records import POSITION_KEY, SLOTS_NAME, Position, encode_position, slot_key

COMPACTING_FOLDER: Final = "compacting"
COPY_BYTES_MAX: Final = 64 * 2**20
"""A log with more live data than this is not copied, because log writes wait for the copy."""


def discard_copy(path: Path) -> None:
    """Delete the copy that a compaction of the log in ``path`` left, if any."""
    shutil.rmtree(path / COMPACTING_FOLDER, ignore_errors=True)


def write_copy(path: Path, env: lmdb.Environment, slots: Any, position: Position) -> Path:
    """Write a durable, dense copy of the log in ``path``, and return its file. Raises ``OSError`` or ``lmdb.Error``."""
    folder = path / COMPACTING_FOLDER
    discard_copy(path)
    folder.mkdir(mode=0o700)
    with make_environment(folder, 4 * COPY_BYTES_MAX) as copy, begin_reading(env) as source:
        copied_slots = copy.open_db(SLOTS_NAME)
        for is_first in (True, False):  # commit twice, so that both root pages point to a position record
            with copy.begin(write=True) as transaction:
                if is_first:
                    transaction.cursor().putmulti([row for row in source.cursor() if row[0] != SLOTS_NAME])
                    kept = source.cursor(slots)
                    if kept.set_range(slot_key(position.compacted_through + 1)):
                        transaction.cursor(copied_slots).putmulti(kept.iternext(), append=True)
                renumbered = msgspec.structs.replace(position, transaction=transaction.id())
                transaction.put(POSITION_KEY, encode_position(renumbered))
    return folder / DATA_FILE
