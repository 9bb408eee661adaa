"""The window of catch-up and snapshots. ``tests/unit/sim/test_slow_links.py`` runs it on whole clusters."""

from random import Random

import pytest

from replog.paxos.ballot import Slot
from replog.paxos.catch_up.responder import CatchUpResponder
from replog.paxos.messages import FetchSnapshot, Learn, LearnRequest, Message, SnapshotChunk
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.link_quality import LinkQuality
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer
from replog.paxos.shared.send_window import STREAM_PIECES_MAX, SendWindow
from tests.unit.paxos.build import N1, N2, N3, acceptor, ballot, checksum, local_state, record, recovered, sent
from tests.unit.paxos.replication.test_learner import LearnerHarness

SIZE = 200
IMAGE = bytes(range(SIZE))


class Source:
    """A responder with a log of ``SIZE`` slots and a snapshot of as many bytes, which it reads in random pieces."""

    def __init__(self, random: Random) -> None:
        self.random, self.turn, self.peer = random, Outbox(N2), Peer(N1)
        self.peer.link.round_trips_s.append(0.1)
        self.role = CatchUpResponder(PaxosOptions(), self.turn, local_state(recovered(chosen_through=SIZE), node=N2))
        self.units_sent = 0

    def receive(self, message: Message) -> None:
        if isinstance(message, FetchSnapshot):
            self.role.on_fetch_snapshot(self.peer, message)
        elif isinstance(message, LearnRequest):
            self.role.on_learn_request(self.peer, message)

    def finish_read(self) -> None:
        count = self.random.randint(1, 5)
        if self.turn.slot_reads:
            read = self.turn.slot_reads.pop()
            slots = range(read.from_slot, read.through + 1)[:count]
            self.units_sent += len(slots)
            self.role.on_slots_read(self.peer, [record(slot, ballot(1)) for slot in slots])
        elif self.turn.chunks_to_send:
            position = self.turn.chunks_to_send.pop(0).position
            data = IMAGE[position : position + count]
            self.units_sent += len(data)
            chunk = SnapshotChunk(b"i", Slot(SIZE), position, checksum(data), position + count >= SIZE, data)
            self.turn.send(N1, chunk)
            self.role.on_chunk_sent(self.peer, chunk)


def carry(turn: Outbox, random: Random, fault_rate: float) -> list[Message]:
    """Return the messages that arrive in one step. A fault reorders, loses or doubles one."""
    if not turn.sends or random.random() < 0.5:
        return []
    if random.random() >= fault_rate:
        return [turn.sends.pop(0).message]
    return [turn.sends.pop(random.randrange(len(turn.sends))).message] * random.randrange(3)


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("is_snapshot", [False, True])
def test_a_stream_arrives_whole_despite_faults_and_only_once_without_them(is_snapshot: bool, seed: int) -> None:
    random, fault_rate = Random(seed), 0.1 * (seed % 3)
    source, role, stored, in_flight_max = Source(random), LearnerHarness(), b"", 0
    role.say(N2, SIZE, SIZE * is_snapshot)
    for step in range(20_000):
        now_s = step / 200
        role.ask(now_s)
        for message in carry(role.turn, random, fault_rate):
            source.receive(message)
        source.finish_read()
        in_flight_max = max(in_flight_max, len(source.turn.sends))
        for message in carry(source.turn, random, fault_rate):
            if isinstance(message, Learn):
                role.learn(N2, *message.slots, chosen_through=SIZE)
            elif isinstance(message, SnapshotChunk):
                role.catch_up.on_snapshot_chunk(role.peers[N2], message, now_s)
        if role.turn.chunks_received and random.random() < 0.4:
            chunk = role.turn.chunks_received.pop()
            assert (chunk.position, role.turn.chunks_received) == (len(stored), [])
            stored += chunk.data
            if chunk.is_last:
                break
            role.catch_up.on_chunk_stored(b"i", len(stored), now_s)
        if role.local_state.received_through == SIZE:
            break
    assert (stored if is_snapshot else bytes(one.slot - 1 for one in role.turn.records)) == IMAGE
    if not fault_rate:
        assert source.units_sent == SIZE
        assert 4 < in_flight_max <= STREAM_PIECES_MAX


def test_an_unreadable_slot_is_reported_only_once_the_peer_asks_for_it() -> None:
    source = Source(Random(0))
    source.receive(LearnRequest(Slot(1), Slot(9), 1))
    source.role.on_slots_read(source.peer, [record(1, ballot(1))])
    source.role.on_slots_read(source.peer, [])
    assert len(source.turn.sends) == 1
    source.receive(LearnRequest(Slot(2), Slot(9), 1))
    source.role.on_slots_read(source.peer, [])
    assert sent(source.turn)[1:] == [Learn(Slot(SIZE), ())]


