"""Combine the table rows of several rounds into rows of medians."""

import statistics
from collections.abc import Sequence
from typing import Any

type Row = dict[str, Any]


def median_rows(rows: Sequence[Row], keys: Sequence[str], *, ranged: str) -> list[Row]:
    """Group the rows by ``keys`` and return the median of each numeric column, in order of first appearance.

    Args:
        rows: One row per round and case.
        keys: The columns that identify a case.
        ranged: The column whose minimum and maximum are also reported, in a ``range`` column.
    """
    groups: dict[tuple[Any, ...], list[Row]] = {}
    for row in rows:
        groups.setdefault(tuple(row[key] for key in keys), []).append(row)
    return [_median_row(group, keys, ranged) for group in groups.values()]


def _median_row(group: Sequence[Row], keys: Sequence[str], ranged: str) -> Row:
    found: Row = {}
    for key, value in group[0].items():
        is_figure = key not in keys and isinstance(value, int | float)
        found[key] = statistics.median(row[key] for row in group) if is_figure else value
        if key == ranged:
            digits = 0 if found[key] >= 100 else 2
            lowest, highest = (pick(row[key] for row in group) for pick in (min, max))
            found["range"] = f"{lowest:,.{digits}f}-{highest:,.{digits}f}" if len(group) > 1 else "one round"
    return found
