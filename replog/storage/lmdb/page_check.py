"""Check the structure of an LMDB file page by page, before LMDB maps it.

LMDB trusts its file. A wrong page number makes it read past the end of the file (SIGBUS). A wrong count or key makes
records vanish silently. A wrong transaction number in a root (meta) page makes it open an older tree, so that an
acceptor forgets a promise. A log must detect all of these (P10).

This module knows the file format of LMDB 0.9 (``MDB_page`` and ``MDB_node`` in ``mdb.c``, 64-bit, little-endian);
``meta_pages`` covers the root pages. It never repairs a file. Record contents have their own checksums and are verified
elsewhere.

For speed, ``LeafShapes`` caches the shapes of valid leaves. A shape is the offsets, sizes and flags of a leaf's
records, and a log has few distinct shapes. For a leaf of a known shape, only the keys need checking. Any other leaf is
checked record by record.

The walks also tell the kernel which pages they will read next. ``prefetch`` uses that for scans with LMDB's cursor.
"""

from __future__ import annotations

import functools
import operator
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Any, Final

import attrs

from replog.errors import Damaged

from .meta_pages import INTEGER_KEY, PAGE_HEADER, TREE, Read, Root, Tree, UnfinishedCommit, read_roots

NODE_HEADER_BYTES: Final = 8
_SHAPE_AT: Final = 8
"""The page offset at which a leaf's shape starts: the header fields and record offsets after the page number."""
_LOWER_AT: Final = 12
_RECORDS_MAX: Final = 65_536
"""The limit on the total number of records in all cached leaf shapes."""

_Fields = tuple[Any, ...]
"""The unpacked fields of a leaf: its page number, then each record's header and key in physical order."""
_Shape = tuple[Callable[[bytes, int], _Fields], _Fields, Callable[[_Fields], tuple[bytes, ...]]]
"""A cached leaf shape: a function that unpacks a page, the expected record headers, and a key extractor."""


class LeafShapes:
    """A cache that speeds up the corruption check of the leaf pages in one LMDB tree.

    It holds the layouts (record offsets, sizes and flags) of leaves that were found valid. For another leaf with the
    same layout, only the keys need checking.
    """

    def __init__(self) -> None:
        self._shapes: dict[bytes, _Shape] = {}
        """The cached shapes, keyed by the page header and its array of record offsets."""
        self._records = 0

    def keys_of(self, data: bytes, at: int, number: int) -> tuple[bytes, ...] | None:
        """Return the keys of the LMDB leaf page at byte ``at`` of ``data`` in order, without parsing each record.

        This works if an already validated leaf had the same record offsets, sizes and flags. Returns None if none did,
        or if the page number is not ``number``.
        """
        shape = self._shapes.get(data[at + _SHAPE_AT : at + data[at + _LOWER_AT] + 256 * data[at + _LOWER_AT + 1]])
        if shape is None:
            return None
        fields_of, headers, keys_among = shape
        fields = fields_of(data, at)
        return keys_among(fields) if fields[0] == number and fields[1::2] == headers else None

    def learn(self, page: bytes, starts: Sequence[int], keys: Sequence[bytes]) -> None:
        """Cache the record offsets, sizes and flags of a valid LMDB leaf page, to check identically laid out pages
        faster.

        The page must have no values on overflow pages.
        """
        if len(starts) < 2 or self._records >= _RECORDS_MAX:
            return
        self._records += len(starts)
        layout, end, places = ["<Q"], _SHAPE_AT, dict[int, int]()
        for start, key in sorted(zip(starts, keys, strict=True)):
            places[start] = 2 * len(layout)
            layout.append(f"{start - end}x{NODE_HEADER_BYTES}s{len(key)}s")
            end = start + NODE_HEADER_BYTES + len(key)
        fields_of = struct.Struct("".join(layout)).unpack_from
        shape = fields_of, fields_of(page)[1::2], itemgetter(*map(places.__getitem__, starts))
        self._shapes[page[_SHAPE_AT : page[_LOWER_AT] + 256 * page[_LOWER_AT + 1]]] = shape


