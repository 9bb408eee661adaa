"""How a node shares its background jobs between its flushes and a recovery: a peer's snapshot, or its own catch-up."""

import math

import pytest

from replog.node.interface.events import LogFull, PeerMessages, StateJobDone
from replog.node.interface.state_store_jobs import ReadChunk
from replog.node.state_jobs.scheduler import CHEAP_FLUSH_KEYS
from replog.paxos.messages import FetchSnapshot, SnapshotChunk
from replog.wire.client_messages import ChangeMembersRequest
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


@pytest.mark.slow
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


def test_a_full_log_ends_the_delay_of_a_flush() -> None:
    sender = Sender(unflushed_keys_max=100 * CHEAP_FLUSH_KEYS)
    jobs = sender.node.driver.jobs
    sender.fetch()
    flushes = jobs.flushes
    sender.node.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    sender.cluster.settle()

    def fetch_for_a_while() -> None:
        for _ in range(4):
            sender.fetch()
            sender.wait(0.2)

    fetch_for_a_while()
    assert jobs.flushes == flushes
    sender.node.driver.put(LogFull(is_full=True))
    fetch_for_a_while()
    assert jobs.flushes > flushes


def test_a_first_chunk_postpones_no_flush_because_its_snapshot_may_be_too_old() -> None:
    sender = Sender()
    jobs, flushes = sender.node.driver.jobs, sender.node.driver.jobs.flushes
    sender.node.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    for stream in range(1, 5):
        sender.node.driver.put(PeerMessages(N2, [FetchSnapshot(b"", 0, stream=stream)]))
        sender.wait(0.1)
    assert [chunk.position for chunk in sender.chunks] == [0] * 4
    assert jobs.flushes > flushes


@pytest.mark.parametrize(
    ("is_learner", "lag_slots", "pause_s"),
    [
        pytest.param(True, 3, 5.0, id="a learner that is far behind"),
        pytest.param(False, 3, 0.125, id="a voter that is as far behind"),
        pytest.param(True, 2, 0.125, id="a learner that is one turn behind"),
        pytest.param(True, 0, 0.125, id="a learner that has caught up"),
    ],
)
def test_a_routine_flush_waits_for_a_learner_to_catch_up_but_not_for_ever(
    is_learner: bool, lag_slots: int, pause_s: float
) -> None:
    cluster = Drivers(2, flush_interval_s=0.125, apply_slots_max=2, gather_s=0.0)
    leader = cluster.leader()
    (node,) = (one for one in cluster.nodes if one is not leader)
    jobs, state = node.driver.jobs, node.driver.replica.local_state
    if is_learner:
        leader.request(ChangeMembersRequest(1, (leader.number,), (node.number,)))
        cluster.until(lambda: not state.is_voting and leader.driver.replica.status().is_settled)

    def wait_for_flush() -> float:
        flushes = jobs.flushes
        return cluster.until(lambda: jobs.flushes > flushes)

    leader.submit(b"a")
    wait_for_flush()
    began_s = cluster.clock.now_s
    leader.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    cluster.until(lambda: node.driver.applier.buffer.keys > CHEAP_FLUSH_KEYS)
    node.driver.apply_queue.rests_until_s = math.inf  # it applies nothing more
    for _ in range(lag_slots):
        leader.submit(b"a")
        cluster.settle()
    cluster.until(lambda: state.chosen_through == state.applied_through + lag_slots)
    wait_for_flush()
    assert cluster.clock.now_s - began_s == pytest.approx(pause_s, abs=0.11)  # a resting node wakes for heartbeats


def test_a_learner_that_catches_up_ends_the_delay_of_its_flush() -> None:
    cluster = Drivers(2, flush_interval_s=0.125, apply_slots_max=2, gather_s=0.0)
    leader = cluster.leader()
    (node,) = (one for one in cluster.nodes if one is not leader)
    jobs, state = node.driver.jobs, node.driver.replica.local_state
    leader.request(ChangeMembersRequest(1, (leader.number,), (node.number,)))
    cluster.until(lambda: not state.is_voting and leader.driver.replica.status().is_settled)
    leader.submit(b"a")
    flushes = jobs.flushes
    cluster.until(lambda: jobs.flushes > flushes)

    flushes, began_s = jobs.flushes, cluster.clock.now_s
    leader.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    cluster.until(lambda: node.driver.applier.buffer.keys > CHEAP_FLUSH_KEYS)
    node.driver.apply_queue.rests_until_s = math.inf  # it applies nothing more
    for _ in range(3):
        leader.submit(b"a")
        cluster.settle()
    cluster.until(lambda: cluster.clock.now_s > began_s + 1)
    assert jobs.flushes == flushes

    node.driver.apply_queue.rests_until_s = 0.0
    cluster.until(lambda: state.applied_through == state.chosen_through)
    caught_up_s = cluster.clock.now_s
    cluster.until(lambda: jobs.flushes > flushes)
    assert cluster.clock.now_s - caught_up_s < 0.25  # simulated time; the delay alone would last 4 s more
