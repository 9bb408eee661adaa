"""Simulations of a payment in three steps. ``make sim-payments`` runs many more seeds."""

from __future__ import annotations

from collections import Counter
from itertools import count

import pytest

import replog
from replog.recipes import Job, Queue
from replog.sim import run_seed

FAILURES = count()
SHOWN: set[str] = set()


class Failing(replog.Service):
    """Its handler has another message each time that it runs on any replica."""

    _jobs = Queue[int]()

    @replog.command
    def run(self) -> None:
        self._jobs.ack(self._jobs.push(0), self._jobs.take().attempt)

    @replog.query
    def errors(self) -> list[str]:
        SHOWN.update(errors := [job.error for job in self._jobs.dead(2)])
        return errors

    @_jobs.on_done
    def done(self, job: Job[int]) -> None:
        raise ValueError(next(FAILURES))


def test_each_payment_ends_once_or_needs_an_operator() -> None:
    seen: Counter[str] = Counter()
    for seed in range(3):
        result = run_seed(seed, state_machine="replog.sim.payments:Payments")
        assert result.violation is None
        seen.update(result.faults)
    assert {"payment_paid", "payment_refunded", "holder_killed", "job_taken_ahead"} <= seen.keys()


@pytest.mark.long
def test_replicas_may_show_different_exceptions_of_a_handler() -> None:
    SHOWN.clear()
    assert run_seed(0, state_machine=f"{__name__}:Failing").violation is None
    assert len(SHOWN) > 2
