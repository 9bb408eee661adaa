"""Render metrics in the Prometheus text exposition format, version 0.0.4."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Final, Literal

import attrs

from replog.support.histogram import Quantiles

BOUNDS_US: Final = [bound for power in range(6, 25) for bound in (1 << power, 3 << power - 1)]
"""The histogram bucket bounds: 64 us to 25 s, two per power of two."""
_BOUNDS: Final = [f"{bound / 1e6:g}" for bound in BOUNDS_US]

type Kind = Literal["counter", "gauge", "histogram"]
type One = float | Quantiles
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
            labels = _labels(family.label, value) if family.label else []
            if isinstance(one, Quantiles):
                lines += _histogram(family.name, labels, one)
            else:
                lines.append(_sample(family.name, labels, one))
    return "\n".join([*lines, ""])


def _labels(names: str, values: str) -> list[str]:
    pairs = zip(names.split(","), values.split(",", names.count(",")), strict=True)
    return [f'{name}="{_label_value(value)}"' for name, value in pairs]


def _histogram(name: str, labels: list[str], held: Quantiles) -> Iterator[str]:
    for bound, below in zip(_BOUNDS, held.below(BOUNDS_US), strict=True):
        yield _sample(f"{name}_bucket", [*labels, f'le="{bound}"'], below)
    yield _sample(f"{name}_bucket", [*labels, 'le="+Inf"'], held.count)
    yield _sample(f"{name}_sum", labels, held.total / 1e6)
    yield _sample(f"{name}_count", labels, held.count)


def _sample(name: str, labels: list[str], value: float) -> str:
    braced = "{" + ",".join(labels) + "}" if labels else ""
    return f"{name}{braced} {_number(value)}"


def _number(value: float) -> str:
    return str(int(value)) if isinstance(value, int) else repr(value)


def _escaped(text: str) -> str:
    return text.replace("\\", "\\\\").replace("\n", "\\n")


def _label_value(text: str) -> str:
    return _escaped(text).replace('"', '\\"')
