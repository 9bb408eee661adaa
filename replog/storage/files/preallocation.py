"""Takes blocks of a disk ahead of use, so that a full disk is noticed before a commit is tried and not within one.

Never: write anything into them but zeros.
"""

from __future__ import annotations

import errno
import os
import tempfile
from pathlib import Path
from typing import Final

from replog.errors import Lacking
from replog.process.resources import lacking

NO_SPACE: Final = (errno.ENOSPC, errno.EDQUOT, errno.EFBIG)
"""What the system says where a disk, a quota or a limit of files leaves no room."""
DISK_FULL: Final = "its disk is full, or what this user may have of it is used up"
"""A quota of the system looks like a disk that has room, until it is refused."""
_ZEROS: Final = bytes(2**20)


def is_of_no_space(error: BaseException | None) -> bool:
    """Whether this error, or what it came from, says that there is no room; LMDB has only the system's words for it."""
    while error is not None and not any(os.strerror(code) in str(error) for code in NO_SPACE):
        error = error.__cause__
    return error is not None


def lacking_room(what: object, error: BaseException) -> Lacking | None:
    """``lacking``, where a file is made anew: nothing that is stored was written over, so no room is a lack as well."""
    if is_of_no_space(error):
        return Lacking(f"{what}: {DISK_FULL}. Nothing stored is at fault: make room, then start again.")
    return lacking(what, error)


def take_blocks(descriptor: int, offset: int, count: int, *, is_written: bool) -> bool:
    """Make the file reach from ``offset``, its end, over ``count`` bytes more; False if the disk has no space for them.

    Parameters
    ----------
    is_written: write them too, as zeros. A synchronous write into blocks that were never written makes the file system
        commit its journal as well, which can take as long again.

    Raises
    ------
    OSError: the disk failed otherwise.
    """
    try:
        os.posix_fallocate(descriptor, offset, count)
        if is_written:
            write_zeros(descriptor, offset, count)
    except OSError as error:
        if error.errno not in NO_SPACE:
            raise
        return False
    return True


def are_blocks_given(folder: Path, offset: int, count: int) -> bool:
    """Whether a file in ``folder`` that ends at ``offset`` could have ``count`` bytes more.

    The room that the system tells is the disk's. What a quota or a limit of files leaves of it shows only when some is
    taken.
    """
    try:
        with tempfile.TemporaryFile(dir=folder) as file:
            return take_blocks(file.fileno(), offset, count, is_written=False)
    except OSError:  # a disk that fails says so where it is written to
        return False


def write_zeros(descriptor: int, offset: int, count: int) -> None:
    """Write ``count`` zeros from ``offset`` on. Raises ``OSError``."""
    end = offset + count
    while offset < end:
        offset += os.pwrite(descriptor, _ZEROS[: end - offset], offset)
