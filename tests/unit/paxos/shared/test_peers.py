"""P9: the position that a node remembers of a peer, to detect a rollback of its disk."""

import pytest

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, NodeId, Slot
from replog.paxos.messages import HeartbeatReply
from replog.paxos.shared.peers import Peer


@pytest.mark.parametrize(
    ("reports", "remembered"),
    [
        ([(100, False), (150, False)], 150),
        ([(100, False), (60, True), (150, True)], 100),
        ([(100, False), (150, True), (120, False)], 120),
        ([(60, True), (150, True)], 150),
    ],
)
def test_an_abstaining_peer_does_not_raise_a_position_that_is_remembered_from_before(reports, remembered):
    peer = Peer(NodeId(2))
    for slot, is_abstaining in reports:
        position = (Slot(slot), Slot(slot), BEFORE_LOG, BEFORE_LOG)
        reply = HeartbeatReply(1, BALLOT_ZERO, False, True, not is_abstaining, *position, is_abstaining=is_abstaining)
        peer.hear(reply, 1, asked_at_s=0.0)
    assert peer.remembered(b"disk").log_through == remembered