_BRANCH, _LEAF, _OVERFLOW = 0x01, 0x02, 0x04
_BIG_DATA, _SUB_TREE = 0x01, 0x02
_NO_PAGE: Final = 2**64 - 1

_RUN_BYTES_MAX: Final = 128 * 1024
"""The most bytes to read at once, so that the pages are checked while they are still in the CPU cache."""
READS_AHEAD: Final = 16
"""The number of reads that a walk requests in advance. It is small, because the log's writes may queue behind them."""
_BLOCK_BYTES: Final = 12 * 1024
"""The size of the aligned block of the file that a walk requests in place of a single page.

A cloud disk limits the number of reads, and a block is still one read. A flush allocates its pages in key order, so the
scan often needs the block's other pages soon. If it needs none of them, it reads 3 times the bytes.
"""

_LEAF_NODE = struct.Struct("<IHH")  # value size, flags, key size
_FLAGS_AT: Final = 4
_NODE = struct.Struct("<HHHH")  # size or page number, its upper half, flags (a branch: more page number), key size
_PAGE_NUMBER = struct.Struct("<Q")

_Records = list[tuple[bytes, int, bytes]]
"""The (key, flags, data) of each record of one page, in key order."""
_Bounds = Sequence[bytes | None]
"""The key bounds of a branch page's children: ``bounds[i] <= key < bounds[i + 1]``. None means unbounded."""
_Extent = tuple[bytes, range]
"""The lowest key that needs some consecutive pages, and their numbers."""
Expect = Callable[[int, int], None]
"""Receives the offset and the length of a read that will follow soon."""
RecordProgress = Callable[[str, int, int], None]
"""Receives the description of a pass over a file, the number of records that it has read, and their total."""


def no_progress(_what: str, _done: int, _total: int) -> None:
    """Ignore a report of progress."""


@attrs.frozen
class PageReport:
    """Page statistics of a valid LMDB file. Pages that are neither live nor free are leaked space, not corruption."""

    page_size: int
    transaction: int
    last_page: int
    live_pages: int
    free_pages: int
    entries: int
    unfinished: UnfinishedCommit | None


@attrs.frozen(kw_only=True)
class Layout:
    """The trees and records that a replog store expects in its LMDB file.

    Attributes:
        trees: The names of the sub-databases.
        position_key: The key of the record in the main tree that every transaction writes.
        transaction_of: Returns the transaction number stored in that record, or raises ``Damaged``.
        key_bytes: The size of every key in the sub-databases; None if sizes vary.
        is_older_ours: Whether both of LMDB's meta pages always lead to that record, so that both are checked.
    """

    trees: tuple[bytes, ...]
    position_key: bytes
    transaction_of: Callable[[bytes], int]
    key_bytes: int | None
    is_older_ours: bool


def check_pages(
    read: Read, size: int, layout: Layout, progress: RecordProgress = no_progress, expect: Expect | None = None
) -> PageReport:
    """Check both root pages and every page of the newest tree.

    Raises:
        Damaged: A page is invalid. The message names the page.
    """
    return _Check(read, size, layout, progress, expect).run()


def check_roots(read: Read, size: int, layout: Layout) -> UnfinishedCommit | None:
    """Check only an LMDB file's two meta pages and their main trees. Return an interrupted commit to complete, if any.

    This confirms which meta page is the newest, in a time that does not depend on the file size. All pages are checked
    only if a commit is unfinished or the file ends before its last page.
    """
    check = _Check(read, size, layout)
    unfinished = check.check_roots()
    check.check_length()
    return unfinished


