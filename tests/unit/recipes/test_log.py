"""The log recipe in a sandbox: appends, cursors, trims, stores and their failures."""

import asyncio
import random
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from itertools import islice
from pathlib import Path
from typing import IO, Any

import anyio
import anyio.lowlevel
import pytest
import trio
from crc32c import crc32c

import replog
from replog.apply.execution.state_access import StagedState
from replog.recipes import HistoryReplaced, Log, LogRecord, PositionMismatch, ResultLost, Trimmed
from replog.testing import Sandbox
from tests.polling import wait_until

from .log_fixtures import FastSandbox, Journal, Journal2, ListStore, Message, Note

NOTES = Journal.notes
on_both_loops = pytest.mark.parametrize("backend", ["trio", "asyncio"])


def filled(texts: str = "abc", **options: Any) -> Sandbox:
    sandbox = Sandbox(Journal(), **options)
    sandbox.call(NOTES.extend, list(map(Note, texts)))
    return sandbox


def test_positions_have_no_gaps_after_a_rejected_append() -> None:
    sandbox = filled()
    with pytest.raises(replog.Rejected):
        sandbox.call(Journal.write, "x", True)
    with pytest.raises(PositionMismatch) as caught:
        sandbox.call(NOTES.append, Note("x"), expect=0)
    assert sandbox.call(NOTES.append, Note("d"), expect=caught.value.args[0]) == 4
    records = list(islice(NOTES.follow(sandbox, after=2), 2))
    assert [(one.position, one.value.text, one.time) for one in records] == [
        (3, "c", sandbox.now),
        (4, "d", sandbox.now),
    ]
    assert sandbox.call(NOTES.read, 2) == records


@pytest.mark.parametrize("history", [0, 10**15])
def test_append_and_extend_store_the_same_bytes(history: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(StagedState, "id_floor", history)
    sandbox = filled("a")
    for text in "bc":
        sandbox.call(NOTES.append, Note(text))
    sandbox.call(NOTES.extend, [Note("d"), Note("e")])  # only the first append to a log goes through its tables
    assert sandbox.rows(b"") == filled("abcde").rows(b"")


@pytest.mark.parametrize("after", [-1, True, 1.0, "3", "", b"1", 2**64, "1-0-0-00000000"])
def test_an_invalid_start_is_refused_at_once(after: Any) -> None:
    with pytest.raises((TypeError, ValueError)):
        NOTES.follow(filled().async_client(), after=after)


@pytest.mark.parametrize("trimmed", [0, 3])
def test_a_cursor_of_another_history_is_refused(trimmed: int) -> None:
    cursors = [record.cursor for record in filled("wxyz").call(NOTES.read)]
    sandbox = filled(now=datetime(2031, 1, 1, tzinfo=UTC))
    sandbox.call(NOTES.trim, trimmed)
    for cursor in cursors:
        with pytest.raises(HistoryReplaced):
            next(NOTES.follow(sandbox, after=cursor))
        with pytest.raises(HistoryReplaced), NOTES.replicate(sandbox, ListStore(), after=cursor):
            pytest.fail("the block must not begin")


@pytest.mark.slow
def test_a_trim_keeps_what_the_checkpoint_needs() -> None:
    sandbox = filled()
    with NOTES.replicate(sandbox, ListStore()) as replicated:
        assert (replicated.checkpoint(), replicated.submit(Note("d"))) == (3, (4, "d"))
    assert len(sandbox.call(NOTES.read)) == 4
    with pytest.raises(replog.Rejected):
        sandbox.call(NOTES.trim, 4)
    sandbox.call(NOTES.discard_checkpoint)
    sandbox.call(NOTES.trim, 4)
    with pytest.raises(Trimmed) as caught, NOTES.replicate(sandbox, ListStore()):
        pytest.fail("the block must not begin")
    assert caught.value.first_position == 5


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(6))
def test_a_trim_by_time_deletes_the_earlier_records_up_to_the_checkpoint(seed: int) -> None:
    chance, sandbox = random.Random(seed), FastSandbox(Journal())
    times: list[datetime] = []
    trimmed, covered = 0, 10**9
    for step in range(30):
        sandbox.advance(timedelta(milliseconds=chance.choice([0, 1, 2, 10**8])))
        sandbox.call(NOTES.extend, [Note("a")] * (count := chance.randrange(3)))
        times += [sandbox.now] * count
        if step == 15 and seed % 2:
            sandbox.call(NOTES._finish_upload, sandbox.call(NOTES._begin_upload, covered := len(times)) or 0, 0, 0, 0)
        before = chance.choice([*times[-6:], sandbox.now]) + timedelta(microseconds=chance.choice([-1, 0, 1, 1000]))
        before = {9: datetime.min, 29: datetime.max}.get(step, before).replace(tzinfo=UTC)
        sandbox.call(NOTES.trim, before=before)
        trimmed = max(trimmed, min(covered, sum(time < before for time in times)))
        assert list(sandbox.rows(NOTES._records)) == list(range(trimmed + 1, len(times) + 1))


