"""Recognises the present date or time in the ``repr`` of a conversion's input or result."""

import re
import time
from contextlib import suppress
from datetime import UTC, date, datetime, timedelta
from functools import lru_cache
from typing import Final

_ZONE_OFFSETS_H: Final = (-12, 0, 14)
"""Every time zone has the date of one of these."""
_RECENT_S: Final = 5
_SHIFT: Final = timedelta(days=5)


def result_has_present(text: str, *, is_made_up: bool) -> bool:
    """Return whether a result has today's date or the present Unix time.

    A day number or a time of day counts only for a made-up row, because a large table has those by chance.
    """
    clear, ambiguous, _ = _patterns(int(time.time()))
    return bool(clear.search(text) or (is_made_up and ambiguous.search(text)))


def input_has_present(text: str) -> bool:
    """Return whether an input has anything from which a parser could get the present."""
    clear, _, partial = _patterns(int(time.time()))
    return bool(clear.search(text) or partial.search(text))


def with_earlier_dates(data: bytes) -> bytes:
    """Return encoded data in which each ISO date is a few days earlier."""

    def earlier(found: re.Match[bytes]) -> bytes:
        with suppress(ValueError, OverflowError):
            return str(date.fromisoformat(found[0].decode()) - _SHIFT).encode()
        return found[0]

    return re.sub(rb"\d{4}-\d\d-\d\d", earlier, data)


@lru_cache(maxsize=1)
def _patterns(now_s: int) -> list[re.Pattern[str]]:
    """Return patterns for the clear, the ambiguous and the partial forms of a Unix time."""
    now = datetime.fromtimestamp(now_s, UTC)
    offset_s = time.localtime(now_s).tm_gmtoff
    recent = [now_s - ago + shift for ago in range(-1, _RECENT_S) for shift in (-offset_s, 0, offset_s)]
    rounded = {one - one % unit for one in recent for unit in (1, 60, 3600, 86_400)}
    rounded.add(now_s - (now_s + offset_s) % 86_400)
    clear = [rf"({'|'.join(map(str, rounded))})(\d{{3}}){{0,3}}"]
    ambiguous = [str(now_s // unit) for unit in (60, 3600, 86_400)]
    ambiguous += {time.strftime("'%H:%M(?!:00')", time.gmtime(one)) for one in recent}
    partial = [rf"{now_s // 10**5 + near}\d{{5}}(\d{{3}}){{0,3}}" for near in (-1, 0, 1)]
    for one in {(now + timedelta(hours=hours)).date() for hours in _ZONE_OFFSETS_H}:
        month = f"(0?{one.month}|{one:%b}[a-z]*)"
        day = f"0?{one.day}(st|nd|rd|th)?"
        both = rf"({day}\W+{month}|{month}\W+{day})"
        clear += [rf"{one.year}\W+{month}\W+{day}", rf"{both}\W+([\d:]{{8}} )?{one.year}", rf"{one:%Y%m%d}(\d{{6}})?"]
        ambiguous += [str(one.toordinal()), rf"{both}\W{one:%y}"]
        partial += [f"'{day}'", rf"{day}\D+{one.year}", rf"{both}\W{one:%y}", f"{one:%y%m%d|%d%m%Y|%m%d%Y}"]
        partial += [str(one.toordinal()), str((one - date(1970, 1, 1)).days)]
    return [re.compile(rf"(?<!\d)({'|'.join(forms)})(?!\d)", re.IGNORECASE) for forms in (clear, ambiguous, partial)]
