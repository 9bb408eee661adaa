"""Read the pages of an LMDB file with plain reads, and walk its trees without LMDB.

This module knows the file format of LMDB 0.9 (``MDB_page`` and ``MDB_node`` in ``mdb.c``, 64-bit, little-endian);
``meta_pages`` covers the root pages. It trusts no page, and raises ``Damaged`` for an invalid one. A walk can also tell
the kernel which pages it will read next.

``page_check`` uses it to check a whole file, ``prefetch`` to run ahead of a scan with LMDB's cursor, and ``leaf_count``
to count keys.
"""

import functools
import operator
import struct
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

from replog.errors import Damaged

from .meta_pages import INTEGER_KEY, PAGE_HEADER, Read, Tree

NODE_HEADER_BYTES: Final = 8
_BRANCH: Final = 0x01
LEAF: Final = 0x02
_OVERFLOW: Final = 0x04
"""The flags of a page."""
BIG_DATA: Final = 0x01
SUB_TREE: Final = 0x02
"""The flags of a record."""
NO_PAGE: Final = 2**64 - 1

RUN_BYTES_MAX: Final = 128 * 1024
"""The most bytes to read at once, so that the pages are checked while they are still in the CPU cache."""
READS_AHEAD: Final = 16
"""The number of reads that a walk requests in advance. It is small, because the log's writes may queue behind them."""
_BLOCK_BYTES: Final = 12 * 1024
"""The size of the aligned block of the file that a walk requests in place of a single page.

A cloud disk limits the number of reads, and a block is still one read. A flush allocates its pages in key order, so the
scan often needs the block's other pages soon. If it needs none of them, it reads 3 times the bytes.
"""

_FLAGS_AT: Final = 4
LEAF_NODE: Final = struct.Struct("<IHH")
"""The header of a leaf's record: the size of its value, its flags, and the size of its key."""
_BRANCH_NODE: Final = struct.Struct("<IHH")
"""The header of a branch's record: the low and the high part of a child's page number, and the size of its key."""
PAGE_NUMBER = struct.Struct("<Q")

type _Records = list[tuple[bytes, int, bytes]]
"""The (key, flags, data) of each record of one page, in key order."""
type _Bounds = Sequence[bytes | None]
"""The key bounds of a branch page's children: ``bounds[i] <= key < bounds[i + 1]``. None means unbounded."""
_Extent = tuple[bytes, range]
"""The lowest key that needs some consecutive pages, and their numbers."""
type Expect = Callable[[int, int], None]
"""Receives the offset and the length of a read that will follow soon."""


@functools.cache
def _numbers(count: int) -> Callable[[bytes, int], tuple[int, ...]]:
    """Return a function that unpacks ``count`` 16-bit integers."""
    return struct.Struct(f"<{count}H").unpack_from


def page_runs(numbers: Sequence[int], count_max: int) -> Iterator[range]:
    """Group numbers into consecutive ranges of at most ``count_max``: [3, 4, 5, 9] gives 3..5 and 9..9."""
    first = end = numbers[0]
    for number in numbers:
        if number != end or end - first == count_max:
            yield range(first, end)
            first = number
        end = number + 1
    yield range(first, end)


