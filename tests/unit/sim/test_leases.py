"""Simulations with workers and lock holders. ``make sim-leases`` runs many more seeds."""

from __future__ import annotations

import pytest

from replog.sim import run_seed

pytestmark = pytest.mark.slow

LEASED = "replog.sim.leases:Leased"


@pytest.mark.parametrize("seed", range(1, 31))
def test_workers_and_holders_keep_their_guarantees(seed: int) -> None:
    result = run_seed(seed, state_machine=LEASED)
    assert result.violation is None
    assert any(kind.startswith(("lock_", "job_", "lease_")) for kind in result.faults)


def test_a_seed_with_leases_is_repeatable() -> None:
    assert run_seed(3, state_machine=LEASED) == run_seed(3, state_machine=LEASED)
