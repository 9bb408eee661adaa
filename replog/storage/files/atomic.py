"""Write small files atomically and durably: after a power failure, a file has either its old or its new contents."""

import os
from collections.abc import Callable
from pathlib import Path

from replog.errors import Refused
from replog.process.operating_system import fsync, naming, require_supported, suppress_unsupported
from replog.support.file_status import exists, is_file, is_symlink, real_path


def create_private_file(path: Path) -> int:
    """Create a file that only its owner can read, and return a descriptor for writing. Raises ``OSError``.

    An existing file is unlinked rather than overwritten, because it could be open elsewhere, readable by others, or a
    symbolic link.
    """
    require_supported()
    path.unlink(missing_ok=True)
    return os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)


def write_durably(path: Path, data: bytes | Callable[[int], bytes]) -> None:
    """Create or replace the file ``path`` atomically: write a temporary file, fsync, rename, fsync the directory.

    ``data`` may be a function that computes the contents from the new file's descriptor. Raises ``OSError``.
    """
    partial = path.with_name(f"{path.name}.partial")
    descriptor = create_private_file(partial)
    try:
        write_at(descriptor, partial, data if isinstance(data, bytes) else data(descriptor), 0)
        fsync(descriptor, partial)
    finally:
        os.close(descriptor)
    partial.rename(path)
    fsync_directory(path.parent)


def replaceable(path: Path, beginning: bytes) -> Path:
    """Check that a user-specified output file is safe to replace, and return its path with symlinks resolved.

    The check is needed because a rename would also replace a device or a directory.

    Raises:
        Refused: ``path`` exists and is neither an empty file nor a file that starts with ``beginning``.
        OSError: The file cannot be read.
    """
    if is_symlink(path):
        path = real_path(path)
    if exists(path):
        if not is_file(path):
            raise Refused(f"{path} already exists and is not a regular file; specify another path.")
        with path.open("rb") as file:
            found = file.read(len(beginning))
        if found not in (b"", beginning):
            raise Refused(f"{path} contains other data, which would be overwritten; specify another file.")
    return path


def write_at(descriptor: int, path: Path, data: bytes, position: int) -> None:
    """Write all of ``data`` at ``position``, continuing after short writes. An ``OSError`` names ``path``."""
    left = memoryview(data)
    with naming("pwrite", path):
        while left:
            written = os.pwrite(descriptor, left, position)
            position += written
            left = left[written:]


def fsync_directory(path: Path) -> None:
    """Fsync the directory ``path``, which makes its entries durable. Raises ``OSError``.

    Some network shares, such as SMB, cannot fsync a directory. Their server commits each rename by itself.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with suppress_unsupported():
            fsync(descriptor, path)
    finally:
        os.close(descriptor)
