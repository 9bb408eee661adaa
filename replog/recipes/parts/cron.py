"""Cron expressions: their syntax, and the next time that one matches in a time zone.

The syntax is that of crontab(5), with ``L`` and ``#``. This code runs inside ``apply``, so its results are a stored
format: a change needs a cluster version.
"""

import calendar
import re
from collections.abc import Iterator
from datetime import UTC, date, datetime, time
from typing import Final, NamedTuple

from replog.service.values.time_zones import EPOCH, SECOND, TimeZone

EXPRESSION_LENGTH_MAX: Final = 500
_SHORTHANDS: Final = {
    "@HOURLY": "0 * * * *",
    "@DAILY": "0 0 * * *",
    "@MIDNIGHT": "0 0 * * *",
    "@WEEKLY": "0 0 * * 0",
    "@MONTHLY": "0 0 1 * *",
    "@YEARLY": "0 0 1 1 *",
    "@ANNUALLY": "0 0 1 1 *",
}
_RANGE: Final = re.compile(r"(?:\*|(\w+)(?:-(\w+))?)(?:/([0-9]+))?")
_WEEKDAY_IN_MONTH: Final = re.compile(r"(\w+)(?:L|#([1-5]))")
_LAST: Final = -1
_CALENDAR_CYCLE: Final = date(2000, 1, 1), date(2027, 12, 31)
"""These 28 years have every date on every day of the week."""


class _Field(NamedTuple):
    """One of the five fields of an expression. ``names``, such as JAN, stand for the numbers from ``first`` on."""

    title: str
    first: int
    last: int
    names: tuple[str, ...] = ()

    def values(self, items: list[str]) -> list[int]:
        """Return the numbers that the comma-separated items select, in ascending order."""
        return sorted({*self._range(item) for item in items})

    def _range(self, item: str) -> range:
        """Return the numbers that one item of this field selects, such as ``5``, ``1-5`` or ``*/10``."""
        if (match := _RANGE.fullmatch(item)) is None:
            raise ValueError(f"the {self.title} must be *, a value, a range or a step such as */5, not {item!r}")
        start, end, step = match.groups()
        first = self.number(start) if start else self.first
        if end:
            last = self.number(end)
        elif start and not step:  # a single value
            last = first
        else:
            last = self.last
        if end == "SUN" and first:
            last = 7
        if first > last:
            raise ValueError(f"the {self.title} has the range {item}, which runs backwards; write it as two ranges")
        if step and not 1 <= int(step) <= self.last + 1:
            raise ValueError(f"the {self.title} must have a step from 1 to {self.last + 1}, not {step}")
        return range(first, last + 1, int(step or 1))

    def number(self, text: str) -> int:
        if text in self.names:
            return self.first + self.names.index(text)
        if text.isdecimal() and self.first <= int(text) <= self.last:
            return int(text)
        names = f" or from {self.names[0]} to {self.names[-1]}" if self.names else ""
        raise ValueError(f"the {self.title} must be from {self.first} to {self.last}{names}, not {text}")


_MINUTE: Final = _Field("minute", 0, 59)
_HOUR: Final = _Field("hour", 0, 23)
_DAY: Final = _Field("day of the month", 1, 31)
_MONTH: Final = _Field(
    "month", 1, 12, ("JAN", "FEB", "MAR", "APR", "MAY", "JUN", "JUL", "AUG", "SEP", "OCT", "NOV", "DEC")
)
_WEEKDAY: Final = _Field("day of the week", 0, 7, ("SUN", "MON", "TUE", "WED", "THU", "FRI", "SAT"))


