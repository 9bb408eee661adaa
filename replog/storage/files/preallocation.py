"""Preallocate disk blocks, so that a full disk is detected before a commit starts rather than during it."""

import errno
import os
import tempfile
from pathlib import Path
from typing import Final

from replog.errors import Lacking
from replog.process.operating_system import allocate
from replog.process.resource_limits import lacking

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""The error numbers for a full disk, an exhausted quota and an exceeded file size limit."""
DISK_FULL: Final = "its disk is full, or this user's disk quota is used up"
"""The text for a failed allocation. It mentions quotas because the disk may still report free space."""
_ZEROS: Final = bytes(2**20)


def is_disk_full_error(error: BaseException | None) -> bool:
    """Return whether ``error`` or one of its causes means a full disk. Compares text, because LMDB gives no errno."""
    while error is not None:
        if any(os.strerror(code) in str(error) for code in NO_SPACE):
            return True
        error = error.__cause__
    return False


def exhaustion_error(what: object, error: BaseException) -> Lacking | None:
    """Return a ``Lacking`` error if ``error`` means a full disk or another exhausted resource, or else None.

    Use this when creating a file: no stored data was overwritten, so a full disk is not a storage failure.
    """
    if is_disk_full_error(error):
        return Lacking(f"{what}: {DISK_FULL}. The stored data is intact: free some space, then start again.")
    return lacking(what, error)


def allocate_blocks(descriptor: int, offset: int, count: int, *, is_written: bool) -> bool:
    """Extend a file that ends at ``offset`` by ``count`` bytes. Return False if the disk is full.

    Args:
        is_written: Also fill the blocks with zeros. A synchronous write to a never-written block forces a commit of the
            file system's journal, which can double its latency.

    Raises:
        OSError: Any other disk error.
    """
    try:
        allocate(descriptor, offset, count)
        if is_written:
            write_zeros(descriptor, offset, count)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        return False
    return True


def can_allocate(folder: Path, offset: int, count: int) -> bool:
    """Return whether a file in ``folder`` that ends at ``offset`` could grow by ``count`` bytes.

    This allocates a temporary file, because ``statvfs`` does not reflect quotas or file size limits.
    """
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            return allocate_blocks(file.fileno(), offset, count, is_written=False)
    except OSError:  # a disk failure is reported by the next real write
        return False


def write_zeros(descriptor: int, offset: int, count: int) -> None:
    """Write ``count`` zeros from ``offset`` on. Raises ``OSError``."""
    end = offset + count
    while offset < end:
        offset += os.pwrite(descriptor, _ZEROS[: end - offset], offset)


def format_mib(size_bytes: int) -> str:
    """Format a size for a message about disk space, rounded up to whole MiB."""
    return f"{-(-size_bytes // 2**20):,} MiB"
