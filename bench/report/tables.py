"""Print measurements as tables or as JSON lines."""

import math
from collections.abc import Callable, Sequence
from typing import Any

lazy from rich.table import Table

from bench.load.window_results import Series
from replog.cli.kit import new_table, print_json, print_note, print_table

from .result_file import finite

type Column = tuple[str, Callable[[Series], str]]

_FIGURES = ("OPS/S", "RANGE", "P50 MS", "P99 MS", "P99.9 MS", "MAX MS", "ERRORS", "CPU/OP", "SERVERS", "CLIENT")


def number(value: float, digits: int = 0) -> str:
    """Format a number with thousands separators, or return ``-`` if it is not finite."""
    return f"{value:,.{digits}f}" if math.isfinite(value) else "-"


def milliseconds(value: float) -> str:
    """Format milliseconds to about three significant digits, the precision of the latency histogram."""
    if not math.isfinite(value):
        return "-"
    if value >= 100:
        return f"{value:,.0f}"
    if value >= 1:
        return f"{value:.3g}"
    return f"{value:.2f}"


def series_table(series: Sequence[Series], columns: Sequence[Column], *, title: str | None = None) -> Table:
    """Build a table with one row per series. The CPU columns are in microseconds per operation.

    Args:
        series: The measurements.
        columns: The heading and cell function of each leading column that identifies a row.
        title: The title of the table.
    """
    headings = [heading for heading, _text in columns]
    numeric = [heading for heading in headings if heading not in ("SYSTEM", "LOAD")]
    table = new_table(*headings, *_FIGURES, right=[*numeric, *_FIGURES], title=title)
    for each in series:
        table.add_row(*(text(each) for _heading, text in columns), *_figures(each))
    return table


def _figures(series: Series) -> list[str]:
    lowest, highest = series.per_s_range
    latencies = series.latencies
    return [
        number(series.per_s),
        f"{lowest:,.0f}-{highest:,.0f}",
        *(milliseconds(latencies.percentile_ms(percent)) for percent in (50, 99, 99.9)),
        milliseconds(latencies.max_ms),
        number(series.errors),
        number(series.cpu_us_per_op, 1),
        "+".join(number(each, 1) for each in series.server_cpu_us_per_op()),
        number(series.client_cpu_us_per_op, 1),
    ]


def print_series(
    series: Sequence[Series], columns: Sequence[Column], *, is_json: bool, title: str | None = None
) -> None:
    """Print the series on stdout as a table or JSON lines. Warn on stderr if the load generator was the bottleneck."""
    if is_json:
        for each in series:
            print_json(
                finite(each.summary() | {"work": each.plan.work, "label": each.label} | _settings(each)), is_line=True
            )
    else:
        print_table(series_table(series, columns, title=title))
    for each in series:
        if each.is_client_bound:
            print_note(
                f"client-bound: {each.label or each.system} at {each.plan.outstanding} outstanding used all of the "
                "load generator's one core; the system may be faster than this."
            )


def _settings(series: Series) -> dict[str, Any]:
    plan = series.plan
    return {"value_bytes": plan.value_bytes, "batch": plan.batch, "rate_per_s": plan.rate_per_s}


def print_facts(facts: Sequence[dict[str, Any]], *, is_json: bool, title: str | None = None) -> None:
    """Print dictionaries as JSON lines, or as a table whose headings are derived from their keys."""
    if is_json:
        for fact in facts:
            print_json(finite(fact), is_line=True)
        return
    headings = list(dict.fromkeys(key for fact in facts for key in fact))
    words = {key: key.replace("_per_s", "/s").replace("_", " ").upper() for key in headings}
    texts = {key for key in headings if any(isinstance(fact.get(key), str) for fact in facts)}
    table = new_table(*words.values(), right=[words[key] for key in headings if key not in texts], title=title)
    for fact in facts:
        table.add_row(*(_text(fact.get(key, "-")) for key in headings))
    print_table(table)


def _text(value: Any) -> str:
    match value:
        case bool() | str():
            return str(value)
        case int():
            return number(value)
        case float():
            return f"{value:.3g}" if abs(value) < 100 else number(value)
    return "-" if value is None else str(value)
