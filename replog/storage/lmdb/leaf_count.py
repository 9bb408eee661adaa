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
from functools import partial
from struct import Struct
from struct import error as StructError
from typing import Final, NamedTuple

from replog.errors import Damaged

from .meta_pages import PAGE_HEADER, Read, Tree
from .pages import BIG_DATA, LEAF, LEAF_NODE, NODE_HEADER_BYTES, PAGE_NUMBER, PageReader, TreeWalk

_BRANCHES_MAX: Final = 512
_RUN_PAGES_MAX: Final = 16
_NAME: Final = "data"
_OFFSETS_AT: Final = PAGE_HEADER.size
_ABOVE_ALL: Final = b"\xff" * 512
"""A bound above every key that LMDB can store."""
_TWO_OFFSETS: Final = Struct("<HH")

type _Path = Sequence[tuple[_Branch, int]]
"""The branches from the root down to a leaf, each with the position of the child that leads there."""
type _Subtree = tuple[int, bytes | None, bytes | None]
"""The number of a page, and the bounds of its keys: ``at_least <= key < below``. None means unbounded."""


class _Branch(NamedTuple):
    """The page numbers of a branch's children. The keys of child ``i`` are from ``bounds[i]`` to ``bounds[i + 1]``.

    At ``height`` 1, the children are leaves.
    """

    children: Sequence[int]
    bounds: Sequence[bytes | None]
    height: int
    counts: list[int]
    """The number of keys below each child, or 0 if it has not been counted."""

    def child(self, position: int) -> _Subtree:
        return self.children[position], self.bounds[position], self.bounds[position + 1]


class _Span(NamedTuple):
    """Some consecutive children of a branch."""

    branch: _Branch
    start: int
    stop: int


