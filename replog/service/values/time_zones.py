"""Time zones as values: the codec reads the rules of a ``ZoneInfo`` from its host's files, and includes them.

Hosts have different versions of the time zone database, so a name alone would not mean the same on every node. The
rules are those of a TZif file (RFC 8536): a list of transitions, and a POSIX ``TZ`` string for the years after the last
one. replog evaluates them itself, because ``zoneinfo`` may compute other results in another Python version.

Times are whole seconds since 1970. A *local* time counts the seconds that the wall clock shows in the same way.
"""

import calendar
import pickle
import re
import struct
import zoneinfo
from bisect import bisect_right
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from datetime import date, datetime, timedelta, timezone, tzinfo
from functools import lru_cache
from importlib import resources
from itertools import pairwise
from pathlib import Path
from typing import Any, Final, NamedTuple

from replog.apply.deploys.versions import NODE_TIME_ZONES
from replog.service.context import follows_rule, raise_if_interrupted, running
from replog.support.file_status import is_file

from .value_codecs import INT, STR, Fixed, Invalid, Items, Mismatch, Shape

DAY_S: Final = 86_400
EPOCH: Final = datetime(1970, 1, 1)
SECOND: Final = timedelta(seconds=1)
_FOREVER_S: Final = 2**63
_MEAN_YEAR_S: Final = 31_556_952
_DAYS_IN_400_YEARS: Final = 146_097

_NAME: Final = r"([A-Za-z]+|<[A-Za-z0-9+-]+>)"
_TIME: Final = r"([+-]?[0-9]{1,3}(?::[0-9]{2}){0,2})"
_CHANGE: Final = rf",(M(?:1[0-2]|0?[1-9])\.[1-5]\.[0-6]|J?[0-9]{{1,3}})(?:/{_TIME})?"
_TZ_STRING: Final = re.compile(rf"{_NAME}{_TIME}(?:{_NAME}{_TIME}?{_CHANGE}{_CHANGE})?")
_TZIF_HEADER: Final = struct.Struct(">4sc15x6L")

_omits_rules: Final[ContextVar[bool]] = ContextVar("replog.service.omits_zone_rules", default=False)


class Period(NamedTuple):
    """A span of time in which a zone's UTC offset does not change. It excludes ``end_s``."""

    start_s: int
    end_s: int
    offset_s: int
    abbreviation: str


class _YearlyRule:
    """A POSIX ``TZ`` string, such as ``CET-1CEST,M3.5.0,M10.5.0/3``."""

    def __init__(self, text: str) -> None:
        if (match := _TZ_STRING.fullmatch(text)) is None:
            raise ValueError(f"{text!r:.100} is not a POSIX TZ string")
        name, west, summer_name, summer_west, start_day, start_time, end_day, end_time = match.groups()
        self._standard = -_seconds(west), name.strip("<>")
        self._changes: list[tuple[str, int, tuple[int, str]]] = []
        """The day of each change, the seconds from that day's start in UTC, and the offset and name from then on."""
        standard_s = self._standard[0]
        _check_offsets([standard_s])
        if summer_name:
            summer_s = -_seconds(summer_west) if summer_west else standard_s + 3600
            _check_offsets([summer_s])
            self._changes = [
                (start_day, _seconds(start_time or "2") - standard_s, (summer_s, summer_name.strip("<>"))),
                (end_day, _seconds(end_time or "2") - summer_s, self._standard),
            ]

    def period_at(self, time_s: int) -> Period:
        if not self._changes:
            return Period(-_FOREVER_S, _FOREVER_S, *self._standard)
        about = 1970 + time_s // _MEAN_YEAR_S
        changes = [
            (_day_number(day, year) * DAY_S + shift_s, after)
            for year in range(about - 3, about + 4)
            for day, shift_s, after in self._changes
        ]
        changes.sort(key=lambda change: change[0])  # stable: summer time all year ends and starts at the same instant
        index = bisect_right(changes, time_s, key=lambda change: change[0])
        start_s, in_effect = changes[index - 1]
        end_s, _ = changes[index]
        return Period(start_s, end_s, *in_effect)


def _seconds(text: str) -> int:
    """Convert ``[+-]hours[:minutes[:seconds]]``."""
    parts = text.lstrip("+-").split(":")
    total = sum(int(part) * unit for part, unit in zip(parts, (3600, 60, 1), strict=False))
    return -total if text.startswith("-") else total


