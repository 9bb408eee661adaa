"""A histogram's percentiles are accurate to a few percent for any values."""

from math import ceil

import pytest
from hypothesis import given
from hypothesis import strategies as st

from replog.support.histogram import VALUE_MAX, Histogram

ERROR_MAX = 0.04
values = st.integers(0, 32) | st.integers(0, 10**6) | st.integers(0, VALUE_MAX)


def histogram_of(some: list[int]) -> Histogram:
    made = Histogram()
    for value in some:
        made.add(value)
    return made


@pytest.mark.slow
@given(st.lists(values, min_size=1, max_size=50), st.floats(0.0, 1.0))
def test_a_quantile_is_off_by_four_percent_at_most(some: list[int], quantile: float) -> None:
    """A reported quantile is within 4% of the exact value at that rank."""
    exact = sorted(some)[max(1, ceil(quantile * len(some))) - 1]
    found = histogram_of(some).quantiles()
    assert abs(found.at(quantile) - exact) <= ERROR_MAX * exact
    assert found.count == len(some)


@given(st.integers(VALUE_MAX + 1, 2**70))
def test_a_value_above_the_range_counts_as_the_maximum(value: int) -> None:
    """A value above the histogram's fixed range is counted as the maximum value instead of being dropped."""
    assert abs(histogram_of([value]).quantiles().at(0.5) - VALUE_MAX) <= ERROR_MAX * VALUE_MAX


def test_an_empty_histogram_reports_zero_for_a_quantile() -> None:
    """An empty histogram reports 0 for a quantile."""
    assert Histogram().quantiles().at(0.99) == 0


def test_returned_quantiles_are_unchanged_by_later_additions() -> None:
    """The result of ``quantiles`` is a snapshot that later additions do not change."""
    histogram = histogram_of([1])
    before = histogram.quantiles()
    histogram.add(1000)
    assert (before.at(1.0), before.count) == (1, 1)
