"""Fsync a file and evict it from the page cache at startup, so that a node reads only durable data (P1).

If a process is killed between a write and its fsync, the next process reads that data from the page cache although a
power failure could still lose it. A failed fsync is worse: the kernel reports the error once, marks the lost pages
clean, and lets the next fsync succeed. So every store calls ``settle`` on a file before opening it.
"""

import os
from pathlib import Path
from typing import Final

from replog.errors import Damaged, StorageError
from replog.process.operating_system import evict_from_cache, fsync
from replog.storage.files.atomic import fsync_directory
from replog.storage.files.file_errors import file_errors
from replog.storage.files.preallocation import exhaustion_error, is_disk_full_error

from .meta_pages import read_roots

FOLIO_BYTES_MAX: Final = 8 * 2**20
"""The largest folio (group of cached pages). The kernel evicts only whole folios."""


def settle(path: Path, *, is_lmdb: bool = False) -> None:
    """Fsync a file and its directory, then evict the file from the page cache. Does nothing if it is absent.

    Args:
        is_lmdb: Keep the pages between the root pages and the last committed page cached; they were durable before the
            root pages were. Pages beyond that are evicted, because a failed first write may have left blocks that read
            as zeros on disk.

    Raises:
        StorageError: The file cannot be opened or fsynced.
    """
    with file_errors(f"{path} can't be read"):
        try:
            descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        except FileNotFoundError:
            return
    try:
        fsync(descriptor, path)
        evict_from_cache(descriptor, 0, FOLIO_BYTES_MAX)
        kept_bytes = max(0, _used_bytes(descriptor) - FOLIO_BYTES_MAX) if is_lmdb else 0
        evict_from_cache(descriptor, kept_bytes, 0)  # length 0 means to the end of the file
        fsync_directory(path.parent)
    except OSError as error:
        what = f"{path}: a write failed" if is_disk_full_error(error) else f"{path} can't be made durable"
        raise exhaustion_error(what, error) or StorageError(
            f"{path}: a write failed in an earlier process ({error}). No acknowledged data depends on "
            "it. Check the disk (dmesg, free space), then start the node again: it recovers from its disk."
        ) from error
    finally:
        os.close(descriptor)


def _used_bytes(descriptor: int) -> int:
    """Return how many bytes of an LMDB file are committed according to both meta pages; 0 if they are corrupt."""
    try:
        roots = read_roots(lambda offset, length: os.pread(descriptor, length, offset), os.fstat(descriptor).st_size)
    except Damaged, OSError:
        return 0
    return min((root.last_page + 1) * root.page_size for root in roots)
