"""Simulations with workers and lock holders. ``make sim-leases`` runs many more seeds."""

from __future__ import annotations

import functools

import pytest

from replog.sim import run_seed

pytestmark = pytest.mark.slow

LEASED = "replog.sim.leases:Leased"
SEEDS = range(1, 31)
result_of = functools.cache(functools.partial(run_seed, state_machine=LEASED))


@pytest.mark.parametrize("seed", SEEDS)
def test_workers_and_holders_keep_their_guarantees(seed: int) -> None:
    result = result_of(seed)
    assert result.violation is None
    assert any(kind.startswith(("lock_", "job_", "lease_")) for kind in result.faults)


def test_a_seed_with_leases_is_repeatable() -> None:
    assert result_of(3) == run_seed(3, state_machine=LEASED)


def test_the_seeds_have_batches_crashing_jobs_and_jobs_taken_ahead() -> None:
    assert any({"job_batch", "job_crashes", "job_taken_ahead"} <= set(result_of(seed).faults) for seed in SEEDS)
