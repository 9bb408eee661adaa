"""A quick run of the generated changes."""

import pytest

from .deployment import Deployment, small_steps


@pytest.mark.slow
def test_each_generated_change_is_refused_in_time_or_keeps_every_row_index_and_timer() -> None:
    outcomes = set()
    with small_steps():
        for seed in range(60):
            try:
                outcomes.add(Deployment(seed).run())
            except Exception as error:
                error.add_note(f"repeat it with `python -m tests.verification.changes {seed}:{seed + 1}`")
                raise
    assert outcomes == {"refused at the deploy", "deployed", "rolled back", "aborted", "activated"}
