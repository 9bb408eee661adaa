"""Both sides of a follower's request for a read index."""

from random import Random

import pytest

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import ReadReady, Refusal
from replog.paxos.messages import Confirmed, HeartbeatReply, Outbound, ReadIndexReply, ReadIndexRequest
from replog.paxos.options import PaxosOptions
from replog.paxos.replication.follower_reads import FollowerReads
from replog.paxos.replication.read_index import ReadIndex
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers
from tests.unit.paxos.build import N1, N2, N3, THREE, ballot, local_state, sent


def follower(*, seed: int = 1, **options: int) -> tuple[FollowerReads, Outbox]:
    """Return the reads of n2, which has heard from n1."""
    outbox, peers, zero = Outbox(N2), Peers(N2, THREE), Slot(0)
    peers[N1].reply = HeartbeatReply(1, ballot(1), True, True, True, zero, zero, zero, zero)
    return FollowerReads(PaxosOptions(**options), outbox, peers, Random(seed)), outbox


def reply_to(request: object, slot: int) -> ReadIndexReply:
    assert isinstance(request, ReadIndexRequest)
    return ReadIndexReply(request.request, ballot(1), Slot(slot))


def test_a_reply_covers_only_the_reads_that_began_before_its_request() -> None:
    reads, outbox = follower()
    reads.read(1)
    reads.read(2)
    reads.step(N1, 0.0)
    reads.step(N1, 10.0)
    reads.read(3)
    first, repeated = sent(outbox)
    assert repeated == first
    reads.on_reply(reply_to(first, 7))
    reads.step(N1, 10.0)
    reads.on_reply(reply_to(repeated, 7))
    assert outbox.reads == [ReadReady(Slot(7), (1, 2))]
    reads.on_reply(reply_to(sent(outbox)[-1], 9))
    reads.step(N1, 10.0)
    assert outbox.reads[1:] == [ReadReady(Slot(9), (3,))]
    assert not reads.is_busy


def test_requests_overlap_and_a_reply_covers_the_earlier_ones_too() -> None:
    reads, outbox = follower()
    now_s = 0.0
    for read_id in (1, 2, 3):
        reads.read(read_id)
        reads.step(N1, now_s)
        if read_id > 1:
            assert len(outbox.sends) == read_id - 1
            reads.step(N1, now_s := reads.due_s)
    reads.on_reply(reply_to(sent(outbox)[1], 7))
    assert outbox.reads == [ReadReady(Slot(7), (1,)), ReadReady(Slot(7), (2,))]
    reads.step(None, now_s)
    assert outbox.reads_refused == [3]


def test_a_reply_to_an_earlier_process_is_ignored() -> None:
    (before, old_outbox), (after, outbox) = follower(seed=1), follower(seed=2)
    for reads in (before, after):
        reads.read(1)
        reads.step(N1, 0.0)
    after.on_reply(reply_to(sent(old_outbox)[0], 7))
    before.on_reply(reply_to(sent(outbox)[0], 7))
    assert outbox.reads == old_outbox.reads == []


@pytest.mark.parametrize("leader", [None, N2, N3])
def test_reads_are_refused_unless_another_node_is_known_to_lead(leader: NodeId | None) -> None:
    reads, outbox = follower()
    reads.read(1)
    reads.step(leader, 0.0)
    assert (outbox.reads_refused, outbox.sends, reads.is_busy) == ([1], [], False)


def test_the_number_of_waiting_reads_is_limited() -> None:
    reads, _ = follower(reads_waiting_max=1)
    assert [reads.read(1), reads.read(2)] == [None, Refusal.OVERLOADED]


def leader() -> tuple[ReadIndex, Outbox]:
    outbox = Outbox(N1)
    reads = ReadIndex(PaxosOptions(), outbox, local_state())
    reads.begin_ballot(ballot(1))
    return reads, outbox


def confirm(reads: ReadIndex, outbox: Outbox, round_: int, chosen_through: int = 8) -> list[Outbound]:
    """Deliver a quorum's confirmations, and return the messages that they cause."""
    outbox.clear()
    for voter in (N1, N3):
        reads.on_confirmed(voter, Confirmed(ballot(1), round_))
    reads.answer_followers(Slot(chosen_through))
    return outbox.sends


def test_a_request_needs_a_round_that_began_after_it_arrived() -> None:
    reads, outbox = leader()
    reads.on_request(N2, ReadIndexRequest(20))
    reads.begin_round(Slot(7), 0.0)
    reads.on_request(N3, ReadIndexRequest(30))
    assert confirm(reads, outbox, 1) == [Outbound(N2, ReadIndexReply(20, ballot(1), Slot(7)))]
    reads.begin_round(Slot(8), 0.0)
    assert confirm(reads, outbox, 2) == [Outbound(N3, ReadIndexReply(30, ballot(1), Slot(8)))]
    assert not reads.is_busy()


def test_a_follower_gets_no_index_that_is_not_chosen_yet() -> None:
    reads, outbox = leader()
    reads.on_request(N2, ReadIndexRequest(20))
    reads.read(1)
    reads.begin_round(Slot(7), 0.0, is_chosen=False)
    assert confirm(reads, outbox, 1) == []
    reads.begin_round(Slot(7), 0.0)
    assert confirm(reads, outbox, 2) == [Outbound(N2, ReadIndexReply(20, ballot(1), Slot(7)))]


def test_an_index_that_covers_an_announced_vote_is_sent_once_it_is_chosen() -> None:
    reads, outbox = leader()
    reads.on_request(N2, ReadIndexRequest(20))
    reads.begin_round(Slot(7), 0.0)
    assert confirm(reads, outbox, 1, chosen_through=6) == []
    reads.answer_followers(Slot(7))
    assert outbox.sends == [Outbound(N2, ReadIndexReply(20, ballot(1), Slot(7)))]


def test_a_deposed_leader_drops_the_requests() -> None:
    reads, outbox = leader()
    reads.on_request(N2, ReadIndexRequest(20))
    reads.begin_round(Slot(7), 0.0)
    reads.refuse_all()
    assert confirm(reads, outbox, 1) == []
    assert not reads.is_busy()
