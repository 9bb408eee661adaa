"""Reads dates such as ``01/02/2030`` for ``replog table import``, in the order that the file's other dates show."""

import re
from collections.abc import Iterator, Sequence
from itertools import starmap
from typing import Final

from replog.operations.data.table_import import Findings
from replog.service.tools.queries.import_check import Content

_YEAR_LAST: Final = re.compile(r' *("?)([0-9]{1,2})([-/.])([0-9]{1,2})\3([0-9]{4})(?![0-9])')
"""A cell of a JSON file starts with a quote."""
_HELD_CHARACTERS_MAX: Final = 2**22
"""How much of the file may wait in memory for a date that shows the order."""


class DateOrder:
    """Rewrites the dates of ``columns`` that end with the year in ISO 8601. ``14/03/2030`` shows the file's order."""

    def __init__(self, columns: Sequence[int], invalid: Findings) -> None:
        self._columns = columns
        self._invalid = invalid
        self._is_day_first: bool | None = None  # set once, by the first date that has only one reading
        self._evidence = ""  # that date and its line, for messages

    def convert(self, records: Iterator[tuple[int, Content]]) -> Iterator[tuple[int, Content]]:
        """Yield the records in their order. From the first ambiguous date on, hold them until the order is known."""
        held = []
        held_characters = 0
        for line, cells in records:
            dates = self._dates(cells)
            for date in dates.values():
                self._learn_order(line, date)
            held.append((line, cells, dates))
            if self._is_day_first is None and held[0][2]:
                held_characters += len(str(cells))
                if held_characters <= _HELD_CHARACTERS_MAX:
                    continue
            yield from starmap(self._rewritten, held)
            held.clear()
        yield from starmap(self._rewritten, held)

    def _dates(self, cells: Content) -> dict[int, re.Match[str]]:
        by_column = cells if isinstance(cells, dict) else dict(enumerate(cells))
        return {at: found for at in self._columns if (found := _YEAR_LAST.match(by_column.get(at) or ""))}

    def _learn_order(self, line: int, date: re.Match[str]) -> None:
        first, second = _numbers(date)
        if self._is_day_first is None and min(first, second) <= 12 < max(first, second):
            self._is_day_first = first > 12
            self._evidence = f"{_text_of(date)} on line {line}"

    def _rewritten(self, line: int, cells: Content, dates: dict[int, re.Match[str]]) -> tuple[int, Content]:
        assert not isinstance(cells, str)
        advice = "write the dates as YYYY-MM-DD"
        for at, date in dates.items():
            day, month = _numbers(date)
            if self._is_day_first is False:
                day, month = month, day
            if day <= 12 < month:
                problem = f"has its day and month in another order than {self._evidence}"
                self._invalid.add(line, f"{_text_of(date)} {problem}; {advice}", at)
            elif self._is_day_first is None and day != month:
                self._invalid.add(line, f"{_text_of(date)} may start with the day or the month; {advice}", at)
            else:
                cells[at] = f"{date[1]}{date[5]}-{month:02}-{day:02}{date.string[date.end() :]}"
        return line, cells


def _numbers(date: re.Match[str]) -> tuple[int, int]:
    """Return the two numbers before the year."""
    return int(date[2]), int(date[4])


def _text_of(date: re.Match[str]) -> str:
    return date[0].lstrip(' "')