def _day_number(day: str, year: int) -> int:
    """Return the days from 1970 to a day of a ``TZ`` string: ``Mmonth.week.weekday``, ``Jday`` or ``day``."""
    cycles, year = year // 400 - 5, 2000 + year % 400  # the calendar repeats, and ``date`` has a limited range
    if day.startswith("M"):
        month, week, weekday = map(int, day[1:].split("."))
        first = date(year, month, 1)
        later = (weekday - first.isoweekday()) % 7 + 7 * (week - 1)
        later -= 7 if later >= calendar.monthrange(year, month)[1] else 0  # week 5 means the last one
    else:
        first = date(year, 1, 1)
        later = int(day.removeprefix("J"))
        if day.startswith("J") and not (calendar.isleap(year) and later >= 60):  # from 1, without February 29
            later -= 1
    return first.toordinal() - EPOCH.toordinal() + later + cycles * _DAYS_IN_400_YEARS


def _check_offsets(offsets_s: Sequence[int]) -> None:
    if not all(-DAY_S < offset_s < DAY_S for offset_s in offsets_s):
        raise ValueError("a UTC offset must be less than 24 hours")


class TimeZone(tzinfo):
    """A time zone that contains its rules. A parameter or field annotated as ``tzinfo`` is decoded as one.

    Args:
        key: The zone's name, such as ``Europe/Berlin``.
        transitions_s: The times at which the offset changes, in ascending order.
        offsets_s, abbreviations: What holds before the first transition, and after each one.
        rule: The POSIX ``TZ`` string that holds from the last transition on, or "" if nothing changes any more.

    Raises:
        ValueError: The rules are malformed.
    """

    def __init__(
        self, key: str, transitions_s: Sequence[int], offsets_s: Sequence[int], abbreviations: Sequence[str], rule: str
    ) -> None:
        self.key = key
        self._bounds_s = (-_FOREVER_S, *transitions_s, _FOREVER_S)
        self._offsets_s = tuple(offsets_s)
        self._abbreviations = tuple(abbreviations)
        if not len(offsets_s) == len(abbreviations) == len(transitions_s) + 1:
            raise ValueError("each transition must have one offset and one abbreviation")
        if any(earlier > later for earlier, later in pairwise(self._bounds_s)):
            raise ValueError("the transitions must be in ascending order")
        _check_offsets(offsets_s)
        self._rule = _YearlyRule(rule) if rule else None
        self.fields = key, tuple(transitions_s), self._offsets_s, self._abbreviations, rule

    def period_at(self, time_s: int) -> Period:
        """Return the period that contains a time."""
        index = bisect_right(self._bounds_s, time_s) - 1
        start_s, end_s = self._bounds_s[index : index + 2]
        if self._rule is None or end_s < _FOREVER_S:
            return Period(start_s, end_s, self._offsets_s[index], self._abbreviations[index])
        period = self._rule.period_at(time_s)
        return period._replace(start_s=max(start_s, period.start_s))

    def _period_of(self, local: datetime) -> Period:
        """Return the period of a wall clock time. ``fold`` decides for a skipped or repeated one, as in PEP 495."""
        local_s = (local.replace(tzinfo=None) - EPOCH) // SECOND
        period = self.period_at(local_s - DAY_S)
        while period.end_s <= local_s + DAY_S:
            following = self.period_at(period.end_s)
            if local_s < period.end_s + (min if local.fold else max)(period.offset_s, following.offset_s):
                break
            period = following
        return period

    def utcoffset(self, dt: datetime | None) -> timedelta | None:
        return None if dt is None else self._period_of(dt).offset_s * SECOND

    def tzname(self, dt: datetime | None) -> str | None:
        return None if dt is None else self._period_of(dt).abbreviation

    def dst(self, dt: datetime | None) -> None:
        """Return None for "unknown", because the rules do not say which part of an offset is daylight saving."""

    def fromutc(self, dt: datetime) -> datetime:
        time_s = (dt.replace(tzinfo=None) - EPOCH) // SECOND
        offset_s = self.period_at(time_s).offset_s
        is_repeated = time_s + offset_s <= self.latest_local_s(time_s - 1)
        return (dt + offset_s * SECOND).replace(fold=int(is_repeated))

    def latest_local_s(self, time_s: int) -> int:
        """Return the latest time that the wall clock has shown up to ``time_s``, which is ahead in a repeated hour."""
        period = self.period_at(time_s)
        local_s = time_s + period.offset_s
        while period.start_s > time_s - 2 * DAY_S:
            period = self.period_at(period.start_s - 1)
            local_s = max(local_s, period.end_s + period.offset_s - 1)
        return local_s

    def __eq__(self, other: object) -> bool:
        return isinstance(other, TimeZone) and self.fields == other.fields

    def __hash__(self) -> int:
        return hash(self.fields)

    def __reduce__(self) -> tuple[Any, ...]:
        return TimeZone, self.fields

    def __str__(self) -> str:
        return self.key

    def __repr__(self) -> str:
        return f"<time zone {self.key}>"


