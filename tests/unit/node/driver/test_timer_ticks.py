"""An idle leader writes one slot when a timer is due, and none otherwise."""

import pytest

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.outcomes import Replies
from replog.node.interface.events import LogFull
from tests.unit.node.drivers import STEP_S, Drivers
from tests.unit.node.feed_machine import Scripted, script

DELAY_S = 2.013


def cluster_with_timer(count: int = 3) -> Drivers:
    cluster = Drivers(count, lambda _clock: Scripted(), founding_version=NEWEST_CLUSTER_VERSION)
    leader = cluster.leader()
    leader.submit(script(("timer", int(DELAY_S * 1000), script(("fired", "yes")))))
    cluster.until(lambda: leader.received(Replies))
    return cluster


def wait(cluster: Drivers, seconds: float) -> None:
    end_s = cluster.clock.now_s + seconds
    cluster.until(lambda: cluster.clock.now_s >= end_s)


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("is_deterministic", [False, True])
def test_the_leader_wakes_for_the_timer_and_writes_exactly_one_slot(
    count: int, is_deterministic: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    if is_deterministic:  # the timer then stays due until the tick is chosen
        monkeypatch.setattr(Scripted, "_replog_is_deterministic", True, raising=False)
    cluster = cluster_with_timer(count)
    leader = cluster.wait_for_leader()
    before = leader.driver.applied_through
    assert cluster.until(lambda: leader.store.get(b"fired")) == pytest.approx(DELAY_S, abs=STEP_S)
    wait(cluster, 2.0)
    assert [(node.driver.applied_through, node.store.get(b"fired")) for node in cluster.nodes] == [
        (before + 1, b"yes")
    ] * count


@pytest.mark.slow
def test_a_new_leader_fires_the_timer() -> None:
    cluster = cluster_with_timer()
    old = cluster.wait_for_leader()
    old.is_partitioned = True
    cluster.until(lambda: all(node.store.get(b"fired") for node in cluster.nodes if node is not old))
    assert old.store.get(b"fired") is None


def test_timers_wait_while_the_disk_is_full() -> None:
    cluster = cluster_with_timer(1)
    node = cluster[1]
    node.driver.put(LogFull(is_full=True))
    wait(cluster, 2 * DELAY_S)
    assert node.store.get(b"fired") is None
    assert node.driver.deadline_s > cluster.clock.now_s
    node.driver.put(LogFull(is_full=False))
    cluster.settle()
    assert node.store.get(b"fired") == b"yes"
