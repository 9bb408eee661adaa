"""Secondary indexes of tables.

An index entry is stored under ``table#index/`` followed by the encoded value and the row's encoded key. Its value is
that key again, because long values and keys are shortened in the entry's own key.

A migration that changes an index's entries keeps a second copy of them for a while (``upcoming_indexes``).
"""

from __future__ import annotations

import copy
import enum
import hashlib
from collections.abc import Callable, Iterator
from datetime import date
from functools import partial
from operator import itemgetter
from types import EllipsisType
from typing import Any, Final, Generic, TypeVar
from uuid import UUID

from replog.apply.deploys.versions import EXACT_MIGRATIONS
from replog.errors import Rejected
from replog.service.context import Frame, current_frame, running
from replog.service.values import keys

from .index_functions import takes_key, tuple_length
from .pages import KeyRange, Page, PageRequest
from .row_batches import StoredRow

K = TypeVar("K")
V = TypeVar("V")
_I = TypeVar("_I")

ORDERED_BYTES_MAX: Final = 180
"""An index orders values, and the keys of rows with equal values, by this many bytes of their encoding."""
COPY: Final = b"+"
"""Precedes the key of an entry in the second copy of an index."""
CHANGED: Final = b"!"
"""Precedes an index's prefix in the key that exists while the index has a second copy."""
_ENCODED_NONE: Final = keys.encode(None)
_KEY: Final = itemgetter(1)
"""Returns the encoded key of the row from an entry."""
_COMPARABLE: Final = frozenset({str, bytes, int, bool, type(None), UUID, date})
"""The classes whose equal values have the same encoding, so that a write can compare them without encoding them.

``datetime`` is missing because equal values may differ in ``fold``."""


class Duplicate(Rejected):
    """A write would give two rows the same value in a unique index. ``args`` are the index's name and the value."""


def shortened(encoded: bytes) -> bytes:
    """Replace the end of a long encoding with a hash, so that an index entry fits in a key."""
    if len(encoded) <= ORDERED_BYTES_MAX:
        return encoded
    return encoded[:ORDERED_BYTES_MAX] + hashlib.blake2b(encoded, digest_size=16).digest()


def _rows_at_start(frame: Frame, scan: int, stored_keys: Iterator[bytes]) -> Iterator[tuple[bytes, bytes]]:
    """Yield stored keys with their rows as they were when the command's index scan number ``scan`` began."""
    for stored_key in stored_keys:
        found = None
        if stored_key in frame.replaced_rows:
            for last_scan, data in reversed(frame.replaced_rows[stored_key].items()):
                if last_scan < scan:
                    break
                found = data
        if (found := found or frame.state.get(stored_key)) is not None:
            yield stored_key, found


def _rows_of(frame: Frame, table: Any, entries: list[tuple[bytes, bytes]]) -> list[StoredRow]:
    """Read the rows of some index entries in a query. A missing row has an empty value."""
    stored_keys = [table._prefix + key for _, key in entries]
    return [(key, data or b"") for key, data in zip(stored_keys, frame.state.get_all(stored_keys), strict=True)]


