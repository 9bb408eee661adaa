"""Prints ratios with their confidence intervals, and says whether each differs from 1."""

from collections.abc import Mapping, Sequence

from bench.confidence_intervals import CONFIDENCE, Ratio
from replog.cli.kit import new_table, print_line, print_table

from .tables import number

type RatioRow = tuple[Sequence[str], Mapping[str, Ratio]]
"""The cells that name a comparison, and its ratios by the name of their metric."""

_INTERVAL = f"{CONFIDENCE * 100:.0f} % INTERVAL"


def print_ratios(title: str, headings: Sequence[str], rows: Sequence[RatioRow]) -> None:
    """Print a table of ratios with confidence intervals. ``headings`` label the columns that identify a comparison."""
    table = new_table(*headings, "METRIC", "RATIO", _INTERVAL, "DIFFERS FROM 1?", right=["RATIO"], title=title)
    for names, ratios in rows:
        for index, (metric, ratio) in enumerate(ratios.items()):
            interval = "{:.3f}-{:.3f}".format(*ratio.interval) if ratio.interval else "-"
            cells = [""] * len(names) if index else names
            table.add_row(*cells, metric, number(ratio.value, 3), interval, describe(ratio))
    print_table(table)
    print_line("Higher is better for throughput. Lower is better for the other metrics.")
    print_line(f"Between equal systems, about 1 ratio in {1 / (1 - CONFIDENCE):.0f} appears significant by chance.")


def describe(ratio: Ratio) -> str:
    """Say whether the ratio differs significantly from 1, or else how large an undetected difference could be."""
    if ratio.interval is None:
        return "unknown: needs 2 instances"
    if ratio.verdict == "inconclusive":
        low, high = ratio.interval
        return f"not significant ({(low - 1) * 100:+.1f} to {(high - 1) * 100:+.1f} %)"
    return f"yes, {abs(ratio.value - 1) * 100:.1f} % {ratio.verdict}"


def print_background(cores: Mapping[str, float]) -> None:
    """Print how much CPU each idle cluster used while the other clusters were being measured."""
    if cores:
        shares = ", ".join(f"{name} {share * 100:.1f} %" for name, share in sorted(cores.items()))
        print_line(f"Share of a core used during the others' slices: {shares}.")
