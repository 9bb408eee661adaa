"""Counts the keys of a range from the headers of LMDB's leaves. A cursor would make a Python object of each key.

LMDB's pages have no checksums, so a count checks everything on which its result depends:

- A branch must be exactly filled by its records, and have its keys in order.
- A leaf's header must agree with its list of record offsets (``_checked_size``), and its last key must lie
  between the keys of its parent.
- The two rows around each end of the range must have valid checksums.

No other row is read. A corrupt one does not change the count, and is left to ``get`` and to the scrub.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Callable, Sequence
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from replog.errors import Damaged

from .meta_pages import PAGE_HEADER, Read, Tree
from .pages import BIG_DATA, LEAF, NODE_HEADER_BYTES, PAGE_NUMBER, PageReader, TreeWalk

_COUNTED_PAGES_MAX: Final = 2**16
_BRANCHES_MAX: Final = 256
_NAME: Final = "data"
_LEAF_NODE: Final = Struct("<IHH")
"""The header of a leaf's record: the size of its value, its flags, and the size of its key."""
_TWO_OFFSETS: Final = Struct("<HH")

type _Path = Sequence[int]
"""A place between two keys: the position of a child in each branch from the root down, and then one in a leaf."""
type _Subtree = tuple[int, bytes | None, bytes | None]
"""The number of a page, and the bounds of its keys: ``at_least <= key < below``. None means unbounded."""


class _Branch(NamedTuple):
    """The page numbers of a branch's children. The keys of child ``i`` are from ``bounds[i]`` to ``bounds[i + 1]``."""

    children: Sequence[int]
    bounds: Sequence[bytes | None]

    def child(self, position: int) -> _Subtree:
        return self.children[position], self.bounds[position], self.bounds[position + 1]


