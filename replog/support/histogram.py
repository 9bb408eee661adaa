"""A fixed-size latency histogram with a relative error of a few percent.

Buckets are log-linear, as in HdrHistogram: each power of two is divided into buckets of equal width. One bucket per
power of two could be off by a factor of two, which would hide the effect of a slower disk or an optimisation.
"""

import itertools
import operator
from array import array
from bisect import bisect_left
from collections.abc import Sequence
from typing import Final

import msgspec

_STEPS_BITS: Final = 4
_STEPS: Final = 1 << _STEPS_BITS
"""Buckets per power of two. A bucket's midpoint is within 1 / (2 * steps) = 3.2 % of every value in the bucket."""
_BITS_MAX: Final = 32
BUCKETS: Final = (_BITS_MAX - _STEPS_BITS + 1) * _STEPS
VALUE_MAX: Final = (1 << _BITS_MAX) - 1
"""The largest value that is recorded (over an hour, in microseconds). Larger values fall into the last bucket."""


class Quantiles(msgspec.Struct, frozen=True):
    """An immutable copy of a histogram's bucket counts."""

    counts: tuple[int, ...]
    total: int = 0
    """The exact sum of all recorded values."""

    @property
    def count(self) -> int:
        """The number of recorded values."""
        return sum(self.counts)

    def since(self, earlier: Quantiles) -> Quantiles:
        """Return the counts added since ``earlier``, which is an older copy of the same histogram."""
        counts = tuple(map(operator.sub, self.counts, earlier.counts, strict=False))
        return Quantiles(counts, self.total - earlier.total)

    def below(self, bounds: Sequence[int]) -> list[int]:
        """Return the number of values below each bound. Bounds must ascend, and each must be 2**n or 1.5 * 2**n."""
        sums = [0, *itertools.accumulate(self.counts)]
        return [sums[_bucket(bound)] for bound in bounds]

    def at(self, quantile: float) -> int:
        """Return the value at ``quantile`` (0.99 for p99), accurate to 3.2 %, or 0 if the histogram is empty."""
        count = self.count
        if not count:
            return 0
        rank = max(1, quantile * count)
        sums = list(itertools.accumulate(self.counts))
        return _middle(bisect_left(sums, rank))


class Histogram:
    """A histogram of non-negative integers. Only one thread may call ``add``; any thread may call ``quantiles``."""

    def __init__(self) -> None:
        self._counts = array("Q", bytes(8 * BUCKETS))
        self.total = 0
        """The sum of all recorded values."""

    def add(self, value: int) -> None:
        """Record one non-negative value."""
        bucket = _BUCKET_OF[value] if value < _LISTED else _bucket(value)
        self._counts[bucket] += 1
        self.total += value

    def quantiles(self) -> Quantiles:
        """Return an immutable copy of the current counts."""
        return Quantiles(tuple(self._counts), self.total)


def _bucket(value: int) -> int:
    shift = max(0, value.bit_length() - _STEPS_BITS - 1)
    return min((shift << _STEPS_BITS) + (value >> shift), BUCKETS - 1)


def _lowest(bucket: int) -> int:
    shift = max(0, (bucket >> _STEPS_BITS) - 1)
    return (bucket - (shift << _STEPS_BITS)) << shift


def _listed() -> array[int]:
    """Build the value-to-bucket lookup table. Filling it value by value would cost 3 % of a node's startup time."""
    buckets = array("H")
    for bucket in range(_bucket(_LISTED)):
        buckets += array("H", [bucket]) * (_lowest(bucket + 1) - _lowest(bucket))
    return buckets


_LISTED: Final = 2**15
_BUCKET_OF: Final = _listed()
"""The bucket of each small value. Most values are small, and a lookup is three times as fast as computing."""


def _middle(bucket: int) -> int:
    return (_lowest(bucket) + _lowest(bucket + 1)) // 2
