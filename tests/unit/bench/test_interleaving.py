"""The schedule of interleaved slices, and the protocol between the benchmark and a load generator."""

import random
from collections import Counter

import pytest
import trio
import trio.testing

from bench.interleaving import round_orders, split_rounds
from bench.load.burst_runner import wait_until_quiet


@pytest.mark.parametrize(("rounds", "instances", "sizes"), [(24, 6, [4] * 6), (7, 3, [2, 2, 3]), (2, 6, [1, 1])])
def test_rounds_are_divided_evenly_among_instances(rounds: int, instances: int, sizes: list[int]) -> None:
    shares = split_rounds(rounds, instances)
    assert [len(share) for share in shares] == sizes
    assert [number for share in shares for number in share] == list(range(rounds))


def test_two_rounds_give_every_system_the_same_mean_position() -> None:
    orders = round_orders("abcd", 30, random.Random(1))
    assert all(sorted(order) == list("abcd") for order in orders)
    for first, second in zip(orders[::2], orders[1::2], strict=True):
        assert {first.index(name) + second.index(name) for name in "abcd"} == {3}


def test_every_order_is_about_equally_likely() -> None:
    counts = Counter(map(tuple, round_orders("abc", 1200, random.Random(1))[::2]))
    assert len(counts) == 6
    assert all(70 <= count <= 130 for count in counts.values())


@pytest.mark.parametrize(("busy_s", "waited_s"), [(0.0, 0.0), (0.3, 0.3), (60.0, 1.0)])
def test_the_next_slice_waits_for_background_work_up_to_a_limit(busy_s: float, waited_s: float) -> None:
    """The clock is virtual. The cluster uses one core until ``busy_s``."""

    async def wait() -> float:
        await wait_until_quiet(lambda: min(trio.current_time(), busy_s))
        return trio.current_time()

    assert waited_s <= trio.run(wait, clock=trio.testing.MockClock(autojump_threshold=0)) <= waited_s + 0.06
