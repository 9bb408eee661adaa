"""A single command goes first to the peers that its quorum needs. Every peer gets every message, in order."""

from pathlib import Path

import pytest

from replog.node.driver.peer_sender import DELAY_FACTOR_MAX, KEPT_MESSAGES_MAX, KEPT_TIMES_MAX, Thrifty
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.messages import FetchSnapshot, Message
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

KEEP_S = 0.002
PEERS = frozenset({NodeId(2), NodeId(3)})


def message(number: int) -> Message:
    """Return a numbered message whose content is irrelevant."""
    return FetchSnapshot(b"", number)


class Wire:
    """A harness for ``Thrifty`` that records the messages sent and controls the clock and the chosen slots."""

    def __init__(self, keep_s: float = KEEP_S) -> None:
        self.sent: list[tuple[int, list[Message]]] = []
        self.chosen_through = 0
        self.now_s = 10.0
        self.decisive = NodeId(0)
        self.thrift = Thrifty(
            keep_s, lambda peer, batch: self.sent.append((peer, batch)), self._is_chosen, lambda: self.decisive
        )
        self.thrift.follow(sorted(PEERS))

    def _is_chosen(self, slot: Slot) -> bool:
        return slot <= self.chosen_through

    def propose(self, slot: int, reachable: frozenset[NodeId] = PEERS) -> set[int]:
        """Send a single command as the node does, and return the peers that get it immediately."""
        spared = self.thrift.spare(Slot(slot), reachable, 1, self.now_s)
        for peer in reachable:
            if peer in spared:
                self.thrift.keep(peer, [message(slot)])
        return set(reachable) - set(spared)

    def wait(self, seconds: float) -> None:
        """Advance the clock, and send the deferred messages when they are due, as the driver does."""
        end_s = self.now_s + seconds
        while self.thrift.deadline_s <= end_s:
            self.now_s = self.thrift.deadline_s
            self.thrift.step(self.now_s)
        self.now_s = end_s

    def commit(self, answer_s: dict[int, float]) -> tuple[set[int], float]:
        """Run a command until the first peer answers it. Return the peers that got it at once, and its latency."""
        self._begin_turn()
        began_s, sent_count, asked = self.now_s, len(self.sent), self.propose(self.chosen_through + 1)
        answers = [(began_s + answer_s[peer], peer) for peer in asked]
        while self.thrift.deadline_s < min(answers)[0]:
            self.wait(self.thrift.deadline_s - self.now_s + 1e-9)
            answers += [(self.now_s + answer_s[peer], peer) for peer, _ in self.sent[sent_count:]]
        self.now_s, peer = min(answers)
        self._begin_turn()
        self.chosen_through, self.decisive = self.chosen_through + 1, NodeId(peer)
        return asked, self.now_s - began_s

    def _begin_turn(self) -> None:
        if self.now_s >= self.thrift.due_s:
            self.thrift.step(self.now_s)


@pytest.fixture
def wire() -> Wire:
    return Wire()


def test_peers_outside_the_quorum_get_deferred_messages_in_one_frame(wire: Wire) -> None:
    assert wire.propose(1) == {2}
    wire.chosen_through = 1
    wire.wait(KEEP_S / 2)
    assert wire.propose(2) == {2}
    wire.chosen_through = 2
    assert wire.sent == []
    wire.wait(2 * KEEP_S)
    assert wire.sent == [(3, [message(1), message(2)])]
    assert wire.propose(3) == {2}
    wire.wait(2 * KEEP_S)
    assert wire.sent[1:] == [(3, [message(3)])]


def test_timely_commits_extend_the_deferral_up_to_a_limit(wire: Wire) -> None:
    began_s = wire.now_s
    while not wire.sent:
        assert wire.now_s < began_s + (KEPT_TIMES_MAX + 1) * KEEP_S
        assert wire.propose(wire.chosen_through + 1) == {2}
        wire.chosen_through += 1
        wire.wait(KEEP_S / 4)
    assert wire.now_s > began_s + (KEPT_TIMES_MAX - 1) * KEEP_S
    assert wire.sent == [(3, [message(slot + 1) for slot in range(wire.chosen_through)])]


def test_later_proposals_do_not_extend_the_deferral_of_an_unchosen_slot(wire: Wire) -> None:
    for slot in range(1, 5):
        wire.propose(slot)
        wire.wait(0.4 * KEEP_S)
    assert wire.sent == [(3, [message(slot) for slot in range(1, 5)])]


