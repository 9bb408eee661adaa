"""Asks the file system what a path is, without hiding errors.

``Path.exists``, ``Path.is_file``, ``Path.glob`` and their relatives report a file as missing if the disk fails or
access is denied. A node that believed them would replace its state with an empty one. Here, only a missing file counts
as missing, and every function raises ``OSError`` for any other failure.
"""

import os
import stat
from collections.abc import Iterator
from pathlib import Path


def _mode(path: Path, *, follow_symlinks: bool = True) -> int:
    """Return the ``st_mode`` of ``path``, or 0 if it is missing."""
    try:
        return os.stat(path, follow_symlinks=follow_symlinks).st_mode
    except FileNotFoundError, NotADirectoryError:
        return 0


def exists(path: Path, *, follow_symlinks: bool = True) -> bool:
    """Return whether ``path`` exists. A dangling link does only if ``follow_symlinks`` is false."""
    return _mode(path, follow_symlinks=follow_symlinks) != 0


def is_file(path: Path) -> bool:
    """Return whether ``path`` is a regular file, or a link to one."""
    return stat.S_ISREG(_mode(path))


def is_dir(path: Path) -> bool:
    """Return whether ``path`` is a directory, or a link to one."""
    return stat.S_ISDIR(_mode(path))


def is_fifo(path: Path) -> bool:
    """Return whether ``path`` is a pipe, or a link to one."""
    return stat.S_ISFIFO(_mode(path))


def is_symlink(path: Path) -> bool:
    """Return whether ``path`` is a symbolic link."""
    return stat.S_ISLNK(_mode(path, follow_symlinks=False))


def real_path(path: Path) -> Path:
    """Return the absolute form of ``path`` without symbolic links. The file may be missing."""
    return Path(os.path.realpath(path, strict=os.path.ALLOW_MISSING))


def children(folder: Path) -> list[Path]:
    """Return the sorted entries of a directory. A missing directory has none."""
    return sorted(folder.iterdir()) if is_dir(folder) else []


def descendants(folder: Path) -> Iterator[Path]:
    """Yield everything below a directory, in sorted order. Links inside it are not followed."""
    for path in children(folder):
        yield path
        if not is_symlink(path):
            yield from descendants(path)
