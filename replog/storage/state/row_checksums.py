"""The stored form of a state row: its value, followed by a CRC-32C of its tree, key and value.

LMDB has no checksums, so it would return a flipped bit as data and the replica would diverge. The checksum covers the
tree, the key and the key's length, so it also detects a valid value in the wrong place.

The checksum comes last because that makes verification cheap: the CRC-32C of any bytes that end in their own CRC-32C is
a constant. Missing rows are detected by ``storage.lmdb.page_check`` instead.
"""

from collections.abc import Iterable, Iterator
from typing import Final

from crc32c import crc32c

from .write_buffer import Row

DATA = 0
RECORDS = 1
TREE_NAMES: Final = (b"data", b"records")
ROW_KEY_BYTES_MAX: Final = 511
SUM_BYTES: Final = 4
SOUND: Final = 0x48674BC7
"""The value of ``crc32c(key + stored, SEEDS[tree][len(key)])`` for every valid row."""
_KEY_LENGTHS: Final = range(ROW_KEY_BYTES_MAX + 1)
SEEDS: Final = tuple(tuple(crc32c(b"%d/%d/" % (tree, length)) for length in _KEY_LENGTHS) for tree in (DATA, RECORDS))
"""The initial CRC value for a row, indexed by its tree and its key length."""
_RESET: Final = bytes.fromhex("6cd087d3")
"""The bytes that turn the CRC value ``SOUND`` into 0."""
_LINKS: Final = tuple(_RESET + b"%d/%d/" % (DATA, length) for length in range(ROW_KEY_BYTES_MAX + 1))
"""The bytes that turn ``SOUND`` into the seed of a data row, indexed by its key length."""


def seal(tree: int, key: bytes, value: bytes) -> bytes:
    """Return ``value`` with its checksum appended. Raises ``IndexError`` if the key exceeds ``ROW_KEY_BYTES_MAX``."""
    checksum = crc32c(key + value, SEEDS[tree][len(key)])
    return value + checksum.to_bytes(SUM_BYTES, "little")


def seal_all(tree: int, rows: list[Row]) -> Iterator[Row]:
    """Append a checksum to each row, lazily because rows may be large.

    This inlines ``seal``: a flush has thousands of rows, and a function call costs more than the checksum.
    """
    seeds = SEEDS[tree]
    for key, value in rows:
        checksum = crc32c(key + value, seeds[len(key)])
        yield key, value + checksum.to_bytes(SUM_BYTES, "little")


def is_sound(tree: int, key: bytes, stored: bytes) -> bool:
    """Return whether a stored row has a valid checksum. The key itself may be corrupt."""
    if len(key) > ROW_KEY_BYTES_MAX:
        return False
    return crc32c(key + stored, SEEDS[tree][len(key)]) == SOUND


def are_sound(rows: list[Row]) -> bool:
    """Return whether some data rows all have valid checksums. One CRC runs through them, which is faster."""
    keys = [key for key, _ in rows]
    parts = [b""] * (3 * len(rows))
    try:
        parts[0::3] = [_LINKS[len(key)] for key in keys]
    except IndexError:
        return False
    parts[1::3] = keys
    parts[2::3] = [stored for _, stored in rows]
    return crc32c(b"".join(parts), SOUND) == SOUND


def first_damaged(tree: int, rows: list[Row]) -> bytes | None:
    """Return the key of the first row that fails its checksum, or None."""
    return None if tree == DATA and are_sound(rows) else next(damaged_keys(tree, rows), None)


def damaged_keys(tree: int, rows: Iterable[Row]) -> Iterator[bytes]:
    """Yield the key of each row that fails its checksum. The rows may be views of LMDB's map."""
    seeds = SEEDS[tree]
    join = b"".join
    for row in rows:
        length = len(row[0])
        if length > ROW_KEY_BYTES_MAX or crc32c(join(row), seeds[length]) != SOUND:
            yield bytes(row[0])
