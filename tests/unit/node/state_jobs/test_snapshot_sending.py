"""How a node shares its background jobs between a peer's snapshot and its own flushes."""

from __future__ import annotations

import pytest

from replog.node.interface.events import PeerMessages, StateJobDone
from replog.node.interface.state_store_jobs import ReadChunk
from replog.node.state_jobs.scheduler import CHEAP_FLUSH_KEYS
from replog.paxos.messages import FetchSnapshot, SnapshotChunk
from tests.unit.node.drivers import Drivers
from tests.unit.paxos.build import N2


class Sender:
    """A leader with a flushed state, and a peer that fetches it in chunks of 8 bytes."""

    def __init__(self, **options: int) -> None:
        self.cluster = Drivers(flush_interval_s=0.25, state_piece_bytes=8, **options)
        self.node = self.cluster.leader()
        self.node.submit(*[b"%64d" % number for number in range(200)])
        self.wait(1.0)

    @property
    def chunks(self) -> list[SnapshotChunk]:
        return [message for _peer, message in self.node.sent if isinstance(message, SnapshotChunk)]

    def wait(self, seconds: float) -> None:
        until_s = self.cluster.clock.now_s + seconds
        self.cluster.until(lambda: self.cluster.clock.now_s >= until_s)

    def fetch(self, stream: int = 1) -> None:
        """Request what follows the chunks that were sent."""
        name, position = next(((one.snapshot, one.position + 8) for one in reversed(self.chunks)), (b"", 0))
        self.node.driver.put(PeerMessages(N2, [FetchSnapshot(name, position, stream=stream)]))
        self.cluster.settle()


@pytest.mark.parametrize(("chunk_s", "count"), [(0.0, 4), (0.15, 1)])
def test_a_job_reads_several_chunks_unless_the_disk_is_slow_and_sends_each_once(chunk_s: float, count: int) -> None:
    sender = Sender()
    sender.fetch()
    node, link = sender.node, sender.node.driver.replica.peers[N2].link
    node.held_jobs = []
    for stream in range(2, 6):
        link.round_trips_s.clear()
        link.round_trips_s.append(0.001)  # until the distance is known, the window holds one chunk
        sender.fetch(stream)  # a repeated request, as after a timeout
        job = node.held_jobs.pop()
        assert isinstance(job, ReadChunk)
        sender.wait(chunk_s * job.count)
        node.driver.put(StateJobDone(job, job.perform(node.store), None))
        sender.cluster.settle()
    assert job.count == count
    data = b"".join(chunk.data for chunk in sender.chunks)
    assert data == job.snapshot.read(0, len(data))[0]


@pytest.mark.parametrize("urgency", ["none", "requested", "stopping", "half full", "cheap"])
def test_a_routine_flush_waits_for_a_snapshot_but_not_for_ever(urgency: str) -> None:
    sender = Sender(unflushed_keys_max=CHEAP_FLUSH_KEYS * (2 if urgency == "half full" else 100))
    jobs, began_s = sender.node.driver.jobs, sender.cluster.clock.now_s
    sender.fetch()
    flushes = jobs.flushes
    sender.node.submit(*[b"%d" % number for number in range(1 if urgency == "cheap" else CHEAP_FLUSH_KEYS + 1)])
    sender.cluster.settle()
    {"requested": jobs.flush_soon, "stopping": jobs.stop}.get(urgency, lambda: None)()
    while jobs.flushes == flushes:
        sender.fetch()
        sender.wait(0.2)
        assert sender.cluster.clock.now_s < began_s + 10.5
    assert (sender.cluster.clock.now_s > began_s + 1) == (urgency == "none")
