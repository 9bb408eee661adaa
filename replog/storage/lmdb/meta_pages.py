"""Read and validate the two root pages of an LMDB file, which LMDB calls meta pages.

Transaction ``n`` commits by writing root page ``n % 2``; the other root page still points to the previous tree. The two
transaction numbers thus decide which data is current. Both pages are checked against the format of LMDB 0.9
(``MDB_meta`` in ``mdb.c``, 64-bit, little-endian) before any other page is trusted.
"""

import struct
from collections.abc import Callable
from typing import Final

import attrs

from replog.errors import Damaged

PAGE_HEADER: Final = struct.Struct("<QHHHH")
"""An LMDB page header: number, pad, flags, lower, upper. In an overflow page, the last two hold the page count."""
TREE: Final = struct.Struct("<IHHQQQQQ")
INTEGER_KEY: Final = 0x08
"""The LMDB flag for a tree with integer keys. Only the free list has it."""

_HEAD: Final = struct.Struct("<IIQQ")  # magic, version, address, size of the map
_HEAD_AT: Final = 16
_FREE_AT: Final = 40
_MAIN_AT: Final = 88
_END: Final = struct.Struct("<QQ")  # last page, transaction
_END_AT: Final = 136
_ROOT_BYTES: Final = _END_AT + _END.size
_MAGIC: Final = 0xBEEFC0DE
_DATA_VERSION: Final = 1
_META_PAGE: Final = 0x08

type Read = Callable[[int, int], bytes]
"""``read(offset, length)`` returns that range of a file, or fewer bytes at the end of the file."""


@attrs.frozen
class Tree:
    """LMDB's descriptor of one B-tree (``MDB_db``)."""

    page_size: int
    flags: int
    depth: int
    branch_pages: int
    leaf_pages: int
    overflow_pages: int
    entries: int
    root: int


@attrs.frozen
class UnfinishedCommit:
    """The file write that completes an interrupted LMDB commit, whose data is durable but not yet marked as current.

    The last step of a commit writes a root (meta) page. If that fails, LMDB restores the old transaction number but
    leaves the page pointing to the new tree. That tree is already fsynced, and the caller treats the outcome as
    unknown, so completing the commit is safe. A bit flip in the transaction number looks the same, and then the commit
    must be completed, or an acknowledged transaction would be lost (P1).
    """

    transaction: int
    offset: int
    data: bytes


@attrs.frozen
class Root:
    """One of the two root (meta) pages of an LMDB file, decoded."""

    page: int
    page_size: int
    free: Tree
    main: Tree
    last_page: int
    transaction: int

    def finished_as(self, transaction: int, last_page: int) -> UnfinishedCommit:
        """Return the file write that completes an interrupted commit, by setting this meta page's transaction number.

        The page must already point to the tree of ``transaction``.
        """
        return UnfinishedCommit(transaction, self.page * self.page_size + _END_AT, _END.pack(last_page, transaction))


def read_roots(read: Read, size: int) -> tuple[Root, Root]:
    """Validate both root pages of an LMDB file of ``size`` bytes, and return them, newest first.

    Raises:
        Damaged: A root page is invalid, or the two transaction numbers are not consecutive.
    """
    first = _read_root(read, size, 0, 0)
    second = _read_root(read, size, 1, first.page_size)
    if second.page_size != first.page_size:
        raise Damaged(f"the LMDB root pages disagree on the page size: {first.page_size} and {second.page_size} bytes")
    newest, older = (first, second) if first.transaction > second.transaction else (second, first)
    if newest.transaction - older.transaction != 1 or newest.transaction % 2 != newest.page:
        raise Damaged(
            f"the LMDB root pages hold transactions {first.transaction} and {second.transaction}, "
            "but they must be consecutive, with the even one on page 0"
        )
    return newest, older


def newest_transaction(read: Read, size: int) -> int:
    """Return the file's last transaction number, reading only the root pages. Raises ``Damaged``."""
    return read_roots(read, size)[0].transaction


def _read_root(read: Read, size: int, page: int, offset: int) -> Root:
    data = read(offset, _ROOT_BYTES)
    if len(data) < _ROOT_BYTES:
        raise Damaged(f"the LMDB file is truncated: {size} bytes, too few for root page {page}")
    number, _pad, flags, _lower, _upper = PAGE_HEADER.unpack_from(data)
    magic, version, _address, map_size = _HEAD.unpack_from(data, _HEAD_AT)
    if (number, flags, magic) != (page, _META_PAGE, _MAGIC):
        raise Damaged(f"LMDB root page {page} is overwritten or zeroed")
    if version != _DATA_VERSION:
        raise Damaged(f"root page {page} has LMDB data version {version} instead of {_DATA_VERSION}")
    free = Tree(*TREE.unpack_from(data, _FREE_AT))
    main = Tree(*TREE.unpack_from(data, _MAIN_AT))
    last_page, transaction = _END.unpack_from(data, _END_AT)
    root = Root(page, free.page_size, free, main, last_page, transaction)
    _check_root(root, map_size)
    return root


def _check_root(root: Root, map_size: int) -> None:
    page_size = root.page_size
    if page_size & (page_size - 1) or not 512 <= page_size <= 65536:
        raise Damaged(f"LMDB root page {root.page} has an invalid page size of {page_size} bytes")
    if root.free.flags != INTEGER_KEY or root.main.flags != 0:
        raise Damaged(f"LMDB root page {root.page} has unexpected tree flags")
    if (root.last_page + 1) * page_size > map_size:
        raise Damaged(
            f"LMDB root page {root.page} is inconsistent: its last page, {root.last_page}, lies beyond "
            f"its map size of {map_size} bytes"
        )
