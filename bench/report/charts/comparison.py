"""Charts for ``bench compare``."""

import math
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.lines import Line2D
from matplotlib.ticker import FuncFormatter

from bench.load.latencies import Latencies
from bench.replog_system import OURS

from .captions import Result, asked_line, durability_line, machine_line, rounds_line
from .labels import Label, place_labels
from .style import SYSTEM_TITLES, Chart, Theme, label_ends, new_figure, plain_log_ticks

_SHARES_ABOVE = [10 ** (-step / 10) for step in range(41)]
_PERCENTS = tuple(100 * (1 - share) for share in _SHARES_ABOVE)
"""The percentiles to plot, from 0 to 99.99, evenly spaced on a logarithmic axis of nines."""
_TICKS = {50: "50 %", 90: "90 %", 99: "99 %", 99.9: "99.9 %", 99.99: "99.99 %"}

_LABELS_MAX = 24
"""The largest number of points in a chart for which every point gets a label."""

type Line = tuple[str, int, str]
"""One line of a chart, as (system name, number of connections, legend title)."""


def charts(result: Result) -> Iterator[Chart]:
    """Yield the throughput, percentile and CPU charts if the result contains measurements of puts."""
    result = result | {
        "summaries": [row for row in result["summaries"] if row.get("work", "put") == "put"],
        "rounds": [row for row in result["rounds"] if row["plan"].get("work", "put") == "put"],
    }
    if result["summaries"]:
        yield Chart("compare-throughput-latency", lambda theme: _throughput_latency(result, theme))
        yield Chart("compare-percentiles", lambda theme: _percentiles(result, theme))
        yield Chart("compare-cpu", lambda theme: _cpu(result, theme))


def _caption(result: Result) -> str:
    settings = result["settings"]
    what = f"{settings['value_bytes']}-byte puts, {settings['replicas']} nodes on one machine"
    return "\n".join([machine_line(result), rounds_line(result, what), durability_line(result), asked_line(result)])


def _lines(result: Result) -> list[Line]:
    """Return the curves to plot: one per system, but two for replog (its most connections, and one connection)."""
    rows = result["summaries"]
    systems = dict.fromkeys(row["system"] for row in rows)
    lines: list[Line] = []
    for system in systems:
        if system not in OURS:
            lines.append((system, 0, SYSTEM_TITLES[system]))
            continue
        ours = Counter(row["connections"] for row in rows if row["system"] == system)
        many = max(ours)
        lines += [
            (system, count, f"{SYSTEM_TITLES[system]}, {count} connection{'s' if count > 1 else ''}")
            for count in sorted(ours, reverse=True)
            if count == many or (count == 1 and ours[count] > 1)
        ]
    return lines


def _points(rows: Sequence[dict[str, Any]], line: Line) -> list[dict[str, Any]]:
    """Return the result rows to plot on one curve, sorted by concurrency.

    replog has a separate curve for each plotted number of client connections. A run with one caller can use only one
    connection, so its row appears on all of these curves.
    """
    system, connections, _title = line
    mine = [row for row in rows if row["system"] == system and row["ops_per_s"]]
    if connections > 1:
        mine = [row for row in mine if row["connections"] == min(connections, row["clients"])]
    elif connections == 1:
        mine = [row for row in mine if row["connections"] == 1]
    return sorted(mine, key=lambda row: int(row["clients"]))


def _style(line: Line) -> dict[str, Any]:
    system, connections, _title = line
    dashed = system in OURS and connections == 1
    return {"linestyle": (0, (4, 2)) if dashed else "-", "linewidth": 2.6 if system in OURS else 1.8}


