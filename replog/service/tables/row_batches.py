"""Handles the rows of a page in a query: decodes them together, or copies their bytes into the reply.

Commands use neither way, and nor does a query that was submitted to the log (``Reader.is_local``). A batch with an
unusual row is left to the table's own codec. Such a row may await its migration, or have a field that the class has
dropped.

A row is not copied either if the caller has an older version of its type, or if a record in it is one of these:

- A record with a converter, a ``__post_init__``, a written constructor or a computed field with ``init=False``.
- A pydantic dataclass, a ``TypedDict``, or a record that contains itself.
- A record in a set, or in a union with more than ``None``.
"""

from collections.abc import Callable, Iterable, Sequence
from operator import itemgetter
from typing import Any, Final

import msgspec

from replog.service.values import keys
from replog.service.values.batch_decoding import plan_of, tagged_decoder
from replog.service.values.value_codecs import Shape, pack

type StoredRow = tuple[bytes, bytes]
"""A row's key and value in the state."""

BATCH_ROWS_MIN: Final = 16
"""Fewer rows are decoded faster one by one."""
_FIRST: Final = itemgetter(0)
_SECOND: Final = itemgetter(1)


class BatchCodec:
    """The codec for many rows of one table.

    Args:
        prefix: The table's prefix in the state.
        decode_key: Decodes one stored key.
        row_version: The version with which rows of the type ``row`` are stored.
    """

    def __init__(
        self, prefix: bytes, key: Shape, decode_key: Callable[[bytes], Any], row: Shape, row_version: int
    ) -> None:
        self._key = key
        self._decode_key = decode_key
        self._row = row
        self._plain_keys = keys.plain_decoder(key, prefix)
        self._key_plan = plan_of(key)
        self._row_plan = plan_of(row)
        self._unpack = tagged_decoder(row_version, self._row_plan)
        self._without_version = itemgetter(slice(len(pack((row_version, None))) - 1, None))
        self._is_copyable: dict[Shape, bool] = {}

    def decode(self, rows: Sequence[StoredRow]) -> list[tuple[Any, Any]] | None:
        """Return the ``(key, row)`` pairs, or None if the rows must be decoded one by one."""
        stored_keys = list(map(_FIRST, rows))
        try:
            values = self._row_plan.values(map(_SECOND, map(self._unpack, map(_SECOND, rows))))
            plain = self._plain_keys(stored_keys)
            decoded = map(self._decode_key, stored_keys) if plain is None else self._key_plan.values(plain)
            return list(zip(decoded, values, strict=True))
        except Exception:
            return None

    def copy(self, rows: Sequence[StoredRow], pair: Shape) -> Iterable[tuple[Any, msgspec.Raw]] | None:
        """Return the rows as plain data of ``pair``, a ``tuple[Key, Row]``, or None if they must be encoded again."""
        if pair not in self._is_copyable:
            is_same = list(map(_outline, pair.parts)) == [_outline(self._key), _outline(self._row)]
            self._is_copyable[pair] = is_same and self._row_plan.is_copyable
        if not self._is_copyable[pair]:
            return None
        stored_keys = list(map(_FIRST, rows))
        values = list(map(_SECOND, rows))
        try:
            list(map(self._unpack, values))
        except msgspec.DecodeError, UnicodeDecodeError:
            return None
        plain = self._plain_keys(stored_keys) or map(self._key.unstructure, map(self._decode_key, stored_keys))
        return zip(plain, map(msgspec.Raw, map(self._without_version, values)), strict=True)


def _outline(shape: Shape) -> list[object]:
    """Return what two shapes with the same encoding share. A shape that converts for an older caller has its own."""
    return [(type(part), part.name, part.classes) for part in shape.walk()]
