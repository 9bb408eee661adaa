"""Fail-stop handling of write errors: after one failed write or fsync, a store refuses all further writes.

The outcome of a failed write is unknown, and the kernel has dropped the pages that it could not write. A retried fsync
would therefore succeed without making the data durable (P1).
"""

from pathlib import Path
from typing import Final

from replog.errors import Lacking, ReplogError, StorageError
from replog.process.operating_system import free_disk_bytes
from replog.process.resource_limits import lacking

from .file_systems import is_copy_on_write
from .preallocation import DISK_FULL, is_disk_full_error

_NEARLY_FULL_BYTES: Final = 2**20


class Failure:
    """The first write failure of a store, shared by all parts of that store."""

    def __init__(self) -> None:
        self._text = ""
        """The message of the first failure; empty before it. Once set, it never changes."""

    def refuse(self) -> None:
        """Raise ``StorageError`` if an earlier write has failed."""
        if self._text:
            raise StorageError(self._text)

    def of(self, path: Path, error: BaseException) -> ReplogError:
        """Record that a write to ``path`` failed, and return the exception to raise.

        Re-raises ``error`` itself if it is not an ``Exception``, such as a ``KeyboardInterrupt`` during the write.
        """
        if not isinstance(error, Exception):
            self._record(
                f"{path}: a write was interrupted ({error!r}); whether it is durable is unknown, so this replica must "
                "stop. Start it again: it recovers from the data on disk."
            )
            raise error
        what = f"{path}: a write failed, and whether it is durable is unknown"
        lack = error if isinstance(error, Lacking) else lacking(what, error)
        if lack is None and _is_out_of_space(path, error):
            lack = Lacking(
                f"{what}: {DISK_FULL} ({error}). Acknowledged data is intact: free some space, then start again."
            )
        if lack is not None:
            self._record(str(lack))
            return lack
        self._record(
            f"{path}: a write failed ({error}); whether it is durable is unknown, so this process "
            "must exit. Check the disk (dmesg, free space), then start the node again: it recovers from its disk."
        )
        return StorageError(self._text)

    def _record(self, text: str) -> None:
        self._text = self._text or text


def _is_out_of_space(path: Path, error: Exception) -> bool:
    """Return whether a write failed for lack of space. A copy-on-write file system needs space even to overwrite.

    LMDB reports a short write as an I/O error, so any failure on such a file system counts if it is nearly full.
    """
    if is_disk_full_error(error):
        return True
    try:
        return is_copy_on_write(path) and free_disk_bytes(path) < _NEARLY_FULL_BYTES
    except OSError:
        return False
