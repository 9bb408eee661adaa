"""Sharing open snapshots between readers, and the log retention that they cause."""

import pytest

from replog.node.interface.events import ClientMessages, LogTrimmed, PeerClosed
from replog.node.interface.state_store_jobs import Asked, SendPiece
from replog.node.state_jobs.open_snapshots import SNAPSHOTS_MAX, OpenSnapshots
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.catch_up.snapshot_fetch import retry_period_s
from replog.paxos.effects import SendChunk
from replog.paxos.messages import FetchSnapshot, SnapshotChunk
from replog.storage.state.memory_store import MemoryStateStore
from replog.wire.client_messages import FetchState, StatePiece
from tests.unit.node.drivers import Drivers, FakeClientLink

JOINER = NodeId(2)
IDLE_S = 10.0


class Source:
    """A node whose snapshot has several chunks, with helpers to fetch it as a replica or as a backup client."""

    def __init__(self) -> None:
        self.cluster = Drivers(count=1, state_piece_bytes=1000, flush_interval_s=0.01, image_idle_max_s=IDLE_S)
        self.node = self.cluster.leader()
        self.chunks: list[SnapshotChunk] = []
        self.node.send = lambda _peer, messages: self.chunks.extend(  # type: ignore[assignment]
            message for message in messages if isinstance(message, SnapshotChunk)
        )
        self.node.compact = lambda through: self.node.driver.put(LogTrimmed(through))  # type: ignore[method-assign]
        self.write(*[b"%060d" % number for number in range(100)])

    def write(self, *payloads: bytes) -> None:
        """Commit commands, flush the state, and let the node compact the log as far as it may."""
        self.node.submit(*payloads)
        self.cluster.until(lambda: self.node.driver.jobs.is_durable)
        self.cluster.clock.now_s += 1.0
        self.node.driver.is_due = True
        self.cluster.settle()

    def fetch(self) -> SnapshotChunk:
        """Fetch the next snapshot chunk as the joining replica."""
        name, position = b"", 0
        if self.chunks:
            name, position = self.chunks[-1].snapshot, self.chunks[-1].position + len(self.chunks[-1].data)
        count = len(self.chunks)
        self.node.driver.jobs.send(SendChunk(JOINER, name, position))
        self.node.driver.is_due = True
        self.cluster.until(lambda: len(self.chunks) > count)
        return self.chunks[-1]

    def save(self, link: FakeClientLink, snapshot: bytes = b"", position: int = 0) -> StatePiece:
        """Fetch one snapshot chunk as a backup client."""
        link.received.clear()
        self.node.driver.put(ClientMessages(link.number, [FetchState(snapshot, position)]))
        self.cluster.until(lambda: any(isinstance(message, StatePiece) for message in link.received))
        return next(message for message in link.received if isinstance(message, StatePiece))

    @property
    def floor(self) -> Slot:
        return self.node.driver.replica.compacted_through


class LossyTransfer:
    """Three nodes. One has fetched the first chunk of a snapshot, and its further requests are lost."""

    def __init__(self) -> None:
        self.cluster = Drivers(state_piece_bytes=1000, flush_interval_s=0.01, image_idle_max_s=0.5, log_tail_slots=0)
        self.leader = self.cluster.leader()
        self.receiver = next(node for node in self.cluster.nodes if node is not self.leader)
        for node in self.cluster.nodes:
            node.is_compacting = True
        self.receiver.is_partitioned = True
        self.leader.submit(*[b"%060d" % number for number in range(100)])
        self.write_for(5)
        self.receiver.is_partitioned = False
        self.receiver.drops = lambda message: isinstance(message, FetchSnapshot) and message.position > 0
        self.cluster.until(lambda: self.receiver.driver.replica.fetched_bytes)
        (self.sender,) = [node for node in self.cluster.nodes if node.driver.jobs.chunks_sent]

    def write_for(self, seconds: int) -> None:
        """Commit one command a second, so that a new snapshot would differ from an open one."""
        for _ in range(seconds):
            self.leader.submit(b"more")
            end_s = self.cluster.clock.now_s + 1.0
            self.cluster.until(lambda end_s=end_s: self.cluster.clock.now_s >= end_s)

    @property
    def open_count(self) -> int:
        return len(self.sender.driver.jobs._snapshots._kept)


@pytest.mark.slow
def test_a_snapshot_stays_open_while_its_receiver_backs_off() -> None:
    """A transfer resumes after a backoff that is longer than ``image_idle_max_s``, and its end closes the snapshot."""
    transfer = LossyTransfer()
    transfer.write_for(1)
    transfer.receiver.drops = lambda _message: False
    transfer.cluster.until(lambda: transfer.receiver.snapshots_installed)
    sent = [message for node in transfer.cluster.nodes for _, message in node.sent]
    assert len({message.snapshot for message in sent if isinstance(message, SnapshotChunk)}) == 1
    transfer.write_for(2)
    assert transfer.open_count == 0


