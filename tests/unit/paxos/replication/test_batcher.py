"""When the batcher proposes the waiting submissions, and when it waits for more."""

import pytest

from replog.paxos.options import PaxosOptions
from replog.paxos.replication.batcher import Batcher
from tests.unit.paxos.test_replica import ThreeReplicas

HOLD_S = 0.001


def waiting(*batches: int, hold_s: float = HOLD_S) -> Batcher:
    """Return a batcher that has already produced batches of these sizes."""
    role = Batcher(PaxosOptions(hold_s=hold_s))
    role.is_open = True
    for count in batches:
        add(role, count)
        assert len(role.next_batch()) == count
    return role


def add(role: Batcher, count: int) -> None:
    for _ in range(count):
        assert role.submit(b"x") is None


def test_a_small_batch_is_held_until_it_nears_recent_sizes_or_times_out() -> None:
    role = waiting(10)
    add(role, 3)
    assert not role.is_batch_ready(5.0)
    assert role.held_until_s == 5.0 + HOLD_S
    add(role, 3)
    assert not role.is_batch_ready(5.0 + HOLD_S / 2)
    add(role, 1)
    assert role.is_batch_ready(5.0 + HOLD_S / 2)
    assert len(role.next_batch()) == 7
    assert role.held_until_s is None
    add(role, 3)
    assert not role.is_batch_ready(6.0)
    assert role.is_batch_ready(6.0 + HOLD_S)
    assert role.batches_held == 2
    role.next_batch()
    role.check_invariants()


@pytest.mark.parametrize("sizes", [(), (1, 1, 1), (2, 1, 2)])
def test_no_batch_is_held_under_light_load(sizes: tuple[int, ...]) -> None:
    role = waiting(*sizes)
    add(role, 1)
    assert role.is_batch_ready(5.0)
    assert role.batches_held == 0


def test_a_single_client_is_delayed_only_once_after_the_load_drops() -> None:
    role = waiting(16, 16)
    add(role, 1)
    assert not role.is_batch_ready(5.0)
    assert role.is_batch_ready(5.0 + HOLD_S)
    role.next_batch()
    add(role, 1)
    assert role.is_batch_ready(6.0)


def test_batches_are_held_only_temporarily_after_the_load_drops() -> None:
    role = waiting(100)
    held = 0
    for _ in range(40):
        add(role, 10)
        held += not role.is_batch_ready(5.0)
        role.next_batch()
    assert 0 < held < 30


def test_a_batch_of_many_bytes_is_not_held() -> None:
    role = waiting(100)
    assert role.submit(b"x" * 1024) is None
    assert not role.is_batch_ready(5.0)
    assert role.submit(b"x" * 31 * 1024) is None
    assert role.is_batch_ready(5.0)


def test_a_hold_time_of_zero_disables_holding() -> None:
    role = waiting(100, hold_s=0.0)
    add(role, 1)
    assert role.is_batch_ready(5.0)


def test_a_new_ballot_resets_the_batch_size_history() -> None:
    role = waiting(100)
    add(role, 1)
    assert not role.is_batch_ready(5.0)
    assert role.close() == 1
    role.check_invariants()
    role.is_open = True
    add(role, 1)
    assert role.is_batch_ready(5.0)


def test_the_core_sets_a_deadline_for_a_held_batch() -> None:
    trio = ThreeReplicas(options=PaxosOptions(hold_s=HOLD_S))
    trio.run(2.0)
    leader = trio.leader()
    replica = trio.replicas[leader]
    for _ in range(64):
        assert replica.submit(b"x") is None
    trio.take(leader)
    trio.deliver()
    assert replica.submit(b"y") is None
    effects = replica.take_effects()
    assert effects.write is None
    assert effects.deadline_s == trio.now_s + HOLD_S
    trio.now_s = effects.deadline_s
    replica.tick(trio.now_s, trio.wall_ms + int(trio.now_s * 1000))
    effects = replica.take_effects()
    assert effects.write is not None
    assert effects.deadline_s > trio.now_s + HOLD_S
    assert replica.status().batches_held == 1


def test_the_rest_of_a_cut_batch_goes_first_and_at_once() -> None:
    role = waiting(1)
    add(role, 10)
    lent = role.lend_batch()
    add(role, 1)
    role.take_back([b"rest"])
    assert role.is_batch_ready(5.0)
    assert role.next_batch() == [b"rest", lent[0]]
