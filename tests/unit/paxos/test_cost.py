"""The core's cost benchmark measures the work that it claims to. Its timings are not asserted."""

from .cost import ThreeReplicas


def test_each_batch_takes_one_slot_and_is_released_on_all_three_nodes() -> None:
    """Each batch takes one slot. Followers release it at the latest when the next batch announces that it is chosen."""
    trio = ThreeReplicas()
    for _ in range(10):
        trio.order()
    assert {replica.chosen_through for replica in trio.replicas.values()} <= {10, 11}
    assert trio.leader.chosen_through == 11
