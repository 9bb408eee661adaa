"""The light and dark themes and the layout shared by all charts, and saving charts to files."""

import textwrap
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import attrs
import matplotlib
from matplotlib.artist import Artist
from matplotlib.axes import Axes
from matplotlib.figure import Figure
from matplotlib.layout_engine import ConstrainedLayoutEngine
from matplotlib.ticker import FuncFormatter, LogLocator

_DPI = 160
_SHORT_AXIS = 100
_CAPTION_LINES = 3
"""The number of caption lines that fit without increasing the figure's height."""
_CAPTION_LINE = 0.17
_CAPTION_LETTERS = 16.0
"""The average number of characters per inch in the caption font."""
_LEGEND_LINE = 0.21
_LEGEND_LETTER = 0.072
_LEGEND_HANDLE = 0.58
"""The width in inches of a legend entry's line sample and the space after it."""


@attrs.frozen(kw_only=True)
class Theme:
    """The colour scheme of a chart for a light or a dark background."""

    name: str
    page: str
    text: str
    quiet: str
    grid: str
    systems: dict[str, str]
    shades: tuple[str, ...]
    """Colours for lines that do not represent a system, most prominent first."""


LIGHT = Theme(
    name="light",
    page="#ffffff",
    text="#1f2328",
    quiet="#656d76",
    grid="#e4e8ec",
    systems={
        "replog": "#0a66c2", "replog-direct": "#0a9ec2", "replog-tls": "#5b4fc2",
        "etcd": "#d9600a", "etcd35": "#a8440a", "etcd-python": "#6e3b12",
        "zookeeper": "#0f8a5f", "nats-always": "#c2185b", "nats": "#e0699a",
        "rabbitmq": "#8a6d00", "pysyncobj": "#8a4fbf",
    },
    shades=("#0a66c2", "#d9600a", "#0f8a5f", "#8a4fbf"),
)  # fmt: skip
DARK = Theme(
    name="dark",
    page="#0d1117",
    text="#e6edf3",
    quiet="#9198a1",
    grid="#262c34",
    systems={
        "replog": "#58a6ff", "replog-direct": "#58dfff", "replog-tls": "#a89dff",
        "etcd": "#f0883e", "etcd35": "#ffb27a", "etcd-python": "#c49a78",
        "zookeeper": "#3fb98c", "nats-always": "#ff5c95", "nats": "#ffa3c2",
        "rabbitmq": "#d8b429", "pysyncobj": "#bc8cff",
    },
    shades=("#58a6ff", "#f0883e", "#3fb98c", "#bc8cff"),
)  # fmt: skip
SYSTEM_TITLES = {
    "replog": "replog", "replog-direct": "replog without journal", "replog-tls": "replog over TLS",
    "etcd": "etcd", "etcd35": "etcd 3.5", "etcd-python": "etcd 3.5, Python client", "zookeeper": "ZooKeeper",
    "nats-always": "NATS, sync always", "nats": "NATS, as shipped",
    "rabbitmq": "RabbitMQ", "pysyncobj": "PySyncObj",
}  # fmt: skip

type Draw = Callable[[Theme], Figure]


@attrs.frozen
class Chart:
    """A chart that can be drawn in any theme.

    Attributes:
        name: The base name of the chart's files.
        draw: Draws the chart in the given theme.
    """

    name: str
    draw: Draw


def save(chart: Chart, folder: Path) -> list[Path]:
    """Save a chart as SVG and PNG in both themes, and return the paths. The output is reproducible."""
    folder.mkdir(parents=True, exist_ok=True)
    paths = []
    for theme in (LIGHT, DARK):
        with _look(theme):
            figure = chart.draw(theme)
            for suffix, options in (("svg", {"metadata": {"Date": None}}), ("png", {"dpi": _DPI})):
                path = folder / f"{chart.name}-{theme.name}.{suffix}"
                figure.savefig(path, facecolor=theme.page, **options)
                paths.append(path)
    return paths


@contextmanager
def _look(theme: Theme) -> Iterator[None]:
    settings: dict[str, Any] = {
        "svg.fonttype": "none",
        "svg.hashsalt": "replog",
        "font.family": "sans-serif",
        "font.size": 10,
        "text.color": theme.text,
        "axes.edgecolor": theme.grid,
        "axes.facecolor": theme.page,
        "axes.labelcolor": theme.quiet,
        "axes.grid": True,
        "axes.axisbelow": True,
        "axes.spines.top": False,
        "axes.spines.right": False,
        "axes.spines.left": False,
        "grid.color": theme.grid,
        "grid.linewidth": 0.8,
        "xtick.color": theme.quiet,
        "ytick.color": theme.quiet,
        "xtick.major.size": 0,
        "ytick.major.size": 0,
        "xtick.minor.size": 0,
        "ytick.minor.size": 0,
        "lines.linewidth": 2.0,
        "lines.solid_capstyle": "round",
    }
    with matplotlib.rc_context(settings):  # type: ignore[arg-type]  # its stub lists every key by name
        yield


