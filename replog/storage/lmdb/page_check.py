"""Check the structure of an LMDB file page by page, before LMDB maps it.

LMDB trusts its file. A wrong page number makes it read past the end of the file (SIGBUS). A wrong count or key makes
records vanish silently. A wrong transaction number in a root (meta) page makes it open an older tree, so that an
acceptor forgets a promise. A log must detect all of these (P10).

``pages`` reads the file. The check never repairs it. Record contents have their own checksums and are verified
elsewhere. ``records_from`` and ``free_page_runs`` return what a check has found, for callers that cannot trust LMDB.

For speed, ``LeafShapes`` caches the shapes of valid leaves. A shape is the offsets, sizes and flags of a leaf's
records, and a log has few distinct shapes. For a leaf of a known shape, only the keys need checking. Any other leaf is
checked record by record.
"""

import operator
import struct
from collections.abc import Callable, Iterator, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Any, Final

import attrs

from replog.errors import Damaged

from .meta_pages import PAGE_HEADER, TREE, Read, Root, Tree, UnfinishedCommit, read_roots
from .pages import (
    BIG_DATA,
    LEAF,
    NO_PAGE,
    NODE_HEADER_BYTES,
    PAGE_NUMBER,
    RUN_BYTES_MAX,
    SUB_TREE,
    Expect,
    PageReader,
    TreeWalk,
    page_runs,
)

_SHAPE_AT: Final = 8
"""The page offset at which a leaf's shape starts: the header fields and record offsets after the page number."""
_LOWER_AT: Final = 12
_RECORDS_MAX: Final = 65_536
"""The limit on the total number of records in all cached leaf shapes."""

_LEAF_NODE = struct.Struct("<IHH")  # value size, flags, key size

type _Fields = tuple[Any, ...]
"""The unpacked fields of a leaf: its page number, then each record's header and key in physical order."""
type _Shape = tuple[Callable[[bytes, int], _Fields], _Fields, Callable[[_Fields], tuple[bytes, ...]]]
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
        lower_at = at + _LOWER_AT
        lower = data[lower_at] + 256 * data[lower_at + 1]  # where the record offsets end
        shape = self._shapes.get(data[at + _SHAPE_AT : at + lower])
        if shape is None:
            return None
        fields_of, headers, keys_among = shape
        fields = fields_of(data, at)
        is_match = fields[0] == number and fields[1::2] == headers
        return keys_among(fields) if is_match else None

    def learn(self, page: bytes, starts: Sequence[int], keys: Sequence[bytes]) -> None:
        """Cache the record offsets, sizes and flags of a valid LMDB leaf page, to check identically laid out pages
        faster.

        The page must have no values on overflow pages.
        """
        if len(starts) < 2 or self._records >= _RECORDS_MAX:
            return
        self._records += len(starts)
        layout = ["<Q"]
        end = _SHAPE_AT
        places = dict[int, int]()
        for start, key in sorted(zip(starts, keys, strict=True)):
            places[start] = 2 * len(layout)
            layout.append(f"{start - end}x{NODE_HEADER_BYTES}s{len(key)}s")
            end = start + NODE_HEADER_BYTES + len(key)
        fields_of = struct.Struct("".join(layout)).unpack_from
        shape = fields_of, fields_of(page)[1::2], itemgetter(*map(places.__getitem__, starts))
        lower = page[_LOWER_AT] + 256 * page[_LOWER_AT + 1]
        self._shapes[page[_SHAPE_AT:lower]] = shape


type RecordProgress = Callable[[str, int, int], None]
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
    return list(page_runs(numbers, len(numbers))) if numbers else []


def _plain_keys(page: bytes, starts: Sequence[int]) -> list[bytes] | None:
    """Return the keys of a leaf whose records have no flags and fill it exactly. None means that it needs a full check.

    Each record ends after its start. So if the ends equal the starts, the records form one chain without gaps.
    """
    keys = []
    ends = [PAGE_HEADER.unpack_from(page)[-1]]
    unpack = _LEAF_NODE.unpack_from
    for start in starts:
        value_size, flags, key_size = unpack(page, start)
        if flags:
            return None
        key_at = start + NODE_HEADER_BYTES
        keys.append(page[key_at : key_at + key_size])
        ends.append((key_at + key_size + value_size + 1) & -2)
    return keys if sorted(ends) == [*sorted(starts), len(page)] else None