def with_rules(zone: object) -> TimeZone:
    """Return a ``TimeZone`` for a ``ZoneInfo`` or a fixed offset. Raise ``Mismatch`` if there is none."""
    match zone:
        case TimeZone():
            return zone
        case timezone() if not zone.utcoffset(None) % SECOND:
            return TimeZone(str(zone), (), (zone.utcoffset(None) // SECOND,), (str(zone),), "")
        case zoneinfo.ZoneInfo():
            return _with_rules_of_host(zone)
    raise Mismatch("a zoneinfo.ZoneInfo or a datetime.timezone", zone)


def _with_rules_of_host(zone: zoneinfo.ZoneInfo) -> TimeZone:
    """Read a zone's rules from this host's files. Raise ``Invalid`` if that fails, or is not allowed here."""
    if running.get(None) is not None and not follows_rule(NODE_TIME_ZONES):
        raise Invalid(
            "is a ZoneInfo from this node's files, which may differ between replicas; take the zone from the caller, "
            "as a parameter annotated with datetime.tzinfo"
        )
    try:
        zone.__reduce__()
    except pickle.PicklingError:
        raise Invalid("comes from ZoneInfo.from_file, whose rules cannot be read back; use ZoneInfo(key)") from None
    try:
        return from_tzif(zone.key, read_tzif(zone.key))
    except (OSError, ImportError, ValueError, IndexError, struct.error) as error:
        raise_if_interrupted(error)
        raise Invalid(f"is {zone.key}, whose rules cannot be read on this host ({error})") from None


def read_tzif(key: str) -> bytes:
    """Read a zone's file from where ``zoneinfo`` looks for it."""
    for folder in zoneinfo.TZPATH:
        if is_file(path := Path(folder, key)):
            return path.read_bytes()
    return resources.files("tzdata").joinpath(f"zoneinfo/{key}").read_bytes()


@lru_cache(maxsize=1024)
def from_tzif(key: str, data: bytes) -> TimeZone:
    """Parse a TZif file. From version 2 on, it repeats its data with 64-bit times, and ends with the ``TZ`` string."""
    position = 0
    for time_code in "lq":
        magic, version, utc_flags, standard_flags, leaps, count, type_count, letters = _TZIF_HEADER.unpack_from(
            data, position
        )
        if magic != b"TZif":
            raise ValueError("not a TZif file")
        body = struct.Struct(f">{count}{time_code}{count}s{6 * type_count}s{letters}s")
        *transitions_s, indexes, packed_types, names = body.unpack_from(data, position + _TZIF_HEADER.size)
        leap_bytes = leaps * struct.calcsize(f">{time_code}l")
        position += _TZIF_HEADER.size + body.size + leap_bytes + standard_flags + utc_flags
        if version == b"\0":
            break
    types = list(struct.iter_unpack(">lxB", packed_types))
    used = [types[index] for index in (0, *indexes)]
    abbreviations = [names[start:].partition(b"\0")[0].decode() for _, start in used]
    return TimeZone(
        key, transitions_s, [offset_s for offset_s, _ in used], abbreviations, data[position:].decode().strip()
    )


@contextmanager
def zones_by_name() -> Iterator[None]:
    """Encode time zones without their rules, so that one zone is equal to itself whatever the host's files say."""
    token = _omits_rules.set(True)
    try:
        yield
    finally:
        _omits_rules.reset(token)


class Zone(Shape):
    """The codec for ``datetime.tzinfo``, which is stored as ``TimeZone.fields``."""

    name = "tzinfo"
    classes = (tzinfo,)
    _stored: Final = Fixed([STR, *(Items(tuple, item, tuple) for item in (INT, INT, STR)), STR])

    def unstructure(self, value: Any) -> Any:
        fields = with_rules(value).fields
        key, transitions_s, _, _, rule = fields
        if _omits_rules.get() and (transitions_s or rule):  # a fixed offset can have any name
            fields = key, (), (0,), ("",), ""
        return self._stored.unstructure(fields)

    def structure(self, plain: Any) -> Any:
        return TimeZone(*self._stored.structure(plain))


ZONE: Final = Zone()
