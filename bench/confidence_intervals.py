"""Confidence intervals for the ratio of two systems that were loaded alternately in short bursts (slices).

Two clusters of the same code can differ for as long as they live, because of where their processes run and where their
files lie. Slices of one cluster are therefore not independent samples, and an interval over slices would be too narrow.
The benchmark instead recreates the clusters several times, and each such instance is one sample: its paired slices give
one ratio. The interval is Student's t interval over the logarithms of those ratios.
"""

import math
import statistics
from collections.abc import Callable, Iterable, Sequence
from typing import Any, Literal

import attrs

from .load.latencies import Latencies
from .load.window_results import Measurement

CONFIDENCE = 0.95

type Metric = Callable[[Sequence[Measurement]], float]
"""Computes one figure from several slices of one system."""
type Pair = tuple[Measurement, Measurement]
type Verdict = Literal["higher", "lower", "inconclusive", "no interval"]


@attrs.frozen
class Ratio:
    """The estimated ratio of a metric, such as throughput, between two systems.

    The benchmark recreates both clusters several times, and each pair of new clusters gives one sample of the ratio.

    Attributes:
        value: The geometric mean of the samples, or NaN without data.
        interval: The confidence interval, or None with fewer than two samples.
        instances: The number of samples.
    """

    value: float
    interval: tuple[float, float] | None
    instances: int

    @property
    def verdict(self) -> Verdict:
        """Say whether the confidence interval is above 1, below 1, or contains 1 (no significant difference)."""
        if self.interval is None:
            return "no interval"
        low, high = self.interval
        if low > 1:
            return "higher"
        if high < 1:
            return "lower"
        return "inconclusive"

    def as_json(self, key: str) -> dict[str, Any]:
        """Return JSON fields: the ratio under ``key``, and its interval and significance under related keys."""
        return {
            key: round(self.value, 4) if self.instances else None,
            f"{key}_interval": None if self.interval is None else [round(bound, 4) for bound in self.interval],
            f"{key}_verdict": self.verdict,
        }


def paired(ours: Iterable[Measurement], theirs: Iterable[Measurement]) -> list[Pair]:
    """Pair two systems' measurements from the same round. A measurement that only one system has is left out."""
    partners = {(each.instance, each.round): each for each in theirs}
    return [(each, partners[key]) for each in ours if (key := (each.instance, each.round)) in partners]


def estimate_ratio(pairs: Iterable[Pair], metric: Metric) -> Ratio:
    """Estimate ``metric`` of the first system divided by ``metric`` of the second, with a confidence interval.

    The benchmark recreates both clusters several times, and each pair of new clusters gives one sample of the ratio. A
    cluster's measurements are pooled before the division, so that a stall is weighted by its duration even if it lasts
    a whole measurement. A sample is left out unless the metric is positive for both systems.
    """
    by_instance: dict[int, list[Pair]] = {}
    for pair in pairs:
        by_instance.setdefault(pair[0].instance, []).append(pair)
    samples = []
    for group in by_instance.values():
        ours = metric([pair[0] for pair in group])
        theirs = metric([pair[1] for pair in group])
        if ours > 0 and theirs > 0:
            samples.append(ours / theirs)
    return ratio_of_samples(samples)


def ratio_of_samples(samples: Iterable[float]) -> Ratio:
    """Return the geometric mean of independent samples of a ratio, with a confidence interval."""
    logs = list(map(math.log, samples))
    if len(logs) < 2:
        return Ratio(math.exp(logs[0]) if logs else math.nan, None, len(logs))
    mean = statistics.fmean(logs)
    count = len(logs)
    margin = t_critical(count - 1) * statistics.stdev(logs) / math.sqrt(count)
    interval = (math.exp(mean - margin), math.exp(mean + margin))
    return Ratio(math.exp(mean), interval, count)


def t_critical(degrees: int) -> float:
    """Return the two-sided critical value of Student's t distribution at the level ``CONFIDENCE``."""
    low = 0.0
    high = math.pi / 2
    for _ in range(50):
        angle = (low + high) / 2
        low, high = (angle, high) if _t_probability(angle, degrees) < CONFIDENCE else (low, angle)
    return math.sqrt(degrees) * math.tan(low)


def _t_probability(angle: float, degrees: int) -> float:
    """Return P(|t| < sqrt(degrees) * tan(angle)), which is a finite series for whole degrees of freedom."""
    is_odd = degrees % 2
    total = 0.0
    term = math.cos(angle) if is_odd else 1.0
    for power in range(is_odd, degrees - 1, 2):
        total += term
        term *= math.cos(angle) ** 2 * (power + 1) / (power + 2)
    total *= math.sin(angle)
    return (angle + total) * 2 / math.pi if is_odd else total


def throughput(slices: Sequence[Measurement]) -> float:
    """Return the operations per second."""
    return sum(each.operations for each in slices) / sum(each.seconds for each in slices)


def p50_latency(slices: Sequence[Measurement]) -> float:
    """Return the median latency in milliseconds."""
    return Latencies.merged(each.latencies for each in slices).percentile_ms(50)


def p99_latency(slices: Sequence[Measurement]) -> float:
    """Return the 99th percentile of the latency in milliseconds."""
    return Latencies.merged(each.latencies for each in slices).percentile_ms(99)


def server_cpu(slices: Sequence[Measurement]) -> float:
    """Return the CPU seconds of all servers per operation."""
    return _per_operation(sum(sum(each.server_cpu_s.values()) for each in slices), slices)


def client_cpu(slices: Sequence[Measurement]) -> float:
    """Return the CPU seconds of the load generator per operation."""
    return _per_operation(sum(each.client_cpu_s for each in slices), slices)


def total_cpu(slices: Sequence[Measurement]) -> float:
    """Return the CPU seconds of all processes per operation."""
    return server_cpu(slices) + client_cpu(slices)


def server_memory(slices: Sequence[Measurement]) -> float:
    """Return the mean resident memory of all servers in MiB, without mapped files."""
    return statistics.fmean(each.server_memory_mib for each in slices)


def written_bytes(slices: Sequence[Measurement]) -> float:
    """Return the bytes that all servers have written to storage per operation."""
    return _per_operation(sum(each.server_written_bytes for each in slices), slices)


def _per_operation(total: float, slices: Sequence[Measurement]) -> float:
    operations = sum(each.operations for each in slices)
    return total / operations if operations else math.nan
