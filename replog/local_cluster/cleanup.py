"""Clean up after a local cluster, only in the process that started it and never in a forked child."""

from __future__ import annotations

import os
import shutil
import stat
import tempfile
import time
import weakref
from contextlib import AsyncExitStack
from itertools import islice
from pathlib import Path
from types import TracebackType
from typing import Final

from replog.storage.datadir.layout import holder_of

_PREFIX: Final = "replog-temporary-"
_YOUNG_S: Final = 60.0
"""An unlocked temporary directory younger than this may belong to a cluster that is still starting."""
_DELETED_MAX: Final = 10
"""How many abandoned directories a new cluster deletes, which bounds the delay of its start."""


class CleanupStack(AsyncExitStack):
    """An exit stack that runs no callbacks in a forked child, for example one that calls ``sys.exit``."""

    def __init__(self) -> None:
        super().__init__()
        self._process = os.getpid()

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> bool | None:
        if os.getpid() != self._process:
            self.pop_all()
        return await super().__aexit__(kind, error, traceback)

    def temporary_folder(self) -> str:
        """Create a directory that is deleted when the block or the process ends. After a kill, a later cluster deletes
        it.
        """
        place = _disk_folder()
        for left in islice(filter(_is_abandoned, Path(place).glob(f"{_PREFIX}*")), _DELETED_MAX):
            shutil.rmtree(left, ignore_errors=True)
        folder = tempfile.mkdtemp(prefix=_PREFIX, dir=place)
        self.callback(weakref.finalize(self, _delete, folder, self._process))
        return folder


def _delete(folder: str, process: int) -> None:
    if os.getpid() == process:
        shutil.rmtree(folder, ignore_errors=True)


def _is_abandoned(folder: Path) -> bool:
    """Return whether a killed process of this user abandoned this temporary directory."""
    try:
        there = folder.lstat()
        is_own = stat.S_ISDIR(there.st_mode) and there.st_uid == os.geteuid()
        return is_own and time.time() - there.st_mtime > _YOUNG_S and not holder_of(folder)
    except OSError:  # another process is deleting it
        return False


def _disk_folder() -> str:
    """Return a temporary directory on a real disk. ``/tmp`` is in memory on many machines, where fsync does nothing."""
    is_chosen = os.environ.get("TMPDIR") or not os.access("/var/tmp", os.W_OK)
    return tempfile.gettempdir() if is_chosen else "/var/tmp"
