"""What the driver admits when disks are full, and how it schedules compaction."""

import pytest

from replog.apply.outcomes import Replies, SubmissionRefused
from replog.node.interface.events import LogFull
from replog.wire.client_messages import ChangeMembersRequest, CompactRequest, NoteSafe
from tests.unit.node.blobs import Blobs
from tests.unit.node.drivers import DrivenNode, Drivers

RESERVE_BYTES = 10_000


def started(count: int = 1) -> tuple[Drivers, DrivenNode]:
    cluster = Drivers(count, lambda _clock: Blobs(), flush_interval_s=0.05, storage_check_interval_s=0.05)
    leader = cluster.leader()
    assert outcome(cluster, leader, b"put a 1000", b"put b 1000") == "applied"
    return cluster, leader


def outcome(cluster: Drivers, leader: DrivenNode, *payloads: bytes) -> str:
    """Submit commands in a new session, and return ``applied`` or the code of the refusal."""
    leader.open_session(b"%016d" % leader.driver.turns)
    leader.link.received.clear()
    leader.submit(*payloads)
    cluster.until(lambda: leader.received(Replies) or leader.received(SubmissionRefused))
    return next((refusal.code for refusal in leader.received(SubmissionRefused)), "applied")


def leave_space(cluster: Drivers, node: DrivenNode, available_bytes: int) -> None:
    node.store.available_bytes, node.store.reserve_bytes = available_bytes, RESERVE_BYTES
    until_s = cluster.clock.now_s + 0.2
    cluster.until(lambda: cluster.clock.now_s > until_s)


@pytest.mark.parametrize("full", ["log", "state"])
def test_a_leader_with_a_full_disk_accepts_only_commands_that_shrink_the_state(full: str) -> None:
    cluster, leader = started()
    if full == "log":
        leader.driver.put(LogFull(True))
    else:
        leave_space(cluster, leader, RESERVE_BYTES - 1)
    for refused in ([b"put c 1"], [b"del c"], [b"del a", b"put c 2000"], [b"del a", b"del a", b"put c 1500"], [b"?"]):
        assert outcome(cluster, leader, *refused) == "storage_full"
    assert (leader.store.get(b"a"), leader.store.get(b"c")) == (b"v" * 1000, None)  # a trial leaves no trace
    assert outcome(cluster, leader, b"del a") == outcome(cluster, leader, b"put b 10") == "applied"
    assert (leader.store.get(b"a"), leader.store.get(b"b")) == (None, b"v" * 10)


def test_writes_resume_only_with_a_margin() -> None:
    cluster, leader = started()
    for available_bytes, expected in ((9_999, "storage_full"), (12_000, "storage_full"), (12_500, "applied")):
        leave_space(cluster, leader, available_bytes)
        assert outcome(cluster, leader, b"put c 1") == expected


def test_small_commands_with_large_writes_cannot_exceed_the_free_space() -> None:
    cluster, leader = started()
    leave_space(cluster, leader, 100_000)
    leader.held_jobs = []
    assert [outcome(cluster, leader, b"put k%d 40000" % key) for key in range(3)] == [*["applied"] * 2, "storage_full"]
    held, leader.held_jobs = leader.held_jobs, None
    for job in held:
        leader.perform(job)
    leave_space(cluster, leader, 100_000)
    assert outcome(cluster, leader, b"put k 40000") == "applied"


def test_an_exhausted_log_refuses_deletions_too() -> None:
    cluster, leader = started()
    leader.driver.put(LogFull(True, is_exhausted=True))
    leader.submit(b"del a")
    cluster.until(lambda: leader.received(SubmissionRefused))
    assert leader.received(SubmissionRefused)[0].code == "storage_full"


def test_a_quorum_without_space_is_reported_as_full() -> None:
    cluster, leader = started(3)
    first, second = (node for node in cluster.nodes if node is not leader)
    first.driver.put(LogFull(True, is_exhausted=True))
    leave_space(cluster, first, 2**40)
    assert outcome(cluster, leader, b"put c 1") == "applied"
    second.driver.put(LogFull(True, is_exhausted=True))
    cluster.until(lambda: leader.driver.replica.is_out_of_space)
    leader.submit(b"put d 1")
    cluster.until(lambda: leader.received(SubmissionRefused))
    assert leader.received(SubmissionRefused)[0].code == "storage_full"
    second.driver.put(LogFull(False))
    cluster.until(lambda: not leader.driver.replica.is_out_of_space)
    assert outcome(cluster, leader, b"put d 1") == "applied"


def test_writes_resume_when_the_full_one_of_two_voters_is_removed() -> None:
    """The last voter gets no more heartbeat replies, so only the change itself can end the refusal."""
    cluster, leader = started(2)
    replica = leader.driver.replica
    (follower,) = (node for node in cluster.nodes if node is not leader)
    follower.driver.put(LogFull(True, is_exhausted=True))
    cluster.until(lambda: replica.is_out_of_space)
    leader.request(ChangeMembersRequest(1, voters=(replica.node,)))
    cluster.until(lambda: replica.membership.voters == (replica.node,))
    assert not replica.is_out_of_space
    assert outcome(cluster, leader, b"put c 1") == "applied"


def test_a_deletion_is_merged_into_a_flush_that_did_not_fit() -> None:
    cluster, leader = started()
    leader.is_state_full = True
    assert outcome(cluster, leader, b"put big 50000") == "applied"
    cluster.until(lambda: leader.driver.jobs.is_full)
    assert outcome(cluster, leader, b"del big") == "applied"
    leave_space(cluster, leader, 2**40)
    flushes, leader.is_state_full = leader.driver.jobs.flushes, False
    cluster.until(lambda: leader.driver.jobs.flushes > flushes)
    leader.store.crash()
    assert (leader.store.get(b"big"), leader.store.durable_through) == (None, leader.driver.applied_through)


def test_a_compact_request_compacts_the_state_and_keeps_unarchived_slots() -> None:
    cluster, leader = started()
    cluster.until(lambda: leader.store.durable_through == leader.driver.applied_through)
    leader.request(CompactRequest(1), CompactRequest(2, is_log=True))
    cluster.until(lambda: leader.driver.jobs.compaction.ended)
    assert leader.shrunk_through == leader.store.durable_through > 2
    leader.request(NoteSafe(3, archived_through=2), CompactRequest(4, is_log=True))
    cluster.settle()
    assert leader.shrunk_through == 2


def test_bloat_from_a_long_running_reader_triggers_a_compaction() -> None:
    cluster, leader = started()
    leader.store.is_bloated_by_reader = True
    assert outcome(cluster, leader, b"put c 1") == "applied"
    cluster.until(lambda: leader.driver.jobs.compaction.ended)
    assert not leader.store.is_bloated_by_reader
