"""Copies the bytes of a page's rows into the reply of a query.

A command never copies rows, and nor does a query that was submitted to the log (``Reader.is_local``). A batch with an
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
from replog.service.values.fast_decoding import Plan, tagged_decoder
from replog.service.values.value_codecs import Shape, pack

type StoredRow = tuple[bytes, bytes]
"""A row's key and value in the state."""

_FIRST: Final = itemgetter(0)
_SECOND: Final = itemgetter(1)


class BatchCodec:
    """The codec for many rows of one table.

    Args:
        prefix: The table's prefix in the state.
        decode_key: Decodes one stored key.
        row_plan: The plan of ``row``.
        row_version: The version with which rows of the type ``row`` are stored.
    """

    def __init__(
        self,
        prefix: bytes,
        key: Shape,
        decode_key: Callable[[bytes], Any],
        row: Shape,
        row_plan: Plan,
        row_version: int,
    ) -> None:
        self._key = key
        self._decode_key = decode_key
        self._row = row
        self._plain_keys = keys.plain_decoder(key, prefix)
        self._row_plan = row_plan
        self.check = tagged_decoder(row_version, row_plan)
        """Raises ``msgspec.DecodeError`` or ``UnicodeDecodeError`` for a stored row that does not fit the plan."""
        self._without_version = itemgetter(slice(len(pack((row_version, None))) - 1, None))
        self._is_copyable: dict[Shape, bool] = {}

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
            list(map(self.check, values))
        except msgspec.DecodeError, UnicodeDecodeError:
            return None
        plain = self._plain_keys(stored_keys) or map(self._key.unstructure, map(self._decode_key, stored_keys))
        return zip(plain, map(msgspec.Raw, map(self._without_version, values)), strict=True)


def _outline(shape: Shape) -> list[object]:
    """Return what two shapes with the same encoding share. A shape that converts for an older caller has its own."""
    return [(type(part), part.name, part.classes) for part in shape.walk()]
