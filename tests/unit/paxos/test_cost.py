"""The core's cost benchmark measures the work that it claims to. Its timings are not asserted."""

from __future__ import annotations

from .cost import Trio


def test_a_batch_goes_from_its_submissions_to_its_release_on_all_three() -> None:
    """Each batch takes one slot. Followers release it at the latest when the next batch announces that it is chosen."""
    trio = Trio()
    for _ in range(10):
        trio.order()
    assert {replica.chosen_through for replica in trio.replicas.values()} <= {10, 11}
    assert trio.leader.chosen_through == 11