def test_the_window_grows_to_its_limit_shrinks_under_delay_and_recovers_if_the_delay_is_not_its_own() -> None:
    options, link = PaxosOptions(), LinkQuality()
    link.round_trips_s.append(0.01)
    window = SendWindow(options, link, 1, b"i", 0)

    def bytes_after(round_trips: int, round_trip_s: float) -> int:
        for _ in range(round_trips):
            before = window.position
            while window.has_room:
                window.on_sent(window.position + window.piece_bytes(2**20), window.piece_bytes(2**20))
            link.round_trips_s.append(round_trip_s)
            window.acknowledge(window.position, 0)
        return window.position - before

    assert bytes_after(8, 0.01) == options.peer_in_flight_bytes_max
    assert bytes_after(15, 0.25) == 128 * 1024
    assert bytes_after(70, 0.25) == options.peer_in_flight_bytes_max


@pytest.mark.parametrize(("chosen_per_s", "sources"), [(1, [N2] * 8), (3, [N2] * 5 + [N3] * 3)])
def test_the_nearest_source_is_kept_unless_the_receiver_loses_ground(chosen_per_s: int, sources: list[int]) -> None:
    role = LearnerHarness()
    role.peers[N2].link.shortest_s, role.peers[N3].link.shortest_s = 0.001, 0.1
    for second in range(8):
        for node in (N2, N3):
            role.say(node, 50 + second * chosen_per_s, 0)
        role.ask(float(second))
        piece = (record(2 * second + offset, ballot(1)) for offset in (1, 2))
        role.learn(role.turn.sends[-1].target, *piece, chosen_through=50)
    assert [outbound.target for outbound in role.turn.sends] == sources


def test_a_receiver_stops_requesting_while_too_many_bytes_await_their_fsync() -> None:
    role = LearnerHarness(options=PaxosOptions(window_bytes=100, batch_bytes_max=100))
    role.say(N2, 8, 0)
    role.ask(0.0)
    role.learn(N2, record(1, ballot(1), bytes(100)), chosen_through=8)
    assert len(role.ask(0.0)) == 1
    role.learner.on_durable(role.turn.records)
    role.advance()
    assert role.ask(0.0)[1:] == [LearnRequest(Slot(2), Slot(8))]


@pytest.mark.parametrize(("log", "end"), [("....", 4), ("..ss", 2), (".s.s", 3), (".s..", 4), (".L..", 1), ("s.Ls", 4)])
def test_a_request_leaves_out_accepted_slots_except_small_ones_between_gaps(log: str, end: int) -> None:
    sizes = {"s": 10, "L": 200_000}
    held = tuple(record(slot, ballot(1), bytes(sizes[kind])) for slot, kind in enumerate(log, 1) if kind in sizes)
    assert acceptor(Outbox(N1), recovered(promise=ballot(1), accepted=held)).gap_end(Slot(1), Slot(4)) == end


def test_an_empty_last_chunk_ends_a_transfer_that_resumes_with_every_byte_stored() -> None:
    role = LearnerHarness()
    role.say(N2, SIZE, SIZE)
    role.ask(0.0)
    for position, data in ((0, IMAGE[:5]), (SIZE, b"")):
        chunk = SnapshotChunk(b"i", Slot(SIZE), position, checksum(data), not data, data)
        role.catch_up.on_snapshot_chunk(role.peers[N2], chunk, 0.0)
        if data:
            role.catch_up.on_chunk_stored(b"i", SIZE, 0.0)
    assert [(chunk.position, chunk.is_last) for chunk in role.turn.chunks_received] == [(0, False), (SIZE, True)]


@pytest.mark.parametrize("lost_bytes", [0, 1])
def test_a_timeout_shrinks_the_window_of_a_snapshot_only_if_chunks_are_missing(lost_bytes: int) -> None:
    """Each long flush of the sender causes a timeout, so a busy sender would otherwise never reach its full rate."""
    source = Source(Random(0))
    source.receive(FetchSnapshot(b"i", 0, stream=1))
    window = source.peer.window
    assert window is not None
    initial = window.piece_bytes(2**20)
    window.on_sent(2**23, 2**23)
    source.receive(FetchSnapshot(b"i", 2**23, stream=1))
    source.receive(FetchSnapshot(b"i", 2**23 - lost_bytes, stream=2))
    assert source.peer.window.piece_bytes(2**20) == (initial if lost_bytes else 2**20)


def test_a_batch_has_only_chunks_that_the_window_would_allow_one_by_one() -> None:
    random, link = Random(1), LinkQuality()
    link.round_trips_s.append(0.001)
    window, counts = SendWindow(PaxosOptions(), link, 1, b"i", 0), set()
    for _ in range(500):
        while window.has_room:
            size, count = window.next_batch(2 ** random.randint(14, 22))
            counts.add(count)
            for _ in range(count):
                assert window.has_room
                window.on_sent(window.position + size, size)
        window.acknowledge(window.position - random.randrange(2**22), 0)
    assert counts == {1, 2, 3, 4}
