"""The gateway's service in a sandbox and in the simulator. ``check_differential`` compares its results with etcd's."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

import pytest

import replog
from examples.etcd_gateway import errors, keyspace, store
from examples.etcd_gateway import messages as m
from examples.etcd_gateway.errors import Code, EtcdError
from examples.etcd_gateway.store import Store
from replog.testing import Sandbox

EVERYTHING = m.RangeRequest(b"\0", b"\0")
SECOND = timedelta(seconds=1)


class ShortHistory(Store):
    keys = keyspace.Keyspace(revisions_kept=5)

    @replog.query
    def history_size(self) -> tuple[int, int]:
        return len(self.keys.versions), len(self.keys.changes)


class LateTimers(Store):
    @replog.command
    def delay_expiry(self, lease_id: int, delay: timedelta) -> None:
        """A sandbox runs each timer on time. A cluster without a leader does not."""
        self.at(self.leases[lease_id].expires + delay, self._expire, lease_id)


def keys_in(sandbox: Sandbox) -> list[bytes]:
    return [kv.key for kv in sandbox.call(Store.range, EVERYTHING).kvs]


def refusal(sandbox: Sandbox, method: Callable[..., Any], request: m.Message) -> tuple[Any, ...]:
    with pytest.raises(EtcdError) as raised:
        sandbox.call(method, request)
    return raised.value.args


def put_op(key: bytes, lease: int = 0) -> m.RequestOp:
    return m.RequestOp(request_put=m.PutRequest(key, lease=lease))


def test_a_lease_expires_a_ttl_after_renewal_and_deletes_keys_atomically() -> None:
    sandbox = Sandbox(Store())
    lease = m.LeaseRequest(sandbox.call(Store.grant, m.LeaseRequest(ttl=10)).id)
    sandbox.call(Store.txn, m.TxnRequest(success=tuple(put_op(key, lease.id) for key in (b"c", b"b", b"a"))))
    revision = sandbox.call(Store.put, m.PutRequest(b"b")).header.revision
    sandbox.advance(9 * SECOND)
    assert sandbox.call(Store.keep_alive, lease).ttl == 10
    sandbox.advance(9 * SECOND)
    assert sandbox.call(Store.time_to_live, lease).ttl == 1
    sandbox.advance(SECOND)
    assert keys_in(sandbox) == [b"b"]
    page = sandbox.call(Store.keys.events, m.WatchCreateRequest(b"\0", b"\0"), revision + 1)
    assert [event.kv for event in page.events] == [m.KeyValue(key, mod_revision=revision + 1) for key in (b"a", b"c")]
    assert sandbox.call(Store.keep_alive, lease).ttl == 0


def test_a_lease_that_ran_out_during_an_outage_gets_its_ttl_again() -> None:
    sandbox = Sandbox(LateTimers())
    sandbox.call(Store.grant, m.LeaseRequest(id=1, ttl=10))
    sandbox.call(Store.put, m.PutRequest(b"a", lease=1))
    sandbox.call(LateTimers.delay_expiry, 1, 60 * SECOND)
    sandbox.advance(79 * SECOND)
    assert keys_in(sandbox) == [b"a"]
    sandbox.advance(SECOND)
    assert keys_in(sandbox) == []


@pytest.mark.slow
def test_the_history_is_bounded_and_its_oldest_revision_is_readable() -> None:
    sandbox = Sandbox(ShortHistory())
    sandbox.call(Store.put, m.PutRequest(b"old"))
    for number in range(30):
        sandbox.call(Store.put, m.PutRequest(b"key%d" % number))
        newest = sandbox.call(Store.delete, m.DeleteRequest(b"key%d" % number)).header.revision
    assert sandbox.call(ShortHistory.history_size) == (7, 6)
    oldest = sandbox.call(Store.range, m.RangeRequest(b"\0", b"\0", revision=newest - 5))
    assert [kv.key for kv in oldest.kvs] == [b"key27", b"old"]
    assert refusal(sandbox, Store.range, m.RangeRequest(b"old", revision=newest - 6)) == errors.COMPACTED
    page = sandbox.call(Store.keys.events, m.WatchCreateRequest(b"old"), newest - 6)
    assert (page.canceled, page.compact_revision) == (True, newest - 5)


def test_a_page_of_events_never_splits_a_revision(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(keyspace, "PAGE_CHANGES", 2)
    sandbox = Sandbox(Store())
    for _ in range(2):
        sandbox.call(Store.txn, m.TxnRequest(success=(put_op(b"a"), put_op(b"b"), put_op(b"c"))))
    page = sandbox.call(Store.keys.events, m.WatchCreateRequest(b"\0", b"\0"), 1)
    assert (page.header.revision, [event.kv.mod_revision for event in page.events]) == (2, [2, 2, 2])


def test_a_request_beyond_a_limit_changes_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    for module in (keyspace, store):
        monkeypatch.setattr(module, "CHANGES_MAX", 2)
    monkeypatch.setattr(store, "READS_MAX", 3)
    sandbox = Sandbox(Store())
    sandbox.call(Store.grant, m.LeaseRequest(id=1, ttl=10))
    for key, lease in ((b"a", 1), (b"b", 1), (b"b", 1), (b"c", 0)):
        sandbox.call(Store.put, m.PutRequest(key, lease=lease))
    before = sandbox.call(Store.range, EVERYTHING)
    assert refusal(sandbox, Store.put, m.PutRequest(b"c", lease=1))[0] == Code.UNIMPLEMENTED
    assert refusal(sandbox, Store.delete, m.DeleteRequest(b"\0", b"\0"))[0] == Code.UNIMPLEMENTED
    reading = (put_op(b"d"), m.RequestOp(request_range=EVERYTHING))
    assert refusal(sandbox, Store.txn, m.TxnRequest((m.Compare(b"a"),), failure=reading))[0] == Code.UNIMPLEMENTED
    assert sandbox.call(Store.range, EVERYTHING) == before
    assert sandbox.call(Store.txn, m.TxnRequest(success=reading)).succeeded


@pytest.mark.parametrize("longest", [b"k" * 400, b"\0" * 200])
def test_an_oversized_key_is_refused_in_a_put_but_allowed_in_a_range(longest: bytes) -> None:
    sandbox = Sandbox(Store())
    sandbox.call(Store.put, m.PutRequest(longest))
    assert refusal(sandbox, Store.put, m.PutRequest(longest + b"k"))[0] == Code.INVALID_ARGUMENT
    assert sandbox.call(Store.range, m.RangeRequest(longest * 9)).count == 0
    assert sandbox.call(Store.range, m.RangeRequest(b"\0", longest * 9, revision=2)).count == 1


@pytest.mark.parametrize(
    "other", [put_op(b"b"), m.RequestOp(request_delete_range=m.DeleteRequest(b"a", b"\0"))], ids=["put", "delete"]
)
def test_a_transaction_changes_a_key_at_most_once(other: m.RequestOp) -> None:
    def nested(op: m.RequestOp) -> m.RequestOp:
        return m.RequestOp(request_txn=m.TxnRequest(success=(op,)))

    sandbox = Sandbox(Store())
    for branch in ((put_op(b"b"), other), (other, put_op(b"b")), (nested(put_op(b"b")), nested(other))):
        assert refusal(sandbox, Store.txn, m.TxnRequest(failure=branch)) == errors.DUPLICATE_KEY
    assert sandbox.call(Store.txn, m.TxnRequest(success=(put_op(b"b"),), failure=(other,))).succeeded


@pytest.mark.slow
@pytest.mark.parametrize("seeds", [2, pytest.param(5, marks=pytest.mark.long)])
def test_the_service_keeps_its_invariants_under_simulated_faults(replog_sim: Callable[..., Any], seeds: int) -> None:
    report = replog_sim(Store, seeds=seeds)
    assert report.commands_applied > 0
    assert report.commands_failed == 0
