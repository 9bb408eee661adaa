"""When a leader with slow state flushes hands over, on a cluster of drivers with given flush times."""

import pytest

from replog.paxos.options import PaxosOptions
from replog.paxos.replica import Replica
from tests.unit.node.drivers import DrivenNode

from .test_priority import Prioritized

WAIT_S = 2 * PaxosOptions().apply_stall_rounds * PaxosOptions().heartbeat_interval_s


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> Prioritized:
    monkeypatch.setattr(Replica, "on_flush_timed", lambda *_: None)
    return Prioritized(0, 0, 0)


def report(node: DrivenNode, flush_ms: int, *, is_paced: bool = False) -> None:
    health = node.driver.replica._health
    health.flush_ms, health.is_paced = flush_ms, is_paced


@pytest.mark.slow
@pytest.mark.parametrize(
    ("is_paced", "other_ms", "is_other_behind"),
    [(False, 10, False), (True, 3000, False), (True, 0, False), (True, 10, True)],
    ids=["the writers do not wait", "not much quicker", "an earlier release", "a voter that lags"],
)
def test_the_leader_stays(cluster: Prioritized, is_paced: bool, other_ms: int, is_other_behind: bool) -> None:
    report(cluster.first_leader, 9000, is_paced=is_paced)
    report(cluster.last, other_ms)
    if is_other_behind:
        cluster.last.driver.apply_queue.stop()
        cluster.last.driver.replica._health.end_round = lambda **_: None  # type: ignore[method-assign]
    cluster.wait(1.5 * WAIT_S)
    assert cluster.transfers == 0


def test_the_leader_hands_over_after_a_wait_that_doubles(cluster: Prioritized) -> None:
    report(cluster.first_leader, 9000, is_paced=True)
    report(cluster.last, 2000)
    for wait_s in WAIT_S, 2 * WAIT_S:
        cluster.wait(0.9 * wait_s)
        assert cluster.first_leader.is_leading
        cluster.until(lambda: cluster.last.driver.replica.fence)
        cluster.wait(0.3)
        assert cluster.last.driver.replica.transfer_leadership(cluster.first_leader.number) is None
        cluster.until(lambda: cluster.first_leader.is_leading)
