"""A leader tells a follower of each commit at once, but only while that follower's readers wait."""

from replog.paxos.ballot import NodeId
from replog.paxos.messages import Heartbeat, ReadIndexReply
from tests.unit.paxos.test_replica import ThreeReplicas


def started() -> tuple[ThreeReplicas, NodeId, NodeId]:
    trio = ThreeReplicas()
    trio.run(1.0)
    trio.effects.clear()
    first, second = (node for node in trio.replicas if node != trio.leader())
    return trio, first, second


def write(trio: ThreeReplicas) -> None:
    trio.replicas[trio.leader()].submit(b"command")
    trio.take(trio.leader())
    trio.deliver()


def await_commits(trio: ThreeReplicas, node: NodeId, *, is_awaited: bool = True) -> None:
    trio.replicas[node].await_commits(is_awaited=is_awaited)
    trio.take(node)
    trio.deliver()


def lag(trio: ThreeReplicas, node: NodeId) -> int:
    return trio.replicas[trio.leader()].chosen_through - trio.replicas[node].chosen_through


def count(trio: ThreeReplicas, kind: type) -> int:
    return sum(type(outbound.message) is kind for _, effects in trio.effects for outbound in effects.send)


def test_only_a_waiting_follower_hears_of_commits_before_time_passes() -> None:
    trio, waiting, other = started()
    write(trio)
    assert (lag(trio, waiting), count(trio, ReadIndexReply)) == (1, 0)
    await_commits(trio, waiting)
    assert lag(trio, waiting) == 0
    write(trio)
    assert (lag(trio, waiting), lag(trio, other), count(trio, ReadIndexReply)) == (0, 1, 2)
    await_commits(trio, waiting, is_awaited=False)
    trio.run(0.2)
    write(trio)
    assert count(trio, ReadIndexReply) == 2


def test_readers_that_come_and_go_cost_one_heartbeat_per_round() -> None:
    trio, waiting, _ = started()
    for is_awaited in (True, False) * 5:
        await_commits(trio, waiting, is_awaited=is_awaited)
    assert count(trio, Heartbeat) == 1


def test_the_next_leader_announces_its_commits_too() -> None:
    trio, waiting, other = started()
    await_commits(trio, waiting)
    trio.run(0.2)
    trio.replicas[trio.leader()].transfer_leadership(other)
    trio.run(0.02)
    write(trio)
    assert (trio.leader(), lag(trio, waiting)) == (other, 0)


def test_an_accept_in_the_same_turn_replaces_the_announcement() -> None:
    trio, waiting, _ = started()
    await_commits(trio, waiting)
    trio.effects.clear()
    leader = trio.replicas[trio.leader()]
    leader.submit(b"first")
    trio.take(leader.node)
    leader.submit(b"second")  # proposed in the turn in which the first is chosen
    trio.deliver()
    assert (lag(trio, waiting), count(trio, ReadIndexReply)) == (0, 1)
