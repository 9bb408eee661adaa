"""How an LMDB environment is opened, by its owner and by whoever only looks at it, and how its commits are finished.

Never: know what a record means.
"""

from __future__ import annotations

import errno
import fcntl
import mmap
import os
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import lmdb

from replog.errors import AddressSpaceFull, Lacking, StorageError
from replog.process.resources import lack_of, lacking

from .meta_pages import UnfinishedCommit

_T = TypeVar("_T")

DATA_FILE: Final = "data.mdb"
_TREES_MAX: Final = 2
READERS_FILE: Final = "lock.mdb"
READERS_MAX: Final = 1024
"""Read transactions at a time, of all processes: the owner needs a handful, each that looks needs one."""
_READER_BYTES: Final = 64
"""In the table of readers, a line of the processor's cache each; its head has two."""
_BEGINNING_BYTES: Final = READERS_MAX * _READER_BYTES + 2**16
_FULL_TRIES: Final = 50
_FULL_PAUSE_S: Final = 0.01
_HELD_TRIES: Final = 500
_HELD_PAUSE_S: Final = 0.001
_SPARE_READS: Final = 2
"""Handles of read transactions that LMDB keeps for the next ones."""


def whole_pages(size: int) -> int:
    """``size`` rounded up to whole pages of the system: LMDB keeps the size of its map as it is given."""
    return -(-size // mmap.PAGESIZE) * mmap.PAGESIZE


def finish_commit(data_path: Path, commit: UnfinishedCommit) -> None:
    """Make ``commit`` the newest transaction; a crash leaves it unfinished, or done. Raises ``StorageError``."""
    try:
        descriptor = os.open(data_path, os.O_WRONLY | os.O_CLOEXEC)
        try:
            os.pwrite(descriptor, commit.data, commit.offset)
            os.fsync(descriptor)
        finally:
            os.close(descriptor)
    except OSError as error:
        raise lacking(f"{data_path} can't be opened", error) or StorageError(
            f"{data_path}: transaction {commit.transaction} can't be finished: {error}; check the disk."
        ) from error


def open_environment(path: Path, map_bytes: int, *, is_readonly: bool = False) -> lmdb.Environment:
    """LMDB in the existing folder ``path`` with the settings that survive a power cut, whatever its defaults are.

    Where this process has too little room for a map of ``map_bytes``, one that is as large as the file has to do: for
    reading it is enough, and whoever writes asks for more.

    Raises ``lmdb.Error``, ``Lacking`` as ``begin_reading``, and ``OSError`` where there is no room for the table of
    readers.
    """
    if not is_readonly:
        _allocate_readers(path)
    try:
        _find_room(map_bytes)
    except OSError:
        data_path = path / DATA_FILE
        map_bytes = data_path.stat().st_size if data_path.exists() else 0
    begin = partial(
        lmdb.open,
        os.fsencode(path),  # as text, LMDB takes only names that are UTF-8
        map_size=whole_pages(map_bytes),
        max_dbs=_TREES_MAX,
        max_readers=READERS_MAX,
        max_spare_txns=_SPARE_READS,
        mode=0o600,
        create=False,
        readonly=is_readonly,
        sync=True,
        metasync=True,
        writemap=False,
        map_async=False,
        lib_version=0,
    )
    return _patiently(str(path), begin)


def make_environment(path: Path, map_bytes: int) -> lmdb.Environment:
    """An empty one, to be filled with what little each store begins with; otherwise as ``open_environment``.

    LMDB calls a write that a full disk cuts short an I/O error, so whether there is room shows before. Raises
    ``OSError`` if there is none.
    """
    with tempfile.TemporaryFile(dir=path) as file:
        os.posix_fallocate(file.fileno(), 0, _BEGINNING_BYTES)
    return open_environment(path, map_bytes)


def put_in_place(new_path: Path, data_path: Path) -> None:
    """Give the closed file ``new_path`` the name ``data_path``; the folder is synced by the caller. Raises ``OSError``.

    Whoever looks at the old file keeps the table of readers open, and in there stands the number of its last
    transaction: LMDB would look for that one in the new file. So the table goes as well, before the rename, since a
    crash may come behind it. Nobody begins to look in between: he would be in a table that the owner does not see, and
    what he reads would be written over. Where he could not be kept out the table goes again, since he may have made it.
    """
    readers = data_path.with_name(READERS_FILE)
    with held_folder(data_path.parent, fcntl.LOCK_EX):
        readers.unlink(missing_ok=True)
        os.replace(new_path, data_path)
        readers.unlink(missing_ok=True)


@contextmanager
def held_folder(path: Path, kind: int) -> Iterator[None]:
    """Keep the environment in the folder ``path`` as it is: shared while a look begins, exclusively to replace it.

    It is the folder that is locked (``flock``): a file in there may be replaced, and closing one of LMDB's own would
    let go of the locks that LMDB has on it. Raises ``OSError``.
    """
    descriptor = os.open(path, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        with suppress(OSError):  # not everywhere can folders be locked: not on NFS
            _lock(descriptor, kind)
        yield
    finally:
        with suppress(OSError):
            fcntl.flock(descriptor, fcntl.LOCK_UN)  # a child that was forked meanwhile has it open, too
        os.close(descriptor)


def _lock(descriptor: int, kind: int) -> None:
    """Who looks has time. A node goes on without the lock rather than wait for somebody who was stopped with it."""
    if kind == fcntl.LOCK_SH:
        fcntl.flock(descriptor, kind)
        return
    for _try in range(_HELD_TRIES):
        with suppress(BlockingIOError):
            fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
            return
        time.sleep(_HELD_PAUSE_S)


def _allocate_readers(path: Path) -> None:
    """LMDB maps this file and writes to it: where it finds no block behind a page, the system ends the process."""
    descriptor = os.open(path / READERS_FILE, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        os.posix_fallocate(descriptor, 0, _READER_BYTES * (READERS_MAX + 2))
    finally:
        os.close(descriptor)


def enlarge_map(env: lmdb.Environment, map_bytes: int) -> None:
    """Give ``env``, which has no transaction open in this process, a larger map.

    LMDB lets go of the map that it has before it asks for the larger one, and where it does not get that nothing can be
    read any more. So the room is looked for beforehand.

    Raises ``AddressSpaceFull``: this process has no room for it, and everything is as it was.
    """
    try:
        _find_room(map_bytes - int(env.info()["map_size"]))
    except OSError as error:
        what = f"{path_of(env)}: this process has no room for a map of {map_bytes:,} bytes"
        raise AddressSpaceFull(str(lacking(what, error) or error)) from error
    env.set_mapsize(map_bytes)


def _find_room(size: int) -> None:
    """Raises ``OSError`` if this process has no room for twice ``size``: its other threads take some, too."""
    mmap.mmap(-1, 2 * size, flags=mmap.MAP_PRIVATE, prot=mmap.PROT_READ).close()


def path_of(env: lmdb.Environment) -> str:
    """The folder that ``env`` is in, for a person; LMDB itself can say only names that are UTF-8."""
    try:
        return env.path()
    except UnicodeDecodeError as error:
        return os.fsdecode(error.object)


def begin_reading(env: lmdb.Environment, tree: Any = None, *, buffers: bool = False) -> lmdb.Transaction[Any]:
    """A read transaction, also where others that look are in the way for a moment.

    Raises ``lmdb.Error``, and ``Lacking`` if they do not let go.
    """
    begin = (lambda: env.begin(tree, buffers=True)) if buffers else (lambda: env.begin(tree))
    return _patiently(path_of(env), begin, env.reader_check)


def _patiently(path: str, begin: Callable[[], _T], reader_check: Callable[[], int] = lambda: 0) -> _T:
    """What ``begin`` returns, as soon as this process finds a place in the table of readers. See ``begin_reading``."""
    reason = ""
    for _try in range(_FULL_TRIES):
        try:
            return begin()
        except lmdb.ReadersFullError:
            reason = (
                f"{READERS_MAX:,} others read it at this moment. Nothing stored is at fault: let fewer look at it at a "
                "time (`replog inspect`, `replog verify`)"
            )
            if reader_check():  # the places of processes that were killed are free again
                continue
        except lmdb.Error as error:
            if lack_of(error) != errno.EAGAIN:
                raise
            reason = (
                f"a process in another container uses it and has the same id as this one, {os.getpid()}, so LMDB can't "
                "tell them apart. Nothing stored is at fault: look at a node's directory from within its own container "
                "(`docker exec`), or while the node is stopped"
            )
        time.sleep(_FULL_PAUSE_S)
    raise Lacking(f"{path}: {reason}, then start again.")


def is_looked_at(env: lmdb.Environment) -> bool:
    """Whether a read transaction is open, of whatever process: pages that were freed since can't be used again."""
    env.reader_check()  # who was killed holds nothing
    return any(line.split()[-1].isdigit() for line in env.readers().splitlines()[1:])
