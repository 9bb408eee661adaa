"""Latency histograms in the format that all load generators report, and their percentiles.

A generator reports (microseconds, count) pairs. The microseconds are rounded down to HdrHistogram's bucket boundaries,
about one part in a thousand, so reports from several rounds or generators merge without further loss of precision.
"""

from collections import Counter
from collections.abc import Iterable
from functools import cached_property

import attrs
from hdrh.histogram import HdrHistogram

HIGHEST_US = 3_600_000_000
DIGITS = 3
_FINE = 2048


def rounded_us(us: int) -> int:
    """Round a latency in microseconds down to the lower bound of its histogram bucket."""
    shift = max(0, us.bit_length() - _FINE.bit_length() + 1)
    return us >> shift << shift


@attrs.define(slots=False, eq=False)
class Latencies:
    """A latency histogram.

    Attributes:
        times: The number of operations for each rounded latency in microseconds.
    """

    times: Counter[int] = attrs.field(factory=Counter)

    @classmethod
    def of_seconds(cls, seconds: Iterable[float]) -> Latencies:
        """Build a histogram from latencies in seconds."""
        return cls(Counter(rounded_us(int(each * 1e6)) for each in seconds))

    @classmethod
    def of_pairs(cls, pairs: Iterable[tuple[int, int]]) -> Latencies:
        """Build a histogram from a load generator's (microseconds, count) pairs."""
        return cls(Counter(dict(pairs)))

    @classmethod
    def merged(cls, many: Iterable[Latencies]) -> Latencies:
        """Merge several histograms into one."""
        total: Counter[int] = Counter()
        for each in many:
            total.update(each.times)
        return cls(total)

    def pairs(self) -> list[tuple[int, int]]:
        """Return the (microseconds, count) pairs in ascending order, for JSON output."""
        return sorted(self.times.items())

    @cached_property
    def _histogram(self) -> HdrHistogram:
        histogram = HdrHistogram(1, HIGHEST_US, DIGITS)
        for us, count in self.times.items():
            histogram.record_value(min(max(us, 1), HIGHEST_US), count)
        return histogram

    @property
    def is_empty(self) -> bool:
        return not self.times

    def percentile_ms(self, percent: float) -> float:
        """Return the latency at the given percentile in milliseconds, or NaN if the histogram is empty."""
        return float("nan") if self.is_empty else self._histogram.get_value_at_percentile(percent) / 1e3

    @property
    def max_ms(self) -> float:
        return float("nan") if self.is_empty else max(self.times) / 1e3
