"""Linearizable reads on followers, and reads with a minimum slot, on a cluster of drivers."""

import pytest

from replog.apply.outcomes import Replies
from replog.node.clients.reads import WAIT_S_MAX
from replog.node.interface.events import PeerMessages
from replog.paxos.messages import ReadIndexReply, ReadIndexRequest
from replog.wire.client_messages import BEHIND, NotLeader, Query, QueryAnswers, QueryRefused
from tests.unit.node.drivers import DrivenNode, Drivers

LOCAL_READ = Query(1, False, [b"a"], is_local=True)


class Cluster(Drivers):
    """Three nodes with a leader, and one follower that the test reads from."""

    def __init__(self) -> None:
        super().__init__(thrift_s=0.0)
        self.current_leader = self.leader()
        self.follower = next(node for node in self.nodes if node is not self.current_leader)
        self.wait(0.3)

    def wait(self, seconds: float) -> None:
        end_s = self.clock.now_s + seconds
        self.until(lambda: self.clock.now_s >= end_s)

    def write(self) -> int:
        """Commit the command ``a`` without advancing the clock by a heartbeat, and return its slot."""
        count = len(self.current_leader.received(Replies))
        self.current_leader.submit(b"a")
        self.until(lambda: len(self.current_leader.received(Replies)) > count)
        slot: int = self.current_leader.received(Replies)[-1].slot
        return slot


def answers(node: DrivenNode) -> list[bytes]:
    return [answer for message in node.received(QueryAnswers) for answer in message.answers]


def test_a_follower_sees_an_acknowledged_write_without_waiting_for_a_heartbeat() -> None:
    cluster = Cluster()
    slot = cluster.write()
    assert cluster.follower.driver.applied_through < slot
    cluster.follower.request(LOCAL_READ)
    cluster.settle()
    assert answers(cluster.follower) == [b"1"]
    assert cluster.follower.received(NotLeader) == []


def test_a_follower_redirects_a_client_that_did_not_ask_for_a_local_read() -> None:
    cluster = Cluster()
    cluster.follower.request(Query(1, False, [b"a"]))
    cluster.settle()
    assert [message.code for message in cluster.follower.received(QueryRefused)] == ["not_leader"]


def test_a_partitioned_follower_refuses_instead_of_answering_from_its_old_state() -> None:
    cluster = Cluster()
    cluster.follower.is_partitioned = True
    cluster.write()
    cluster.follower.request(LOCAL_READ)
    cluster.until(lambda: cluster.follower.received(QueryRefused))
    assert answers(cluster.follower) == []
    assert cluster.follower.received(NotLeader)


def test_a_leader_without_a_quorum_gives_no_read_index() -> None:
    cluster = Cluster()
    cluster.current_leader.is_partitioned = True
    cluster.current_leader.driver.put(PeerMessages(cluster.follower.number, [ReadIndexRequest(5)]))
    cluster.until(lambda: not cluster.current_leader.is_leading)
    assert not [message for _, message in cluster.current_leader.sent if isinstance(message, ReadIndexReply)]


@pytest.mark.parametrize("is_stale", [True, False])
def test_a_read_waits_for_its_min_slot_and_does_not_hold_up_others(is_stale: bool) -> None:
    cluster = Cluster()
    slot = cluster.current_leader.driver.applied_through + 1
    cluster.follower.request(Query(1, is_stale, [b"a"], slot, is_local=True), Query(2, is_stale, [b"a"], is_local=True))
    cluster.settle()
    assert [message.first_id for message in cluster.follower.received(QueryAnswers)] == [2]
    assert cluster.write() == slot
    cluster.until(lambda: len(answers(cluster.follower)) == 2)
    assert answers(cluster.follower) == [b"0", b"1"]


@pytest.mark.parametrize("is_leading", [True, False])
def test_an_unreached_min_slot_is_refused_and_only_a_follower_redirects(is_leading: bool) -> None:
    cluster = Cluster()
    node = cluster.current_leader if is_leading else cluster.follower
    node.request(Query(1, True, [b"a"], 2**62))
    assert cluster.until(lambda: node.received(QueryRefused)) >= WAIT_S_MAX
    assert [message.code for message in node.received(QueryRefused)] == [BEHIND]
    assert bool(node.received(NotLeader)) != is_leading
    assert node.driver.dispatcher._quota.bytes == 0


@pytest.mark.parametrize("is_stale", [True, False])
def test_a_node_that_became_a_witness_while_a_read_waited_does_not_answer_it(is_stale: bool) -> None:
    """A joining node learns only from the log that it is a witness, and stops updating its state."""
    cluster = Cluster()
    cluster.follower.request(
        Query(1, is_stale, [b"a"], cluster.current_leader.driver.applied_through + 1, is_local=True)
    )
    cluster.settle()
    cluster.follower.driver.applier.strip()
    cluster.write()
    cluster.until(lambda: cluster.follower.received(QueryRefused) or answers(cluster.follower))
    assert answers(cluster.follower) == []
