"""The shop's cost benchmark runs to completion and covers every command."""

from __future__ import annotations

from pathlib import Path

import pytest

from .cost import measure, measure_directory


def test_the_in_memory_benchmark_reports_positive_figures() -> None:
    """The in-memory benchmark reports each figure, and all figures are positive."""
    costs = measure(products=20, stored_orders=200, measured=100)
    assert {"order_of_3_lines_us", "product_query_us", "order_query_us", "anonymous_mib"} <= costs.keys()
    assert all(value > 0 for value in costs.values())


@pytest.mark.long
@pytest.mark.processes
@pytest.mark.xdist_group("processes")
def test_the_benchmark_writes_a_data_directory_that_a_replica_can_serve(tmp_path: Path) -> None:
    """The benchmark writes a valid data directory: a real replica becomes leader on it and serves its orders."""
    costs = measure_directory(tmp_path, products=20, stored_orders=200, measured=100)
    assert {"state_bytes_per_order", "state_mib", "restart_s"} <= costs.keys()
    assert all(value > 0 for value in costs.values())