def records_from(read: Read, size: int, layout: Layout, name: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Iterate over the (key, data) of the tree ``name`` from ``start`` on, checking each page that is read.

    Raises ``Damaged``.
    """
    return _Check(read, size, layout).records_from(name, start)


def free_page_runs(
    read: Read, size: int, layout: Layout, freed_before: int, expect: Expect | None = None
) -> list[range]:
    """Return the free pages that transactions older than ``freed_before`` released, as ranges of page numbers.

    Raises ``Damaged``.
    """
    numbers = _Check(read, size, layout, expect=expect).free_pages(freed_before)
    return list(_runs(numbers, len(numbers))) if numbers else []


def prefetch_steps(read: Read, size: int, layout: Layout, expect: Expect, tree: Tree, start: bytes) -> Iterator[bytes]:
    """Pass the pages of ``tree`` from the key ``start`` on to ``expect``, ``READS_AHEAD`` reads ahead of a scan.

    Yields the key at which the scan should take the next step. Raises ``Damaged``.
    """
    return _Check(read, size, layout, expect=expect).prefetch_steps(tree, start)


@functools.cache
def _numbers(count: int) -> Callable[[bytes, int], tuple[int, ...]]:
    """Return a function that unpacks ``count`` 16-bit integers."""
    return struct.Struct(f"<{count}H").unpack_from


def _runs(numbers: Sequence[int], count_max: int) -> Iterator[range]:
    """Group numbers into consecutive ranges of at most ``count_max``: [3, 4, 5, 9] gives 3..5 and 9..9."""
    first = end = numbers[0]
    for number in numbers:
        if number != end or end - first == count_max:
            yield range(first, end)
            first = number
        end = number + 1
    yield range(first, end)


def _plain_keys(page: bytes, starts: Sequence[int]) -> list[bytes] | None:
    """Return the keys of a leaf whose records have no flags and fill it exactly. None means that it needs a full check.

    Each record ends after its start. So if the ends equal the starts, the records form one chain without gaps.
    """
    keys, ends, unpack = [], [PAGE_HEADER.unpack_from(page)[-1]], _LEAF_NODE.unpack_from
    for start in starts:
        value_size, flags, key_size = unpack(page, start)
        if flags:
            return None
        key_at = start + NODE_HEADER_BYTES
        keys.append(page[key_at : key_at + key_size])
        ends.append((key_at + key_size + value_size + 1) & -2)
    return keys if sorted(ends) == [*sorted(starts), len(page)] else None


class _Check:
    """The state of one page-by-page corruption check of an LMDB file, including which pages were found in use."""

    def __init__(
        self,
        read: Read,
        size: int,
        layout: Layout,
        progress: RecordProgress = no_progress,
        expect: Expect | None = None,
    ) -> None:
        self._read, self.progress, self._expect = read, progress, expect
        self._layout = layout
        self._size = size
        self._newest, self._older = read_roots(read, size)
        self.page_size = self._newest.page_size
        self._used = bytearray()
        self._has_spare_overflow_pages = False
        """Whether a value was found that has more overflow pages than its length needs."""

    def run(self) -> PageReport:
        unfinished = self.check_roots()
        newest = self._newest
        entries, live, free = self._walk_all(newest)
        return PageReport(self.page_size, newest.transaction, newest.last_page, live, free, entries, unfinished)

    def check_roots(self) -> UnfinishedCommit | None:
        """Check that each LMDB meta page has the same transaction number as the tree that it points to.

        Returns an interrupted commit that needs completing, if any.
        """
        newest = self._newest
        if (found := self._transaction_under(newest)) != newest.transaction:
            raise self._misnamed(newest, found)
        return self._check_older(newest, self._older) if self._layout.is_older_ours else None

    def check_length(self) -> None:
        """Check that every page beyond the end of the file is on the free list.

        LMDB does not write a page that one transaction allocates and frees, so a valid file can end before its last
        page. The stores preallocate their files, which makes this case and its full walk rare.
        """
        end = (self._newest.last_page + 1) * self.page_size
        if end <= self._size:
            return
        self._walk_all(self._newest)
        if self._used.find(0, self._size // self.page_size) >= 0:
            raise Damaged(f"the LMDB file is truncated: it has {self._size} bytes, but its last page ends at {end}")

    def records_from(self, name: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, data) of the sub-database ``name`` from ``start`` on, checking each page that is read."""
        self._used = bytearray(self._newest.last_page + 1)
        tree = self._named_trees(self._newest).get(name)
        if tree is None:
            raise Damaged(f"LMDB's main tree has no entry for the sub-database {name.decode()}")
        self._has_spare_overflow_pages = False  # the main tree was checked in full
        is_tree_checked = False
        for key, flags, data in self._records(tree, name.decode(), start):
            if self._has_spare_overflow_pages and not is_tree_checked:
                # Only the tree's total of overflow pages tells spare pages from a corrupt page count.
                whole = _Check(self._read, self._size, self._layout)
                whole._used = bytearray(len(self._used))
                whole._walk_named(name.decode(), tree)
                is_tree_checked = True
            if key >= start:
                yield key, self._big_data(data, 0) if flags & _BIG_DATA else data

    def prefetch_steps(self, tree: Tree, start: bytes) -> Iterator[bytes]:
        """Request the leaves and the overflow pages of a tree in advance, and yield the lowest key of each read."""
        self._used = bytearray(self._newest.last_page + 1)
        walk = _Walk(self, tree, "scanned")
        extents = self.ahead(walk.leaf_extents(start) if self._has_pages(tree, "scanned") else ())
        if tree.overflow_pages:
            extents = self.ahead(walk.value_extents(extents, start))
        return (key for key, _pages in extents)

    def _walk_all(self, root: Root) -> tuple[int, int, int]:
        """Check all trees under an LMDB meta page for corruption, and count the records, live pages and free pages."""
        self._used = bytearray(root.last_page + 1)
        self._used[0:2] = b"\1\1"
        entries = self._walk_main(root)
        live = sum(self._used)
        return entries, live, self._walk_free(root)

    def _check_older(self, newest: Root, older: Root) -> UnfinishedCommit | None:
        """Check that LMDB's older meta page points to the previous commit's tree, or to that of an interrupted commit.

        In the second case, the tree must be complete.
        """
        file_pages = self._size // self.page_size
        found = self._transaction_under(attrs.evolve(older, last_page=file_pages))
        if found == older.transaction:
            return None
        if found != newest.transaction + 1:
            raise self._misnamed(older, found)
        # The commit's last page number is lost. Each page beyond the end of the file has an entry in the free list.
        free_list_pages = min(older.free.leaf_pages + older.free.overflow_pages, file_pages)
        unwritten_pages_max = free_list_pages * self.page_size // _PAGE_NUMBER.size
        self._walk_all(attrs.evolve(older, last_page=file_pages + unwritten_pages_max, transaction=found))
        last_page = max(newest.last_page, older.last_page, self._used.rindex(1))
        return older.finished_as(found, last_page)

    @staticmethod
    def _misnamed(root: Root, found: int) -> Damaged:
        return Damaged(f"root page {root.page} says transaction {root.transaction}, its tree says {found}")

    def _transaction_under(self, root: Root) -> int:
        """Return the transaction number that is recorded inside the tree under the LMDB meta page ``root``."""
        self._used = bytearray(root.last_page + 1)
        transaction = None
        for key, flags, data in self._records(root.main, "main"):
            if key == self._layout.position_key and not flags:
                transaction = self._layout.transaction_of(data)
        if transaction is None:
            raise Damaged(
                f"the tree under LMDB root page {root.page} lacks the position record that replog writes in every "
                "transaction"
            )
        return transaction

    # --- trees ---

    def _walk_main(self, root: Root) -> int:
        """Check the main tree and all sub-databases, and return the number of records in the sub-databases."""
        trees = self._named_trees(root)
        for name in self._layout.trees:
            self._walk_named(name.decode(), trees.get(name))
        return sum(tree.entries for tree in trees.values())

    def _named_trees(self, root: Root) -> dict[bytes, Tree]:
        trees: dict[bytes, Tree] = {}
        for key, flags, data in self._records(root.main, "main"):
            if flags == _SUB_TREE and key in self._layout.trees and len(data) == TREE.size:
                trees[key] = Tree(*TREE.unpack(data))
            elif flags & ~_BIG_DATA:
                raise Damaged(f"LMDB's main tree has an unexpected record {key!r}")
        return trees

    def _walk_named(self, name: str, tree: Tree | None) -> None:
        if tree is None or tree.flags != 0:
            raise Damaged(f"LMDB's main tree has no valid entry for the sub-database {name}")
        if self._has_pages(tree, name):
            walk = _KeyWalk(self, tree, name, self._layout.key_bytes)
            walk.run()
            walk.check_counts()

    def free_pages(self, freed_before: int) -> list[int]:
        """Return the sorted numbers of the pages that transactions older than ``freed_before`` released.

        All pages are checked first, so a corrupt free list cannot name a page that is in use.
        """
        self._used = bytearray(self._newest.last_page + 1)
        self._used[0:2] = b"\1\1"
        self._walk_main(self._newest)
        lists = self._free_lists(self._newest)
        return sorted(number for freed_by, numbers in lists if freed_by < freed_before for number in numbers)

    def _walk_free(self, root: Root) -> int:
        """Check that no page on the free list is in use or listed twice, and return the number of free pages."""
        return sum(len(numbers) for _freed_by, numbers in self._free_lists(root))

    def _free_lists(self, root: Root) -> Iterator[tuple[int, tuple[int, ...]]]:
        """Yield each transaction number on the free list, with the pages that it released."""
        for key, flags, data in self._records(root.free, "free"):
            if flags & ~_BIG_DATA or len(key) != 8 or _PAGE_NUMBER.unpack(key)[0] > root.transaction:
                raise Damaged(
                    "LMDB's list of free pages has a record with invalid flags or an invalid transaction number"
                )
            content = self._big_data(data, 0) if flags else data
            yield _PAGE_NUMBER.unpack(key)[0], self._free_numbers(content)

    def _free_numbers(self, content: bytes) -> tuple[int, ...]:
        count: int = _PAGE_NUMBER.unpack_from(content)[0] if len(content) >= 8 else _NO_PAGE
        if (count + 1) * 8 > len(content):
            raise Damaged(f"a record in LMDB's list of free pages is too short: {len(content)} bytes for {count} pages")
        numbers = struct.unpack_from(f"<{count}Q", content, 8)
        for number in numbers:
            self._mark_used(number, 1, "a free page")
        return numbers

    def _records(self, tree: Tree, name: str, start: bytes = b"") -> Iterator[tuple[bytes, int, bytes]]:
        """Iterate over the (key, flags, data) of ``tree`` in key order. Overflow values are given as (page, length).

        With ``start``, earlier leaves are skipped and the tree's page and record counts are not checked.
        """
        if not self._has_pages(tree, name):
            return
        walk = _Walk(self, tree, name)
        for children, bounds in walk.leaf_groups(start):
            for place, child in enumerate(children):
                if (below := bounds[place + 1]) is None or below > start:
                    yield from walk.leaf(child, self.page(child, name), bounds[place], below)
        if not start:
            walk.check_counts()

    @staticmethod
    def _has_pages(tree: Tree, name: str) -> bool:
        if tree.root == _NO_PAGE:
            if (tree.depth, tree.branch_pages, tree.leaf_pages, tree.overflow_pages, tree.entries) != (0, 0, 0, 0, 0):
                raise Damaged(f"LMDB's {name} tree is inconsistent: it has no root, but non-zero counts")
            return False
        if not 1 <= tree.depth <= 32:
            raise Damaged(f"LMDB's {name} tree has an invalid depth of {tree.depth}")
        return True

    # --- page access for tree walks ---

    def ahead(self, extents: Iterable[_Extent]) -> Iterator[_Extent]:
        """Yield each extent once the kernel has been asked for it and for the ``READS_AHEAD`` next ones."""
        waiting = deque[_Extent]()
        block_pages = max(1, _BLOCK_BYTES // self.page_size)
        for extent in extents:
            if self._expect is not None and (pages := extent[1]):
                if len(pages) == 1:
                    block_start = pages.start - pages.start % block_pages
                    pages = range(block_start, block_start + block_pages)
                self._expect(pages.start * self.page_size, min(len(pages) * self.page_size, _RUN_BYTES_MAX))
            waiting.append(extent)
            if len(waiting) > READS_AHEAD:
                yield waiting.popleft()
        yield from waiting

    def value_pages(self, data: bytes) -> range:
        """Return the overflow pages that a value needs."""
        number, length = struct.unpack("<QI", data)
        return range(number, number + (PAGE_HEADER.size - 1 + length) // self.page_size + 1)

    def page(self, number: int, name: str) -> bytes:
        """Read one tree page and mark it as used."""
        return self.pages(range(number, number + 1), name)

    def pages(self, run: range, name: str) -> bytes:
        """Read consecutive tree pages and mark them as used."""
        self._mark_used(run.start, len(run), f"the {name} tree")
        data = self._read(run.start * self.page_size, len(run) * self.page_size)
        if len(data) < len(run) * self.page_size:
            raise Damaged(f"the LMDB file is truncated: page {run.start + len(data) // self.page_size} is incomplete")
        return data

    def big_pages(self, pages: range, name: str) -> int:
        """Check the header of a value's overflow pages, mark them as used, and return their count.

        The header may count more pages than the value needs. When a transaction overwrites a value that it wrote
        itself, LMDB keeps the pages if the new value fits (``mdb_cursor_put``). It also does so with its own free list
        records (``mdb_freelist_save``). ``_Walk.check_counts`` detects a count that is too high.
        """
        number, needed = pages.start, len(pages)
        self._mark_used(number, needed, f"the {name} tree")
        header = self._read(number * self.page_size, PAGE_HEADER.size)
        found, _pad, flags, low, high = PAGE_HEADER.unpack(header)
        count: int = low | high << 16
        if (found, flags) != (number, _OVERFLOW) or count < needed:
            raise Damaged(f"overflow page {number} of LMDB's {name} tree has an invalid header")
        if count > needed:
            self._mark_used(number + needed, count - needed, f"the {name} tree")
            self._has_spare_overflow_pages = True
        return count

    def _big_data(self, data: bytes, start: int) -> bytes:
        number, length = struct.unpack("<QI", data)
        return self._read(number * self.page_size + PAGE_HEADER.size + start, length)

    def _mark_used(self, first: int, count: int, user: str) -> None:
        """Mark pages as used. Raises ``Damaged`` if one is already in use or lies outside the file."""
        if first < 2 or first + count > len(self._used):
            raise Damaged(
                f"LMDB page {first} ({user}) is outside the valid range: the file has {len(self._used)} pages"
            )
        if user != "a free page" and (first + count) * self.page_size > self._size:
            raise Damaged(
                f"the LMDB file is truncated: it has {self._size} bytes, "
                f"but page {first} ends at {(first + count) * self.page_size}"
            )
        if (twice := self._used.find(1, first, first + count)) >= 0:
            raise Damaged(f"LMDB page {twice} ({user}) is used twice")
        self._used[first : first + count] = b"\1" * count


class _Walk:
    """A traversal of one tree that counts its pages and records and checks the key order."""

    def __init__(self, check: _Check, tree: Tree, name: str) -> None:
        self._check = check
        self._tree = tree
        self._name = name
        self._is_integer = tree.flags == INTEGER_KEY
        self._branch_pages = self._leaf_pages = self._overflow_pages = self._entries = 0

    def leaf_groups(self, start: bytes = b"") -> Iterator[tuple[Sequence[int], _Bounds]]:
        """Yield the page numbers and key bounds of the leaves in key order, one parent page at a time.

        Subtrees that end before the key ``start`` are skipped.
        """
        return self._leaf_groups([self._tree.root], [None, None], self._tree.depth, start)

    def _leaf_groups(
        self, children: Sequence[int], bounds: _Bounds, depth: int, start: bytes
    ) -> Iterator[tuple[Sequence[int], _Bounds]]:
        if depth == 1:
            yield children, bounds
            return
        for number, at_least, below in zip(children, bounds, bounds[1:], strict=False):
            if below is not None and below <= start:
                continue
            nodes = self._nodes(number, self._check.page(number, self._name), _BRANCH)
            self._branch_pages += 1
            separators = [key for key, _flags, _data in nodes[1:]]
            self._check_order(number, separators, at_least, below)
            numbers = struct.unpack(f"<{len(nodes)}Q", b"".join([data for _key, _flags, data in nodes]))
            yield from self._leaf_groups(numbers, [at_least, *separators, below], depth - 1, start)

    def leaf_extents(self, start: bytes) -> Iterator[_Extent]:
        """Yield the runs of consecutive leaves from the key ``start`` on, without reading them."""
        for children, bounds in self.leaf_groups(start):
            place = sum(below is not None and below <= start for below in bounds[1:-1])
            for run in _runs(children[place:], _RUN_BYTES_MAX // self._check.page_size):
                yield bounds[place] or b"", run
                place += len(run)

    def value_extents(self, leaves: Iterable[_Extent], start: bytes) -> Iterator[_Extent]:
        """Read leaves, and yield the overflow pages of their values from the key ``start`` on."""
        for least, run in leaves:
            yield least, range(0)  # otherwise the search for the next large value could run far ahead of the scan
            for number in run:
                page = self._check.page(number, self._name)
                if any(page[at + _FLAGS_AT] for at in self._offsets(number, page, _LEAF)):
                    yield from (one for one in self._values(self._nodes(number, page, _LEAF)) if one[0] >= start)

    def _values(self, nodes: _Records) -> list[_Extent]:
        return [(key, self._check.value_pages(data)) for key, flags, data in nodes if flags & _BIG_DATA]

    def leaf(self, number: int, page: bytes, at_least: bytes | None, below: bytes | None) -> _Records:
        """Check a leaf page, whose keys must satisfy ``at_least <= key < below``, and return its records."""
        nodes = self._nodes(number, page, _LEAF)
        self._leaf_pages += 1
        self._entries += len(nodes)
        self._check_order(number, [node[0] for node in nodes], at_least, below)
        if values := self._values(nodes):
            headers = self._check.ahead((key, pages[:1]) for key, pages in values)
            for _header, (_key, pages) in zip(headers, values, strict=True):
                self._overflow_pages += self._check.big_pages(pages, self._name)
        return nodes

    def check_counts(self) -> None:
        """Raise ``Damaged`` if the page and record counts of a full traversal differ from those that LMDB stored."""
        tree, counted = self._tree, (self._branch_pages, self._leaf_pages, self._overflow_pages, self._entries)
        expected = (tree.branch_pages, tree.leaf_pages, tree.overflow_pages, tree.entries)
        if counted != expected:
            raise Damaged(
                f"LMDB's {self._name} tree has {counted} branches, leaves, overflow pages and records, "
                f"but the counts that LMDB stored are {expected}"
            )

    def _offsets(self, number: int, page: bytes, kind: int) -> tuple[int, ...]:
        """Check the header of an LMDB page, and return the offsets of its records in key order."""
        size = len(page)
        found, _pad, flags, lower, upper = PAGE_HEADER.unpack_from(page)
        if found != number:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has the wrong page number in its header")
        if flags != kind or not 16 <= lower <= upper <= size or lower % 2:
            raise Damaged(
                f"page {number} of LMDB's {self._name} tree is not a {'leaf' if kind == _LEAF else 'branch'} "
                "page with a valid header"
            )
        offsets = _numbers((lower - 16) // 2)(page, 16)
        if not offsets or max(offsets) > size - NODE_HEADER_BYTES:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has invalid record offsets")
        return offsets

    def _nodes(self, number: int, page: bytes, kind: int) -> _Records:
        """Parse the (key, flags, data) of each record in an LMDB page.

        The records must exactly fill the page from the end of its free space (LMDB's ``upper``) to its last byte.
        """
        size, offsets = len(page), self._offsets(number, page, kind)
        unpack_node, node_bytes, is_leaf = _NODE.unpack_from, _NODE.size, kind == _LEAF
        nodes: dict[int, tuple[bytes, int, bytes]] = {}
        expected = PAGE_HEADER.unpack_from(page)[-1]
        for offset in sorted(offsets):
            key_at = offset + node_bytes
            if offset != expected:
                break
            low, high, flags, key_size = unpack_node(page, offset)
            end = key_at + key_size
            key = page[key_at:end]
            if not is_leaf:
                nodes[offset] = key, 0, _PAGE_NUMBER.pack(low | high << 16 | flags << 32)
            elif flags & _BIG_DATA:
                nodes[offset] = key, flags, page[end : end + 8].ljust(8, b"\xff") + struct.pack("<I", low | high << 16)
                end += 8
            else:
                start, end = end, end + (low | high << 16)
                nodes[offset] = key, flags, page[start:end]
            expected = end + end % 2
        if expected != size or len(nodes) != len(offsets):
            raise Damaged(f"page {number} of LMDB's {self._name} tree has invalid record offsets")
        return [nodes[offset] for offset in offsets]

    def _check_order(self, number: int, keys: list[bytes], at_least: bytes | None, below: bytes | None) -> None:
        if self._is_integer:
            keys = [key[::-1] for key in keys]
            at_least = at_least and at_least[::-1]
            below = below and below[::-1]
        is_ordered = all(map(operator.lt, keys, keys[1:]))
        if keys and (
            not is_ordered or (at_least is not None and keys[0] < at_least) or (below is not None and keys[-1] >= below)
        ):
            raise Damaged(f"page {number} of LMDB's {self._name} tree has keys out of order")


class _KeyWalk(_Walk):
    """A fast traversal of a whole sub-database that checks only its structure and its key sizes."""

    def __init__(self, check: _Check, tree: Tree, name: str, key_bytes: int | None) -> None:
        super().__init__(check, tree, name)
        self._key_bytes = key_bytes
        self._shapes = LeafShapes()
        self._seen: set[int] = set()
        """Hashes of the leaves' record offsets. Caching a shape is costly, and many in a state never recur."""

    def run(self) -> None:
        """Check every leaf page of the sub-database for corruption.

        This is the hot loop. A leaf costs a single call if its keys are in order and an already validated leaf had the
        same record offsets, sizes and flags.
        """
        keys_of, is_before, size = self._shapes.keys_of, operator.lt, self._check.page_size
        for children, bounds in self.leaf_groups():
            between = pairwise(bounds)
            for _key, run in self._check.ahead((b"", run) for run in _runs(children, _RUN_BYTES_MAX // size)):
                data = self._check.pages(run, self._name)
                for number, at, (at_least, below) in zip(run, range(0, len(data), size), between, strict=False):
                    keys = keys_of(data, at, number) or self._keys_of_new_shape(number, data[at : at + size])
                    if (
                        keys is not None
                        and (at_least is None or at_least <= keys[0])
                        and (below is None or keys[-1] < below)
                        and (keys[0] < keys[1] if len(keys) == 2 else all(map(is_before, keys, keys[1:])))
                    ):
                        self._leaf_pages += 1
                        self._entries += len(keys)
                    else:
                        self._check_leaf_fully(number, data[at : at + size], at_least, below)
            self._check.progress(f"checking the pages of the {self._name} tree", self._entries, self._tree.entries)

    def _keys_of_new_shape(self, number: int, page: bytes) -> Sequence[bytes] | None:
        """Return the keys of a valid leaf without overflow values, or else None. Cache a shape that may recur."""
        starts = self._offsets(number, page, _LEAF)
        keys = _plain_keys(page, starts)
        if keys is None or (self._key_bytes is not None and set(map(len, keys)) != {self._key_bytes}):
            return None
        if self._key_bytes is not None or hash(starts) in self._seen:
            self._shapes.learn(page, starts, keys)
        elif len(self._seen) < _RECORDS_MAX:
            self._seen.add(hash(starts))
        return keys

    def _check_leaf_fully(self, number: int, page: bytes, at_least: bytes | None, below: bytes | None) -> None:
        for key, flags, _data in self.leaf(number, page, at_least, below):
            if self._key_bytes not in (None, len(key)) or flags & ~_BIG_DATA:
                raise Damaged(f"LMDB's {self._name} tree has an invalid key {key!r}")
