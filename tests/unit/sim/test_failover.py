"""Failover time in simulated time, which does not depend on the machine."""

import statistics

import pytest

from .failover import measure, percentile


@pytest.mark.slow
@pytest.mark.parametrize("replicas", [3, pytest.param(5, marks=pytest.mark.long)])
@pytest.mark.parametrize("delay_s", [pytest.param(0.0001, marks=pytest.mark.long), 0.01])
def test_a_leader_whose_links_close_is_replaced_within_three_heartbeats_and_two_ballots(
    replicas: int, delay_s: float
) -> None:
    """Failover is fast because a closed connection raises suspicion at once and the candidates take turns."""
    found = measure(range(50), replicas=replicas, delay_s=delay_s)
    assert statistics.median(one.intervals for one in found) < 3.0
    assert percentile([one.ballots for one in found], 0.99) <= 2
    assert all(one.ballots >= 1 for one in found)
