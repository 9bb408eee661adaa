"""A quick run of the generated changes."""

from collections.abc import Sequence

import pytest

from .deployment import Deployment, small_steps

CI_SEEDS = (*range(12), 41)
"""Seed 41 is the first whose change is refused at the deploy."""


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [CI_SEEDS, pytest.param(range(60), marks=pytest.mark.long)], ids=["few", "many"])
def test_each_generated_change_is_refused_in_time_or_keeps_every_row_index_and_timer(seeds: Sequence[int]) -> None:
    outcomes = set()
    with small_steps():
        for seed in seeds:
            try:
                outcomes.add(Deployment(seed).run())
            except Exception as error:
                error.add_note(f"repeat it with `python -m tests.verification.changes {seed}:{seed + 1}`")
                raise
    assert outcomes == {"refused at the deploy", "deployed", "rolled back", "aborted", "activated"}
