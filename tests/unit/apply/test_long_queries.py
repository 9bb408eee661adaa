"""A long query sees the state of its start, whatever is written or flushed while it is suspended."""

import contextlib
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from replog.apply.applier import Applier
from replog.apply.execution import fixed_stack, snapshots, suspendable_call
from replog.apply.execution.snapshots import Snapshots
from replog.apply.execution.suspendable_call import SuspendableCall
from replog.errors import Damaged
from replog.node.clients.queries import answer_query, resume_query
from replog.service.calls.method_lookup import method_of
from replog.state_machine import StateMachine, StateView
from replog.storage.state.interface import StateStore
from replog.storage.state.lmdb_store import LmdbStateStore
from replog.storage.state.memory_store import MemoryStateStore
from replog.storage.state.write_buffer import scan_by_windows
from tests.unit.node.drivers import DrivenNode, Drivers

from .long_query_kit import ROWS, Accounts, make_every_slice_short, query_threads, request, result


@pytest.fixture
def node(monkeypatch: pytest.MonkeyPatch) -> DrivenNode:
    """Return a node in which every account has the balance 1."""
    make_every_slice_short(monkeypatch)
    leader = Drivers(1, lambda _clock: Accounts()).leader()
    write(leader, 1)
    return leader


def write(node: DrivenNode, *arguments: int) -> None:
    node.submit(request(Accounts.fill, *arguments))
    node.turn()
    while node.driver.is_due:
        node.turn()


def finish(node: DrivenNode) -> tuple[bytes, bool]:
    while (answered := resume_query(node.driver.applier, 1, b"")) is None:
        pass
    return answered