class Cron:
    """A parsed cron expression.

    Raises:
        ValueError: The expression is invalid, or never matches. The message names the field.
    """

    def __init__(self, expression: str) -> None:
        if len(expression) > EXPRESSION_LENGTH_MAX or not expression.isascii():
            raise ValueError(f"it must have at most {EXPRESSION_LENGTH_MAX} characters, all of them ASCII")
        text = expression.strip().upper()
        fields = _SHORTHANDS.get(text, text).split()
        if len(fields) != 5:
            raise ValueError(
                "it must have 5 fields (minute, hour, day of the month, month and day of the week), or be one of "
                + ", ".join(_SHORTHANDS).lower()
            )
        minutes, hours, days, months, weekdays = (field.split(",") for field in fields)
        self._minutes = _MINUTE.values(minutes)
        self._hours = _HOUR.values(hours)
        self._months = _MONTH.values(months)
        self._days = {_LAST} if "L" in days else set()
        self._days.update(_DAY.values([item for item in days if item != "L"]))
        self._weekdays = {*_weekdays(item) for item in weekdays}
        self._needs_both_days = days[0].startswith("*") or weekdays[0].startswith("*")
        """Whether a date must match both day fields. As in crontab(5), one is enough if neither starts with ``*``."""
        self._is_every_hour = hours[0].startswith("*") and len(self._hours) == 24
        if not any(self._dates(*_CALENDAR_CYCLE)):
            weekday = "" if fields[4] == "*" else f" on the day of the week {fields[4]}"
            raise ValueError(f"it never matches, because month {fields[3]} never has the day {fields[2]}{weekday}")

    def next_after(self, after: datetime, zone: TimeZone) -> datetime:
        """Return the first due time that is later than ``after``, in UTC.

        Daylight saving can skip or repeat a time such as 02:30. A skipped time is due when the clock jumps, and a
        repeated one is due only the first time. If the hour is ``*``, the expression describes an interval, such as
        every 15 minutes, and matches whenever the clock shows a matching time.
        """
        time_s = (after - EPOCH.replace(tzinfo=UTC)) // SECOND
        period = zone.period_at(time_s)
        local_s = self._next_local_s(time_s + period.offset_s if self._is_every_hour else zone.latest_local_s(time_s))
        while local_s - period.offset_s >= period.end_s:
            period = zone.period_at(period.end_s)
            if self._is_every_hour:
                local_s = self._next_local_s(period.start_s + period.offset_s - 1)
        return EPOCH.replace(tzinfo=UTC) + max(local_s - period.offset_s, period.start_s) * SECOND

    def _next_local_s(self, local_s: int) -> int:
        """Return the first matching wall clock time after ``local_s``."""
        after = EPOCH + local_s * SECOND
        for day in self._dates(after.date(), date.max):
            for hour in self._hours:
                if (day, hour) < (after.date(), after.hour):
                    continue
                for minute in self._minutes:
                    if (match := datetime.combine(day, time(hour, minute))) > after:
                        return (match - EPOCH) // SECOND
        raise OverflowError(f"the cron expression does not match again before the year {date.max.year + 1}")

    def _dates(self, first: date, last: date) -> Iterator[date]:
        """Yield the matching dates from ``first`` to the end of the year of ``last``."""
        for year in range(first.year, last.year + 1):
            for month in self._months:
                if (year, month) < (first.year, first.month):
                    continue
                _, length = calendar.monthrange(year, month)
                for number in range(1, length + 1):
                    day = date(year, month, number)
                    if day >= first and self._matches(day, length):
                        yield day

    def _matches(self, day: date, month_length: int) -> bool:
        is_day = day.day in self._days or (day.day == month_length and _LAST in self._days)
        weeks = (0, (day.day + 6) // 7, _LAST if day.day + 7 > month_length else 0)
        is_weekday = any((day.isoweekday() % 7, week) in self._weekdays for week in weeks)
        return (is_day and is_weekday) if self._needs_both_days else (is_day or is_weekday)


def _weekdays(item: str) -> list[tuple[int, int]]:
    """Return the days of the week that one item selects, each with its week of the month, or 0 for every week."""
    if match := _WEEKDAY_IN_MONTH.fullmatch(item):
        return [(_WEEKDAY.number(match[1]) % 7, int(match[2] or _LAST))]
    return [(number % 7, 0) for number in _WEEKDAY.values([item])]
