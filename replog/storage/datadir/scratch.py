"""Temporary directories that may hold a copy of the state.

A killed process cannot delete its own. So each one is locked while it is in use, and the next process that needs a
temporary directory in the same place deletes those without a lock.
"""

import os
import shutil
import stat
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Final

from .layout import holder_of
from .lock import DirectoryLock

SCRATCH_PREFIX: Final = "replog-temporary-"
_YOUNG_S: Final = 60.0
"""An unlocked temporary directory younger than this may belong to a process that has not locked it yet."""
_DELETED_MAX: Final = 10
"""How many abandoned directories one call deletes, which bounds its delay."""


@contextmanager
def scratch_folder() -> Iterator[Path]:
    """Yield an empty, private directory under TMPDIR, and delete it afterwards. Raises ``OSError``."""
    delete_abandoned(Path(tempfile.gettempdir()))
    with tempfile.TemporaryDirectory(prefix=SCRATCH_PREFIX) as name:
        lock = DirectoryLock(Path(name), is_required=False)
        try:
            folder = Path(name, "files")
            folder.mkdir()
            yield folder
        finally:
            lock.release()


def delete_abandoned(place: Path) -> None:
    """Delete the temporary directories that killed processes of this user have left in ``place``."""
    abandoned = filter(_is_abandoned, place.glob(f"{SCRATCH_PREFIX}*"))
    for folder in islice(abandoned, _DELETED_MAX):
        shutil.rmtree(folder, ignore_errors=True)


def _is_abandoned(folder: Path) -> bool:
    try:
        there = folder.lstat()
        is_own = stat.S_ISDIR(there.st_mode) and there.st_uid == os.geteuid()
        return is_own and time.time() - there.st_mtime > _YOUNG_S and not holder_of(folder)
    except OSError:  # another process is deleting it
        return False
