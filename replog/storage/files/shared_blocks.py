"""Give a data directory its own disk blocks again after it was cloned (a reflink copy, the default of ``cp`` on XFS).

A clone shares its blocks with the original. Overwriting a shared block needs a free one, so space that the stores have
preallocated would guarantee nothing, and a full disk would fail a write and stop the node.
"""

from pathlib import Path
from typing import Final

from replog.process.mounts import file_system_of
from replog.process.operating_system import free_disk_bytes, shared_ranges, unshare_range
from replog.support.file_status import is_dir, is_file

_LEFT_FREE_BYTES: Final = 64 * 2**20
"""Unsharing must leave this much of the disk free, so that it does not itself fill the disk."""


def unshare_blocks(*folders: Path) -> str:
    """Unshare the blocks of the files in those ``folders`` that are on XFS. Return why that failed, or "".

    Call this before opening the stores, because closing a file releases the process's POSIX locks on it.
    """
    problems = [_unshare_folder(folder) for folder in folders if is_dir(folder) and file_system_of(folder) == "xfs"]
    return next(filter(None, problems), "")


def _unshare_folder(folder: Path) -> str:
    try:
        shared = {path: ranges for path in folder.iterdir() if is_file(path) and (ranges := _shared_ranges_of(path))}
        shared_bytes = sum(length for ranges in shared.values() for _, length in ranges)
        if shared and (missing_bytes := shared_bytes + _LEFT_FREE_BYTES - free_disk_bytes(folder)) > 0:
            return f"{folder} shares disk blocks with a copy, and separating them needs {missing_bytes:,} more bytes"
        for path, ranges in shared.items():
            with path.open("r+b") as file:
                for offset, length in ranges:
                    unshare_range(file.fileno(), offset, length)
    except OSError as error:
        return f"{folder} may share disk blocks with a copy, and separating them failed: {error}"
    return ""


def _shared_ranges_of(path: Path) -> list[tuple[int, int]]:
    with path.open("rb") as file:
        return list(shared_ranges(file.fileno()))
