"""Simulations of a payment in three steps. ``make sim-payments`` runs many more seeds."""

from __future__ import annotations

from collections import Counter

from replog.sim import run_seed


def test_each_payment_ends_once_or_needs_an_operator() -> None:
    seen: Counter[str] = Counter()
    for seed in range(3):
        result = run_seed(seed, state_machine="replog.sim.payments:Payments")
        assert result.violation is None
        seen.update(result.faults)
    assert {"payment_paid", "payment_refunded", "holder_killed", "job_taken_ahead"} <= seen.keys()
