"""Leader priority and fencing tokens, on a cluster of drivers with a manual clock."""

import pytest

from replog.node.interface.events import ClientOpened, LogFull, PeerOpened
from replog.paxos.ballot import NodeId
from replog.paxos.messages import TransferLeadership
from replog.paxos.options import PaxosOptions
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.machines import DeterministicLedger

WAIT_S = PaxosOptions().priority_wait_rounds * PaxosOptions().heartbeat_interval_s


class Prioritized(Drivers):
    """A cluster whose nodes have the given priorities. The last node is cut off until another one leads."""

    def __init__(self, *priorities: int) -> None:
        super().__init__(len(priorities))
        for number, priority in zip(self.membership.members, priorities, strict=True):
            node = self._nodes[number] = DrivenNode(self, number, DeterministicLedger(), {"leader_priority": priority})
            node.driver.put(ClientOpened(node.link.number))
            for other in set(self.membership.members) - {number}:
                node.driver.put(PeerOpened(other, profile=node.driver.upgrades.profile))
        self.last = self.nodes[-1]
        self.last.is_partitioned = True
        self.first_leader = self.wait_for_leader()
        self.last.is_partitioned = False

    def wait(self, seconds: float) -> None:
        for _ in range(round(seconds * 10)):
            end_s = self.clock.now_s + 0.1
            self.until(lambda end_s=end_s: self.clock.now_s >= end_s)  # type: ignore[misc]

    @property
    def transfers(self) -> int:
        return sum(isinstance(message, TransferLeadership) for node in self.nodes for _, message in node.sent)


@pytest.mark.slow
def test_leadership_moves_to_the_preferred_node_once_it_is_stable_and_stays_there() -> None:
    cluster = Prioritized(0, 1, 2)
    assert cluster.until(lambda: cluster.last.is_leading) >= WAIT_S - 0.2
    transfers = cluster.transfers
    cluster.wait(3 * WAIT_S)
    assert (cluster.last.is_leading, cluster.transfers) == (True, transfers)


def test_the_leader_waits_for_the_highest_priority_although_a_lower_one_is_stable_first() -> None:
    cluster = Prioritized(0, 0, 2)
    (middle,) = (node for node in cluster.nodes[:2] if node is not cluster.first_leader)
    middle.driver.replica._election.priority = 1
    cluster.last.is_partitioned = True
    cluster.wait(WAIT_S / 2)
    cluster.last.is_partitioned = False
    cluster.until(lambda: middle.is_leading or cluster.last.is_leading)
    assert cluster.last.is_leading


@pytest.mark.slow
def test_equal_priorities_cause_no_leadership_transfer() -> None:
    cluster = Prioritized(5, 5, 5)
    cluster.wait(2 * WAIT_S)
    assert cluster.transfers == 0


@pytest.mark.slow
def test_a_flapping_preferred_node_never_gets_leadership() -> None:
    cluster = Prioritized(0, 0, 1)
    for _ in range(4):
        cluster.last.is_partitioned = False
        cluster.wait(WAIT_S * 0.8)
        cluster.last.is_partitioned = True
        cluster.wait(0.4)
    assert (cluster.first_leader.is_leading, cluster.transfers) == (True, 0)


def test_a_preferred_node_with_a_full_disk_never_gets_leadership() -> None:
    cluster = Prioritized(0, 0, 1)
    cluster.last.driver.put(LogFull(True))
    cluster.wait(2 * WAIT_S)
    assert cluster.transfers == 0


@pytest.mark.parametrize("reports_lag", [True, pytest.param(False, marks=pytest.mark.slow)])
def test_a_preferred_node_that_does_not_keep_up_never_gets_leadership(reports_lag: bool) -> None:
    cluster = Prioritized(0, 0, 1)
    if not reports_lag:  # as an older release
        vars(cluster.last.driver.replica._health).update(is_lagging=False, watch_lag=lambda *_, **__: None)
    cluster.last.driver.apply_queue.stop()
    cluster.last.driver.replica._health.end_round = lambda **_: None  # type: ignore[method-assign]
    cluster.wait(2 * WAIT_S)
    assert cluster.transfers == 0


@pytest.mark.slow
def test_the_wait_doubles_if_the_preferred_node_loses_leadership_again() -> None:
    cluster = Prioritized(0, 0, 1)
    first_s = cluster.until(lambda: cluster.last.driver.replica.fence)
    cluster.wait(0.3)
    assert cluster.last.driver.replica.transfer_leadership(cluster.first_leader.number) is None
    cluster.until(lambda: cluster.first_leader.is_leading)
    assert cluster.until(lambda: cluster.last.is_leading) > 1.7 * first_s


def test_only_the_leader_has_a_fence_and_each_term_has_a_larger_one() -> None:
    cluster = Drivers()
    leader, fences = cluster.wait_for_leader(), []
    for _ in range(4):
        cluster.until(lambda leader=leader: leader.driver.replica.fence)  # type: ignore[misc]
        assert [node for node in cluster.nodes if node.driver.replica.fence] == [leader]
        fences.append(leader.driver.replica.fence)
        successor = NodeId(leader.number % 3 + 1)
        cluster.until(lambda one=leader, to=successor: not one.driver.replica.transfer_leadership(to))  # type: ignore[misc]
        leader = cluster[successor]
    assert fences == sorted(set(fences))
