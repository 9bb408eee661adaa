"""Pages of a table or index, which resume at a cursor (keyset pagination).

A cursor is the position of a page's last row in the stored order, followed by a checksum, in URL-safe Base64. The
checksum covers the name of the table or index, and so detects a cursor that was cut off or comes from another one. A
cursor only narrows the range that the method asked for, so a forged one reveals no other rows.

In a query, a page holds its rows as they are stored, until the query reads ``Page.rows``. If it never does, the reply
gets a copy of those bytes.
"""

import base64
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain, compress, islice
from operator import itemgetter
from typing import TYPE_CHECKING, Any, Final

from replog.apply.deploys.versions import CURSORS_IN_RANGE
from replog.errors import Rejected
from replog.service.context import ITEMS_PER_CHECKPOINT, follows_rule, running
from replog.service.values.record_codecs import Field, Record
from replog.service.values.value_codecs import Shape
lazy from replog.apply.execution.state_access import Reader

from .row_batches import StoredRow

type KeyRange = tuple[bytes, bytes | None, bytes | None]
"""The prefix, the inclusive start and the exclusive stop of stored keys."""
type _Found = tuple[bytes, StoredRow]
"""A row after its position, which is its own key or that of its index entry."""
_CHECKSUM_BYTES: Final = 4
_ROWS_MAX: Final = 2**62
_READ_ROWS_MAX: Final = 256
_FILTERED_ROWS_MAX: Final = 32
_FIRST: Final = itemgetter(0)
_SECOND: Final = itemgetter(1)
_STORED: Final = "_stored"
"""The attribute that a page has in place of ``rows``, until they are read."""


def with_prefix(base: bytes, prefix: bytes, start: bytes | None, stop: bytes | None) -> KeyRange:
    """Return a range with ``base`` before each of its keys."""
    return base + prefix, start and base + start, stop and base + stop


def scan_each[T](ranges: list[KeyRange], is_reverse: bool, scan: Callable[[KeyRange], Iterator[T]]) -> Iterator[T]:
    """Join the scans of ascending ranges. All of them begin now, so none sees a later write."""
    ordered = reversed(ranges) if is_reverse else ranges
    return chain(*map(scan, ordered))


def after_cursor(key_range: KeyRange, last: bytes, is_reverse: bool) -> KeyRange:
    """Return what is left of a range once a scan has passed the key ``last``."""
    prefix, start, stop = key_range
    if is_reverse:
        return prefix, start, min(last, stop or last)
    return prefix, max(last + b"\0", start or b""), stop


@dataclass(frozen=True)
class _StoredRows:
    """The rows of a page as they are stored."""

    table: Any
    rows: list[StoredRow]

    def chunks(self) -> Iterator[list[StoredRow]]:
        """Split the rows, so that the node can pause the query between two parts of a very long page."""
        for at in range(0, len(self.rows), ITEMS_PER_CHECKPOINT):
            if at and (frame := running.get(None)) is not None:
                frame.state.checkpoint()
            yield self.rows[at : at + ITEMS_PER_CHECKPOINT]

    def decoded(self) -> list[Any]:
        return list(chain.from_iterable(map(self.table._decode_batch, self.chunks())))

    def as_plain(self, pair: Shape) -> list[Any] | None:
        """Return the rows as plain data of the shape ``pair``, or None if their bytes cannot be copied."""
        plain: list[Any] = []
        for chunk in self.chunks():
            if (copied := self.table._batch_codec.copy(chunk, pair)) is None:
                return None
            plain += copied
        return plain


class _PageRecord(Record):
    """The codec for a ``Page``. It copies the stored rows of a page if the query has not read its ``rows``."""

    def _generate(self, fields: Sequence[Field]) -> None:
        super()._generate(fields)
        vars(self).pop("unstructure", None)

    def unstructure(self, value: Any) -> Any:
        is_undecoded = type(value) is Page and "rows" not in vars(value)
        stored = vars(value).get(_STORED) if is_undecoded else None
        rows = None if stored is None else stored.as_plain(self.parts[0].parts[0])
        if rows is None:
            return self._unstructure(value) if self.is_complete else super().unstructure(value)
        return {"cursor": value.cursor, "rows": rows}


@dataclass(frozen=True)
class Page[K, V]:
    """Some rows of a table or index, from their ``page`` method. A query can return it as ``Page[Key, Row]``.

    A query that returns the page without reading its ``rows`` is fastest, because the node then decodes no row.

    Attributes:
        rows: The ``(key, row)`` pairs.
        cursor: What to pass to ``page`` for the following rows, or None if this is the last page. It is safe in a URL.
            It is not encrypted: it contains the last row's key and indexed value.
    """

    rows: list[tuple[K, V]]
    cursor: str | None

    _replog_codec = _PageRecord

    def __getstate__(self) -> dict[str, Any]:
        return {"rows": self.rows} | vars(self)

    if not TYPE_CHECKING:

        def __getattr__(self, name):
            if name != "rows" or _STORED not in vars(self):
                raise AttributeError(f"{type(self).__name__!r} object has no attribute {name!r}", name=name, obj=self)
            vars(self)["rows"] = vars(self)[_STORED].decoded()
            del vars(self)[_STORED]
            return self.rows