class _Place(NamedTuple):
    """A place between two keys, with the number of its leaf's keys on each side."""

    path: _Path
    keys_before: int
    keys_after: int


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
            first = self._place_of(start)
            end = self._place_of(stop or _ABOVE_ALL)
            count, rest = self._count_between(first, end, is_late)
            if rest is not None and self._place_of(rest).keys_before:
                raise Damaged(f"a branch of LMDB's {_NAME} tree has keys out of order")
        except (StructError, OverflowError, ValueError) as error:  # an offset or a page number is out of range
            raise Damaged(f"LMDB's {_NAME} tree has an invalid page: {error}") from error
        return count, rest

    # --- adding up the leaves ---

    def _count_between(self, first: _Place, end: _Place, is_late: Callable[[], bool]) -> tuple[int, bytes | None]:
        spans = _spans_between(first.path, end.path)
        if not spans:
            return end.keys_before - first.keys_before, None
        total = first.keys_after
        for span in spans:
            count, rest = self._count_span(span, is_late)
            total += count
            if rest is not None:
                return total, rest
        return total + end.keys_before, None

    def _count_span(self, span: _Span, is_late: Callable[[], bool]) -> tuple[int, bytes | None]:
        branch, start, stop = span
        counts = branch.counts
        uncounted = {branch.children[position]: position for position in range(start, stop) if not counts[position]}
        for number, position in uncounted.items():
            if counts[position]:  # the read of an earlier leaf has brought it
                continue
            if is_late():
                return sum(counts[start:position]), branch.bounds[position]
            if branch.height == 1:
                self._count_leaves(branch, number, uncounted)
                continue
            child = self._branch(branch.child(position), branch.height - 1)
            count, rest = self._count_span(_Span(child, 0, len(child.children)), is_late)
            if rest is not None:
                return sum(counts[start:position]) + count, rest
            counts[position] = count
        return sum(counts[start:stop]), None

    def _count_leaves(self, parent: _Branch, first: int, positions: dict[int, int]) -> None:
        """Count the leaf on page ``first``, and those of ``positions`` that follow it in the file, with one read."""
        page_size = self._page_size
        _, bounds, _, counts = parent
        end = first + 1
        while end in positions and not counts[positions[end]] and end - first < _RUN_PAGES_MAX:
            end += 1
        data = self._pages(first, end - first)
        at = 0
        for number in range(first, end):
            position = positions[number]
            page = data[at : at + page_size]
            counts[position] = self._checked_size(page, number, bounds[position], bounds[position + 1])
            at += page_size

    # --- finding the ends of the range ---

    def _place_of(self, key: bytes) -> _Place:
        """Return the place before the first key that is at least ``key``, and verify the rows on both sides of it."""
        path, leaf = self._descend(key, bisect_right)
        page, offsets = self._leaf(leaf)
        position = bisect_left(offsets, key, key=partial(_key_at, page))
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
        return _Place(path, position, len(offsets) - position)

    def _descend(self, key: bytes, bisect: Callable[..., int]) -> tuple[_Path, _Subtree]:
        """Return the path to the leaf for ``key``. With ``bisect_left``, it is the leaf for the keys just below."""
        path = []
        subtree = self._root
        for height in range(self._tree.depth - 1, 0, -1):
            branch = self._branch(subtree, height)
            position = bisect(branch.bounds, key, 1, len(branch.children)) - 1
            path.append((branch, position))
            subtree = branch.child(position)
        return path, subtree

    def _check_row(self, leaf: _Subtree, position: int) -> None:
        """Raise ``Damaged`` unless one row of a leaf is valid and within the leaf's bounds."""
        number, at_least, below = leaf
        page, offsets = self._leaf(leaf)
        self._walk.check_order(number, [self._verified_key(page, offsets[position])], at_least, below)

    def _verified_key(self, page: bytes, offset: int) -> bytes:
        value_bytes, flags, key_bytes = LEAF_NODE.unpack_from(page, offset)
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

    def _pages(self, first: int, count: int) -> bytes:
        data = self._read(first * self._page_size, count * self._page_size)
        if len(data) < count * self._page_size:
            raise Damaged(f"page {first} of LMDB's {_NAME} tree lies beyond the end of the file")
        return data

    def _branch(self, subtree: _Subtree, height: int) -> _Branch:
        if (branch := self._branches.get(subtree)) is None:
            number, at_least, below = subtree
            children, bounds = self._walk.branch(number, self._pages(number, 1), at_least, below)
            if len(set(children)) < len(children):
                raise Damaged(f"page {number} of LMDB's {_NAME} tree has a child twice")
            branch = _Branch(children, bounds, height, [0] * len(children))
            if len(self._branches) < _BRANCHES_MAX:
                self._branches[subtree] = branch
        return branch

    def _leaf(self, leaf: _Subtree) -> tuple[bytes, Sequence[int]]:
        """Return a checked leaf that will be searched, and the offsets of its records in key order."""
        number = leaf[0]
        page = self._pages(number, 1)
        self._checked_size(page, *leaf)
        offsets = self._walk.offsets(number, page, LEAF)
        if len(set(offsets)) < len(offsets):
            raise Damaged(f"page {number} of LMDB's {_NAME} tree has invalid record offsets")
        return page, offsets

    def _checked_size(self, page: bytes, number: int, at_least: bytes | None, below: bytes | None) -> int:
        """Return the number of a leaf's records.

        The header says where the list of record offsets ends. If that end were too high, the last offset would be a
        leftover, which repeats another or leads to no row. If it were too low, the next offset would lead to one more
        row. Only a leaf that these two offsets leave in doubt is parsed whole.
        """
        found, _pad, flags, lower, upper = PAGE_HEADER.unpack_from(page)
        last_start = self._page_size - NODE_HEADER_BYTES
        if found == number and flags == LEAF and _OFFSETS_AT < lower <= upper < last_start and not lower % 2:
            last, following = _TWO_OFFSETS.unpack_from(page, lower - 2)
            may_be_too_low = upper <= following <= last_start and self._may_be_lost(page, lower, following)
            is_last_valid = upper <= last <= last_start and self._is_last_row(page, lower, last, at_least, below)
            if not may_be_too_low and is_last_valid:
                return (lower - _OFFSETS_AT) // 2  # type: ignore[no-any-return]
        keys = [key for key, _flags, _data in self._walk.nodes(number, page)]
        self._walk.check_order(number, keys, at_least, below)
        return len(keys)

    def _is_last_row(self, page: bytes, lower: int, offset: int, at_least: bytes | None, below: bytes | None) -> bool:
        """Return whether the last offset repeats no other, and leads to a valid row within the leaf's bounds."""
        if page.find(page[lower - 2 : lower], _OFFSETS_AT) < lower - 2:
            return False
        value_bytes, _flags, key_bytes = LEAF_NODE.unpack_from(page, offset)
        value_at = offset + NODE_HEADER_BYTES + key_bytes
        key = page[offset + NODE_HEADER_BYTES : value_at]
        is_within = (at_least is None or at_least <= key) and (below is None or key < below)
        return is_within and self._is_sound(key, page[value_at : value_at + value_bytes])

    def _may_be_lost(self, page: bytes, lower: int, offset: int) -> bool:
        """Return whether the offset after the last one may lead to a record that no earlier offset leads to."""
        value_bytes, flags, key_bytes = LEAF_NODE.unpack_from(page, offset)
        value_at = offset + NODE_HEADER_BYTES + key_bytes
        if flags:  # a data row has no other flag
            return bool(flags == BIG_DATA)
        if value_at + value_bytes > self._page_size:
            return False
        first_at = page.find(page[lower : lower + 2], _OFFSETS_AT)
        is_repeat = first_at < lower and not first_at % 2
        return not is_repeat and self._is_sound(_key_at(page, offset), page[value_at : value_at + value_bytes])


def _spans_between(first: _Path, end: _Path) -> list[_Span]:
    """Return the subtrees that lie wholly between two leaves, in key order. There is no span if the leaves are one.

    The spans climb from the first leaf to the branch at which the paths part, and then descend to the last leaf.
    """
    for level, ((branch, lowest), (_, highest)) in enumerate(zip(first, end, strict=True), 1):
        if lowest != highest:
            rising = [_Span(one, position + 1, len(one.children)) for one, position in reversed(first[level:])]
            falling = [_Span(one, 0, position) for one, position in end[level:]]
            return [*rising, _Span(branch, lowest + 1, highest), *falling]
    return []


def _key_at(page: bytes, offset: int) -> bytes:
    key_at = offset + NODE_HEADER_BYTES
    return page[key_at : key_at + LEAF_NODE.unpack_from(page, offset)[2]]
