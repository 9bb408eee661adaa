"""The chart of ``bench quick``: the rates of orders, what batching gains, and what a leader kill costs."""

from functools import partial
from typing import Any

from matplotlib.axes import Axes
from matplotlib.figure import Figure

from .captions import Result, machine_line
from .style import Chart, Theme, new_figure

_BAR_WIDTH = 0.3


def charts(result: Result) -> list[Chart]:
    """Return the chart of a result file."""
    return [Chart("quick", partial(_draw, result))]


def _draw(result: Result, theme: Theme) -> Figure:
    caption = (
        "An order is acknowledged when two nodes have fsynced it. The nodes and the callers share one machine.\n"
        "Every node runs every shop order, so a killed node leaves more CPU time to the others.\n"
        f"{result['machine']['cpu']}, {machine_line(result)}"
    )
    runs = result["facts"][0].get("runs", 1)
    title = "Orders on three nodes" + (f": medians and ranges of {runs} runs" if runs > 1 else "")
    figure, ((left, right),) = new_figure(theme, title, caption, size=(9.0, 4.0), columns=2)
    _draw_rates(left, result["facts"], theme)
    _draw_kill(right, result["facts"][-1], theme)
    for axes in (left, right):
        axes.grid(axis="x", visible=False)
        axes.yaxis.set_major_formatter("{x:,.0f}")
    return figure


def _draw_rates(axes: Axes, facts: list[dict[str, Any]], theme: Theme) -> None:
    for load, label, colour, side in (
        ("typed", "typed service", theme.shades[1], -1),
        ("orders", "shop", theme.shades[0], 0),
        ("unbatched", "shop, one order in each slot", theme.quiet, 1),
    ):
        rows = [fact for fact in facts if fact["load"] == load]
        places = [place + side * _BAR_WIDTH for place in range(len(rows))]
        rates = [row["rate_per_s"] for row in rows]
        ranges = None
        if rows[0].get("runs", 1) > 1:
            below = [abs(row["rate_range_per_s"][0] - row["rate_per_s"]) for row in rows]
            above = [abs(row["rate_range_per_s"][1] - row["rate_per_s"]) for row in rows]
            ranges = [below, above]
        bars = axes.bar(places, rates, _BAR_WIDTH, color=colour, label=label, yerr=ranges, ecolor=theme.shades[1])
        axes.bar_label(bars, fmt="{:,.0f}", padding=2, fontsize=8)
        axes.set_xticks(range(len(rows)), [str(row["callers"]) for row in rows])
    axes.margins(y=0.12)
    axes.set(xlabel="concurrent callers", ylabel="orders a second")
    axes.legend(facecolor=theme.page, edgecolor="none", framealpha=1, loc="upper left", fontsize=9)


def _draw_kill(axes: Axes, fact: dict[str, Any], theme: Theme) -> None:
    times_s, counts = zip(*fact["timeline"], strict=True)
    axes.plot(times_s, counts, color=theme.shades[0])
    axes.axvline(0, color=theme.shades[1], linewidth=1, linestyle="--")
    axes.annotate(
        f"kill -9 of the leader\nlongest pause: {fact['longest_pause_ms']:,.0f} ms",
        (0, 0.06),
        xycoords=("data", "axes fraction"),
        xytext=(6, 0),
        textcoords="offset points",
        color=theme.shades[1],
        fontsize=9,
    )
    axes.set(xlabel="seconds since the kill", ylabel=f"shop orders placed by {fact['callers']} callers", ylim=(0, None))
