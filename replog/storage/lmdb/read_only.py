"""Looks at an LMDB file of ours without using it: nothing is written, and its owner may run meanwhile.

A read transaction pins the newest tree and the one before it: LMDB uses none of their pages again while it is open. The
bytes of the two root pages are read right after it began, and only if they still name the pinned tree does the look
count; otherwise a live writer was faster, and it is tried again. Structure is checked over plain reads of the file,
before LMDB follows any page number in it.

What is pinned can't be used again by the owner, so its file grows by what it writes meanwhile: look, then let go.

Never: know what a record means.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, Final, TypeVar

import attrs
import lmdb

from replog.errors import Damaged, StorageError
from replog.process.resources import lacking

from .environment import DATA_FILE, begin_reading, held_folder, open_environment
from .meta_pages import Read, newest_transaction
from .page_check import Layout, PageReport, check_pages, check_roots, records_from

_T = TypeVar("_T")

_ROOT_PAGES_BYTES: Final = 2 * 65536
"""Both root pages, however large LMDB's pages are."""
_MAP_SPACE_BYTES: Final = 2**30
_TRIES: Final = 200
_OPEN_HERE: Final = "is already open in this process"
"""What py-lmdb says, in an error without a type of its own."""


@attrs.frozen
class PinnedEnvironment:
    """One moment of a file whose structure is sound; valid inside ``pinned`` only."""

    transaction: lmdb.Transaction
    env: lmdb.Environment
    trees: tuple[Any, ...]
    """As the layout names them."""
    pages: PageReport
    file_bytes: int

    def is_newest(self) -> bool:
        """Whether nothing was committed since this moment."""
        return int(self.env.info()["last_txnid"]) == self.transaction.id()


@contextlib.contextmanager
def pinned(path: Path, layout: Layout, *, next_step: str) -> Iterator[PinnedEnvironment]:
    """Check the structure of the environment in the folder ``path`` and hold this moment of it.

    Parameters
    ----------
    next_step: ends the message of every error.

    Raises
    ------
    PermissionError: this user may not read it.
    StorageError: the file is absent, can't be read, or is written too fast to be looked at.
    Damaged: it is truncated or damaged in its structure; the message names the file.
    """
    with contextlib.ExitStack() as stack:
        transaction, env, trees, size, pages = _looked_at(path, layout, check_pages, next_step, stack)
        yield PinnedEnvironment(transaction, env, trees, pages, size)


@contextlib.contextmanager
def pinned_rows(
    path: Path, layout: Layout, *, next_step: str
) -> Iterator[tuple[lmdb.Transaction[bytes], tuple[Any, ...]]]:
    """The same moment and its trees, for whoever reads most of the rows there are, and checks each.

    Of the structure no more is checked than by the owner when it opens the file: all of it takes as long as the rows.
    """
    with contextlib.ExitStack() as stack:
        transaction, _env, trees, *_ = _looked_at(path, layout, check_roots, next_step, stack, buffers=False)
        yield transaction, trees


@contextlib.contextmanager
def pinned_records(path: Path, layout: Layout, *, next_step: str) -> Iterator[Callable[[bytes, bytes], bytes | None]]:
    """The same moment, for whoever reads a few records, by their tree and key.

    They are read past LMDB, which would follow a damaged page wherever it leads; reading one may raise ``Damaged``.
    """

    def look(read: Read, size: int, layout: Layout) -> Callable[[bytes, bytes], bytes | None]:
        check_roots(read, size, layout)

        def record(tree: bytes, key: bytes) -> bytes | None:
            found, data = next(records_from(read, size, layout, tree, key), (None, b""))
            return data if found == key else None

        return record

    with contextlib.ExitStack() as stack:
        *_, record = _looked_at(path, layout, look, next_step, stack)
        yield record


def _looked_at(
    path: Path,
    layout: Layout,
    check: Callable[[Read, int, Layout], _T],
    next_step: str,
    stack: contextlib.ExitStack,
    *,
    buffers: bool = True,
) -> tuple[lmdb.Transaction[Any], lmdb.Environment, tuple[Any, ...], int, _T]:
    data_path = path / DATA_FILE
    try:
        transaction, env, read, size = _pin(path, stack, buffers=buffers)
        found = check(read, size, layout)
        trees = tuple(env.open_db(name, txn=transaction, create=False) for name in layout.trees)
    except PermissionError:
        raise  # nothing is damaged
    except (lmdb.Error, OSError) as error:
        if _OPEN_HERE in str(error):
            raise StorageError(f"{data_path} is open in this process already; look at it from another one.") from error
        lack = lacking(f"{data_path} can't be read", error)
        raise lack or StorageError(f"{data_path} can't be read: {error}; {next_step}") from error
    except Damaged as error:
        raise Damaged(f"{data_path} is damaged: {error}; {next_step}") from error
    return transaction, env, trees, size, found


def _pin(
    path: Path, stack: contextlib.ExitStack, *, buffers: bool
) -> tuple[lmdb.Transaction[Any], lmdb.Environment, Read, int]:
    """Begin a read transaction, and give a way to read the file's bytes as that transaction sees them."""
    for _try in range(_TRIES):
        with held_folder(path, fcntl.LOCK_SH), contextlib.ExitStack() as attempt:
            descriptor = os.open(path / DATA_FILE, os.O_RDONLY | os.O_CLOEXEC)
            attempt.callback(os.close, descriptor)
            _check_roots(descriptor)
            map_bytes = 2 * os.fstat(descriptor).st_size + _MAP_SPACE_BYTES
            env = attempt.enter_context(open_environment(path, map_bytes, is_readonly=True))
            try:
                transaction = attempt.enter_context(begin_reading(env, buffers=buffers))
                size, read = os.fstat(descriptor).st_size, _reader(descriptor)
                is_same_file = os.path.samestat(os.stat(path / DATA_FILE), os.fstat(descriptor))
                if is_same_file and newest_transaction(read, size) == transaction.id():
                    stack.push(attempt.pop_all())
                    return transaction, env, read, size
            except (lmdb.MapResizedError, Damaged):
                continue
    raise StorageError(
        f"{path / DATA_FILE} is written faster than it can be looked at; try again, or stop the node first."
    )


def _check_roots(descriptor: int) -> None:
    """LMDB maps both root pages when it opens a file, so they must be there. Raises ``Damaged``."""
    for _try in range(_TRIES):
        before = os.pread(descriptor, _ROOT_PAGES_BYTES, 0)
        try:
            newest_transaction(_reader(descriptor), os.fstat(descriptor).st_size)
            return
        except Damaged:
            if os.pread(descriptor, _ROOT_PAGES_BYTES, 0) == before:
                raise  # no writer was at it


def _reader(descriptor: int) -> Read:
    """Reads the file as it is, but for the root pages: those as they were when the reader was made."""
    roots = os.pread(descriptor, _ROOT_PAGES_BYTES, 0)

    def read(offset: int, length: int) -> bytes:
        if offset + length <= len(roots):
            return roots[offset : offset + length]
        return os.pread(descriptor, length, offset)

    return read