def _throughput_latency(result: Result, theme: Theme) -> Figure:
    title = "Put throughput and latency"
    lines = _lines(result)
    figure, all_axes = new_figure(
        theme, title, _caption(result), columns=2, size=(10.5, 5.0 + 0.25 * len(lines)), legend=_legend(lines, theme),
        sharex=True, sharey=True,
    )  # fmt: skip
    for axes, key, name in zip(all_axes[0], ("p50_ms", "p99_ms"), ("median", "99th percentile"), strict=True):
        for line in reversed(lines):
            _draw_line(axes, _measured(result, line, key), key, line, theme)
        axes.set_title(f"{name}, ms", loc="left", color=theme.text, fontsize=10.5)
        axes.set_xscale("log")
        axes.set_yscale("log")
        axes.set_xlabel("puts/s")
        axes.xaxis.set_major_formatter(FuncFormatter(lambda value, _at: f"{value:,.0f}"))
        _frame(axes, result)
        plain_log_ticks(axes, which="y")
    figure.draw_without_rendering()  # label placement needs the final layout
    for axes, key in zip(all_axes[0], ("p50_ms", "p99_ms"), strict=True):
        _label_points(axes, result, lines, key, theme)
    return figure


def _measured(result: Result, line: Line, key: str) -> list[dict[str, Any]]:
    return [row for row in _points(result["summaries"], line) if row[key]]


def _draw_line(axes: Axes, points: Sequence[dict[str, Any]], key: str, line: Line, theme: Theme) -> None:
    colour = theme.systems[line[0]]
    xs = [row["ops_per_s"] for row in points]
    ys = [row[key] for row in points]
    axes.plot(xs, ys, color=colour, marker="o", markersize=5, markeredgecolor=theme.page, **_style(line))


def _label_points(axes: Axes, result: Result, lines: Sequence[Line], key: str, theme: Theme) -> None:
    """Label each point with its number of puts in flight. A point shared by two curves is labelled once.

    In a crowded chart, only the first curve has a label on every point. The other curves are labelled only at their
    ends, since all curves use the same numbers of puts in flight.
    """
    labels: dict[tuple[float, float], Label] = {}
    drawn = []
    is_crowded = sum(len(_measured(result, line, key)) for line in lines) > _LABELS_MAX
    for line in lines:
        rows = _measured(result, line, key)
        drawn.append([(row["ops_per_s"], row[key]) for row in rows])
        for row, place in zip(rows, drawn[-1], strict=True):
            is_end = row in (rows[0], rows[-1])
            if is_end or line == lines[0] or not is_crowded:
                labels.setdefault(place, Label(place, f"{row['clients']:,}", theme.systems[line[0]]))
    place_labels(axes, list(labels.values()), drawn)


def _frame(axes: Axes, result: Result) -> None:
    rows = [row for row in result["summaries"] if row["ops_per_s"] and row["p50_ms"] and row["p99_ms"]]
    rates = [row["ops_per_s"] for row in rows]
    lowest_ms = min(row["p50_ms"] for row in rows)
    highest_ms = max(row["p99_ms"] for row in rows)
    axes.set_xlim(min(rates) / 1.5, max(rates) * 1.7)
    axes.set_ylim(lowest_ms / 1.6, highest_ms * 1.9)


def _legend(lines: Sequence[Line], theme: Theme) -> list[Line2D]:
    handles = [Line2D([], [], color=theme.systems[line[0]], label=line[2], **_style(line)) for line in lines]
    return [*handles, Line2D([], [], linestyle="", marker="$n$", color=theme.quiet, label="puts in flight")]


