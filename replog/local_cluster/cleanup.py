"""What is done at the end of a local cluster's block: by the process that began it, not by a child that is forked off.

Never: write to the cluster's folder.
"""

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
"""So long a folder may be without a lock because its cluster is only beginning."""
_DELETED_MAX: Final = 10
"""Of those that others left, for each new one: a program that starts a cluster waits for it."""


class CleanupStack(AsyncExitStack):
    """A child that leaves the block as well, by ``sys.exit`` say, has none."""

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
        """Deleted at the end of the block, or of the process if that comes first; if that is killed, by a later one."""
        place = _disk_folder()
        for left in islice(filter(_is_left, Path(place).glob(f"{_PREFIX}*")), _DELETED_MAX):
            shutil.rmtree(left, ignore_errors=True)
        folder = tempfile.mkdtemp(prefix=_PREFIX, dir=place)
        self.callback(weakref.finalize(self, _delete, folder, self._process))
        return folder


def _delete(folder: str, process: int) -> None:
    if os.getpid() == process:
        shutil.rmtree(folder, ignore_errors=True)


def _is_left(folder: Path) -> bool:
    """By a process of this user that was killed."""
    try:
        there = folder.lstat()
        is_own = stat.S_ISDIR(there.st_mode) and there.st_uid == os.geteuid()
        return is_own and time.time() - there.st_mtime > _YOUNG_S and not holder_of(folder)
    except OSError:  # another process deletes it
        return False


def _disk_folder() -> str:
    """Where temporary files are on a disk: ``/tmp`` is memory on many machines, which would make a sync a lie."""
    is_chosen = os.environ.get("TMPDIR") or not os.access("/var/tmp", os.W_OK)
    return tempfile.gettempdir() if is_chosen else "/var/tmp"
