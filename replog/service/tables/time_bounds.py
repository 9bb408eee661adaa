"""Refuses a bound of a range that is another kind of time than the keys, as a comparison in Python does.

Dates, naive times and aware times sort apart, so a bound of one kind would select all or none of another kind.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import date, datetime
from typing import Any, Final

from replog.service.values import keys

_OPEN_ENDS: Final = {
    date.min: keys.BELOW_TIMES,
    date.max: keys.ABOVE_TIMES,
    datetime.min: keys.BELOW_TIMES,
    datetime.max: keys.ABOVE_TIMES,
}


def encode_bound(bound: Any, name: str, has_prefix: Callable[[bytes], bool]) -> bytes:
    """Encode a bound of a range in the table or index ``name``.

    The earliest and the latest time of each kind are open ends, which lie outside the times of all kinds.

    Args:
        has_prefix: Returns whether the encoding of any key, or indexed value, starts with the given bytes. If it
            always returns False, nothing is checked.

    Raises:
        TypeError: A key equals the bound up to a time, and has another kind of time there.
    """
    encoded = keys.encode(bound)
    for offset, time in _times_in(bound, 0):
        head = encoded[:offset]
        other_tags = (tag for tag in keys.TIME_TAGS if not encoded.startswith(tag, offset))
        if not any(has_prefix(head + tag) for tag in other_tags):
            continue
        local_time = time.replace(tzinfo=None) if isinstance(time, datetime) else time
        if local_time in _OPEN_ENDS:
            return head + _OPEN_ENDS[local_time]
        raise TypeError(
            f"{name} has another kind of time than the bound {bound!r:.200}. A date, a datetime with a time zone and "
            "a datetime without one cannot be compared; use one kind for the rows and the bounds"
        )
    return encoded


def _times_in(value: Any, offset: int) -> Iterator[tuple[int, date]]:
    """Yield each time in a value whose encoding starts at ``offset``, after the offset of its own encoding."""
    if isinstance(value, date):
        yield offset, value
    elif isinstance(value, tuple):
        for count, item in enumerate(value):
            if isinstance(item, (date, tuple)):
                yield from _times_in(item, offset + len(keys.encode_prefix(value[:count])))
