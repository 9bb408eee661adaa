"""The shop's cost benchmark runs to completion and covers every command.

These tests start processes. The others are in ``tests/unit/shop_sm/test_cost.py``.
"""

from pathlib import Path

import pytest

from tests.unit.shop_sm.cost import measure_directory


@pytest.mark.long
@pytest.mark.processes
def test_the_benchmark_writes_a_data_directory_that_a_replica_can_serve(tmp_path: Path) -> None:
    """The benchmark writes a valid data directory: a real replica becomes leader on it and serves its orders."""
    costs = measure_directory(tmp_path, products=20, stored_orders=200, measured=100)
    assert {"state_bytes_per_order", "state_mib", "restart_s"} <= costs.keys()
    assert all(value > 0 for value in costs.values())
