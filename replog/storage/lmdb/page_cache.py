"""Makes durable what an earlier process left in the kernel's memory, before anybody relies on it (P1).

A process that is killed between a write and its sync leaves behind what a new process reads as if it were on the disk,
and a power cut then takes back. A sync that failed is worse: the kernel told the process that has ended, keeps the
lost pages as if they were written, and calls the next sync a success. So whoever opens a file first settles it:
everything written is synced, and the kernel's copy is let go of, so that what is read is what the disk holds.

Never: decide what a file means.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from replog.errors import Damaged, StorageError
from replog.process.resources import lacking
from replog.storage.files.atomic import sync_folder

from .meta_pages import read_roots

FOLIO_BYTES_MAX: Final = 8 * 2**20
"""The kernel lets go of whole folios only, and none is larger."""


def settle(path: Path, *, is_lmdb: bool = False) -> None:
    """Make the content of the file ``path`` and its name durable, and read it from the disk from here on.

    A file that is absent has nothing to settle.

    Parameters
    ----------
    is_lmdb: the kernel may keep what lies between the root pages and the last page that they name: it was durable
        before they did. Behind that a first write may have failed, and left blocks that read as zeros whatever follows.

    Raises ``StorageError``.
    """
    try:
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return
    except OSError as error:
        lack = lacking(f"{path} can't be read", error)
        raise lack or StorageError(f"{path} can't be read: {error}; check its owner and the disk.") from error
    try:
        os.fsync(descriptor)
        os.posix_fadvise(descriptor, 0, FOLIO_BYTES_MAX, os.POSIX_FADV_DONTNEED)
        kept_bytes = max(0, _used_bytes(descriptor) - FOLIO_BYTES_MAX) if is_lmdb else 0
        os.posix_fadvise(descriptor, kept_bytes, 0, os.POSIX_FADV_DONTNEED)  # to its end
        sync_folder(path.parent)
    except OSError as error:
        raise lacking(f"{path} can't be made durable", error) or StorageError(
            f"{path}: a write failed that an earlier process had begun ({error}). Nothing was answered that rests on "
            "it. Check the disk (dmesg, free space), then start the node again: it goes on from what is durable."
        ) from error
    finally:
        os.close(descriptor)


def _used_bytes(descriptor: int) -> int:
    """Up to the last page that both root pages name; 0 where they are damaged, which whoever opens the file says."""
    try:
        roots = read_roots(lambda offset, length: os.pread(descriptor, length, offset), os.fstat(descriptor).st_size)
    except (Damaged, OSError):
        return 0
    return min((root.last_page + 1) * root.page_size for root in roots)
