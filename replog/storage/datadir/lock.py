"""An exclusive lock (flock) that gives one process the use of a directory.

The kernel releases the lock when the process exits, and forked children do not keep it. The lock file contains the
holder's process id. Read-only tools take the lock only for an instant, to test it.

The holder also locks the directory itself, so deleting the lock file admits no second process. A lock on the
directory is ignored only if it is known not to be replog's, as under ``flock DIRECTORY replog serve``.
"""

import os
import time
from collections.abc import Iterator
from contextlib import suppress
from enum import StrEnum
from pathlib import Path
from typing import Final

from replog.errors import Refused
from replog.process.fork import close_descriptor, own
from replog.process.operating_system import lacks_locks, lock_file, naming, require_supported
from replog.support.cleanup import on_error

LOCK_FILE: Final = "lock"
_PROCESSES: Final = Path("/proc")


class _Unidentified(StrEnum):
    """The holder of a directory's lock, if no replog process is found to be it."""

    WRAPPER = "wrapper"
    """Another program, as in ``flock DIRECTORY replog serve``. Its lock is ignored."""
    UNKNOWN = "unknown"
    """A process that ``/proc`` does not show. It may be a node, so its lock counts."""


class DirectoryLock:
    """An exclusive lock on a directory, held by this process but not by its forked children.

    Args:
        is_required: Whether a file system without locks is an error. An archive on a network share does without.

    Raises:
        Refused: The directory is already locked.
        OSError: The lock file cannot be created or locked.
    """

    def __init__(self, path: Path, *, is_required: bool = True) -> None:
        require_supported()
        lock_path = path / LOCK_FILE
        self._directory_descriptor = -1
        """The directory itself, which is locked too, in case the lock file is deleted. It is -1 while not open."""
        self._file_descriptor = os.open(lock_path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        """The lock file, which contains the process id. It is -1 after ``release``."""
        try:
            is_acquired = _try_lock(self._file_descriptor, lock_path)
        except OSError as error:
            if is_required or not lacks_locks(error):
                self.release()
                raise
            is_acquired = True
        if not is_acquired:
            holder, taker = _holder(self._file_descriptor)
            self.release()
            if holder == str(os.getpid()):
                raise Refused(
                    f"{lock_path} is already held by this process: the directory is already open. Close it first, "
                    "or use another directory."
                )
            heir = "" if holder == taker else f", which inherited it from exited process {taker}"
            raise Refused(
                f"{lock_path} is held by another process (id {holder}{heir}); only one process can use the directory "
                "at a time. Stop that process, or use another directory."
            ).passing()
        with on_error(self.release):
            self._lock_directory(path)
            # Write before truncating: on a full disk, another process could take the freed block.
            with naming("pwrite", lock_path):
                os.ftruncate(self._file_descriptor, os.pwrite(self._file_descriptor, f"{os.getpid()}\n".encode(), 0))
        own(self)

    def _lock_directory(self, path: Path) -> None:
        self._directory_descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        with suppress(OSError):  # some network file systems lock only regular files
            if _try_lock(self._directory_descriptor, path):
                return
            holder = _directory_holder(path)
            if holder is not _Unidentified.WRAPPER:
                raise Refused(
                    f"{path} is locked by another process (id {holder}); only one process can use the directory at a "
                    "time. If that process is a node whose lock file was deleted, stop it. If it is a wrapper such as "
                    "`flock`, remove the wrapper or let it lock another path."
                ).passing()

    def release(self) -> None:
        """Close the lock file. The lock is released once no forked child has the file open either."""
        close_descriptor(self._directory_descriptor)
        close_descriptor(self._file_descriptor)
        self._file_descriptor = self._directory_descriptor = -1

    on_forked = release
    """Close a forked child's descriptor. The lock belongs to the open file, so the parent keeps it."""


def _try_lock(descriptor: int, path: Path) -> bool:
    """Try to take the directory lock. Retry briefly, because a read-only tool may hold it for an instant to test it."""
    for pause_s in (0.0, 0.01, 0.05):
        time.sleep(pause_s)
        if lock_file(descriptor, path):
            return True
    return False


def _holder(descriptor: int) -> tuple[str, str]:
    """Return the pid of the lock's holder and the pid that took the lock. They differ if a child inherited it."""
    taker = os.pread(descriptor, 32, 0).decode(errors="replace").strip() or "unknown"
    holders = _processes_with(os.fstat(descriptor))
    return (taker if taker in holders or not holders else holders[0]), taker


def _directory_holder(path: Path) -> int | _Unidentified:
    """Return the pid of the replog process that has locked a directory whose lock file is free, or who else has.

    Say that node 41 runs, and its lock file is deleted. The next process creates an empty one and locks it, but cannot
    lock the directory. It finds that 41 has the directory open, and has locked another file that contains a pid.

    If ``/proc`` shows no lock on the directory, the present lock file decides. Only a holder writes it, so it is empty
    if it replaces a deleted one. A lock file with a pid was thus not deleted, and the holder is a wrapper.
    """
    directory = path.stat()
    is_wrapped = False
    try:
        present = (path / LOCK_FILE).stat()
    except FileNotFoundError:
        present = None
    own_process = str(os.getpid())
    for process in (own_process, *_processes_with(directory)):
        for descriptor in _locked_descriptors(_PROCESSES / process):
            if _is_same(descriptor, directory):
                is_wrapped = True
            elif process == own_process and descriptor.resolve().parent != path.resolve():
                continue  # this process also uses another directory
            elif not (present and _is_same(descriptor, present)) and _has_pid(descriptor):
                return int(process)
    is_lock_file_written = present is not None and present.st_size > 0
    return _Unidentified.WRAPPER if is_wrapped or is_lock_file_written else _Unidentified.UNKNOWN


def _locked_descriptors(process: Path) -> Iterator[Path]:
    """Yield a process's descriptors that hold a flock."""
    with suppress(OSError):  # the process has exited
        for descriptor in (process / "fd").iterdir():
            with suppress(OSError):  # the descriptor was closed
                if b" FLOCK " in (process / "fdinfo" / descriptor.name).read_bytes():
                    yield descriptor


def _has_pid(descriptor: Path) -> bool:
    """Return whether an open file contains only a process id, as a lock file does even if it was deleted or moved."""
    with suppress(OSError):
        if descriptor.is_file():
            with descriptor.open("rb") as file:
                return file.read(32).strip().isdigit()
    return False


def _processes_with(file: os.stat_result) -> list[str]:
    """Return the ids of the other processes that have ``file`` open, as far as ``/proc`` shows them."""
    return [process.name for process in _PROCESSES.glob("[0-9]*") if _has_open(process, file)]


def _has_open(process: Path, file: os.stat_result) -> bool:
    if process.name == str(os.getpid()):
        return False
    try:
        return any(_is_same(descriptor, file) for descriptor in (process / "fd").iterdir())
    except OSError:  # the process has exited, or belongs to another user
        return False


def _is_same(descriptor: Path, file: os.stat_result) -> bool:
    try:
        return os.path.samestat(descriptor.stat(), file)
    except OSError:
        return False


def holder_of(path: Path) -> str:
    """Return the id of the process that has locked the directory, for a message. Briefly takes a shared lock.

    The result is ``""`` if the directory is free, and ``"unknown"`` if its holder cannot be identified.
    """
    if file_holder := _file_holder(path):
        return file_holder
    with suppress(OSError):
        descriptor = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
        try:
            if lock_file(descriptor, path, is_shared=True):
                return ""
            holder = _directory_holder(path)
            return "" if holder is _Unidentified.WRAPPER else str(holder)
        finally:
            os.close(descriptor)
    return ""


def _file_holder(path: Path) -> str:
    try:
        descriptor = os.open(path / LOCK_FILE, os.O_RDONLY | os.O_CLOEXEC)
    except FileNotFoundError:
        return ""
    try:
        return "" if lock_file(descriptor, path / LOCK_FILE, is_shared=True) else _holder(descriptor)[0]
    finally:
        os.close(descriptor)