@pytest.mark.slow
@pytest.mark.parametrize("is_connected", [True, False])
def test_the_snapshot_of_a_receiver_that_never_continues_is_closed(is_connected: bool) -> None:
    """A connected receiver has its retry period, and a disconnected one only ``image_idle_max_s``."""
    transfer = LossyTransfer()
    transfer.receiver.drops = lambda message: isinstance(message, FetchSnapshot)
    if is_connected:
        transfer.write_for(int(retry_period_s(transfer.sender.driver.replica.options)) - 1)
    else:
        transfer.receiver.is_partitioned = True
        transfer.sender.driver.put(PeerClosed(transfer.receiver.number))
    assert transfer.open_count == 1
    transfer.write_for(3)
    assert transfer.open_count == 0


def test_a_new_snapshot_reader_does_not_disturb_a_reader_of_an_older_one() -> None:
    """A new reader gets a snapshot of the current state, and a reader of an older snapshot can still continue."""
    source = Source()
    first = source.fetch()
    source.write(b"more")
    piece = source.save(source.node.connect_client("backup"))
    assert piece.applied_through > first.applied_through
    second = source.fetch()
    assert (second.snapshot, second.position) == (first.snapshot, len(first.data))


def test_a_reader_resumes_a_closed_snapshot_if_the_state_is_unchanged() -> None:
    """A reader resumes a closed snapshot, because reopening an unchanged state gives the same bytes.

    A slow reader that had to restart each time would never finish.
    """
    source = Source()
    first = source.fetch()
    source.node.driver.jobs._snapshots.close()
    second = source.fetch()
    assert (second.snapshot, second.position) == (first.snapshot, len(first.data))


def test_a_backups_snapshot_stays_open_while_its_connection_drains() -> None:
    """A backup's snapshot stays open while its connection drains, and is closed once the connection stalls."""
    source = Source()
    link = source.node.connect_client("backup")
    first = source.save(link)
    for seconds in range(2 * int(IDLE_S)):
        link.unsent_bytes = 1000 - seconds
        source.write(b"more")
    link.unsent_bytes = 0
    second = source.save(link, first.snapshot, len(first.data))
    assert (second.snapshot, second.position) == (first.snapshot, len(first.data))
    link.unsent_bytes = 1
    for _ in range(2 * int(IDLE_S)):
        source.write(b"more")
    assert source.save(source.node.connect_client("again"), first.snapshot, len(first.data)).snapshot != first.snapshot


def test_a_backup_does_not_hold_back_log_compaction() -> None:
    """A backup does not hold back log compaction, because restoring it needs no later slots."""
    source = Source()
    piece = source.save(source.node.connect_client("backup"))
    source.write(b"more")
    assert source.floor > piece.applied_through


def test_the_log_after_a_snapshot_is_retained_for_the_fetching_node() -> None:
    """The log after a snapshot is retained for the fetching node, until that node has been idle for ``IDLE_S``."""
    source = Source()
    fetched = source.fetch()
    source.write(b"more")
    assert source.floor == fetched.applied_through
    source.cluster.clock.now_s += IDLE_S
    source.write(b"yet more")
    assert source.floor > fetched.applied_through


def test_a_log_short_of_space_is_compacted_despite_a_snapshot_transfer() -> None:
    """A log that is short of space is compacted despite a fetching node, so that no command has to be refused.

    The fetching node then starts over with a newer snapshot.
    """
    source = Source()
    fetched = source.fetch()
    source.write(b"more")
    source.node.is_log_short = True
    source.write(b"yet more")
    assert source.floor > fetched.applied_through
    again = source.fetch()
    assert (again.position, again.applied_through >= source.floor) == (0, True)


def test_a_snapshot_older_than_the_compaction_point_retains_no_log() -> None:
    """A snapshot older than the compaction point retains no log, because no node can catch up from it."""
    source = Source()
    source.fetch()
    source.node.is_log_short = True
    source.write(b"more")
    source.node.is_log_short = False
    before = source.floor
    source.write(b"yet more")
    assert source.floor > before


def test_open_snapshots_are_evicted_at_the_limit() -> None:
    """At the limit of open snapshots, the least recently used one is closed, and backups are evicted before nodes."""
    node = Drivers()[1]
    store, kept, link = MemoryStateStore(), OpenSnapshots(node.driver.replica, IDLE_S), node.connect_client("backup")
    names = []
    for number in range(SNAPSHOTS_MAX + 1):
        store.begin_flush(Slot(number + 1))
        store.flush()
        store.end_flush()
        asked: Asked = SendPiece(link, b"", 0) if number else SendChunk(JOINER, b"", 0)
        assert kept.find(asked, store.durable_through, float(number)) is None
        snapshot = store.open_snapshot()
        names.append(snapshot.name)
        kept.add(snapshot, asked, float(number))
    newest = Slot(SNAPSHOTS_MAX + 2)
    found = [kept.find(SendPiece(link, name, 0), newest, 9.0) is not None for name in names]
    assert found == [True, False, *[True] * (SNAPSHOTS_MAX - 1)]
