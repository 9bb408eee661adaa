"""No small request makes the gateway's service use much memory, whatever is stored."""

import tracemalloc
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import timedelta
from typing import Any

import pytest

import replog
from examples.etcd_gateway import budget, store
from examples.etcd_gateway import messages as m
from examples.etcd_gateway.errors import Code, EtcdError
from examples.etcd_gateway.store import Store
from replog.testing import Sandbox

pytestmark = pytest.mark.slow

VALUE = bytes(900_000)
KEYS = [b"k%03d" % number for number in range(120)]
PEAK_BYTES_MAX = 80 * 2**20
"""Less than the stored values take."""


class Unaudited(Store):
    def violations(self, view: replog.StateView) -> list[str]:
        """Skip the invariants, which read the whole state after each command in a sandbox."""
        return []


def first(count: int) -> dict[str, Any]:
    return {"key": KEYS[0], "range_end": KEYS[count]}


def reading(times: int, request: m.RangeRequest) -> m.TxnRequest:
    return m.TxnRequest(success=(m.RequestOp(request_range=request),) * times)


def putting(count: int, **fields: Any) -> m.TxnRequest:
    return m.TxnRequest(success=tuple(m.RequestOp(request_put=m.PutRequest(key, **fields)) for key in KEYS[:count]))


def nested(request: m.TxnRequest) -> m.TxnRequest:
    return m.TxnRequest(success=tuple(m.RequestOp(request_txn=m.TxnRequest(success=(op,))) for op in request.success))


@contextmanager
def refused() -> Iterator[None]:
    with pytest.raises(EtcdError) as raised:
        yield
    assert raised.value.args[0] == Code.UNIMPLEMENTED


def filled(count: int) -> Sandbox:
    sandbox = Sandbox(Unaudited())
    for key in KEYS[:count]:
        sandbox.call(Store.put, m.PutRequest(key, VALUE))
    return sandbox


@pytest.fixture(scope="module")
def full() -> Sandbox:
    return filled(len(KEYS))


TOO_MUCH: dict[str, tuple[Callable[..., Any], m.Message]] = {
    "range": (Store.range, m.RangeRequest(**first(30))),
    "range with a limit": (Store.range, m.RangeRequest(**first(119), limit=1)),
    "range of a past revision": (Store.range, m.RangeRequest(**first(119), revision=2)),
    "delete": (Store.delete, m.DeleteRequest(**first(119))),
    "delete that returns the keys": (Store.delete, m.DeleteRequest(**first(10), prev_kv=True)),
    "repeated range": (Store.txn, reading(40, m.RangeRequest(**first(10)))),
    "repeated key": (Store.txn, reading(20, m.RangeRequest(KEYS[0]))),
    "repeated key in nested transactions": (Store.txn, nested(reading(20, m.RangeRequest(KEYS[0])))),
    "repeated count": (Store.txn, reading(40, m.RangeRequest(**first(10), count_only=True))),
    "comparison": (Store.txn, m.TxnRequest((m.Compare(**first(119)),))),
    "puts that copy values": (Store.txn, putting(120, ignore_value=True)),
    "puts that replace values": (Store.txn, putting(120)),
    "puts that return values": (Store.txn, putting(10, prev_kv=True)),
}


@pytest.mark.parametrize("case", TOO_MUCH)
def test_a_request_for_too_many_bytes_is_refused_before_it_holds_them(full: Sandbox, case: str) -> None:
    before = full.call(Store.keys.head)
    tracemalloc.start()
    try:
        with refused():
            full.call(*TOO_MUCH[case])
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < PEAK_BYTES_MAX
    assert full.call(Store.keys.head) == before


def test_requests_within_the_limits_are_answered(full: Sandbox) -> None:
    assert len(full.call(Store.range, m.RangeRequest(**first(18))).kvs) == 18
    assert len(full.call(Store.range, m.RangeRequest(**first(70), keys_only=True)).kvs) == 70
    assert full.call(Store.range, m.RangeRequest(**first(70), limit=1)).count == 70
    assert len(full.call(Store.txn, reading(8, m.RangeRequest(KEYS[0]))).responses) == 8


def test_a_transaction_is_charged_for_reading_its_own_put() -> None:
    put = m.RequestOp(request_put=m.PutRequest(b"a", VALUE))
    with refused():
        Sandbox(Store()).call(Store.txn, m.TxnRequest(success=(put, *reading(100, m.RangeRequest(b"a")).success)))


def test_a_watch_can_deliver_the_largest_revision() -> None:
    sandbox = filled(18)
    revision = sandbox.call(Store.delete, m.DeleteRequest(**first(18))).header.revision
    page = sandbox.call(Store.keys.events, m.WatchCreateRequest(**first(18), prev_kv=True), revision)
    assert [event.prev_kv.value for event in page.events] == [VALUE] * 18


def test_a_page_of_events_counts_the_values_that_it_filters_out(full: Sandbox) -> None:
    page = full.call(Store.keys.events, m.WatchCreateRequest(**first(119), filters=(m.Filter.NOPUT,)), 2)
    assert (page.events, page.header.revision) == ((), 3)


def test_a_lease_holds_no_more_bytes_than_its_expiry_may_delete() -> None:
    sandbox = Sandbox(Store())
    sandbox.call(Store.grant, m.LeaseRequest(id=1, ttl=10))
    for key in [*KEYS[:18], KEYS[0]]:
        sandbox.call(Store.put, m.PutRequest(key, VALUE, lease=1))
    sandbox.call(Store.put, m.PutRequest(b"small", lease=1))
    with refused():
        sandbox.call(Store.put, m.PutRequest(b"small", VALUE, ignore_lease=True))
    sandbox.call(Store.delete, m.DeleteRequest(KEYS[0]))
    sandbox.call(Store.put, m.PutRequest(b"small", VALUE, ignore_lease=True))
    sandbox.advance(timedelta(seconds=10))
    assert sandbox.call(Store.range, m.RangeRequest(b"\0", b"\0")).count == 0


def test_many_small_rows_count_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(store, "QUERY_RESPONSE_BYTES_MAX", 2 * budget.ROW_BYTES)
    sandbox = Sandbox(Store())
    for number in (1, 2, 3):
        sandbox.call(Store.grant, m.LeaseRequest(id=number, ttl=10))
        sandbox.call(Store.put, m.PutRequest(KEYS[number]))
    with refused():
        sandbox.call(Store.list_leases)
    with refused():
        sandbox.call(Store.range, m.RangeRequest(**first(4)))
