"""Refuses a bound of a range that cannot be compared with the keys, as a comparison in Python does.

Each kind of value sorts apart: strings, numbers, dates, naive times, aware times and so on. A bound of one kind would
therefore select all or none of another kind.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from datetime import date, datetime
from typing import Any, Final

from replog.apply.deploys.versions import CHECKED_LOOKUPS
from replog.service.context import follows_rule
from replog.service.values import keys

HasKeys = Callable[[bytes, bytes], bool]
"""Returns whether any encoded key, or indexed value, is at least the first argument and below the second."""

_OPEN_ENDS: Final = {
    **dict.fromkeys((date.min, datetime.min, -math.inf), keys.ALL_TAGS.start),
    **dict.fromkeys((date.max, datetime.max, math.inf), keys.ALL_TAGS.stop),
}


def encode_bound(bound: Any, name: str, has_keys: HasKeys, comparable: set[bytes]) -> bytes:
    """Encode a bound of a range in the table or index ``name``.

    The earliest and the latest time and the two infinities are open ends, which lie outside the values of all kinds.

    Args:
        comparable: The starts of encoded bounds, each through the tag of an item, that are known to fit the keys. This
            function adds to it. The two bounds of a range share one set, so a kind of value costs one read.

    Raises:
        TypeError: Some keys equal the bound up to an item, and have another kind of value there.
    """
    encoded = keys.encode(bound)
    if not follows_rule(CHECKED_LOOKUPS):
        return encoded
    for offset, item in _items_in(bound, 0):
        if item is None:
            continue
        head = encoded[:offset]
        tag = encoded[offset : offset + 1]
        if head + tag in comparable or _is_comparable(head, tag, has_keys):
            comparable.add(head + tag)
            continue
        local = item.replace(tzinfo=None) if isinstance(item, datetime) else item
        if local in _OPEN_ENDS:
            return head + _OPEN_ENDS[local]
        raise TypeError(
            f"{name} has values that cannot be compared with the bound {bound!r:.200}; use one type for the rows and "
            "the bounds. A date, a datetime with a time zone and a datetime without one count as three types"
        )
    return encoded


def _is_comparable(head: bytes, tag: bytes, has_keys: HasKeys) -> bool:
    """Return whether an item with this tag fits the keys that start with ``head``.

    Keys may mix strings and numbers on purpose, and a bound of either kind then fits. Kinds of time must not be mixed.
    False, which is encoded as 0, fits every bound. An index of ``row.is_open and row.due`` has it for "no value".
    """

    def has_tags(start: bytes, stop: bytes) -> bool:
        return has_keys(head + start, head + stop)

    own = keys.tags_like(tag)
    times = keys.TIME_TAGS
    if times.start <= tag < times.stop and (has_tags(times.start, own.start) or has_tags(own.stop, times.stop)):
        return False
    return has_tags(*own) or not any(has_tags(*tags) for tags in keys.TAGS_EXCEPT_ZERO)


def _items_in(value: Any, offset: int) -> Iterator[tuple[int, Any]]:
    """Yield a value whose encoding starts at ``offset``, and its items at any depth, each after its own offset."""
    yield offset, value
    if isinstance(value, tuple):
        for count, item in enumerate(value):
            yield from _items_in(item, offset + len(keys.encode_prefix(value[:count])))
