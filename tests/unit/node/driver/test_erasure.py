"""What a node does for each step of an erasure, and when it refuses one."""

from functools import partial
from unittest.mock import Mock

import pytest

from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.erasure_mark import read_mark
from replog.apply.outcomes import Replies
from replog.node.event_log import EventMemory
from replog.paxos.membership import Member, Membership
from replog.wire.client_messages import NoteSafe, Pong, RequestRefused
from replog.wire.erasure_messages import NOT_READY, EraseRequest
from replog.wire.watch_messages import WatchChanges, WatchStart
from tests.unit.node import drivers
from tests.unit.node.blobs import Blobs
from tests.unit.node.drivers import DrivenNode, Drivers
from tests.unit.node.state_jobs.test_open_snapshots import LossyTransfer


def started() -> tuple[Drivers, DrivenNode]:
    cluster = Drivers(3, lambda _clock: Blobs(), founding_version=NEWEST_CLUSTER_VERSION, flush_interval_s=0.05)
    return cluster, cluster.leader()


def is_begun(cluster: Drivers, node: DrivenNode, request: EraseRequest) -> bool:
    node.link.received.clear()
    node.request(request)
    cluster.settle()
    assert [refusal.code for refusal in node.received(RequestRefused)] == ([] if node.received(Pong) else [NOT_READY])
    return bool(node.received(Pong))


def marked(cluster: Drivers, leader: DrivenNode) -> int:
    assert is_begun(cluster, leader, EraseRequest(1, "mark"))
    cluster.until(lambda: all(read_mark(node.store) for node in cluster.nodes))
    (mark,) = {read_mark(node.store) for node in cluster.nodes}
    return mark.slot


def test_only_the_leader_logs_a_mark() -> None:
    cluster, leader = started()
    assert not is_begun(cluster, next(node for node in cluster.nodes if node is not leader), EraseRequest(1, "mark"))
    assert marked(cluster, leader) == leader.driver.applied_through


@pytest.mark.parametrize("step", ["log", "state"])
def test_a_store_is_erased_only_after_the_state_on_disk_has_the_slot(step: str) -> None:
    cluster, leader = started()
    leader.is_state_full = True
    slot = marked(cluster, leader)
    assert not is_begun(cluster, leader, EraseRequest(1, step, slot))
    leader.is_state_full = False
    cluster.until(lambda: leader.store.durable_through >= slot)
    assert (leader.shrunk_through, leader.driver.jobs.compaction.ended) == (None, 0)
    assert not is_begun(cluster, leader, EraseRequest(1, step, slot + 100))
    assert is_begun(cluster, leader, EraseRequest(1, step, slot))
    cluster.until(lambda: slot <= (leader.shrunk_through or leader.driver.jobs.compaction.erased_through))


def test_an_erasure_removes_the_texts_in_memory_that_can_name_a_row() -> None:
    cluster, leader = started()
    log = leader.driver._log = EventMemory(Mock())
    log.warning("audit_refused", who="operator", reason="users['ann'] is unusable", slot=3)
    slot = marked(cluster, leader)
    cluster.until(lambda: leader.store.durable_through >= slot)
    assert is_begun(cluster, leader, EraseRequest(1, "log", slot))
    assert log.newest()[0].facts == {"who": "operator", "reason": "(erased)", "slot": 3}


def test_a_new_archiver_is_known_until_the_log_has_lost_the_slots_since_its_announcement() -> None:
    cluster, leader = started()
    known = []
    for report in (NoteSafe(1, backup_time_ms=1), NoteSafe(2)):
        leader.request(report)
        cluster.settle()
        known.append(leader.driver.jobs.has_new_archiver)
    assert known == [False, True]
    slot = marked(cluster, leader)
    cluster.until(lambda: leader.store.durable_through >= slot)
    assert leader.driver.jobs.has_new_archiver
    leader.is_compacting = True
    leader.compact(slot)
    cluster.settle()
    assert not leader.driver.jobs.has_new_archiver


def test_a_witness_keeps_the_slots_that_a_full_voter_lacks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(drivers, "Membership", partial(Membership, described=(Member(3, is_witness=True),)))
    cluster, leader = started()
    witness, follower = cluster[3], cluster[3 - leader.number]
    follower.is_partitioned = True
    leader.submit(b"put key 1")
    cluster.until(lambda: leader.received(Replies))
    request = EraseRequest(1, "log", leader.driver.applied_through)
    cluster.until(lambda: witness.store.durable_through >= request.through)
    assert not is_begun(cluster, witness, request)
    follower.is_partitioned = False
    cluster.until(lambda: is_begun(cluster, witness, request))
    assert follower.driver.replica.chosen_through >= request.through


@pytest.mark.slow
def test_both_ends_of_a_snapshot_transfer_wait_for_it() -> None:
    transfer = LossyTransfer()
    cluster, ends = transfer.cluster, (transfer.sender, transfer.receiver)
    transfer.write_for(1)
    requests = {node: EraseRequest(1, "log", node.store.durable_through) for node in ends}
    assert [is_begun(cluster, node, requests[node]) for node in ends] == [False, False]
    transfer.receiver.drops = lambda _message: False
    cluster.until(lambda: all(is_begun(cluster, node, requests[node]) for node in ends))
    assert transfer.receiver.snapshots_installed == 1


def test_a_watch_that_resumes_before_the_slot_gets_a_snapshot_and_a_later_one_does_not() -> None:
    cluster, leader = started()

    def first_batch(watch: int, after: WatchChanges | None = None) -> WatchChanges:
        leader.link.received.clear()
        leader.request(WatchStart(watch, b"", after.slot if after else 0, after.digest if after else b""))
        cluster.until(lambda: leader.received(WatchChanges))
        return leader.received(WatchChanges)[0]

    def run(*payloads: bytes) -> None:
        leader.link.received.clear()
        leader.submit(*payloads)
        cluster.until(lambda: leader.received(Replies))

    before = first_batch(1)
    run(b"put secret 1", b"del secret")
    assert b"secret" in dict(first_batch(2, before).changes)
    slot = marked(cluster, leader)
    at_mark = first_batch(3)
    run(b"put later 1")
    cluster.until(lambda: leader.store.durable_through >= slot)
    assert is_begun(cluster, leader, EraseRequest(1, "log", slot))
    batches = first_batch(4, before), first_batch(5, at_mark)
    assert [(list(dict(one.changes)), one.is_reset) for one in batches] == [([b"later"], True), ([b"later"], False)]