@pytest.fixture(params=["lmdb", "memory"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[StateStore]:
    with contextlib.closing(LmdbStateStore.open(tmp_path) if request.param == "lmdb" else MemoryStateStore()) as opened:
        yield opened


def test_snapshots_keep_their_rows_across_writes_flushes_and_compactions(store: StateStore) -> None:
    random, opened, now = Random(1), Snapshots(store), dict[bytes, bytes]()
    taken = []
    for step in range(1, 40):
        first, value = random.randrange(200), random.choice((None, b"", b"%d" % step))
        changes = {b"%03d" % number: value for number in range(first, first + random.choice((1, 60)))}
        opened.before_write(changes)
        store.write(changes)
        now = {key: value for key, value in (now | changes).items() if value is not None}
        if step % 3 == 0:
            store.begin_flush(step)
            store.flush()
            store.end_flush()
        while step == 21 and not store.compact_step().is_done:
            pass
        if step % 5 == 1:
            taken.append((opened.open(), now))
        for snapshot, rows in taken:
            is_reverse = random.random() < 0.5
            found = scan_by_windows(snapshot.window, b"", None, is_reverse=is_reverse)
            assert list(found) == sorted(rows.items(), reverse=is_reverse)
            assert [snapshot.get(key) for key in changes] == [rows.get(key) for key in changes]
            assert snapshot.get_all(list(changes)) == [rows.get(key) for key in changes]
        assert list(store.scan(b"", None)) == sorted(now.items())


@pytest.mark.slow
@pytest.mark.parametrize("way", ["len", "count", "filter", "scan", "reverse", "index", "get"])
def test_every_way_to_read_many_rows_is_suspended_and_sees_one_state(node: DrivenNode, way: str) -> None:
    applier, asked = node.driver.applier, request(Accounts.total, way)
    assert answer_query(applier, asked) is None
    applier.queries.long.begin(1, asked)
    for balance in range(2, 7):
        assert resume_query(applier, 1, b"") is None
        write(node, balance, 10 * balance, ROWS - balance)
    assert result(finish(node)[0]) == ROWS
    assert result(applier.query(asked)) == (ROWS - 6) * (1 if way in ("len", "count") else 6)


def test_a_long_query_reads_no_mismatched_index(node: DrivenNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.service.tables.table_scan.SCANNED_ROWS_MAX", ROWS - 1)
    applier = node.driver.applier
    applier.upkeep.sample_indexes()
    applier.upkeep._mismatches[Accounts.by_balance.name] = "a row lacks its entry"
    applier.queries.long.begin(1, request(Accounts.total, "index"))
    reply, is_failed = finish(node)
    assert is_failed
    assert b"is not ready" in reply


@pytest.mark.parametrize("method", [Accounts.listed, Accounts.mapped])
def test_the_encoding_of_a_large_result_is_suspended(node: DrivenNode, method: object) -> None:
    applier = node.driver.applier
    assert answer_query(applier, request(method)) is None
    applier.queries.long.begin(1, request(method))
    assert resume_query(applier, 1, b"") is None
    assert list(method_of(method).decode_reply(finish(node)[0])) == list(range(10 * ROWS))


def test_a_short_query_is_not_interrupted(node: DrivenNode) -> None:
    assert answer_query(node.driver.applier, request(Accounts.one, 5)) is not None


def test_a_plain_state_machine_is_not_interrupted(monkeypatch: pytest.MonkeyPatch) -> None:
    class Plain(StateMachine):
        def apply(self, state: object, command: object) -> bytes:
            return b""

        def query(self, view: StateView, request: bytes) -> bytes:
            return b"".join(view.get(b"key", b"x") for _ in range(ROWS))

    make_every_slice_short(monkeypatch)
    assert answer_query(Applier(Plain(), MemoryStateStore()), b"") == (b"x" * ROWS, False)


def test_a_query_that_catches_its_interruption_is_not_answered(node: DrivenNode) -> None:
    assert answer_query(node.driver.applier, request(Accounts.guarded_total)) is None


def test_an_error_of_a_long_query_is_its_answer(node: DrivenNode) -> None:
    node.driver.applier.queries.long.begin(1, request(Accounts.failing))
    assert finish(node) == (b"ValueError: 300", True)


def test_a_storage_error_stops_the_node_even_if_the_long_query_catches_it(node: DrivenNode) -> None:
    def fail(*_: object) -> None:
        raise Damaged("as arranged")

    node.driver.applier.queries.long.begin(1, request(Accounts.guarded_total))
    node.store.window = fail
    with pytest.raises(Damaged):
        finish(node)


def test_a_query_fails_when_its_snapshot_outgrows_the_limit(node: DrivenNode, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(snapshots, "UNDO_BYTES_MAX", 1000)
    node.driver.applier.queries.long.begin(1, request(Accounts.total))
    write(node, 2)
    (snapshot,) = node.driver.applier._loop.snapshots.opened
    assert snapshot.undo_bytes < 2000
    text, is_failed = finish(node)
    assert is_failed
    assert b"snapshot expired" in text


@pytest.mark.parametrize("method", [Accounts.endless, Accounts.guarded_total])
def test_a_cancelled_query_frees_its_thread_and_snapshot(node: DrivenNode, method: object) -> None:
    applier, others = node.driver.applier, query_threads()
    applier.queries.long.begin(1, request(method))
    assert resume_query(applier, 1, b"") is None
    (thread,) = query_threads() - others
    applier.queries.long.cancel(1)
    thread.join(60)
    assert not thread.is_alive()
    assert applier._loop.snapshots.opened == []


def test_a_suspended_call_does_not_leave_its_recursion_limit_to_its_owner() -> None:
    def lower_twice() -> bool:
        sys.setrecursionlimit(20)
        call.suspend()
        sys.setrecursionlimit(20)
        return True

    call, before = SuspendableCall("test", lower_twice), sys.getrecursionlimit()
    assert [(call.resume(), sys.getrecursionlimit()) for _ in range(2)] == [(None, before), (True, before)]


@pytest.fixture
def may_poll(monkeypatch: pytest.MonkeyPatch) -> threading.Event:
    """Return an event before which no suspended call counts polls, so none is overdue before ``resume`` returns."""
    event, wait_for_owner = threading.Event(), SuspendableCall._wait_for_owner
    monkeypatch.setattr(SuspendableCall, "_wait_for_owner", lambda call: event.wait(60) and wait_for_owner(call))
    return event


@pytest.mark.slow
@pytest.mark.parametrize("limit", ["BLOCKED_POLLS_MAX", "BUSY_POLLS_MAX", "POLLS_MAX"])
def test_a_suspended_call_releases_the_lock_that_its_owner_waits_for(
    limit: str, may_poll: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    for name in ("BLOCKED_POLLS_MAX", "BUSY_POLLS_MAX", "POLLS_MAX"):
        monkeypatch.setattr(suspendable_call, name, 2 if name == limit else 10**6)
    monkeypatch.setattr(suspendable_call, "_IDLE_CPU_SHARE", 10**6 if limit == "BLOCKED_POLLS_MAX" else 0)
    lock = threading.Lock()

    def rows() -> Iterator[None]:
        with lock:
            yield

    def hold_lock() -> bool:
        next(unfinished := rows())
        with contextlib.suppress(BaseException):
            call.suspend()
        return bool(unfinished)

    call = SuspendableCall("test", hold_lock)
    assert call.resume() is None
    may_poll.set()
    with contextlib.nullcontext() if limit == "POLLS_MAX" else fixed_stack.limits_lock:
        assert lock.acquire(timeout=60)
    with pytest.raises(RuntimeError, match="did not resume it in time"):
        call.resume()
    call.cancel()


def test_a_query_that_was_not_resumed_fails_and_reads_nothing_more(
    node: DrivenNode, may_poll: threading.Event, monkeypatch: pytest.MonkeyPatch
) -> None:
    outcomes, has_ended, queries = [], threading.Event(), node.driver.applier.queries.long

    def ask(view: StateView, _request: bytes) -> bytes:
        try:
            view.checkpoint()
        finally:
            try:
                outcomes.append(view.get(b"key"))
            finally:
                has_ended.set()
        return b""

    monkeypatch.setattr(suspendable_call, "POLLS_MAX", 1)
    monkeypatch.setattr(queries, "_ask", ask)
    monkeypatch.setattr(node.driver.applier._reads, "reads_per_checkpoint", 100)
    queries.begin(1, b"")
    assert resume_query(node.driver.applier, 1, b"") is None
    may_poll.set()
    assert has_ended.wait(60)
    assert (finish(node)[1], outcomes) == (True, [])
