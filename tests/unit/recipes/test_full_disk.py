"""On a full disk, the leader lets a queue drain and keys expire, and still refuses new data."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import replog
from replog.apply.deploys.versions import NEWEST_CLUSTER_VERSION
from replog.apply.execution import space_estimate
from replog.apply.outcomes import Replies, SubmissionRefused
from replog.node.interface.events import LogFull
from replog.recipes import KV, Locks, Queue
from replog.service.calls.method_lookup import method_of
from tests.unit.node.drivers import Drivers

RESERVE_BYTES = 1_000_000
SECOND = timedelta(seconds=1)


class App(replog.Service):
    mails = Queue[bytes](lease=SECOND, backoff=SECOND)
    kv = KV[bytes]()
    locks = Locks()

    @replog.command
    def take_and_store(self, size: int) -> None:
        self.mails.take()
        self.kv.put("copy", bytes(size))

    @replog.command
    def store_soon(self, key: str) -> None:
        self.after(SECOND / 2, self._store, key)

    @replog.command
    def _store(self, key: str) -> None:
        self.kv.put(key, bytes(1000))


def request(target: Callable[..., Any], *args: Any) -> bytes:
    return method_of(target).encode_call(args, {})


class Node:
    """A cluster of one node that runs ``App``."""

    def __init__(self) -> None:
        self.cluster = Drivers(
            1,
            lambda _clock: App(),
            founding_version=NEWEST_CLUSTER_VERSION,
            flush_interval_s=0.05,
            storage_check_interval_s=0.05,
        )
        self.leader = self.cluster.leader()

    def submit(self, *requests: bytes) -> list[bytes]:
        """Submit the requests together, in a new session, and return their replies."""
        leader = self.leader
        leader.open_session(b"%016d" % leader.driver.turns)
        leader.link.received.clear()
        leader.submit(*requests)
        self.cluster.until(lambda: leader.received(Replies) or leader.received(SubmissionRefused))
        for refusal in leader.received(SubmissionRefused):
            assert refusal.code == "storage_full"
            raise replog.StorageFull(refusal.reason)
        return list(leader.received(Replies)[0].replies)

    def call(self, target: Callable[..., Any], *args: Any) -> Any:
        return method_of(target).decode_reply(self.submit(request(target, *args))[0])

    def read(self, target: Callable[..., Any], *args: Any) -> Any:
        """Run a query without a slot, which would fire the due timers."""
        return method_of(target).decode_reply(self.leader.driver.applier.query(request(target, *args)))

    def fill(self, available_bytes: int = RESERVE_BYTES // 3) -> None:
        self.leader.store.available_bytes, self.leader.store.reserve_bytes = available_bytes, RESERVE_BYTES
        self.wait(0.1)

    def wait(self, seconds: float) -> None:
        end_s = self.cluster.clock.now_s + seconds
        self.cluster.until(lambda: self.cluster.clock.now_s > end_s)


@pytest.fixture
def node() -> Node:
    return Node()


@pytest.mark.slow
@pytest.mark.parametrize("full", ["log", "state"])
def test_a_worker_drains_a_queue_through_every_state_of_a_job(node: Node, full: str) -> None:
    mails, job_id = App.mails, node.call(App.mails.push, b"")
    if full == "log":
        node.leader.driver.put(LogFull(True))
    else:
        node.fill()
    with pytest.raises(replog.StorageFull):
        node.call(mails.push, b"")
    assert node.call(mails.take, "gone")
    assert node.call(mails.withdraw, "gone")
    assert node.call(mails.release, job_id, node.call(mails.take).attempt)
    assert node.call(mails.fail, job_id, node.call(mails.take).attempt, "e" * 1000)
    node.cluster.until(lambda: node.read(mails.counts)["ready"])  # the backoff ends
    assert node.call(mails.take)
    node.cluster.until(lambda: node.read(mails.counts)["ready"])  # the lease expires
    attempt = node.call(mails.take).attempt
    assert node.call(mails.extend, job_id, attempt)
    assert node.call(mails.ack, job_id, attempt)
    assert (node.call(mails.take), node.read(mails.get, job_id)) == (None, None)


def test_an_operator_can_steer_jobs_and_repeat_a_deletion(node: Node) -> None:
    job_id = node.call(App.mails.push, b"", 100 * SECOND)
    node.fill()
    assert [node.call(App.mails.requeue, job_id) for _ in range(2)] == [True, False]
    assert [node.call(App.mails.discard, job_id) for _ in range(2)] == [True, False]
    assert not node.call(App.mails.unschedule, "unknown")


def test_a_cleanup_task_can_hold_its_lock(node: Node) -> None:
    node.fill()
    assert node.call(App.locks.renew, "cleanup", node.call(App.locks.acquire, "cleanup", "me"))
    assert node.call(App.locks.release, "cleanup", "me")


def test_a_starting_worker_can_repeat_its_schedule(node: Node) -> None:
    node.call(App.mails.schedule, "old", "@daily", b"")
    node.fill()
    node.call(App.mails.schedule, "old", "@daily", b"")
    with pytest.raises(replog.StorageFull):
        node.call(App.mails.schedule, "new", "@daily", b"")


def test_new_data_does_not_get_in_beside_a_take(node: Node) -> None:
    node.call(App.mails.push, b"")
    node.fill()
    for requests in ([request(App.mails.take), request(App.mails.push, b"")], [request(App.take_and_store, 10_000)]):
        with pytest.raises(replog.StorageFull):
            node.submit(*requests)
    node.call(App.take_and_store, 10)


def test_leases_leave_the_last_space_to_deletions(node: Node) -> None:
    job_id = node.call(App.mails.push, b"")
    node.fill(RESERVE_BYTES // 5)
    with pytest.raises(replog.StorageFull):
        node.call(App.mails.take)
    assert node.call(App.mails.discard, job_id)


def test_keys_expire_behind_a_timer_that_adds_data(node: Node) -> None:
    node.call(App.store_soon, "added")
    node.call(App.kv.put, "expiring", b"", 2 * SECOND)
    node.fill()
    node.wait(1.5)
    assert list(node.read(App.kv.scan)) == ["expiring"]
    node.cluster.until(lambda: list(node.read(App.kv.scan)) == ["added"])


def test_keys_expire_behind_a_whole_slot_of_other_timers(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space_estimate, "TIMERS_PER_SLOT_MAX", 2)
    node.submit(request(App.store_soon, "a"), request(App.store_soon, "b"), request(App.kv.put, "key", b"", SECOND))
    node.fill()
    node.cluster.until(lambda: node.read(App.kv.get, "key") is None)


def test_timers_wait_while_the_log_is_exhausted(node: Node) -> None:
    node.call(App.kv.put, "key", b"", SECOND)
    node.leader.driver.put(LogFull(True, is_exhausted=True))
    node.wait(3.0)
    assert node.read(App.kv.get, "key") == b""
    node.leader.driver.put(LogFull(True))
    node.cluster.until(lambda: node.read(App.kv.get, "key") is None)
