"""The ``revealed`` file, which holds a node's ``RevealedRecord``.

A node starts whatever is wrong with this file. It then does not know what it revealed before.
"""

from __future__ import annotations

import mmap
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from replog.process.logger import Logger
from replog.process.operating_system import fsync

REVEALED_FILE: Final = "revealed"

log = Logger(__name__)


@contextmanager
def mapped_revealed_file(directory: Path, size_bytes: int) -> Iterator[mmap.mmap | bytearray]:
    """Map the file into memory during the block, and create it if necessary.

    If that fails, yield private memory and remove the file, so that the next start cannot rely on its old content.
    """
    path = directory / REVEALED_FILE
    try:
        memory = _map(path, size_bytes)
    except OSError as error:
        log.warning("revealed_record_unavailable", path=str(path), reason=error.strerror)
        with suppress(OSError):
            path.unlink()
        memory = None
    if memory is None:
        yield bytearray(size_bytes)
        return
    with memory:
        yield memory


def _map(path: Path, size_bytes: int) -> mmap.mmap:
    """Write the file's content back before mapping it.

    A full disk then raises an error here, where a store into the map would kill the process with SIGBUS.
    """
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW, 0o600)
    try:
        os.pwrite(descriptor, os.pread(descriptor, size_bytes, 0).ljust(size_bytes, b"\0"), 0)
        fsync(descriptor, path)
        return mmap.mmap(descriptor, size_bytes)
    finally:
        os.close(descriptor)
