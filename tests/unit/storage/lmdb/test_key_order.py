"""The keys of a leaf page must ascend, and lie within the bounds that its parent page sets."""

import struct

import pytest

from replog.errors import Damaged
from replog.storage.lmdb.meta_pages import PAGE_HEADER, Tree
from replog.storage.lmdb.pages import LEAF, NODE_HEADER_BYTES, PageReader, TreeWalk

PAGE_BYTES = 4096
NUMBER = 2


def checked_keys(keys: list[bytes], at_least: bytes | None, below: bytes | None) -> list[bytes]:
    """Build a leaf whose records have these two-byte keys and empty values, check it, and return its keys."""
    records = b"".join(struct.pack("<HHHH", 0, 0, 0, len(key)) + key for key in keys)
    upper = PAGE_BYTES - len(records)
    offsets = struct.pack(f"<{len(keys)}H", *range(upper, PAGE_BYTES, NODE_HEADER_BYTES + 2))
    header = PAGE_HEADER.pack(NUMBER, 0, LEAF, PAGE_HEADER.size + len(offsets), upper)
    page = (header + offsets).ljust(upper, b"\0") + records
    pages = PageReader(lambda _offset, _length: b"", 0, PAGE_BYTES)
    walk = TreeWalk(pages, Tree(PAGE_BYTES, 0, 1, 0, 1, 0, len(keys), NUMBER), "data")
    return [key for key, _flags, _data in walk.leaf(NUMBER, page, at_least, below)]


@pytest.mark.parametrize(("at_least", "below"), [(None, None), (b"k2", None), (None, b"k5"), (b"k2", b"k5")])
def test_the_first_key_may_equal_the_lower_bound(at_least: bytes | None, below: bytes | None) -> None:
    assert checked_keys([b"k2", b"k4"], at_least, below) == [b"k2", b"k4"]


@pytest.mark.parametrize(
    "keys",
    [[b"k1", b"k4"], [b"k2", b"k5"], [b"k3", b"k3"], [b"k4", b"k3"]],
    ids=["below the lower bound", "equal to the upper bound", "repeated", "descending"],
)
def test_a_key_out_of_order_is_corruption(keys: list[bytes]) -> None:
    with pytest.raises(Damaged, match="out of order"):
        checked_keys(keys, b"k2", b"k5")