class Index(Generic[K, V, _I]):
    """A secondary index, which each write to its table maintains. ``Table.index`` creates it.

    Before the version that adds the index is active, each lookup reads the whole table instead.
    """

    def __init__(self, table: Any, value_of: Callable[..., _I], *, is_unique: bool, since: int) -> None:
        if type(since) is not int or since < 1:
            raise ValueError(f"since must be a version number of at least 1, not {since!r}")
        self._table = table
        self._value_of = value_of
        self._is_unique = is_unique
        self._since = since
        self._takes_key = takes_key(value_of)
        self._tuple_length = tuple_length(value_of)
        self.name = ""
        self._prefix = b""

    def _attach(self, name: str) -> None:
        own_name = name.rpartition(".")[2]
        prefix = keys.stored_prefix(f"{self._table.name}#{own_name}/")
        self.name = name
        self._prefix = prefix

    def _copy_for(self, table: Any) -> Index[K, V, _I]:
        index = copy.copy(self)
        index._table = table
        return index

    def __repr__(self) -> str:
        return f"<replog.Index {self.name}>"

    def find(self, value: _I, *, reverse: bool = False) -> Iterator[tuple[K, V]]:
        """Iterate over the ``(key, row)`` pairs whose indexed value equals ``value``, in key order.

        Args:
            value: The value to look for. For a compound index it is the whole tuple. To look for its first items, use
                ``scan(prefix=(first,))``.
            reverse: Iterate in descending order.
        """
        if self._tuple_length:
            self._check_whole(value)
        return self._rows(self._position(value), None, None, reverse)

    def scan(
        self, *, start: Any = None, stop: Any = None, prefix: Any = None, reverse: bool = False
    ) -> Iterator[tuple[K, V]]:
        """Iterate over ``(key, row)`` pairs in order of their indexed values.

        Only the first 180 bytes of a value count for the order and the bounds.

        Args:
            start: The inclusive lower bound of the values. For tuples, a shorter tuple is allowed.
            stop: The exclusive upper bound of the values.
            prefix: Only values that start with this string, these bytes, or the items of this tuple.
            reverse: Iterate in descending order.
        """
        return self._rows(*self._range(start, stop, prefix), reverse)

    def page(
        self,
        limit: int,
        cursor: str | None = None,
        *,
        value: _I | EllipsisType = ...,
        start: Any = None,
        stop: Any = None,
        prefix: Any = None,
        reverse: bool = False,
        where: Callable[[V], object] | None = None,
    ) -> Page[K, V]:
        """Return the next rows of a ``find`` or ``scan``, with the cursor of the page that follows.

        A page resumes after the previous page's last row, also among equal values, and also if that row is gone.

        Args:
            limit: The most rows to return.
            cursor: The cursor of the previous page, or None for the first page.
            value: Only rows whose indexed value equals this one, as for ``find``.
            start: As for ``scan``.
            stop: As for ``scan``.
            prefix: As for ``scan``.
            reverse: As for ``scan``.
            where: Only rows for which this function is true, as for ``Table.page``.

        Raises:
            Rejected: ``limit`` is below 1, or ``cursor`` is not from this index, ``value`` and ``prefix``.
                Without ``reverse``, it must also lie before ``stop``.
            TypeError: Both ``value`` and ``prefix`` are given.
        """
        key_range = self._selected("page", value, start, stop, prefix)
        request = PageRequest(self._prefix, key_range, reverse, limit, cursor, where)
        frame, table = self._frame_and_table()
        if table._reads_batches(frame) and (source := self._source(frame)) is not None:
            return request.stored_page(frame.state, table, partial(_rows_of, frame, table), source)
        return request.decoded_page(self._rows(*request.key_range, reverse), self._entry_of)

    def count(self, *, value: _I | EllipsisType = ..., start: Any = None, stop: Any = None, prefix: Any = None) -> int:
        """Return the number of rows that a ``find`` or ``scan`` has. It reads only the entries of the index.

        Args:
            value: As for ``page``.
            start: As for ``scan``.
            stop: As for ``scan``.
            prefix: As for ``scan``.

        Raises:
            TypeError: Both ``value`` and ``prefix`` are given.
        """
        shared, first, last = self._selected("count", value, start, stop, prefix)
        frame, _ = self._frame_and_table()
        if (source := self._source(frame)) is None:
            return sum(1 for _ in self._keys(frame, shared, first, last))
        start_in_source = source + first if first else first
        stop_in_source = source + last if last else last
        return frame.state.count(source + shared, start_in_source, stop_in_source)

    def _selected(self, what: str, value: Any, start: Any, stop: Any, prefix: Any) -> KeyRange:
        shared, first, last = self._range(start, stop, prefix)
        if value is ...:
            return shared, first, last
        if prefix is not None:
            raise TypeError(f"a {what} of the index {self.name} takes value or prefix, not both")
        if self._tuple_length:
            self._check_whole(value)
        return self._position(value), first, last

    def _check_whole(self, value: object) -> None:
        """Raise ``TypeError`` if a query looks up only the first items of a compound value, which would find nothing.

        A command goes on and finds nothing. Its result must not depend on the bytecode that ``tuple_length`` reads.
        """
        if value is None or isinstance(value, enum.Enum):  # None means "no value", and an enum may stand for a tuple
            return
        items = value if isinstance(value, tuple) else (value,)
        if (items is not value or len(items) < self._tuple_length) and current_frame("an index").state.is_local:
            raise TypeError(
                f"the values of the index {self.name} are tuples of length {self._tuple_length}, so none equals "
                f"{value!r:.100}; to look up their first items, pass prefix={items!r:.100} to scan, page or count"
            )

    def _range(self, start: Any, stop: Any, prefix: Any) -> KeyRange:
        first = None if start is None else self._position(start)
        last = None if stop is None else self._position(stop)
        return self._prefix + (b"" if prefix is None else keys.encode_prefix(prefix)[:ORDERED_BYTES_MAX]), first, last

    def _entry_of(self, key: K, row: V) -> bytes:
        return self._entry(keys.encode(key), row)

    def _position(self, value: object) -> bytes:
        try:
            encoded = keys.encode(value)
        except TypeError as error:
            raise TypeError(f"the index {self.name}: {error}") from None
        return self._prefix + (encoded if len(encoded) <= ORDERED_BYTES_MAX else shortened(encoded))

    def _entry(self, key: bytes, row: V) -> bytes:
        """Return the key of a row's index entry: the encoded indexed value, followed by the row's encoded ``key``."""
        return self._position(self._function_for(key)(row)) + shortened(key)

    def _function_for(self, key: bytes) -> Callable[[V], Any]:
        """Return the function that computes the indexed value from a row whose encoded key is ``key``."""
        table = self._table
        return partial(self._value_of, table._key_of(table._prefix + key)) if self._takes_key else self._value_of

    def _frame_and_table(self) -> tuple[Frame, Any]:
        frame = running.get(None) or current_frame("an index")
        if not self._prefix:
            raise RuntimeError("an index must be assigned to a class attribute of its service or part")
        if frame.layout.drops and self._is_dropped(frame):
            return frame, self._table
        return frame, frame.layout.tables[self._table.name]

    def _is_dropped(self, frame: Frame) -> bool:
        """Return whether the running class drops this index's table, which its ``up`` can still read."""
        return self._table.name in frame.layout.drops and frame.state.versions.cluster >= EXACT_MIGRATIONS

    def _rows(self, prefix: bytes, start: bytes | None, stop: bytes | None, reverse: bool) -> Iterator[tuple[K, V]]:
        frame, table = self._frame_and_table()
        stored_keys = map(table._prefix.__add__, self._keys(frame, prefix, start, stop, bool(reverse)))
        scan = frame.index_scans = frame.index_scans + 1
        return table._lend_all(frame, _rows_at_start(frame, scan, stored_keys))  # type: ignore[no-any-return]

    def _first(self, prefix: bytes, start: bytes | None = None, stop: bytes | None = None) -> V | None:
        """Return the first row of ``_rows``, or None. Usually this opens no scan, which later writes must maintain."""
        frame, table = self._frame_and_table()
        if frame.layout.version == 1 or self._source(frame) == b"":
            if (entry := frame.state.first_row(prefix, start, stop)) is None:
                return None
            if (data := frame.state.get(stored_key := table._prefix + entry[1])) is not None:
                return table._lend(frame, stored_key, data)  # type: ignore[no-any-return]
        return next((row for _, row in self._rows(prefix, start, stop, False)), None)

    def _source(self, frame: Frame) -> bytes | None:
        """Return the key prefix of the copy that lookups must read: ``b""``, or ``COPY`` while the index is rebuilt.

        Returns None if no copy is complete, so that a lookup must read the table. That is so before the index's version
        is active, and during a migration that began below cluster version 11.
        """
        if self._since > frame.version:
            return None
        migration = frame.state.versions.migration
        if (
            migration is None
            or self._is_dropped(frame)
            or not frame.layout.is_rebuilt(self, migration.from_version, frame.version)
        ):
            return b""
        if not migration.prepared_for:
            return None
        return COPY if self._is_changed(frame) else b""

    def _is_changed(self, frame: Frame) -> bool:
        """Return whether the migration has found that the new version has other entries than the old one."""
        return frame.state.get(CHANGED + self._prefix) is not None

    def _keys(
        self, frame: Frame, prefix: bytes, start: bytes | None = None, stop: bytes | None = None, reverse: bool = False
    ) -> Iterator[bytes]:
        """Iterate over the encoded keys of the rows whose index entries have ``prefix`` and lie within the bounds."""
        source = b"" if frame.layout.version == 1 else self._source(frame)
        if source:
            prefix = source + prefix
            if start:
                start = source + start
            if stop:
                stop = source + stop
        if source is not None:
            return map(_KEY, frame.state.scan(prefix, start=start, stop=stop, is_reverse=reverse))
        table = frame.layout.tables[self._table.name]
        rows = ((stored_key[len(table._prefix) :], data) for stored_key, data in frame.state.scan(table._prefix))
        entries = ((self._entry(key, table._decode_row(data)), key) for key, data in rows)
        wanted = [
            (at, key) for at, key in entries if at.startswith(prefix) and (start or b"") <= at < (stop or b"\xff")
        ]
        return map(_KEY, sorted(wanted, reverse=reverse))

    def _duplicates(self, frame: Frame, source: bytes, entry: bytes, key: bytes) -> Iterator[tuple[bytes, bytes]]:
        """Yield the entry and encoded key of each other row that a unique index has for the value of ``entry``.

        ``source`` selects the copy of the index, as ``_source`` does. None may repeat.
        """
        if position := self._unique_position(entry, key):
            yield from (found for found in frame.state.scan(source + position) if found[1] != key)

    def _unique_position(self, entry: bytes, key: bytes) -> bytes:
        """Return the start of a row's entry that no other row may share, or b"" if its value may repeat."""
        position = entry[: -len(shortened(key))]
        return position if self._is_unique and position != self._prefix + _ENCODED_NONE else b""

    def _changes(self, frame: Frame, key: bytes, old: list[V], new: list[V]) -> list[tuple[bytes, bytes | None]]:
        """Return the writes that update this index when a row changes. Raise ``Duplicate`` on a unique violation.

        ``old`` is empty for an insert and ``new`` is empty for a deletion. Otherwise each holds one row.
        """
        value_of = self._function_for(key) if self._takes_key else self._value_of
        old_value: Any = value_of(old[0]) if old else None
        value: Any = value_of(new[0]) if new else None
        if old and new and (cls := type(value)) is type(old_value):
            is_comparable = _COMPARABLE.issuperset(map(type, old_value + value)) if cls is tuple else cls in _COMPARABLE
            if (is_comparable or cls is float) and old_value == value:
                return []
        old_position = self._position(old_value) if old else b""
        position = self._position(value) if new else b""
        if old_position == position:
            return []
        if self._is_unique and value is not None:
            source = b"" if frame.layout.version == 1 else self._source(frame)
            if source is None:
                holders = self._keys(frame, position)
            else:
                holders = map(_KEY, frame.state.first_rows(source + position, 2))
            if any(map(key.__ne__, holders)):
                raise Duplicate(self.name, value)
        end = key if len(key) <= ORDERED_BYTES_MAX else shortened(key)
        moves: list[tuple[bytes, bytes | None]] = [(old_position + end, None)] if old else []
        if new:
            moves.append((position + end, key))
        return moves if frame.layout.version == 1 else self._in_each_copy(frame, moves)

    def _in_each_copy(self, frame: Frame, moves: list[tuple[bytes, bytes | None]]) -> list[tuple[bytes, bytes | None]]:
        """Return writes of entries, followed by the same writes to the second copy if the index has one."""
        return moves + [(COPY + entry, key) for entry, key in moves] if self._source(frame) == COPY else moves
