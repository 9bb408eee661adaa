"""Small files and names that last: all of a file or what was there before, whenever the power fails."""

from __future__ import annotations

import os
from collections.abc import Callable
from pathlib import Path

from replog.errors import Refused


def open_anew(path: Path) -> int:
    """A descriptor of a new file, to write to, that nobody but its owner may read.

    What has its name is unlinked and not written over: others may have that open, or may read it, and a link would
    lead elsewhere. Raises ``OSError``.
    """
    path.unlink(missing_ok=True)
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)


def write_durably(path: Path, data: bytes | Callable[[int], bytes]) -> None:
    """Put ``data`` into the file ``path``, made or replaced as a whole; it is durable when this returns.

    ``data`` may depend on the file that it comes to, of which it is given a descriptor.

    It is written beside its place first, so that a crash leaves the file before it, or none. Raises ``OSError``.
    """
    partial = path.with_name(f"{path.name}.partial")
    descriptor = open_anew(partial)
    try:
        write_at(descriptor, partial, data if isinstance(data, bytes) else data(descriptor), 0)
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
    partial.rename(path)
    sync_folder(path.parent)


def replaceable(path: Path, beginning: bytes) -> Path:
    """Where to write a file that somebody named: ``path``, or what that is a link to.

    Its place is taken by a rename, which would put it in the place of a device or a folder as well.

    Raises
    ------
    Refused: something else is there than an empty file or one with this ``beginning``.
    OSError: it can't be read.
    """
    if path.is_symlink():
        path = path.resolve()
    if path.exists():
        if not path.is_file():
            raise Refused(f"{path} is there already, and is no file that could be replaced: name another one.")
        with path.open("rb") as file:
            found = file.read(len(beginning))
        if found not in (b"", beginning):
            raise Refused(f"{path} holds something else, which would be lost: name another file.")
    return path


def write_at(descriptor: int, path: Path, data: bytes, position: int) -> None:
    """Write all of ``data`` into the open file ``path``. Raises ``OSError``, which names it."""
    left = memoryview(data)
    try:
        while left:
            written = os.pwrite(descriptor, left, position)
            position += written
            left = left[written:]
    except OSError as error:
        raise OSError(error.errno, error.strerror, str(path)) from None


def sync_folder(path: Path) -> None:
    """Make the names in the folder ``path`` durable. Raises ``OSError``."""
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)
