"""Place labels next to a chart's data points, avoiding other labels, points and lines where possible."""

import itertools
from collections.abc import Iterator, Sequence

import attrs
from matplotlib.axes import Axes

FONT_POINTS = 7.0
_DISTANCES = (7.0, 12.0, 17.0, 24.0)
_DIRECTIONS = ((0, 1), (0, -1), (1, 0), (-1, 0), (0.8, 0.8), (-0.8, 0.8), (0.8, -0.8), (-0.8, -0.8))
_LINE_STEPS = 40
_MARK = 3.5
"""Half the size of a data point's marker, in typographic points."""

type Place = tuple[float, float]


@attrs.frozen
class Label:
    """A text label for one data point of a chart."""

    at: Place
    text: str
    colour: str

    @property
    def half(self) -> Place:
        """Half the label's estimated width and height, in typographic points."""
        return 0.3 * FONT_POINTS * len(self.text) + 0.5, 0.5 * FONT_POINTS


def place_labels(axes: Axes, labels: Sequence[Label], lines: Sequence[Sequence[Place]]) -> None:
    """Draw each label at the least obstructed position near its point.

    Args:
        axes: The axes to draw on, whose limits and scales must be final.
        labels: The labels to draw.
        lines: The data points of each plotted line, including the labelled points.
    """
    to_page = axes.transData
    scale = 72 / axes.figure.dpi

    def on_page(place: Place) -> Place:
        x, y = to_page.transform(place)
        return float(x) * scale, float(y) * scale

    drawn = [[on_page(place) for place in line] for line in lines]
    marks = [place for line in drawn for place in line]
    strokes = [place for line in drawn for pair in itertools.pairwise(line) for place in _between(*pair)]
    taken: list[tuple[Place, Place]] = []
    frame = axes.bbox.x0 * scale, axes.bbox.y0 * scale, axes.bbox.x1 * scale, axes.bbox.y1 * scale
    for label in labels:
        own = on_page(label.at)
        inside = [spot for spot in _candidates(own, label.half) if _is_inside(spot, label.half, frame)]
        centre = min(
            inside or _candidates(own, label.half),
            key=lambda spot: _cost(spot, label.half, own, taken, marks, strokes),
        )
        taken.append((centre, label.half))
        axes.annotate(
            label.text, label.at, xytext=(centre[0] - own[0], centre[1] - own[1]), textcoords="offset points",
            fontsize=FONT_POINTS, color=label.colour, ha="center", va="center",
        )  # fmt: skip


def _between(first: Place, last: Place) -> Iterator[Place]:
    first_x, first_y = first
    last_x, last_y = last
    for step in range(1, _LINE_STEPS):
        share = step / _LINE_STEPS
        yield first_x + share * (last_x - first_x), first_y + share * (last_y - first_y)


def _candidates(own: Place, half: Place) -> Iterator[Place]:
    own_x, own_y = own
    half_width, half_height = half
    for distance in _DISTANCES:
        for x, y in _DIRECTIONS:
            yield own_x + x * (distance + half_width - half_height), own_y + y * distance


def _is_inside(spot: Place, half: Place, frame: tuple[float, float, float, float]) -> bool:
    left, bottom, right, top = frame
    x, y = spot
    half_width, half_height = half
    fits_across = left <= x - half_width and x + half_width <= right
    return fits_across and bottom <= y - half_height and y <= top


def _cost(
    spot: Place, half: Place, own: Place, taken: Sequence[tuple[Place, Place]], marks: Sequence[Place],
    strokes: Sequence[Place],
) -> float:  # fmt: skip
    """Return the penalty for placing a chart label at a position; lower is better.

    From largest to smallest, the penalties are for covering another label, covering a data point, covering a line, and
    distance from the labelled point.
    """
    labels = sum(_is_over(spot, place, _reach(half, other)) for place, other in taken)
    points = sum(_is_over(spot, place, _reach(half, (_MARK, _MARK))) for place in marks)
    crossed = sum(_is_over(spot, place, half) for place in strokes)
    away_x = abs(spot[0] - own[0])
    away_y = abs(spot[1] - own[1])
    covering = 1e6 * labels + 1e4 * points + 10.0 * crossed
    return covering + away_x + away_y


def _reach(half: Place, other_half: Place) -> Place:
    """Return the distances between the centres of two boxes below which they overlap."""
    return half[0] + other_half[0], half[1] + other_half[1]


def _is_over(spot: Place, place: Place, reach: Place) -> bool:
    spot_x, spot_y = spot
    place_x, place_y = place
    reach_x, reach_y = reach
    overlaps_across = abs(spot_x - place_x) < reach_x
    return overlaps_across and abs(spot_y - place_y) < reach_y
