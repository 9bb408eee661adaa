"""Converts the dates, times and numbers that people and spreadsheets write to their standard form.

Each function accepts only spellings with one meaning, and returns any other text unchanged.
"""

import re
from typing import Final

_MONTH_NAMES: Final = (
    "january", "february", "march", "april", "may", "june", "july", "august", "september", "october", "november",
    "december",
)  # fmt: skip
_MONTHS: Final = {name[:size]: number for number, name in enumerate(_MONTH_NAMES, 1) for size in (3, 4, None)}
_DAYS: Final = (
    re.compile(r"(?P<year>[0-9]{4})([-/.])(?P<month>[0-9]{1,2})\2(?P<day>[0-9]{1,2})(?![0-9])"),
    re.compile(r"(?P<day>[0-9]{1,2})([- ])(?P<month>[A-Za-z]{3,9})\2(?P<year>[0-9]{4})(?![0-9])"),
    re.compile(r"(?P<month>[A-Za-z]{3,9}) (?P<day>[0-9]{1,2}),? (?P<year>[0-9]{4})(?![0-9])"),
)
_DAY: Final = re.compile(r"([0-9]{4}-[0-9]{2}-[0-9]{2})(?:[T ]0?0:00(?::00(?:\.0+)?)?)?")
_TIME: Final = re.compile(
    r"(?:([0-9]{4}-[0-9]{2}-[0-9]{2})[T ])?([0-9]{1,2})(:[0-9:.]+|(?::[0-9]{2}){2},[0-9]+)"
    r" ?(?:(Z|UTC)|([+-][0-9]{2})(?::?([0-9:]{2,5}))?)?"
)
_TWELVE_HOURS: Final = re.compile(r"(?<![0-9:])(0?[1-9]|1[0-2])(:[0-9:.]+)\s?([AP])M$", re.IGNORECASE)

_TO_ASCII: Final = {0x2212: "-", **{0xFF00 + code - 0x20: chr(code) for code in b"+,-.0123456789"}}
"""The typographic minus sign, and the full-width characters of East Asian keyboards."""
_NEGATIVE: Final = re.compile(r"\(([0-9][^()]*)\)|([0-9][^-]*)-")
_GROUPED: Final = re.compile(
    r"[+-]?[1-9][0-9]{0,2}(?P<gap>[.,'\u2019 \xa0\u202f])[0-9]{3}(?P<more>(?P=gap)[0-9]{3})*((?P<mark>[.,])[0-9]+)?"
)


def iso_date(text: str) -> str:
    """Return only the date of a cell that names a day, in ISO 8601."""
    found = _DAY.fullmatch(_with_24_hours(_with_iso_day(text)))
    return found[1] if found else text


def iso_time(text: str) -> str:
    """Convert a time such as ``2030-01-31 09:30:00+01`` or ``31 Jan 2030 9:30 AM`` to ISO 8601."""
    standard = _with_24_hours(_with_iso_day(text))
    if not (found := _TIME.fullmatch(standard)):
        return f"{standard}T00:00:00" if _DAY.fullmatch(standard) else text
    day, hour, rest, utc, offset_hours, offset_rest = found.groups()
    if utc:
        offset = "Z"
    elif offset_hours:
        offset = f"{offset_hours}:{offset_rest or '00'}"
    else:
        offset = ""
    clock = f"{hour:0>2}{rest.replace(',', '.')}{offset}"
    return f"{day}T{clock}" if day else clock


def _with_iso_day(text: str) -> str:
    """Convert a date at the start of a text, if its year comes first or its month is an English word."""
    for pattern in _DAYS:
        if found := pattern.match(text):
            month = _MONTHS.get(found["month"].lower(), found["month"])
            return f"{found['year']}-{month:0>2}-{found['day']:0>2}{text[found.end() :]}"
    return text


def _with_24_hours(text: str) -> str:
    if not (found := _TWELVE_HOURS.search(text)):
        return text
    hour, rest, half = found.groups()
    hours_before = {"A": 0, "P": 12}[half.upper()]
    day = text[: found.start()]
    return f"{day}{hours_before + int(hour) % 12}{rest}"


def plain_number(text: str, decimal_mark: str) -> str:
    """Write a number in ASCII, with its minus sign first and without thousands separators.

    An accountant's ``(1,250.50)`` becomes ``-1250.50``. ``1,250`` stays, because its comma may be a decimal mark.
    """
    text = text.strip().translate(_TO_ASCII)
    if negative := _NEGATIVE.fullmatch(text):
        text = "-" + "".join(negative.groups(""))
    grouped = _GROUPED.fullmatch(text)
    if not grouped:
        return text
    gap, more, mark = grouped.group("gap", "more", "mark")
    may_be_mark = gap in ".," and not (more or mark)
    has_other_mark = gap == decimal_mark or mark not in (None, decimal_mark)
    return text if may_be_mark or has_other_mark else text.replace(gap, "")
