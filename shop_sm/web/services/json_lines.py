"""Files of JSON, a value a line, that grow at their end.

A full disk or a power cut leaves half a line. Whoever writes next begins a new one: a value is never spoilt by what
stands before it.
"""

from __future__ import annotations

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
    """For ``append_line``, one at a time: nobody else writes between a look into the file and a new line.

    Another process may hold it for long (``flock``), and whoever waits for that holds up nothing else of this one.
    """
    with path.open("a+b") as file:
        while not _is_locked(file):  # noqa: ASYNC110 - another process lets go of it
            await anyio.sleep(HELD_PAUSE_S)
        yield file


def _is_locked(file: BinaryIO) -> bool:
    try:
        fcntl.flock(file, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    return True


def append_line(file: BinaryIO, value: object) -> None:
    """``file`` is from ``open_lines``."""
    line = json.dumps(value).encode() + b"\n"
    if file.seek(0, os.SEEK_END):
        file.seek(-1, os.SEEK_END)
        if file.read() != b"\n":
            line = b"\n" + line
    file.write(line)
