"""Clean up after a local cluster, only in the process that started it and never in a forked child."""

import os
import shutil
import tempfile
import weakref
from contextlib import AsyncExitStack
from pathlib import Path
from types import TracebackType

from replog.storage.datadir.scratch import SCRATCH_PREFIX, delete_abandoned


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
        delete_abandoned(Path(place))
        folder = tempfile.mkdtemp(prefix=SCRATCH_PREFIX, dir=place)
        self.callback(weakref.finalize(self, _delete, folder, self._process))
        return folder


def _delete(folder: str, process: int) -> None:
    if os.getpid() == process:
        shutil.rmtree(folder, ignore_errors=True)


def _disk_folder() -> str:
    """Return a temporary directory on a real disk. ``/tmp`` is in memory on many machines, where fsync does nothing."""
    is_chosen = os.environ.get("TMPDIR") or not os.access("/var/tmp", os.W_OK)
    return tempfile.gettempdir() if is_chosen else "/var/tmp"
