"""What a leader with open proposals sends to a voter that waits for commits or is far behind."""

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.messages import HeartbeatReply, ReadIndexReply
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.inflight import Inflight
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers
from tests.unit.paxos.build import N1, N2, N3, accept, ballot, checksum, members, sent

CHOSEN = Slot(1000)


def leading() -> tuple[Inflight, Outbox, Peers]:
    """Return a leader that has proposed two slots. It and n2 have chosen the first, which is ``CHOSEN``."""
    turn, (state, peers) = Outbox(N1), members()
    inflight = Inflight(PaxosOptions(), turn, state, peers)
    inflight.reset(ballot(1))
    inflight.chosen_through, inflight.next_slot = Slot(CHOSEN - 1), CHOSEN
    for _ in range(2):
        inflight.propose(b"v", checksum(b"v"))
    for voter in (N1, N2):
        inflight.count_vote(voter, CHOSEN, CHOSEN)
    inflight.advance(N2)
    turn.sends.clear()
    return inflight, turn, peers


def reply_at(slot: Slot) -> HeartbeatReply:
    return HeartbeatReply(1, ballot(1), False, True, True, slot, slot, BEFORE_LOG, BEFORE_LOG)


def test_an_announcement_leaves_out_the_open_slots() -> None:
    inflight, turn, peers = leading()
    peers.awaiting_commits[N3] = peers[N3]
    inflight.announce_commit()
    assert sent(turn) == [ReadIndexReply(0, ballot(1), CHOSEN)]


def test_a_paused_voter_gets_the_open_slots_once_it_has_caught_up() -> None:
    """Nothing else resends them, and the quorum may need this voter by then."""
    inflight, turn, peers = leading()
    inflight.pause_if_behind(peers[N3], reply_at(BEFORE_LOG))
    inflight.propose(b"v", checksum(b"v"))
    assert [outbound.target for outbound in turn.sends] == [N2]
    inflight.pause_if_behind(peers[N3], reply_at(CHOSEN))
    resent = [outbound.message for outbound in turn.sends if outbound.target == N3]
    assert resent == [accept(CHOSEN + ahead, ballot(1), chosen_through=CHOSEN) for ahead in (1, 2)]