class _Check:
    """One page-by-page corruption check of an LMDB file."""

    def __init__(
        self,
        read: Read,
        size: int,
        layout: Layout,
        progress: RecordProgress = no_progress,
        expect: Expect | None = None,
    ) -> None:
        self._read = read
        self._progress = progress
        self._layout = layout
        self._size = size
        self._newest, self._older = read_roots(read, size)
        self.page_size = self._newest.page_size
        self._pages = PageReader(read, size, self.page_size, expect)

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
        if self._pages.used.find(0, self._size // self.page_size) >= 0:
            raise Damaged(f"the LMDB file is truncated: it has {self._size} bytes, but its last page ends at {end}")

    def records_from(self, name: bytes, start: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the (key, data) of the sub-database ``name`` from ``start`` on, checking each page that is read."""
        self._pages.reset(self._newest.last_page)
        tree = self._named_trees(self._newest).get(name)
        if tree is None:
            raise Damaged(f"LMDB's main tree has no entry for the sub-database {name.decode()}")
        self._pages.has_spare_overflow_pages = False  # the main tree was checked in full
        is_tree_checked = False
        for key, flags, data in self._pages.records(tree, name.decode(), start):
            if self._pages.has_spare_overflow_pages and not is_tree_checked:
                # Only the tree's total of overflow pages tells spare pages from a corrupt page count.
                whole = _Check(self._read, self._size, self._layout)
                whole._pages.reset(self._newest.last_page)
                whole._walk_named(name.decode(), tree)
                is_tree_checked = True
            if key >= start:
                yield key, self._pages.big_data(data, 0) if flags & BIG_DATA else data

    def _walk_all(self, root: Root) -> tuple[int, int, int]:
        """Check all trees under an LMDB meta page for corruption, and count the records, live pages and free pages."""
        self._pages.reset(root.last_page)
        self._pages.used[0:2] = b"\1\1"
        entries = self._walk_main(root)
        live = sum(self._pages.used)
        return entries, live, self._walk_free(root)

    def _check_older(self, newest: Root, older: Root) -> UnfinishedCommit | None:
        """Check that LMDB's older meta page points to the previous commit's tree, or to that of an interrupted commit.

        Return None in the first case. In the second, check that the tree is complete, and return the file write that
        finishes the commit.
        """
        file_pages = self._size // self.page_size
        found = self._transaction_under(attrs.evolve(older, last_page=file_pages))
        if found == older.transaction:
            return None
        if found != newest.transaction + 1:
            raise self._misnamed(older, found)
        # The commit's last page number is lost, so the walk needs an upper bound for it. The commit may have allocated
        # pages beyond the end of the file. Each of those is in the free list, so that list's size limits their number.
        free_list_pages = min(older.free.leaf_pages + older.free.overflow_pages, file_pages)
        unwritten_pages_max = free_list_pages * self.page_size // PAGE_NUMBER.size
        self._walk_all(attrs.evolve(older, last_page=file_pages + unwritten_pages_max, transaction=found))
        last_page = max(newest.last_page, older.last_page, self._pages.used.rindex(1))
        return older.finished_as(found, last_page)

    @staticmethod
    def _misnamed(root: Root, found: int) -> Damaged:
        return Damaged(f"root page {root.page} says transaction {root.transaction}, its tree says {found}")

    def _transaction_under(self, root: Root) -> int:
        """Return the transaction number that is recorded inside the tree under the LMDB meta page ``root``."""
        self._pages.reset(root.last_page)
        transaction = None
        for key, flags, data in self._pages.records(root.main, "main"):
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
        for key, flags, data in self._pages.records(root.main, "main"):
            if flags == SUB_TREE and key in self._layout.trees and len(data) == TREE.size:
                trees[key] = Tree(*TREE.unpack(data))
            elif flags & ~BIG_DATA:
                raise Damaged(f"LMDB's main tree has an unexpected record {key!r}")
        return trees

    def _walk_named(self, name: str, tree: Tree | None) -> None:
        if tree is None or tree.flags != 0:
            raise Damaged(f"LMDB's main tree has no valid entry for the sub-database {name}")
        if self._pages.has_pages(tree, name):
            walk = _KeyWalk(self._pages, tree, name, self._layout.key_bytes, self._progress)
            walk.run()
            walk.check_counts()

    def free_pages(self, freed_before: int) -> list[int]:
        """Return the sorted numbers of the pages that transactions older than ``freed_before`` released.

        All pages are checked first, so a corrupt free list cannot name a page that is in use.
        """
        self._pages.reset(self._newest.last_page)
        self._pages.used[0:2] = b"\1\1"
        self._walk_main(self._newest)
        lists = self._free_lists(self._newest)
        return sorted(*numbers for freed_by, numbers in lists if freed_by < freed_before)

    def _walk_free(self, root: Root) -> int:
        """Check that no page on the free list is in use or listed twice, and return the number of free pages."""
        return sum(len(numbers) for _freed_by, numbers in self._free_lists(root))

    def _free_lists(self, root: Root) -> Iterator[tuple[int, tuple[int, ...]]]:
        """Yield each transaction number on the free list, with the pages that it released."""
        for key, flags, data in self._pages.records(root.free, "free"):
            is_well_formed = not flags & ~BIG_DATA and len(key) == 8
            if not is_well_formed or PAGE_NUMBER.unpack(key)[0] > root.transaction:
                raise Damaged(
                    "LMDB's list of free pages has a record with invalid flags or an invalid transaction number"
                )
            content = self._pages.big_data(data, 0) if flags else data
            yield PAGE_NUMBER.unpack(key)[0], self._free_numbers(content)

    def _free_numbers(self, content: bytes) -> tuple[int, ...]:
        count: int = PAGE_NUMBER.unpack_from(content)[0] if len(content) >= 8 else NO_PAGE
        if (count + 1) * 8 > len(content):
            raise Damaged(f"a record in LMDB's list of free pages is too short: {len(content)} bytes for {count} pages")
        numbers = struct.unpack_from(f"<{count}Q", content, 8)
        for number in numbers:
            self._pages.mark_used(number, 1, "a free page")
        return numbers


class _KeyWalk(TreeWalk):
    """A fast traversal of a whole sub-database that checks only its structure and its key sizes."""

    def __init__(
        self, pages: PageReader, tree: Tree, name: str, key_bytes: int | None, progress: RecordProgress
    ) -> None:
        super().__init__(pages, tree, name)
        self._progress = progress
        self._key_bytes = key_bytes
        self._shapes = LeafShapes()
        self._seen: set[int] = set()
        """Hashes of the leaves' record offsets. Caching a shape is costly, and many in a state never recur."""

    def run(self) -> None:
        """Check every leaf page of the sub-database for corruption.

        This is the hot loop. A leaf costs a single call if its keys are in order and an already validated leaf had the
        same record offsets, sizes and flags.
        """
        keys_of = self._shapes.keys_of
        is_before = operator.lt
        size = self._pages.page_size
        for children, bounds in self.leaf_groups():
            between = pairwise(bounds)
            for _key, run in self._pages.ahead((b"", run) for run in page_runs(children, RUN_BYTES_MAX // size)):
                data = self._pages.pages(run, self._name)
                for number, at, (at_least, below) in zip(run, range(0, len(data), size), between, strict=False):
                    keys = keys_of(data, at, number) or self._keys_of_new_shape(number, data[at : at + size])
                    if (
                        keys is not None
                        and (at_least is None or at_least <= keys[0])
                        and (below is None or keys[-1] < below)
                        and (keys[0] < keys[1] if len(keys) == 2 else all(map(is_before, keys, keys[1:], strict=False)))
                    ):
                        self._leaf_pages += 1
                        self._entries += len(keys)
                    else:
                        self._check_leaf_fully(number, data[at : at + size], at_least, below)
            self._progress(f"checking the pages of the {self._name} tree", self._entries, self._tree.entries)

    def _keys_of_new_shape(self, number: int, page: bytes) -> Sequence[bytes] | None:
        """Return the keys of a valid leaf without overflow values, or else None. Cache a shape that may recur."""
        starts = self.offsets(number, page, LEAF)
        keys = _plain_keys(page, starts)
        if keys is None:
            return None
        if self._key_bytes is not None and set(map(len, keys)) != {self._key_bytes}:
            return None
        if self._key_bytes is not None or hash(starts) in self._seen:
            self._shapes.learn(page, starts, keys)
        elif len(self._seen) < _RECORDS_MAX:
            self._seen.add(hash(starts))
        return keys

    def _check_leaf_fully(self, number: int, page: bytes, at_least: bytes | None, below: bytes | None) -> None:
        for key, flags, _data in self.leaf(number, page, at_least, below):
            if self._key_bytes not in (None, len(key)) or flags & ~BIG_DATA:
                raise Damaged(f"LMDB's {self._name} tree has an invalid key {key!r}")
