"""Who uses a folder: one process at a time, and no child of it.

The lock is the kernel's and ends with the process; the file says who has it.

Never: be taken for long by who only looks.
"""

from __future__ import annotations

import fcntl
import os
import time
from contextlib import suppress
from pathlib import Path
from typing import Final

from replog.errors import Refused
from replog.process.fork import close_descriptor, own

LOCK_FILE: Final = "lock"


class DirectoryLock:
    """Says that this process uses a directory, and no child of it.

    Raises ``Refused`` if another process holds it.
    """

    def __init__(self, path: Path) -> None:
        lock_path = path / LOCK_FILE
        self._descriptor = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        if not _took(self._descriptor):
            holder, taker = _holder(self._descriptor)
            self.release()
            if holder == str(os.getpid()):
                raise Refused(
                    f"{lock_path} is held by this very process, which uses the directory already. Wait until it has "
                    "ended that, or name another directory."
                )
            heir = "" if holder == taker else f", which has it from process {taker} that is gone"
            raise Refused(
                f"{lock_path} is held by another process (id {holder}{heir}); one process uses such a folder at a "
                "time. Stop that process, or name another directory."
            ).passing()
        try:  # never shorter in between: on a full disk somebody else would have the room
            os.ftruncate(self._descriptor, os.pwrite(self._descriptor, f"{os.getpid()}\n".encode(), 0))
        except OSError:
            self.release()
            raise
        own(self)

    def release(self) -> None:
        """At once, or when every child that holds it too is gone."""
        close_descriptor(self._descriptor)
        self._descriptor = -1

    on_forked = release
    """The lock is the open file's, so a child that closes its own leaves the parent's as it is."""


def _took(descriptor: int) -> bool:
    """For this process now. Who only looks has it for a moment (``holder_of``), and keeps no node from starting."""
    for pause_s in (0.0, 0.01, 0.05):
        time.sleep(pause_s)
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
            return True
    return False


def _holder(descriptor: int) -> tuple[str, str]:
    """Ids of who holds the lock and of who took it: a child that outlives its parent may have it from there."""
    taker = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
    holders = _processes_with(os.fstat(descriptor))
    return (taker if taker in holders or not holders else holders[0]), taker


def _processes_with(file: os.stat_result) -> list[str]:
    """Other processes that have it open, as far as this one may see that."""
    return [process.name for process in Path("/proc").glob("[0-9]*") if _has_open(process, file)]


def _has_open(process: Path, file: os.stat_result) -> bool:
    if process.name == str(os.getpid()):
        return False
    try:
        return any(_is_same(descriptor, file) for descriptor in (process / "fd").iterdir())
    except OSError:  # gone, or somebody else's
        return False


def _is_same(descriptor: Path, file: os.stat_result) -> bool:
    try:
        return os.path.samestat(descriptor.stat(), file)
    except OSError:
        return False


def holder_of(path: Path) -> str:
    """Process id of the node that uses the directory; empty: nobody does. The lock is tried for a moment."""
    try:
        descriptor = os.open(path / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return ""
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
        return ""
    except BlockingIOError:
        return _holder(descriptor)[0]
    finally:
        os.close(descriptor)