@pytest.mark.parametrize("given", [{}, {"before": datetime.max}, {"through": 1, "before": datetime.now(UTC)}])
def test_an_unclear_trim_is_rejected(given: dict[str, Any]) -> None:
    with pytest.raises(replog.Rejected):
        filled().call(NOTES.trim, **given)


@pytest.mark.parametrize("given", [{}, {"before": datetime.now(UTC)}, {"through": 1, "before": None}])
def test_a_trim_needs_a_position_below_version_14(given: dict[str, Any], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("replog.testing.NEWEST_CLUSTER_VERSION", 13)
    with pytest.raises(replog.CommandFailed, match="TypeError"):
        filled().call(NOTES.trim, **given)


@pytest.mark.parametrize("fault", ["short", "checksum", "expired", "trimmed"])
def test_a_faulty_upload_never_counts(fault: str) -> None:
    sandbox = filled()
    upload = sandbox.call(NOTES._begin_upload, 2) or 0
    sandbox.call(NOTES._checkpoints.add_chunk, upload, {"short": b"da", "checksum": b"date"}.get(fault, b"data"))
    sandbox.advance(timedelta(hours=fault == "expired"))
    sandbox.call(NOTES.trim, 3 if fault == "trimmed" else 0)
    with pytest.raises(replog.Rejected):
        sandbox.call(NOTES._finish_upload, upload, 4, crc32c(b"data"), 2)
    sandbox.advance(timedelta(hours=1))
    assert sandbox.rows(NOTES._checkpoints._headers) == {}
    assert sandbox.rows(NOTES._checkpoints._chunks) == {}


def test_chunks_shrink_to_the_command_limit() -> None:
    sandbox, first, second = filled(command_bytes_max=300), ListStore(), ListStore()
    with NOTES.replicate(sandbox, first) as replicated:
        for letter in "defgh":
            replicated.submit(Note(letter * 150))
        replicated.checkpoint(trim=True)
    with NOTES.replicate(sandbox, second):
        assert (second.texts, second.restores) == (first.texts, 1)


@pytest.mark.slow
def test_a_page_is_bounded_and_a_record_that_no_page_could_hold_is_refused() -> None:
    sandbox = Sandbox(Journal(), command_bytes_max=2**24)
    sandbox.call(Journal.blobs.extend, [bytes(200_000)] * 5)
    assert len(sandbox.call(Journal.blobs.read)) == 2
    with pytest.raises(replog.Rejected):
        sandbox.call(Journal.blobs.append, bytes(2**23))


def test_readers_of_both_versions_follow_across_a_migration() -> None:
    sandbox = filled("a")
    old, new = NOTES.follow(sandbox), Journal2.notes.follow(sandbox)
    sandbox.restart(Journal2())
    first = next(old)
    assert (first.value, next(new).value) == (Note("a"), Message("a"))
    sandbox.upgrade()
    sandbox.call(NOTES.append, Note("b"))
    assert (next(old).value, next(new).value) == (Note("b"), Message("b"))
    assert [record.value for record in sandbox.call(NOTES.read, first.cursor)] == [Note("b")]


def test_a_record_that_the_reader_cannot_decode_is_never_skipped() -> None:
    class Wide(replog.Service):
        items = Log[int | None]()

    class Narrow(replog.Service):
        items = Log[int]()

    (sandbox := Sandbox(Wide())).call(Wide.items.extend, [1, None, 3])
    reader = Narrow.items.follow(sandbox)
    assert next(reader).value == 1
    for _ in range(2):
        with pytest.raises(TypeError, match="record 2"):
            next(reader)


def test_closing_a_reader_ends_the_thread_that_waits() -> None:
    with ThreadPoolExecutor() as threads, NOTES.follow(filled()) as reader:
        records: list[LogRecord[Note]] = []
        done = threads.submit(records.extend, reader)
        wait_until(lambda: len(records) == 3)
    assert done.result() is None


@pytest.mark.slow
@on_both_loops
def test_a_waiting_reader_sends_no_queries(backend: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        reader = NOTES.follow((sandbox := filled()).async_client(), after=3)
        async with anyio.create_task_group() as tasks:
            tasks.start_soon(reader.__anext__)
            await anyio.wait_all_tasks_blocked()
            with monkeypatch.context() as patch:
                patch.setattr(sandbox, "read", None)
                sandbox.call(Journal.blobs.append, b"")
                await anyio.sleep(0.05)
            sandbox.call(NOTES.append, Note("d"))

    anyio.run(main, backend=backend)


class Failing(ListStore):
    error: Exception | None = None

    def apply(self, record: LogRecord[Note]) -> Any:
        if self.error and record.value.text == "e":
            raise self.error
        return super().apply(record)

    def snapshot(self, file: IO[bytes]) -> None:
        raise OSError("the disk is full")


@on_both_loops
@pytest.mark.parametrize("error", [KeyError("e"), Trimmed("by the store")])
def test_a_stores_error_ends_the_block_and_skips_no_record(backend: str, error: Exception) -> None:
    client, store = filled().async_client(), Failing()
    store.error = error

    async def append_and_wait() -> None:
        async with NOTES.replicate(client, store):
            await client.call(NOTES.extend, list(map(Note, "def")))
            await anyio.sleep_forever()

    async def submit_in_tasks() -> None:
        async with NOTES.replicate(client, store, after=store.cursor) as replicated, anyio.create_task_group() as tasks:
            store.error = error
            tasks.start_soon(replicated.submit, Note("e"))

    for main, texts in ((append_and_wait, "abcd"), (submit_in_tasks, "abcdef")):
        with pytest.raises(type(error)):
            anyio.run(main, backend=backend)
        assert store.texts == list(texts)
        store.error = None


@pytest.mark.parametrize(("error", "raised"), [(KeyError(), KeyError), (StopIteration(), RuntimeError)])
def test_a_blocking_block_raises_the_stores_error_even_if_it_was_caught(error: Exception, raised: Any) -> None:
    (store := Failing()).error = error
    with pytest.raises(raised), NOTES.replicate(filled(), store) as replicated, pytest.raises(raised):
        replicated.submit(Note("e"))


def test_a_failed_snapshot_trims_nothing() -> None:
    sandbox = filled()
    with pytest.raises(OSError, match="full"), NOTES.replicate(sandbox, Failing()) as replicated:
        replicated.checkpoint(trim=True)
    assert len(sandbox.call(NOTES.read)) == 3


def test_threads_get_their_own_results_from_one_store_thread() -> None:
    class Threads(ListStore):
        def apply(self, record: LogRecord[Note]) -> Any:
            return record.value.text, threading.get_ident()

    with NOTES.replicate(filled(), Threads()) as replicated, ThreadPoolExecutor(4) as threads:
        results = dict(threads.map(replicated.submit, map(Note, "defghijk")))
    assert (list(results), len(set(results.values()))) == (list("defghijk"), 1)
    with pytest.raises(replog.Unavailable):
        replicated.submit(Note("late"))


@pytest.mark.slow
@on_both_loops
def test_a_submit_that_a_checkpoint_overtakes_reports_its_position(backend: str) -> None:
    async def main() -> None:
        client, may_go_on = filled("").async_client(), anyio.Event()

        class Slow(ListStore):
            async def apply(self, record: LogRecord[Note]) -> Any:
                await may_go_on.wait()
                return super().apply(record)

        async def overtake() -> None:
            await anyio.wait_all_tasks_blocked()
            async with NOTES.replicate(client, ListStore()) as other:
                await other.checkpoint(trim=True)
            may_go_on.set()

        store = Slow()
        async with NOTES.replicate(client, store, kind="ListStore") as replicated, anyio.create_task_group() as tasks:
            await client.call(NOTES.append, Note("a"))
            await anyio.wait_all_tasks_blocked()
            tasks.start_soon(overtake)
            with pytest.raises(ResultLost) as caught:
                await replicated.submit(Note("b"))
            assert (caught.value.position, store.texts) == (2, ["a", "b"])
            assert await replicated.submit(Note("c")) == (3, "c")

    anyio.run(main, backend=backend)


@on_both_loops
@pytest.mark.parametrize("is_raising", [False, True])
def test_the_end_of_the_block_does_not_interrupt_an_async_store(backend: str, is_raising: bool) -> None:
    async def main() -> None:
        client, has_begun = filled("").async_client(), anyio.Event()

        class Slow(ListStore):
            async def apply(self, record: LogRecord[Note]) -> None:
                has_begun.set()
                await anyio.wait_all_tasks_blocked()
                super().apply(record)

        with suppress(KeyError):
            async with NOTES.replicate(client, store := Slow()) as replicated:
                await client.call(NOTES.extend, [Note("a"), Note("b")])
                await has_begun.wait()
                if is_raising:
                    raise KeyError
        assert (store.texts, replicated.position) == (["a"], 1)

    anyio.run(main, backend=backend)


@pytest.mark.parametrize("trims", [(), (7,), (1, 3, 4, 7)])
def test_a_trim_does_not_hide_a_restore(trims: tuple[int, ...], monkeypatch: pytest.MonkeyPatch) -> None:
    lost, sandbox = filled("abxyz").call(NOTES.read)[2:], filled("ab")
    for history, texts in ((5, "cd"), (9, "efg")):
        monkeypatch.setattr(StagedState, "id_floor", history)
        sandbox.call(NOTES.extend, list(map(Note, texts)))
    kept = sandbox.call(NOTES.read)
    for through in trims:
        sandbox.call(NOTES.trim, through)
    for record in lost + kept[:-1] * bool(trims):
        with pytest.raises(HistoryReplaced if record in lost else Trimmed):
            sandbox.call(NOTES.read, record.cursor)


def test_a_snapshot_that_is_returned_instead_of_written_trims_nothing() -> None:
    class Returning(ListStore):
        def snapshot(self, file: IO[bytes]) -> bytes:
            return b"state"

    with NOTES.replicate(sandbox := filled(), Returning()) as replicated, pytest.raises(TypeError):
        replicated.checkpoint(trim=True)
    assert len(sandbox.call(NOTES.read)) == 3


@pytest.mark.slow
def test_no_record_is_applied_during_a_snapshot_whose_caller_was_cancelled() -> None:
    async def main() -> None:
        written = asyncio.Future[None]()

        class Slow(ListStore):
            def snapshot(self, file: IO[bytes]) -> Any:
                checkpoint.cancel()
                return written

        async with NOTES.replicate(filled("").async_client(), store := Slow()) as replicated:
            checkpoint = asyncio.create_task(replicated.checkpoint())
            await asyncio.wait([checkpoint])
            submit = asyncio.create_task(replicated.submit(Note("a")))
            await anyio.wait_all_tasks_blocked()
            written.set_result(None)
            assert (list(store.texts), await submit) == ([], (1, "a"))

    asyncio.run(main())


def test_a_store_that_waits_for_itself_gets_an_error() -> None:
    class Waiting(ListStore):
        replicated: Any

        def apply(self, record: LogRecord[Note]) -> Any:
            return self.replicated.sync()

    async def main() -> None:
        async with NOTES.replicate(filled("").async_client(), store) as store.replicated:
            await store.replicated.submit(Note("a"))

    store = Waiting()
    with pytest.raises(RuntimeError, match="a store cannot"):
        anyio.run(main)
    with pytest.raises(RuntimeError, match="a store cannot"), NOTES.replicate(filled(""), store) as store.replicated:
        store.replicated.submit(Note("a"))


def test_a_damaged_download_never_reaches_the_store(monkeypatch: pytest.MonkeyPatch) -> None:
    with NOTES.replicate(sandbox := filled(), ListStore()) as replicated:
        replicated.checkpoint()
    query, store = sandbox.query, ListStore()
    monkeypatch.setattr(sandbox, "query", lambda request: query(request).replace(b'"b"', b'"x"'))
    with pytest.raises(replog.Damaged), NOTES.replicate(sandbox, store):
        pytest.fail("the block must not begin")
    assert store.restores == 0


def test_an_older_upload_that_finishes_later_is_discarded() -> None:
    sandbox = filled()
    for upload in [sandbox.call(NOTES._begin_upload, position) or 0 for position in (3, 2)]:
        sandbox.call(NOTES._finish_upload, upload, 0, 0, 0)
    assert [header.position for header in sandbox.rows(NOTES._checkpoints._headers).values()] == [3]


def test_a_migration_that_keeps_the_type_refuses_the_values_of_the_other_version() -> None:
    class Euros(replog.Service):
        prices = Log[int]()

    class Cents(replog.Service, version=2, previous=Euros):
        prices = Log[int]()
        prices.migrate(to=2, old=int, up=lambda euros: euros * 100)

    def assert_refused(log: Any) -> None:
        for method, argument in ((log.append, 3), (log.extend, [3]), (log.read, 0)):
            with pytest.raises(replog.ReplogError, match="did not run"):
                sandbox.call(method, argument)

    (sandbox := Sandbox(Euros())).restart(Cents())
    sandbox.call(Euros.prices.append, 1)
    assert_refused(Cents.prices)
    sandbox.upgrade()
    sandbox.call(Cents.prices.append, 450)
    assert_refused(Euros.prices)
    assert [record.value for record in sandbox.call(Cents.prices.read)] == [100, 450]


def test_a_restore_that_returns_a_new_store_is_refused() -> None:
    class Factory(ListStore):
        def restore(self, file: IO[bytes]) -> ListStore:
            ListStore.restore(new := Factory(), file)
            return new

    with NOTES.replicate(sandbox := filled(), Factory()) as replicated:
        replicated.checkpoint(trim=True)
    with pytest.raises(TypeError, match="a new Factory"), NOTES.replicate(sandbox, Factory()):
        pytest.fail("the block must not begin with an empty store")


def test_a_snapshot_that_is_written_to_the_files_name_trims_nothing(tmp_path: Path) -> None:
    class ByName(ListStore):
        def snapshot(self, file: IO[bytes]) -> None:
            (tmp_path / f"{file.name}").write_text("state")

    with pytest.raises(AttributeError), NOTES.replicate(sandbox := filled(), ByName()) as replicated:
        replicated.checkpoint(trim=True)
    assert len(sandbox.call(NOTES.read)) == 3


def test_a_record_wakes_only_the_task_that_submitted_it() -> None:
    class Async(ListStore):
        async def apply(self, record: LogRecord[Note]) -> None:
            await anyio.lowlevel.checkpoint()

    class Steps(trio.abc.Instrument):
        count = 0

        def before_task_step(self, task: trio.lowlevel.Task) -> None:
            self.count += task.name == "caller"

    async def main() -> None:
        async with NOTES.replicate(filled("").async_client(), Async()) as replicated, trio.open_nursery() as callers:
            for _ in range(40):
                callers.start_soon(replicated.submit, Note("a"), name="caller")

    trio.run(main, instruments=[steps := Steps()])
    assert steps.count <= 40 * 5


@pytest.mark.slow
def test_a_new_version_drops_a_log_by_its_name() -> None:
    class Without(replog.Service, version=2, previous=Journal, drops=["notes", "positions"]):
        blobs = Log[bytes]()

    with NOTES.replicate(sandbox := filled(), ListStore()) as replicated:
        replicated.checkpoint()
    sandbox.call(Journal.blobs.append, b"kept")
    sandbox.upgrade(Without())
    assert (sandbox.rows(b"notes"), sandbox.call(Without.blobs.last_position)) == ({}, 1)


async def test_a_waiting_reader_learns_that_its_log_was_dropped(autojump_clock: trio.abc.Clock) -> None:
    class Without(replog.Service, version=2, previous=Journal, drops=["notes", "positions"]):
        blobs = Log[bytes]()

    reader = NOTES.follow((sandbox := filled()).async_client(), after=3)
    sandbox.restart(Without())
    with trio.move_on_after(1):
        await anext(reader)
    sandbox.upgrade()
    with trio.fail_after(60), pytest.raises(replog.CommandFailed):
        await anext(reader)


@pytest.mark.slow
def test_an_older_reader_gets_the_records_before_one_that_down_refuses() -> None:
    def to_euros(cents: int) -> int:
        if cents % 100:
            raise ValueError("not a whole amount")
        return cents // 100

    class Euros(replog.Service):
        prices = Log[int]()

    class Cents(replog.Service, version=2):
        prices = Log[int]()
        prices.migrate(to=2, old=int, up=lambda euros: euros * 100, down=to_euros)

    (sandbox := Sandbox(Euros())).upgrade(Cents())
    sandbox.call(Cents.prices.extend, [100, 200, 150, 300])
    with Euros.prices.follow(sandbox) as reader:
        assert [record.value for record in islice(reader, 2)] == [1, 2]
        with pytest.raises(TypeError, match="record 3"):
            next(reader)


def test_the_later_of_two_uploads_at_one_position_stays() -> None:
    sandbox = filled()
    earlier, later = (sandbox.call(NOTES._begin_upload, 3) or 0 for _ in range(2))
    for upload in (later, earlier):
        sandbox.call(NOTES._finish_upload, upload, 0, 0, 0)
    assert list(sandbox.rows(NOTES._checkpoints._headers)) == [later]


def test_a_slow_upload_does_not_expire_while_chunks_arrive() -> None:
    sandbox = filled()
    upload = sandbox.call(NOTES._begin_upload, 3) or 0
    for chunk in (b"a", b"b"):
        sandbox.advance(timedelta(minutes=9))
        sandbox.call(NOTES._checkpoints.add_chunk, upload, chunk)
    sandbox.call(NOTES._finish_upload, upload, 2, crc32c(b"ab"), 0)
    assert sandbox.call(NOTES._checkpoints.chunk, upload, 1) == b"b"


async def test_a_submit_whose_record_is_committed_never_raises_a_rejection() -> None:
    sandbox, lost = Sandbox(Journal()), []

    class Refusing(ListStore):
        def apply(self, record: LogRecord[Note]) -> None:
            raise replog.Rejected("by a call that the store has made")

    async def submit() -> None:
        async with NOTES.replicate(sandbox.async_client(), Refusing()) as replicated:
            with anyio.CancelScope(shield=True), pytest.raises(ResultLost) as caught:
                await replicated.submit(Note("a"))
            lost.append(caught.value.position)

    with pytest.raises(replog.Rejected):
        await submit()
    assert lost == [1]


@pytest.mark.parametrize("error", [SystemExit, ValueError])
async def test_the_exception_of_a_block_survives_the_cancellation_of_its_store(error: type[BaseException]) -> None:
    sandbox, is_busy = Sandbox(Journal()), trio.Event()

    class Busy(ListStore):
        async def apply(self, record: LogRecord[Note]) -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(trio.sleep_forever)
                is_busy.set()

    async def fail() -> None:
        with trio.CancelScope() as scope:
            async with NOTES.replicate(sandbox.async_client(), Busy()):
                sandbox.call(NOTES.append, Note("a"))
                await is_busy.wait()
                scope.cancel()
                raise error

    with pytest.raises(error):
        await fail()