def _percentiles(result: Result, theme: Theme) -> Figure:
    clients = _usual_clients(result)
    title = f"Put latency percentiles, {clients:,} in flight"
    figure, all_axes = new_figure(theme, title, _caption(result), size=(8.4, 5.0))
    axes = all_axes[0][0]
    ends = []
    seen = []
    for line in _lines(result):
        latencies = _latencies(result, line, clients)
        if latencies.is_empty:
            continue
        xs = [_nines(percent) for percent in _PERCENTS]
        ys = [latencies.percentile_ms(percent) for percent in _PERCENTS]
        axes.plot(xs, ys, color=theme.systems[line[0]], **_style(line))
        ends.append((xs[-1], ys[-1], line[2], theme.systems[line[0]]))
        seen += ys
    axes.set_yscale("log")
    axes.set_xticks([_nines(percent) for percent in _TICKS], list(_TICKS.values()))
    axes.set_xlim(0, _nines(_PERCENTS[-1]) * 1.34)
    axes.set_ylim(min(seen) / 1.4, max(seen) * 1.5)
    plain_log_ticks(axes, which="y", unit=" ms")
    axes.set_xlabel("percentile")
    figure.draw_without_rendering()
    label_ends(axes, ends)
    return figure


def _nines(percent: float) -> float:
    """Convert a percentile to its number of nines: 90 gives 1, and 99 gives 2."""
    return -math.log10(1 - percent / 100)


def _usual_clients(result: Result) -> int:
    """Choose the number of concurrent callers whose results are charted.

    This is 256 if that was measured. Otherwise it is the number with the most result rows, and a tie goes to the number
    closest to 256.
    """
    counts = Counter(int(row["clients"]) for row in result["summaries"])
    most = max(counts.values())
    candidates = [each for each in counts if counts[each] == most or each == 256]
    return min(candidates, key=lambda each: abs(each - 256))


def _latencies(result: Result, line: Line, clients: int) -> Latencies:
    system, connections, _title = line
    rounds = [
        each for each in result["rounds"]
        if each["system"] == system
        and each["plan"]["outstanding"] == clients
        and connections in (0, each["plan"]["connections"])
    ]  # fmt: skip
    return Latencies.merged(Latencies.of_pairs((us, count) for us, count in each["latencies_us"]) for each in rounds)


def _cpu(result: Result, theme: Theme) -> Figure:
    clients = _usual_clients(result)
    title = f"CPU per put, {clients:,} in flight: all servers and the client"
    bars = []
    for line in _lines(result):
        bars += [(line, row) for row in _points(result["summaries"], line) if row["clients"] == clients]
    bars.sort(key=lambda bar: float(bar[1]["cpu_us_per_op"]), reverse=True)
    figure, all_axes = new_figure(theme, title, _caption(result), size=(8.4, 1.5 + 0.52 * len(bars)))
    axes = all_axes[0][0]
    for height, (line, row) in enumerate(bars):
        _draw_bar(axes, height, line, row, theme)
    axes.set_yticks(range(len(bars)), [line[2] for line, _row in bars], color=theme.text)
    axes.grid(visible=False)
    axes.set_xlabel("microseconds of CPU · dark: servers, the busiest first · pale: client")
    axes.set_xlim(0, max(row["cpu_us_per_op"] for _line, row in bars) * 1.12)
    return figure


def _draw_bar(axes: Axes, height: int, line: Line, row: dict[str, Any], theme: Theme) -> None:
    left = 0.0
    for width, alpha in bar_parts(row):
        axes.barh(
            height, width, left=left, height=0.62, color=theme.systems[line[0]], alpha=alpha, edgecolor=theme.page
        )
        left += width
    axes.annotate(
        f"{row['cpu_us_per_op']:,.0f} µs", (left, height), xytext=(6, 0), textcoords="offset points", va="center",
        fontweight="bold",
    )  # fmt: skip


def bar_parts(row: dict[str, Any]) -> list[tuple[float, float]]:
    """Return the width and opacity of each segment of a stacked bar that shows CPU time per process.

    The segments are scaled to the bar's total, because medians of the parts do not add up to the median of the total.
    """
    parts = [*((float(each), 1.0) for each in row["server_cpu_us_per_op"]), (float(row["client_cpu_us_per_op"]), 0.4)]
    scale = row["cpu_us_per_op"] / (sum(width for width, _ in parts) or 1.0)
    return [(width * scale, alpha) for width, alpha in parts]