class PageReader:
    """Reads the pages of one LMDB file, and records which ones are in use. No page may be used twice."""

    def __init__(self, read: Read, size: int, page_size: int, expect: Expect | None = None) -> None:
        self._read = read
        self._size = size
        self._expect = expect
        self.page_size = page_size
        self.used = bytearray()
        """One byte for each valid page number. It is 1 if the page was found in use since ``reset``."""
        self.has_spare_overflow_pages = False
        """Whether a value was found that has more overflow pages than its length needs."""

    def reset(self, last_page: int) -> None:
        """Mark all pages as unused, and accept page numbers up to ``last_page``. Call this before the first read."""
        self.used = bytearray(last_page + 1)

    def records(self, tree: Tree, name: str, start: bytes = b"") -> Iterator[tuple[bytes, int, bytes]]:
        """Iterate over the (key, flags, data) of ``tree`` in key order. Overflow values are given as (page, length).

        With ``start``, earlier leaves are skipped and the tree's page and record counts are not checked.
        """
        if not self.has_pages(tree, name):
            return
        walk = TreeWalk(self, tree, name)
        for children, bounds in walk.leaf_groups(start):
            for place, child in enumerate(children):
                if (below := bounds[place + 1]) is None or below > start:
                    yield from walk.leaf(child, self.page(child, name), bounds[place], below)
        if not start:
            walk.check_counts()

    @staticmethod
    def has_pages(tree: Tree, name: str) -> bool:
        if tree.root == NO_PAGE:
            if (tree.depth, tree.branch_pages, tree.leaf_pages, tree.overflow_pages, tree.entries) != (0, 0, 0, 0, 0):
                raise Damaged(f"LMDB's {name} tree is inconsistent: it has no root, but non-zero counts")
            return False
        if not 1 <= tree.depth <= 32:
            raise Damaged(f"LMDB's {name} tree has an invalid depth of {tree.depth}")
        return True

    def ahead(self, extents: Iterable[_Extent]) -> Iterator[_Extent]:
        """Yield each extent once the kernel has been asked for it and for the ``READS_AHEAD`` next ones."""
        waiting = deque[_Extent]()
        block_pages = max(1, _BLOCK_BYTES // self.page_size)
        for extent in extents:
            if self._expect is not None and (pages := extent[1]):
                if len(pages) == 1:
                    block_start = pages.start - pages.start % block_pages
                    pages = range(block_start, block_start + block_pages)
                self._expect(pages.start * self.page_size, min(len(pages) * self.page_size, RUN_BYTES_MAX))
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
        self.mark_used(run.start, len(run), f"the {name} tree")
        data = self._read(run.start * self.page_size, len(run) * self.page_size)
        if len(data) < len(run) * self.page_size:
            raise Damaged(f"the LMDB file is truncated: page {run.start + len(data) // self.page_size} is incomplete")
        return data

    def big_pages(self, pages: range, name: str) -> int:
        """Check the header of a value's overflow pages, mark them as used, and return their count.

        The header may count more pages than the value needs. When a transaction overwrites a value that it wrote
        itself, LMDB keeps the pages if the new value fits (``mdb_cursor_put``). It also does so with its own free list
        records (``mdb_freelist_save``). ``TreeWalk.check_counts`` detects a count that is too high.
        """
        number = pages.start
        needed = len(pages)
        self.mark_used(number, needed, f"the {name} tree")
        header = self._read(number * self.page_size, PAGE_HEADER.size)
        found, _pad, flags, low, high = PAGE_HEADER.unpack(header)
        count: int = low | high << 16
        if (found, flags) != (number, _OVERFLOW) or count < needed:
            raise Damaged(f"overflow page {number} of LMDB's {name} tree has an invalid header")
        if count > needed:
            self.mark_used(number + needed, count - needed, f"the {name} tree")
            self.has_spare_overflow_pages = True
        return count

    def big_data(self, data: bytes, start: int) -> bytes:
        number, length = struct.unpack("<QI", data)
        return self._read(number * self.page_size + PAGE_HEADER.size + start, length)

    def mark_used(self, first: int, count: int, user: str) -> None:
        """Mark pages as used. Raises ``Damaged`` if one is already in use or lies outside the file."""
        if first < 2 or first + count > len(self.used):
            raise Damaged(f"LMDB page {first} ({user}) is outside the valid range: the file has {len(self.used)} pages")
        if user != "a free page" and (first + count) * self.page_size > self._size:
            raise Damaged(
                f"the LMDB file is truncated: it has {self._size} bytes, "
                f"but page {first} ends at {(first + count) * self.page_size}"
            )
        if (twice := self.used.find(1, first, first + count)) >= 0:
            raise Damaged(f"LMDB page {twice} ({user}) is used twice")
        self.used[first : first + count] = b"\1" * count


class TreeWalk:
    """A traversal of one tree that counts its pages and records and checks the key order."""

    def __init__(self, pages: PageReader, tree: Tree, name: str) -> None:
        self._pages = pages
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
            numbers, child_bounds = self.branch(number, self._pages.page(number, self._name), at_least, below)
            yield from self._leaf_groups(numbers, child_bounds, depth - 1, start)

    def branch(
        self, number: int, page: bytes, at_least: bytes | None, below: bytes | None
    ) -> tuple[Sequence[int], _Bounds]:
        """Check a branch page as ``leaf`` does, and return the page numbers and key bounds of its children."""
        offsets = self.offsets(number, page, _BRANCH)
        self._branch_pages += 1
        children = []
        keys = []
        ends = []
        for offset in offsets:
            low, high, key_size = _BRANCH_NODE.unpack_from(page, offset)
            key_at = offset + NODE_HEADER_BYTES
            end = key_at + key_size
            children.append(high * 2**32 + low)
            keys.append(page[key_at:end])
            ends.append(end + end % 2)
        self._check_filled(number, page, offsets, ends)
        separators = keys[1:]
        self.check_order(number, separators, at_least, below)
        return children, [at_least, *separators, below]

    def leaf_extents(self, start: bytes) -> Iterator[_Extent]:
        """Yield the runs of consecutive leaves from the key ``start`` on, without reading them."""
        for children, bounds in self.leaf_groups(start):
            place = sum(below is not None and below <= start for below in bounds[1:-1])
            for run in page_runs(children[place:], RUN_BYTES_MAX // self._pages.page_size):
                yield bounds[place] or b"", run
                place += len(run)

    def value_extents(self, leaves: Iterable[_Extent], start: bytes) -> Iterator[_Extent]:
        """Read leaves, and yield the overflow pages of their values from the key ``start`` on."""
        for least, run in leaves:
            yield least, range(0)  # otherwise the search for the next large value could run far ahead of the scan
            for number in run:
                page = self._pages.page(number, self._name)
                if any(page[at + _FLAGS_AT] for at in self.offsets(number, page, LEAF)):
                    yield from (one for one in self._values(self.nodes(number, page)) if one[0] >= start)

    def _values(self, nodes: _Records) -> list[_Extent]:
        return [(key, self._pages.value_pages(data)) for key, flags, data in nodes if flags & BIG_DATA]

    def leaf(self, number: int, page: bytes, at_least: bytes | None, below: bytes | None) -> _Records:
        """Check a leaf page, whose keys must satisfy ``at_least <= key < below``, and return its records."""
        nodes = self.nodes(number, page)
        self._leaf_pages += 1
        self._entries += len(nodes)
        self.check_order(number, [node[0] for node in nodes], at_least, below)
        if values := self._values(nodes):
            headers = self._pages.ahead((key, pages[:1]) for key, pages in values)
            for _header, (_key, pages) in zip(headers, values, strict=True):
                self._overflow_pages += self._pages.big_pages(pages, self._name)
        return nodes

    def check_counts(self) -> None:
        """Raise ``Damaged`` if the page and record counts of a full traversal differ from those that LMDB stored."""
        tree = self._tree
        counted = (self._branch_pages, self._leaf_pages, self._overflow_pages, self._entries)
        expected = (tree.branch_pages, tree.leaf_pages, tree.overflow_pages, tree.entries)
        if counted != expected:
            raise Damaged(
                f"LMDB's {self._name} tree has {counted} branches, leaves, overflow pages and records, "
                f"but the counts that LMDB stored are {expected}"
            )

    def offsets(self, number: int, page: bytes, kind: int) -> tuple[int, ...]:
        """Check the header of an LMDB page, and return the offsets of its records in key order."""
        size = len(page)
        found, _pad, flags, lower, upper = PAGE_HEADER.unpack_from(page)
        if found != number:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has the wrong page number in its header")
        if flags != kind or not 16 <= lower <= upper <= size or lower % 2:
            raise Damaged(
                f"page {number} of LMDB's {self._name} tree is not a {'leaf' if kind == LEAF else 'branch'} "
                "page with a valid header"
            )
        offsets = _numbers((lower - 16) // 2)(page, 16)
        if not offsets or max(offsets) > size - NODE_HEADER_BYTES:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has invalid record offsets")
        return offsets

    def nodes(self, number: int, page: bytes) -> _Records:
        """Parse the (key, flags, data) of each record in a leaf."""
        offsets = self.offsets(number, page, LEAF)
        nodes = []
        ends = []
        for offset in offsets:
            value_size, flags, key_size = LEAF_NODE.unpack_from(page, offset)
            key_at = offset + NODE_HEADER_BYTES
            value_at = key_at + key_size
            if flags & BIG_DATA:
                end = value_at + PAGE_NUMBER.size
                data = page[value_at:end] + struct.pack("<I", value_size)
            else:
                end = value_at + value_size
                data = page[value_at:end]
            nodes.append((page[key_at:value_at], flags, data))
            ends.append(end + end % 2)
        self._check_filled(number, page, offsets, ends)
        return nodes

    def _check_filled(self, number: int, page: bytes, offsets: Sequence[int], ends: Sequence[int]) -> None:
        """Raise ``Damaged`` unless the records exactly fill the page, from the end of its free space to its last byte.

        Then each record begins where the free space or one other record ends.
        """
        upper = PAGE_HEADER.unpack_from(page)[-1]
        if [*sorted(offsets), len(page)] != [upper, *sorted(ends)]:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has invalid record offsets")

    def check_order(self, number: int, keys: list[bytes], at_least: bytes | None, below: bytes | None) -> None:
        if self._is_integer:
            keys = [key[::-1] for key in keys]
            at_least = None if at_least is None else at_least[::-1]
            below = None if below is None else below[::-1]
        is_ordered = all(map(operator.lt, keys, keys[1:], strict=False))
        if keys and at_least is not None:
            is_ordered = is_ordered and keys[0] >= at_least
        if keys and below is not None:
            is_ordered = is_ordered and keys[-1] < below
        if not is_ordered:
            raise Damaged(f"page {number} of LMDB's {self._name} tree has keys out of order")
