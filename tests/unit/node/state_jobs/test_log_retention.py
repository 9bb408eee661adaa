"""How long the log is retained for a node that was sent a snapshot."""

import pytest

from replog.node.state_jobs.log_retention import STEP_IDLES_MAX, LogRetention
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.shared.peers import Peer
from tests.unit.node.drivers import Drivers

IDLE_S = 10.0
LATE_S = 1.001 * IDLE_S
NEWEST = Slot(100)


@pytest.fixture
def peer() -> Peer:
    """Return a peer that was at slot 5 when it was sent the snapshot of slot 50."""
    peer = Drivers()[1].driver.replica.peers[NodeId(2)]
    peer.held_through, peer.asked_round = Slot(5), 7
    return peer


@pytest.fixture
def catching_up(peer: Peer) -> LogRetention:
    """Return the log retention of the node that sent the snapshot at time 0."""
    replica = Drivers()[1].driver.replica
    replica.peers[peer.node] = peer
    catching_up = LogRetention(replica, IDLE_S)
    catching_up.on_state_sent(peer.node, Slot(50), 0.0)
    return catching_up


def test_the_log_is_retained_until_a_peer_has_caught_up(peer: Peer, catching_up: LogRetention) -> None:
    """The log is retained after the snapshot's slot, and then after the peer's position while the peer progresses."""
    peer.taken_before = 100
    assert catching_up.held_through(NEWEST, 0.0) == 50
    for step in range(10):
        peer.held_through = Slot(60 + step)
        assert catching_up.held_through(NEWEST, 5 * IDLE_S * step) == 60 + step
    peer.held_through = NEWEST
    assert catching_up.held_through(NEWEST, 50 * IDLE_S) == NEWEST


def test_the_log_is_retained_while_a_peer_is_receiving_the_snapshot(peer: Peer, catching_up: LogRetention) -> None:
    """The log is retained while the peer is still receiving the snapshot, and released if the peer then stalls."""
    peer.taken_before = 7
    for second in range(1000):
        assert catching_up.held_through(NEWEST, float(second)) == 50
    peer.taken_before = 8
    assert catching_up.held_through(NEWEST, 999 + STEP_IDLES_MAX * LATE_S) == NEWEST


def test_log_retention_for_a_disconnected_peer_expires(peer: Peer, catching_up: LogRetention) -> None:
    """The log is retained for a disconnected peer only for ``IDLE_S``, which gives it time to reconnect."""
    peer.close_link()
    assert catching_up.held_through(NEWEST, IDLE_S) == 50
    assert catching_up.held_through(NEWEST, LATE_S) == NEWEST


def test_no_log_is_retained_for_a_peer_whose_next_slots_were_compacted(peer: Peer, catching_up: LogRetention) -> None:
    """Nothing is retained for a peer whose next slots were already compacted, for example to free space."""
    catching_up._replica.local_state.compacted_through = Slot(51)
    assert catching_up.held_through(NEWEST, 0.0) == NEWEST
