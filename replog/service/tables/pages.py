"""Pages of a table or index, which resume at a cursor (keyset pagination).

A cursor is the position of a page's last row in the stored order, followed by a checksum, in URL-safe Base64. The
checksum covers the name of the table or index, and so detects a cursor that was cut off or comes from another one. A
cursor only narrows the range that the method asked for, so a forged one reveals no other rows.
"""

from __future__ import annotations

import base64
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from itertools import islice
from typing import Final, Generic, TypeVar

from replog.errors import Rejected

K = TypeVar("K")
V = TypeVar("V")

KeyRange = tuple[bytes, bytes | None, bytes | None]
"""The prefix, the inclusive start and the exclusive stop of stored keys."""
_CHECKSUM_BYTES: Final = 4
_ROWS_MAX: Final = 2**62


@dataclass(frozen=True)
class Page(Generic[K, V]):
    """Some rows of a table or index, from their ``page`` method. A query can return it as ``Page[Key, Row]``.

    Attributes:
        rows: The ``(key, row)`` pairs.
        cursor: What to pass to ``page`` for the following rows, or None if this is the last page. It is safe in a URL.
            It is not encrypted: it contains the last row's key and indexed value.
    """

    rows: list[tuple[K, V]]
    cursor: str | None


def read_page(
    scan: Callable[[bytes, bytes | None, bytes | None, bool], Iterator[tuple[K, V]]],
    source: bytes,
    key_range: KeyRange,
    is_reverse: bool,
    limit: int,
    cursor: str | None,
    position_of: Callable[[K, V], bytes],
) -> Page[K, V]:
    """Read the rows of ``key_range`` that follow ``cursor``. ``source`` is the prefix of the table or index."""
    if limit < 1:
        raise Rejected(f"the limit of a page must be at least 1, not {limit}")
    prefix, start, stop = key_range
    if cursor:
        last = _position(source, cursor)
        if is_reverse:
            stop = min(last, stop or last)
        else:
            start = max(last + b"\0", start or b"")
    found = scan(prefix, start, stop, is_reverse)
    rows = list(islice(found, min(limit, _ROWS_MAX)))
    return Page(rows, None if next(found, None) is None else _cursor(source, position_of(*rows[-1])))


def _cursor(source: bytes, position: bytes) -> str:
    content = position[len(source) :] + zlib.crc32(position).to_bytes(_CHECKSUM_BYTES)
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def _position(source: bytes, cursor: str) -> bytes:
    try:
        position = source + base64.urlsafe_b64decode(cursor + "=" * (-len(cursor) % 4))[:-_CHECKSUM_BYTES]
    except ValueError:
        position = b""
    if not position or _cursor(source, position) != cursor:
        name = source[:-1].decode().replace("#", " by the index ")
        raise Rejected(f"the cursor is not from a page of {name}; pass a page's cursor unchanged, or None")
    return position
