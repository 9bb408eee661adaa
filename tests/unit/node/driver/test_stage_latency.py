"""The latency breakdown has no gaps, reaches clients that request it, and is kept for the slowest commands."""

from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from replog.client import ClientOptions, connect
from replog.node.driver.stage_latency import SLOW_FOR_MS, SLOW_KEPT, Slowest, StageLatency
from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.messages import AcceptedSlot
from replog.wire.status import SlowSlot
from tests.unit.node.in_process_cluster import running_cluster


@pytest.mark.slow
async def test_a_receipt_has_a_latency_breakdown_only_if_timing_is_enabled(tmp_path: Path) -> None:
    """Only a client that enables ``timing`` gets the breakdown, and its stages add up to the total."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as other:
        async with connect(cluster.endpoints, options=ClientOptions(timing=True)) as client:
            timing = None
            while timing is None:  # a change of leader leaves the measurement incomplete
                receipts = await client.submit_many([b"a", b"b"])
                timing = receipts[0].timing
            assert receipts[1].timing == timing
            assert min(timing[:4]) >= 0.0
            assert timing.total_s == pytest.approx(sum(timing[:4]))
            assert timing.decisive in ("n1", "n2", "n3")
        assert (await other.submit(b"c")).timing is None


@pytest.mark.slow
async def test_the_stage_histograms_add_up_to_the_total(tmp_path: Path) -> None:
    """The stage histograms add up to the total, and the status lists the slowest slots. Followers measure nothing."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        for payload in (b"a", b"b", b"c"):
            await client.submit(payload)
        leader = await cluster.leader()
        times = leader.node.driver.times
        assert times.whole.total == sum(stage.total for stage in times.stages.values())
        assert {stage.quantiles().count for stage in times.stages.values()} == {times.whole.quantiles().count}
        slow = leader.node.status().slow
        assert [slot.total_ms for slot in slow] == sorted((slot.total_ms for slot in slow), reverse=True)
        assert sum(slot.commands for slot in slow) == 3
        for follower in await cluster.followers():
            assert follower.node.driver.times.whole.quantiles().count == 0


def test_waiting_behind_a_slow_command_counts_as_apply_time() -> None:
    """Time spent behind a slow command counts as apply time, so that an operator does not blame the disk."""
    now_s = 10.0
    replica: Any = SimpleNamespace(is_leading=True, peers=SimpleNamespace(decisive=NodeId(2)), submissions_waiting=0)
    clients: Any = SimpleNamespace(timed={}, on_outcomes=lambda *_: None)
    times = StageLatency(replica, clients, lambda: now_s)
    record = AcceptedSlot(Slot(7), Ballot(1, NodeId(1)), 0, b"")
    times.on_proposed(1, [record])
    now_s += 0.3
    times.on_long_turn(0.3)
    now_s += 0.001
    times.on_written(1)
    now_s += 0.002
    times.on_chosen([record])
    now_s += 0.2
    times.on_long_turn(0.25)  # this iteration began before the slot was chosen
    now_s += 0.003
    times.on_applied(Slot(7), [])
    told_ms = {stage: round(time.total / 1000) for stage, time in times.stages.items()}
    assert told_ms == {"queue": 0, "log_write": 1, "quorum": 2, "apply": 503}
    assert round(times.whole.total / 1000) == 506


def slot(at_ms: int, total_ms: float) -> SlowSlot:
    return SlowSlot(at_ms=at_ms, slot=at_ms, total_ms=total_ms)


def test_the_slowest_slots_are_kept_until_they_expire() -> None:
    """The node keeps the ``SLOW_KEPT`` slowest slots, slowest first, and drops those older than two time windows."""
    slowest = Slowest()
    for number in range(100):
        slowest.add(slot(1_000 + number, float(number)))
    assert [one.total_ms for one in slowest.slots(2_000)] == [float(99 - place) for place in range(SLOW_KEPT)]
    assert not slowest.wants((100 - SLOW_KEPT) / 1000, 2_000)
    assert slowest.wants((101 - SLOW_KEPT) / 1000, 2_000)
    later_ms = 1_000 + SLOW_FOR_MS
    slowest.add(slot(later_ms, 0.5))
    assert slowest.wants(1e-6, later_ms)
    assert len(slowest.slots(later_ms)) == SLOW_KEPT
    much_later_ms = later_ms + 2 * SLOW_FOR_MS
    slowest.add(slot(much_later_ms, 0.1))
    assert [one.total_ms for one in slowest.slots(much_later_ms)] == [0.1]


@pytest.mark.parametrize("passed_ms", [3 * SLOW_FOR_MS, -3 * SLOW_FOR_MS])
def test_slow_slots_from_a_distant_time_do_not_displace_current_ones(passed_ms: int) -> None:
    """Slow slots from the distant past, or from a clock that was far ahead, do not displace current ones."""
    slowest, bad_ms = Slowest(), 10 * SLOW_FOR_MS
    for _ in range(SLOW_KEPT):
        slowest.add(slot(bad_ms, 900.0))
    assert slowest.wants(0.2, bad_ms + passed_ms)
    slowest.add(slot(bad_ms + passed_ms, 200.0))
    assert [one.total_ms for one in slowest.slots(bad_ms + passed_ms)] == [200.0]