def new_figure(
    theme: Theme,
    title: str,
    caption: str,
    *,
    size: tuple[float, float],
    rows: int = 1,
    columns: int = 1,
    legend: Sequence[Artist] = (),
    **grid: Any,
) -> tuple[Figure, Any]:
    """Create a figure with a title at the top left and a caption below. Return it with a 2-D array of its axes.

    Args:
        theme: The colour scheme.
        title: The title text.
        caption: The caption text, which is wrapped to the figure's width.
        size: The width and height in inches. The height grows if the caption or legend needs extra lines.
        rows: The number of rows of axes.
        columns: The number of columns of axes.
        legend: The legend entries, shown under the title.
        **grid: Further arguments for ``Figure.subplots``.
    """
    width, height = size
    caption = wrapped(caption, width)
    legend_rows, legend_columns = legend_grid([str(handle.get_label()) for handle in legend], width)
    extra_caption_lines = max(0, caption.count("\n") + 1 - _CAPTION_LINES)
    extra_legend_rows = max(0, legend_rows - 1)
    height += _CAPTION_LINE * extra_caption_lines + _LEGEND_LINE * extra_legend_rows
    figure = Figure(figsize=(width, height))
    above = 0.52 + (0.26 + _LEGEND_LINE * (legend_rows - 1) if legend else 0)
    left = 0.16 / width
    top = 1 - above / height
    bottom = _caption_share(caption, height)
    figure.set_layout_engine(ConstrainedLayoutEngine(rect=(left / 2, bottom, 1 - left, top - bottom)))
    axes = figure.subplots(rows, columns, squeeze=False, **grid)
    figure.text(left, 1 - 0.14 / height, title, ha="left", va="top", fontsize=13.5, fontweight="bold")
    figure.text(left, 0.12 / height, caption, ha="left", va="bottom", fontsize=8, color=theme.quiet, linespacing=1.5)
    if legend:
        figure.legend(
            handles=legend, loc="upper left", bbox_to_anchor=(left, 1 - 0.42 / height), ncols=legend_columns,
            frameon=False, fontsize=9, labelcolor=theme.text, handlelength=1.8, columnspacing=1.6, borderpad=0,
            borderaxespad=0,
        )  # fmt: skip
    return figure, axes


def wrapped(caption: str, width: float) -> str:
    """Word-wrap a caption to fit a figure that is ``width`` inches wide."""
    letters = int((width - 2 * 0.16) * _CAPTION_LETTERS)
    return "\n".join(part for line in caption.splitlines() for part in textwrap.wrap(line, letters))


def legend_grid(labels: Sequence[str], width: float) -> tuple[int, int]:
    """Return the rows and columns of a legend that fits in ``width`` inches, sizing columns by the longest label."""
    if not labels:
        return 0, 0
    cell = max(len(label) for label in labels) * _LEGEND_LETTER + _LEGEND_HANDLE
    columns = max(1, min(len(labels), int((width - 0.16) / cell)))
    rows = -(-len(labels) // columns)
    return rows, -(-len(labels) // rows)


def _caption_share(caption: str, height: float) -> float:
    return (0.2 + _CAPTION_LINE * (caption.count("\n") + 1)) / height


def _plain(value: float) -> str:
    return f"{value:,.0f}" if value >= 1 else f"{value:.6g}"


def plain_log_ticks(axes: Axes, *, which: str, unit: str = "") -> None:
    """Label a logarithmic axis with plain numbers (1, 10, 100), adding ticks at 2 and 5 if its range is short."""
    axis = axes.xaxis if which == "x" else axes.yaxis
    lowest, highest = sorted(axes.get_xlim() if which == "x" else axes.get_ylim())
    axis.set_major_locator(LogLocator(subs=(1, 2, 5) if highest / lowest < _SHORT_AXIS else (1,)))
    axis.set_major_formatter(FuncFormatter(lambda value, _position: _plain(value) + unit))
    axis.set_minor_formatter(FuncFormatter(lambda _value, _position: ""))


def label_ends(axes: Axes, ends: Sequence[tuple[float, float, str, str]], *, gap: float = 0.055) -> None:
    """Label lines at their right ends instead of in a legend, without overlaps.

    Args:
        axes: The axes to draw on.
        ends: The x, y, text and colour of each label.
        gap: The minimum distance between two labels, as a fraction of the axes' height.
    """
    to_share = axes.transData + axes.transAxes.inverted()
    placed = sorted((to_share.transform((x, y))[1], x, y, text, colour) for x, y, text, colour in ends)
    heights = _apart([each[0] for each in placed], gap)
    for height, (_share, x, y, text, colour) in zip(heights, placed, strict=True):
        shift = (height - _share) * axes.bbox.height * 72 / axes.figure.dpi
        axes.annotate(
            text, (x, y), xytext=(9, shift), textcoords="offset points", color=colour, va="center", fontweight="bold"
        )


def _apart(heights: Sequence[float], gap: float) -> list[float]:
    """Spread ascending label heights at least ``gap`` apart, keeping the highest inside the axes."""
    found: list[float] = []
    for height in heights:
        found.append(max(height, found[-1] + gap) if found else height)
    ceiling = 1.0
    for index in reversed(range(len(found))):
        found[index] = min(found[index], ceiling)
        ceiling = found[index] - gap
    return found