def is_empty(page: Page[Any, Any]) -> bool:
    """Return whether a page has no rows, without decoding any."""
    return not vars(page).get(_STORED, page).rows


class PageRequest:
    """The arguments of ``page``, checked. ``source`` is the prefix of the table or index.

    Attributes:
        ranges: The parts of the method's ascending ranges that follow the cursor.
    """

    def __init__(
        self,
        source: bytes,
        ranges: list[KeyRange],
        is_reverse: bool,
        limit: int,
        cursor: str | None,
        where: Callable[[Any], object] | None,
    ) -> None:
        if limit < 1:
            raise Rejected(f"the limit of a page must be at least 1, not {limit}")
        if where is not None and not callable(where):
            raise TypeError(f"where takes a function such as `lambda row: row.is_open`, not {where!r:.100}")
        if cursor:
            last = _position(source, cursor)
            _check_range(last, ranges[-1], is_reverse)
            ranges = [after_cursor(one, last, is_reverse) for one in ranges]
        self._source = source
        self._limit = min(limit, _ROWS_MAX)
        self._where = where
        self.ranges = ranges
        self._is_reverse = bool(is_reverse)

    def decoded_page[K, V](self, found: Iterator[tuple[K, V]], position_of: Callable[[K, V], bytes]) -> Page[K, V]:
        """Take the page from a scan of ``ranges``."""
        if (where := self._where) is not None:
            found = (pair for pair in found if where(pair[1]))
        rows = list(islice(found, self._limit))
        is_last_page = next(found, None) is None
        cursor = None if is_last_page else _cursor(self._source, position_of(*rows[-1]))
        return Page(rows, cursor)

    def stored_page(
        self, state: Reader, table: Any, load: Callable[[list[StoredRow]], list[StoredRow]], copy: bytes = b""
    ) -> Page[Any, Any]:
        """Read the page in a query, and leave its rows as they are stored.

        Args:
            load: Returns the table's rows for some keys and values of the range. A missing row has an empty value.
            copy: What precedes the keys of the range in the state.
        """
        unread = [with_prefix(copy, *one) for one in self.ranges]
        current = -1 if self._is_reverse else 0
        wanted = self._limit + 1  # one more row shows whether a page follows
        count = 0
        found: list[_Found] = []
        while unread and len(found) < wanted:
            prefix, start, stop = unread[current]
            # A filter gets few rows at a time, so that a slow one lets the node pause the query.
            count = min(max(wanted - len(found), 2 * count), _FILTERED_ROWS_MAX if self._where else _READ_ROWS_MAX)
            entries = state.first_rows(prefix, count, start, stop, self._is_reverse)
            rows = load(entries)
            pairs = list(compress(zip(map(_FIRST, entries), rows, strict=True), map(_SECOND, rows)))
            found += islice(pairs if self._where is None else _matching(pairs, table, self._where), wanted - len(found))
            if len(entries) < count:
                del unread[current]
            else:
                unread[current] = after_cursor(unread[current], entries[-1][0], self._is_reverse)
        cursor = None
        if len(found) == wanted:
            last_key_of_page = found[-2][0]
            cursor = _cursor(self._source, last_key_of_page[len(copy) :])
        page = object.__new__(Page)
        vars(page).update({"cursor": cursor, _STORED: _StoredRows(table, list(map(_SECOND, found[: self._limit])))})
        return page


def _matching(found: list[_Found], table: Any, where: Callable[[Any], object]) -> Iterator[_Found]:
    for one, (_, row) in zip(found, table._decode_batch(list(map(_SECOND, found))), strict=True):
        if where(row):
            yield one


def _check_range(last: bytes, key_range: KeyRange, is_reverse: bool) -> None:
    """Reject the position of a cursor that has another prefix, or from which an ascending page would pass ``stop``.

    A position before ``start`` is allowed, because a sliding time window moves that bound between two pages.
    """
    prefix, _, stop = key_range
    is_beyond = not is_reverse and stop is not None and last >= stop
    if (is_beyond or not last.startswith(prefix)) and follows_rule(CURSORS_IN_RANGE):
        raise Rejected("the cursor is from a page with another filter; after changing a filter, pass None")


def _cursor(source: bytes, position: bytes) -> str:
    content = position[len(source) :] + zlib.crc32(position).to_bytes(_CHECKSUM_BYTES)
    return base64.urlsafe_b64encode(content).decode().rstrip("=")


def _position(source: bytes, cursor: str) -> bytes:
    try:
        decoded = base64.b64decode(cursor, altchars=b"-_", padded=False, ignorechars=b"")
        position = source + decoded[:-_CHECKSUM_BYTES]
    except ValueError:
        position = b""
    if not position or _cursor(source, position) != cursor:
        name = source[:-1].decode().replace("#", " by the index ")
        raise Rejected(f"the cursor is not from a page of {name}; pass a page's cursor unchanged, or None")
    return position
