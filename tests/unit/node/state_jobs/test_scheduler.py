"""The order of state jobs that conflict with each other."""

import pytest

from replog.errors import StorageFull
from replog.node.interface.events import PeerMessages, StateJobDone
from replog.node.interface.state_store_jobs import Flush, ReadChunk
from replog.paxos.messages import FetchSnapshot, SnapshotChunk
from replog.storage.state.interface import BARE_KEY
from replog.storage.state.memory_store import MemorySnapshot
from replog.wire.client_messages import ChangeMembersRequest, FetchState, StatePiece
from tests.unit.node.drivers import STEP_S, Drivers


def test_a_full_disk_closes_open_snapshots_before_the_flush_is_retried(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a full disk, the node closes its snapshots and retries the flush before it opens another.

    An open snapshot prevents the reuse of free pages, so reopening one before each retry would block the flush forever.
    """
    cluster = Drivers(count=1, flush_interval_s=0.25)
    leader = cluster.leader()
    leader.held_jobs, snapshots, failed = [], set[MemorySnapshot](), 0
    monkeypatch.setattr(MemorySnapshot, "close", lambda snapshot: snapshots.discard(snapshot))
    before = leader.driver.jobs.flushes
    for _ in range(200):
        leader.submit(b"a")
        leader.request(FetchState(b"", 0))
        leader.turn()
        for job in leader.held_jobs:
            if isinstance(job, Flush) and snapshots:
                failed += 1
                leader.driver.put(StateJobDone(job, None, StorageFull("no free page")))
                continue
            result = job.perform(leader.store)
            snapshots.update([result] if isinstance(result, MemorySnapshot) else [])
            leader.driver.put(StateJobDone(job, result, None))
        leader.held_jobs.clear()
        cluster.clock.now_s += STEP_S
    assert failed
    assert leader.driver.jobs.flushes > before
    assert leader.received(StatePiece)


@pytest.mark.parametrize("is_witness", [True, False])
def test_a_removed_witness_gets_an_empty_snapshot_and_a_full_member_the_state(is_witness: bool) -> None:
    """A removed witness gets an empty snapshot, and a removed full member gets the whole state.

    A witness may have no room for the state, and needs only the membership to learn of its removal. On a full member,
    an empty snapshot would overwrite what may be the last copy of the state.
    """
    cluster = Drivers()
    leader = cluster.leader()
    gone, stays = (node for node in cluster.nodes if node is not leader)
    gone.is_partitioned = True
    leader.submit(b"a")
    leader.request(ChangeMembersRequest(1, (leader.number, stays.number), ()))
    cluster.until(lambda: leader.driver.replica.membership.version == stays.driver.replica.membership.version == 2)
    cluster.until(lambda: leader.driver.replica.status().is_settled)
    leader.driver.jobs.stop()  # stopping flushes the state
    cluster.settle()
    leader.driver.put(PeerMessages(gone.number, [FetchSnapshot(b"", 0, is_witness)]))
    cluster.settle()
    (piece,) = [message for peer, message in leader.sent if peer == gone.number and isinstance(message, SnapshotChunk)]
    assert (BARE_KEY in piece.data) is is_witness


def test_only_the_final_chunk_of_a_batch_ends_the_snapshot(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Drivers()
    leader, chunks = cluster.leader(), list[SnapshotChunk]()
    peer = next(node for node in cluster.nodes if node is not leader)
    monkeypatch.setattr(leader.driver.jobs, "_send_to_peer", lambda _target, chunk: chunks.append(chunk))
    leader.driver.jobs._on_read(ReadChunk(leader.store.open_snapshot(), peer.number, 10, 2, 4), b"abcde", True)
    sent = [(chunk.position, chunk.data, chunk.is_last) for chunk in chunks]
    assert sent == [(10, b"ab", False), (12, b"cd", False), (14, b"e", True)]
