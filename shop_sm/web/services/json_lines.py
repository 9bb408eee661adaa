"""Append-only JSON Lines files that several processes can share.

A full disk or a power failure can leave a partial line. The next writer then starts a new line, so that the partial one
does not corrupt its value.
"""

import fcntl
import json
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import BinaryIO

import anyio

HELD_PAUSE_S = 0.01


@asynccontextmanager
async def open_lines(path: Path) -> AsyncIterator[BinaryIO]:
    """Open a file for ``append_line`` with an exclusive ``flock``, so that a read and an append are atomic.

    Another process may hold the lock for a long time, so it is polled without blocking the event loop.
    """
    with path.open("a+b") as file:
        while not _is_locked(file):  # noqa: ASYNC110 - another process releases the lock
            await anyio.sleep(HELD_PAUSE_S)
        yield file


def _is_locked(file: BinaryIO) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def append_line(file: BinaryIO, value: object) -> None:
    """Append ``value`` as one line of JSON to a file opened with ``open_lines``."""
    line = json.dumps(value).encode() + b"\n"
    if file.seek(0, os.SEEK_END):
        file.seek(-1, os.SEEK_END)
        if file.read() != b"\n":
            line = b"\n" + line
    file.write(line)
