"""Encode a very long list that a query returns item by item, so that the node can pause the query meanwhile.

Packing a million converted rows, and freeing them, would otherwise be one step of several hundred milliseconds.
"""

from collections import deque
from typing import Any, Final

import msgspec

from replog.service.context import with_checkpoints
from replog.service.values.value_codecs import Items, Mismatch, Shape, pack

ITEMS_MIN: Final = 2**16
"""The length from which a list is encoded here. MessagePack gives all such lists the same kind of header."""
_ARRAY_32: Final = b"\xdd"


def is_sequence_shape(shape: Shape, value: object) -> bool:
    """Return whether ``shape`` encodes the list or tuple ``value`` as its items in their own order."""
    return type(shape) is Items and shape.classes[0] is type(value)


def pack_items(shape: Shape, items: deque[Any]) -> msgspec.Raw:
    """Return the same bytes as packing ``shape.unstructure`` of the items. Each is removed, which frees it."""
    packed = bytearray(_ARRAY_32 + len(items).to_bytes(4, "big"))
    convert = shape.parts[0].unstructure
    for position in with_checkpoints(range(len(items))):
        try:
            packed += pack(convert(items.popleft()))
        except Mismatch as error:
            raise error.within(f"[{position}]") from None
    return msgspec.Raw(packed)