def test_deferred_messages_are_sent_before_newer_ones(wire: Wire) -> None:
    wire.propose(1)
    assert wire.thrift.with_kept(NodeId(3), [message(7)]) == [message(1), message(7)]
    assert wire.thrift.with_kept(NodeId(3), [message(8)]) == [message(8)]
    assert wire.thrift.with_kept(NodeId(2), [message(9)]) == [message(9)]
    wire.wait(2 * KEEP_S)
    assert wire.sent == []


def test_a_slow_reply_causes_a_broadcast_and_then_another_preferred_peer(wire: Wire) -> None:
    wire.propose(1)
    wire.wait(2 * KEEP_S)
    assert wire.sent == [(3, [message(1)])]
    assert wire.propose(2) == {2, 3}
    wire.wait(200 * KEEP_S)
    assert wire.propose(3) == {3}


@pytest.mark.parametrize("factor", [0.5, 1.2, 2, 4, 8])
@pytest.mark.parametrize(("fast", "slow"), [(2, 3), (3, 2)])
def test_the_slower_peer_is_spared_whatever_a_commit_takes(wire: Wire, factor: float, fast: int, slow: int) -> None:
    answer_s = {fast: factor * KEEP_S, slow: 2.2 * factor * KEEP_S}
    asked = [wire.commit(answer_s)[0] for _ in range(200)][100:]
    assert asked.count({fast}) >= 90
    assert {slow} not in asked


def test_the_delay_follows_the_commit_time_down_and_has_a_limit(wire: Wire) -> None:
    for answer_s, held_up_s_max in [(100 * KEEP_S, 1.5 * DELAY_FACTOR_MAX * KEEP_S), (KEEP_S / 4, 1.5 * KEEP_S)]:
        for _ in range(1000):
            wire.commit({2: answer_s, 3: answer_s})
        wire.wait(2000 * KEEP_S)
        wire.commit({2: 0.0, 3: 0.0})
        wire.wait(2000 * KEEP_S)
        assert len(asked := wire.propose(wire.chosen_through + 1)) == 1
        wire.sent.clear()
        wire.wait(held_up_s_max + 1e-6)
        assert [peer for peer, _ in wire.sent] == list(PEERS - asked)


@pytest.mark.parametrize("reachable", [frozenset({NodeId(2)}), frozenset({NodeId(3)}), frozenset[NodeId]()])
def test_peers_needed_for_a_quorum_get_a_proposal_immediately(wire: Wire, reachable: frozenset[NodeId]) -> None:
    assert wire.propose(1, reachable) == reachable


def test_a_zero_delay_sends_a_proposal_to_all_peers() -> None:
    assert Wire(keep_s=0.0).propose(1) == PEERS


@pytest.mark.slow
async def test_a_replica_whose_messages_are_deferred_applies_the_last_command(tmp_path: Path) -> None:
    """With real nodes, every replica applies the last command although no further command follows it."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        for number in range(5):
            await client.submit(b"%d" % number, timeout=DEADLINE_S)
        await cluster.wait_until_converged()
        leader = await cluster.leader()
        goal = leader.node.applied_through
        await eventually(lambda: all(member.node.applied_through >= goal for member in cluster.running))


def test_the_number_of_deferred_messages_is_bounded() -> None:
    """The number of deferred messages is bounded, because a fast network commits many commands within the delay."""
    wire = Wire(keep_s=10.0)
    for slot in range(1, KEPT_MESSAGES_MAX + 1):
        assert wire.propose(slot) == {2}
        wire.chosen_through = slot
    assert wire.thrift.kept_count == KEPT_MESSAGES_MAX
    assert wire.propose(KEPT_MESSAGES_MAX + 1) == {2, 3}
    assert len(wire.thrift.with_kept(NodeId(3), [message(0)])) == KEPT_MESSAGES_MAX + 1


def test_new_peers_come_last_in_the_send_order() -> None:
    """After a membership change, remaining peers keep their order, new peers come last and removed ones are dropped."""
    wire = Wire()
    wire.thrift.follow([NodeId(4), NodeId(3)])
    there = frozenset({NodeId(3), NodeId(4)})
    assert wire.propose(1, there) == {3}
