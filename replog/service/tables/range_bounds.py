"""Compares a lookup's arguments with the keys. It refuses another type, as Python does, and skips None, as SQL does.

Each kind of value sorts apart: strings, numbers, dates, naive times, aware times and so on. A bound of one kind would
therefore select all or none of another kind, and a value or prefix would select nothing.
"""

import math
from collections.abc import Callable, Iterable, Iterator
from datetime import date, datetime
from typing import Any, Final

from replog.apply.deploys.versions import CHECKED_LOOKUPS, RANGES_WITHOUT_NONE, TYPED_LOOKUPS
from replog.service.context import follows_rule
from replog.service.values import keys

from .pages import KeyRange

type HasKeys = Callable[[bytes, bytes], bool]
"""Returns whether any encoded key, or indexed value, is at least the first argument and below the second."""

_NONE: Final = keys.encode(None)
_STAND_INS: Final = (keys.encode(""), keys.encode(False))
_THREE_TIMES: Final = "A date, a datetime with a time zone and a datetime without one count as three types"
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
            f"the bounds. {_THREE_TIMES}"
        )
    return encoded


def without_empty(source: bytes, key_range: KeyRange, start: Any, stop: Any, *, is_index: bool) -> list[KeyRange]:
    """Split a range around the keys that are within its bounds only because of where "no value" sorts.

    With the ``stop`` ``("bob", 5)``, these are None, ``(None, 1)`` and ``("bob", None)``. The key ``("ann", None)``
    stays, because its first item decides. In an index, False, 0 and "" are no value for a bound of another type.

    Args:
        source: The prefix of the table or index.

    Returns:
        At least one range, in ascending order. The last one ends where ``key_range`` does.
    """
    prefix, first, last = key_range
    if (first is None and last is None) or not follows_rule(RANGES_WITHOUT_NONE):
        return [key_range]
    stand_ins = _STAND_INS if is_index else ()
    gaps = {*_empty_values(source, start, first, stand_ins), *_empty_values(source, stop, last, stand_ins)}
    first = first or source + _NONE
    ranges: list[KeyRange] = []
    for gap in sorted(gaps):
        after_gap = gap + keys.ALL_TAGS.stop
        has_prefix = gap.startswith(prefix) or prefix.startswith(gap)
        if has_prefix and first < after_gap and (last is None or gap < last):
            if first < gap:
                ranges.append((prefix, first, gap))
            first = after_gap
    return [*ranges, (prefix, first, last)]


def _empty_values(source: bytes, bound: Any, edge: bytes | None, stand_ins: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the starts of the keys that equal a bound up to an item, and have no value there.

    Args:
        edge: The bound as the range has it. An open end has replaced its item there, and fits every stand-in.
    """
    if edge is None:
        return
    encoded = keys.encode(bound)
    for offset, item in _items_in(bound, 0):
        if item is None:
            continue
        head = source + encoded[:offset]
        tag = encoded[offset : offset + 1]
        yield head + _NONE
        if edge.startswith(head + tag):
            own = keys.tags_like(tag)
            yield from (head + value for value in stand_ins if not own.start <= value < own.stop)


def check_type(value: Any, shared: bytes, name: str, has_keys: HasKeys) -> None:
    """Raise ``TypeError`` if a value or prefix selects nothing, and an item's place has only keys of other types.

    None, False, 0 and "" often stand for "no value", as in ``row.is_open and row.due``, so they count as no type.

    Args:
        shared: The encoded value or prefix.
    """
    if not follows_rule(TYPED_LOOKUPS) or has_keys(shared, shared + keys.ALL_TAGS.stop):
        return
    encoded = keys.encode(value)
    for offset, item in _items_in(value, 0):
        head = encoded[:offset]
        own = keys.tags_like(encoded[offset : offset + 1])
        if not item or has_keys(head + own.start, head + own.stop):
            continue
        if any(has_keys(head + start, head + stop) for start, stop in keys.NON_EMPTY):
            raise TypeError(
                f"{name} has only values of another type than {item!r:.200}, so the lookup can find nothing; use one "
                f"type for the rows and the lookups. {_THREE_TIMES}"
            )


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