class LeafCounter:
    """Counts in one version of a tree, and caches what it has read. A transaction must pin its pages during a count.

    Args:
        is_sound: Returns whether a key and its stored value have a valid checksum.
    """

    def __init__(self, read: Read, page_size: int, tree: Tree, is_sound: Callable[[bytes, bytes], bool]) -> None:
        self._read = read
        self._page_size = page_size
        self._tree = tree
        self._is_sound = is_sound
        self._root: _Subtree = (tree.root, None, None)
        self._walk = TreeWalk(PageReader(read, 0, page_size), tree, _NAME)
        self._branches: dict[_Subtree, _Branch] = {}
        self._counts: dict[int, int] = {}
        """The number of keys below each page that lay between two others in a counted range."""

    def count(self, start: bytes, stop: bytes | None, is_late: Callable[[], bool]) -> tuple[int, bytes | None]:
        """Return the number of keys at the start of a range, and the key from which the rest must be counted, or None.

        Args:
            is_late: Whether to stop. It is called between two pages, because each may wait for the disk.

        Raises:
            Damaged: A page, or a row at an end of the range, is corrupt.
        """
        if not PageReader.has_pages(self._tree, _NAME) or (stop is not None and stop <= start):
            return 0, None
        try:
            first = self._path_to(start)
            end = None if stop is None else self._path_to(stop)
            count, rest = self._count_between(self._root, self._tree.depth, first, end, is_late)
            if rest is not None and self._path_to(rest)[-1] != 0:
                raise Damaged(f"a branch of LMDB's {_NAME} tree has keys out of order")
        except (StructError, OverflowError, ValueError) as error:  # an offset or a page number is out of range
            raise Damaged(f"LMDB's {_NAME} tree has an invalid page: {error}") from error
        return count, rest

    # --- adding up the leaves ---

    def _count_between(
        self, subtree: _Subtree, depth: int, first: _Path | None, end: _Path | None, is_late: Callable[[], bool]
    ) -> tuple[int, bytes | None]:
        """Count the keys between two paths within a subtree. None stands for the subtree's own start or end."""
        if depth == 1:
            size = self._checked_size(self._page(subtree[0]), subtree) if end is None else end[0]
            return size - (0 if first is None else first[0]), None
        branch = self._branch(subtree)
        lowest = 0 if first is None else first[0]
        highest = len(branch.children) - 1 if end is None else end[0]
        total = 0
        for position in range(lowest, highest + 1):
            number = branch.children[position]
            is_inner = lowest < position < highest
            if is_inner and (known := self._counts.get(number)):
                total += known
                continue
            if position > lowest and is_late():
                return total, branch.bounds[position]
            child_first = first[1:] if position == lowest and first is not None else None
            child_end = end[1:] if position == highest and end is not None else None
            count, rest = self._count_between(branch.child(position), depth - 1, child_first, child_end, is_late)
            total += count
            if rest is not None:
                return total, rest
            if is_inner and len(self._counts) < _COUNTED_PAGES_MAX:
                self._counts[number] = count
        return total, None

    # --- finding the ends of the range ---

    def _path_to(self, key: bytes) -> _Path:
        """Return the place before the first key that is at least ``key``, and verify the rows on both sides of it."""
        path, leaf = self._descend(key, bisect_right)
        page, offsets = self._leaf(leaf)
        position = bisect_left(offsets, key, key=lambda offset: _key_at(page, offset))
        for offset in offsets[max(0, position - 1) : position + 1]:
            self._verified_key(page, offset)
        # At the edge of a leaf, only its neighbour shows whether the keys of the branches have led to the right one.
        _, at_least, below = leaf
        if position == 0 and at_least is not None:
            _, previous = self._descend(at_least, bisect_left)
            self._check_row(previous, -1)
        if position == len(offsets) and below is not None:
            _, following = self._descend(below, bisect_right)
            self._check_row(following, 0)
        return [*path, position]

    def _descend(self, key: bytes, bisect: Callable[..., int]) -> tuple[_Path, _Subtree]:
        """Return the path to the leaf for ``key``. With ``bisect_left``, it is the leaf for the keys just below."""
        path = []
        subtree = self._root
        for _ in range(self._tree.depth - 1):
            branch = self._branch(subtree)
            position = bisect(branch.bounds, key, 1, len(branch.children)) - 1
            path.append(position)
            subtree = branch.child(position)
        return path, subtree

    def _check_row(self, leaf: _Subtree, position: int) -> None:
        """Raise ``Damaged`` unless one row of a leaf is valid and within the leaf's bounds."""
        number, at_least, below = leaf
        page, offsets = self._leaf(leaf)
        self._walk.check_order(number, [self._verified_key(page, offsets[position])], at_least, below)

    def _verified_key(self, page: bytes, offset: int) -> bytes:
        value_bytes, flags, key_bytes = _LEAF_NODE.unpack_from(page, offset)
        value_at = offset + NODE_HEADER_BYTES + key_bytes
        stored = page[value_at : value_at + value_bytes]
        if flags & BIG_DATA and value_bytes <= self._tree.overflow_pages * self._page_size:
            (number,) = PAGE_NUMBER.unpack_from(page, value_at)
            stored = self._read(number * self._page_size + PAGE_HEADER.size, value_bytes)
        key = _key_at(page, offset)
        if not self._is_sound(key, stored):
            raise Damaged(f"a row of LMDB's {_NAME} tree fails its checksum")
        return key

    # --- reading pages ---

    def _page(self, number: int) -> bytes:
        return self._read(number * self._page_size, self._page_size)

    def _branch(self, subtree: _Subtree) -> _Branch:
        if (branch := self._branches.get(subtree)) is None:
            number, at_least, below = subtree
            branch = _Branch(*self._walk.branch(number, self._page(number), at_least, below))
            if len(self._branches) >= _BRANCHES_MAX:
                self._branches.clear()
            self._branches[subtree] = branch
        return branch

    def _leaf(self, leaf: _Subtree) -> tuple[bytes, Sequence[int]]:
        """Return a checked leaf that will be searched, and the offsets of its records in key order."""
        number = leaf[0]
        page = self._page(number)
        self._checked_size(page, leaf)
        offsets = self._walk.offsets(number, page, LEAF)
        if len(set(offsets)) < len(offsets):
            raise Damaged(f"page {number} of LMDB's {_NAME} tree has invalid record offsets")
        return page, offsets

    def _checked_size(self, page: bytes, leaf: _Subtree) -> int:
        """Return the number of a leaf's records.

        The header says where the list of record offsets ends. If that end were too high, the last offset would be a
        leftover, which repeats another or leads to no row. If it were too low, the next offset would lead to one more
        row. Only a leaf that these two offsets leave in doubt is parsed whole.
        """
        number, at_least, below = leaf
        found, _pad, flags, lower, upper = PAGE_HEADER.unpack_from(page)
        is_leaf = found == number and flags == LEAF and len(page) == self._page_size
        last_start = len(page) - NODE_HEADER_BYTES
        if is_leaf and PAGE_HEADER.size < lower <= upper < last_start and not lower % 2:
            last, following = _TWO_OFFSETS.unpack_from(page, lower - 2)
            may_be_too_low = upper <= following <= last_start and self._may_be_lost(page, lower, following)
            is_last_valid = upper <= last <= last_start and self._is_last_row(page, lower, last, at_least, below)
            if not may_be_too_low and is_last_valid:
                return int(lower - PAGE_HEADER.size) // 2
        keys = [key for key, _flags, _data in self._walk.nodes(number, page, LEAF)]
        self._walk.check_order(number, keys, at_least, below)
        return len(keys)

    def _is_last_row(self, page: bytes, lower: int, offset: int, at_least: bytes | None, below: bytes | None) -> bool:
        """Return whether the last offset repeats no other, and leads to a valid row within the leaf's bounds."""
        if page.find(page[lower - 2 : lower], PAGE_HEADER.size) < lower - 2:
            return False
        value_bytes, _flags, key_bytes = _LEAF_NODE.unpack_from(page, offset)
        value_at = offset + NODE_HEADER_BYTES + key_bytes
        key = page[offset + NODE_HEADER_BYTES : value_at]
        is_within = (at_least is None or at_least <= key) and (below is None or key < below)
        return is_within and self._is_sound(key, page[value_at : value_at + value_bytes])

    def _may_be_lost(self, page: bytes, lower: int, offset: int) -> bool:
        """Return whether the offset after the last one may lead to a record that no earlier offset leads to."""
        first_at = page.find(page[lower : lower + 2], PAGE_HEADER.size)
        is_repeat = first_at < lower and not first_at % 2
        if is_repeat:
            return False
        value_bytes, flags, key_bytes = _LEAF_NODE.unpack_from(page, offset)
        if flags:  # a data row has no other flag
            return bool(flags == BIG_DATA)
        value_at = offset + NODE_HEADER_BYTES + key_bytes
        fits = value_at + value_bytes <= len(page)
        return fits and self._is_sound(_key_at(page, offset), page[value_at : value_at + value_bytes])


def _key_at(page: bytes, offset: int) -> bytes:
    key_at = offset + NODE_HEADER_BYTES
    return page[key_at : key_at + _LEAF_NODE.unpack_from(page, offset)[2]]
