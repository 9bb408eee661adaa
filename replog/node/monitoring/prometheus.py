"""Render metrics in the Prometheus text exposition format, version 0.0.4."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal

import attrs

from replog.support.histogram import Quantiles

BOUNDS_US: Final = [bound for power in range(6, 25) for bound in (1 << power, 3 << power - 1)]
"""The histogram bucket bounds: 64 us to 25 s, two per power of two."""
_BOUNDS: Final = [f"{bound / 1e6:g}" for bound in BOUNDS_US]

Kind = Literal["counter", "gauge", "histogram"]
One = float | Quantiles
"""One metric value: a number, or a histogram in microseconds."""


@attrs.frozen
class Family:
    """A metric and its current values, keyed by label value. A metric without a label uses the key ``""``.

    Several labels are separated by commas, as are their values. Only the last value may contain a comma.
    """

    name: str
    kind: Kind
    meaning: str
    label: str
    values: Mapping[str, One]


def exposition(families: Iterable[Family]) -> str:
    """Return the metrics as exposition text, each with its HELP and TYPE lines."""
    lines: list[str] = []
    for family in families:
        lines.append(f"# HELP {family.name} {_escaped(family.meaning)}")
        lines.append(f"# TYPE {family.name} {family.kind}")
        for value, one in family.values.items():
            label = _labels(family.label, value) if family.label else ""
            if isinstance(one, Quantiles):
                lines += _histogram(family.name, label, one)
            else:
                lines.append(f"{family.name}{{{label}}} {_number(one)}" if label else f"{family.name} {_number(one)}")
    return "\n".join([*lines, ""])


def _labels(names: str, values: str) -> str:
    pairs = zip(names.split(","), values.split(",", names.count(",")), strict=True)
    return ",".join([f'{name}="{_escaped(value, quote=True)}"' for name, value in pairs])


def _histogram(name: str, label: str, held: Quantiles) -> Iterator[str]:
    before = f"{label}," if label else ""
    for bound, below in zip(_BOUNDS, held.below(BOUNDS_US), strict=True):
        yield f'{name}_bucket{{{before}le="{bound}"}} {below}'
    count = held.count
    braced = f"{{{label}}}" if label else ""
    yield f'{name}_bucket{{{before}le="+Inf"}} {count}'
    yield f"{name}_sum{braced} {_number(held.total / 1e6)}"
    yield f"{name}_count{braced} {count}"


def _number(value: float) -> str:
    return str(int(value)) if isinstance(value, int) else repr(value)


def _escaped(text: str, *, quote: bool = False) -> str:
    text = text.replace("\\", "\\\\").replace("\n", "\\n")
    return text.replace('"', '\\"') if quote else text
