"""Knows a leaf of an LMDB file again that is laid out like one that was found sound: a log's leaves have few shapes.

A *shape* is where a leaf has its records, and what their headers say: how long they and their keys are, and their
flags. Two leaves of one shape are both laid out right, or neither is; so of the second one only the keys are new.

Never: call a leaf damaged; one that is not known is looked at record by record (``storage.lmdb.page_check``).
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from operator import itemgetter
from typing import Any, Final

NODE_HEADER_BYTES: Final = 8
_SHAPE_AT: Final = 8
"""In a page: behind its number; from here to ``lower`` it says what it is and where its records are."""
_LOWER_AT: Final = 12
_RECORDS_MAX: Final = 65_536
"""Of all shapes together."""

_Fields = tuple[Any, ...]
"""A page's number, then header and key of each record, in the order in which they lie in it."""
_Shape = tuple[Callable[[bytes, int], _Fields], _Fields, Callable[[_Fields], tuple[bytes, ...]]]
"""What reads the fields of a page, the headers among them, and what picks the keys."""


class LeafShapes:
    """The shapes that were met in one tree."""

    def __init__(self) -> None:
        self._shapes: dict[bytes, _Shape] = {}
        """By where the records are."""
        self._records = 0

    def keys_of(self, data: bytes, at: int, number: int) -> tuple[bytes, ...] | None:
        """The keys of the leaf that begins ``at`` in ``data``, in the order in which it names them.

        None: its shape is not known, or it is not the page ``number``.
        """
        shape = self._shapes.get(data[at + _SHAPE_AT : at + data[at + _LOWER_AT] + 256 * data[at + _LOWER_AT + 1]])
        if shape is None:
            return None
        fields_of, headers, keys_among = shape
        fields = fields_of(data, at)
        return keys_among(fields) if fields[0] == number and fields[1::2] == headers else None

    def learn(self, page: bytes, starts: Sequence[int], keys: Sequence[bytes]) -> None:
        """This leaf is sound; its records begin at ``starts``, have these keys, and are whole in it."""
        if len(starts) < 2 or self._records >= _RECORDS_MAX:
            return
        self._records += len(starts)
        layout, end, places = ["<Q"], _SHAPE_AT, dict[int, int]()
        for start, key in sorted(zip(starts, keys, strict=True)):
            places[start] = 2 * len(layout)
            layout.append(f"{start - end}x{NODE_HEADER_BYTES}s{len(key)}s")
            end = start + NODE_HEADER_BYTES + len(key)
        fields_of = struct.Struct("".join(layout)).unpack_from
        shape = fields_of, fields_of(page)[1::2], itemgetter(*map(places.__getitem__, starts))
        self._shapes[page[_SHAPE_AT : page[_LOWER_AT] + 256 * page[_LOWER_AT + 1]]] = shape
