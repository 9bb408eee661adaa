"""Prefetching for scans in key order: ask the kernel for the pages that a scan will reach next.

After random writes, neighbouring leaves lie far apart in the file. A scan of an uncached file then waits for each leaf
in turn, and the kernel's own read-ahead fetches the wrong pages. The branch pages name the right ones.

Prefetching is only advice. The rows always come from LMDB's cursor, and the advice ends at the first invalid page.
It begins after a major page fault, so a scan of a cached file does not pay for it.
"""

import os
import struct
from collections.abc import Iterable, Iterator
from contextlib import suppress
from itertools import chain, islice
from typing import Any, Final

import attrs
import lmdb

from replog.errors import Damaged
from replog.process.operating_system import expect_read, major_faults

from .meta_pages import TREE, Read, Tree, read_roots
from .pages import NODE_HEADER_BYTES, PageReader, TreeWalk

_BYTES_PER_FAULT_CHECK: Final = 8 * 1024
_READS_PER_FAULT: Final = 1024
"""Prefetching ends after this many reads, because the rest may be cached. Otherwise the next fault starts it again."""
type _Row = tuple[bytes, bytes]


@attrs.frozen
class Prefetcher:
    """Scans the trees of one open LMDB file. The caller owns the descriptor."""

    descriptor: int
    read: Read

    def expect(self, offset: int, length: int) -> None:
        """Ask the kernel to start reading a range of the file."""
        expect_read(self.descriptor, offset, length)

    def scan(self, transaction: lmdb.Transaction[Any], name: bytes, handle: Any, start: bytes) -> Iterator[_Row]:
        """Iterate over the rows of the tree ``name`` from the key ``start`` on.

        The default tree of ``transaction`` must be the main tree. Raises ``lmdb.Error``, as the cursor does.
        """
        cursor = transaction.cursor(handle)
        has_rows = cursor.set_range(start)
        rows = cursor.iternext() if has_rows else iter(())

        def batches() -> Iterator[Iterable[_Row]]:
            faults = major_faults()
            for row in rows:
                yield (row,)
                if major_faults() != faults:
                    steps = self._steps(transaction.get(name, b""), bytes(row[0]))
                    yield _in_step(rows, islice(steps, _READS_PER_FAULT))
                    faults = major_faults()
                row_bytes = len(row[0]) + len(row[1]) + NODE_HEADER_BYTES
                yield islice(rows, _BYTES_PER_FAULT_CHECK // row_bytes)

        return chain.from_iterable(batches())

    def _steps(self, record: bytes, start: bytes) -> Iterator[bytes]:
        """Request a tree's pages from the key ``start`` on, ``READS_AHEAD`` reads ahead of a scan.

        Yields the key at which the scan should take the next step.
        """
        with suppress(Damaged, OSError, MemoryError, struct.error):
            size = os.fstat(self.descriptor).st_size
            tree = Tree(*TREE.unpack(record))
            newest, _older = read_roots(self.read, size)
            pages = PageReader(self.read, size, newest.page_size, self.expect)
            pages.reset(newest.last_page)
            walk = TreeWalk(pages, tree, "scanned")
            extents = pages.ahead(walk.leaf_extents(start) if pages.has_pages(tree, "scanned") else ())
            if tree.overflow_pages:
                extents = pages.ahead(walk.value_extents(extents, start))
            yield from (key for key, _pages in extents)


def _in_step(rows: Iterator[_Row], steps: Iterator[bytes]) -> Iterator[_Row]:
    """Yield rows until the steps end. Take the next step whenever the rows have reached the key of the last one."""
    key = b""
    for due in steps:
        if key < due:
            for row in rows:
                yield row
                if (key := bytes(row[0])) >= due:
                    break
