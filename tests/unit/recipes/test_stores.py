"""Stores in a sandbox: kinds, lost fields, scheduled checkpoints, idempotency keys and timeouts."""

import enum
import math
from contextlib import AsyncExitStack
from datetime import timedelta
from functools import cache
from typing import Literal

import attrs
import pytest
import trio
from structlog.testing import capture_logs

import replog
from replog.apply.submission_format import Commands
from replog.recipes import Log, PositionMismatch, ResultLost, Trimmed
from replog.recipes.checkpoint import INCOMPLETE_EDGE
from replog.recipes.clients import checkpoint_transfer, store_applier
from replog.recipes.parts.record_table import RecordTable
from replog.service.calls.methods import decode_request
from replog.service.values.value_codecs import pack
from replog.testing.async_client import AsyncSandboxClient

from .log_fixtures import FastSandbox, Journal, Journal2, ListStore, Note

NOTES, HOUR = Journal.notes, timedelta(hours=1)
SCHEDULED = {"kind": "list", "trim_after": HOUR}
Old = attrs.make_class("Order", {"price": attrs.field(type=int)}, frozen=True)
New = attrs.make_class(
    "Order", {"price": attrs.field(type=int), "units": attrs.field(type=int, default=1)}, frozen=True
)


@cache
def service(value_type):
    return type("Exchange", (replog.Service,), {"orders": Log[value_type]()})


Before, After = service(Old), service(New)


class Migrated(replog.Service, version=2):
    orders = Log[New]()
    orders.migrate(to=2, old=Old, up=lambda old: New(old.price), down=lambda new: Old(new.price))


class Units:
    units, cursor = 0, None

    def apply(self, record):
        self.units, self.cursor = self.units + getattr(record.value, "units", 1), record.cursor

    def snapshot(self, file):
        file.write(b"%d" % self.units)

    def restore(self, file):
        self.units = int(file.read())


class Other(ListStore):
    pass


class Counting(ListStore):
    snapshots = failures = 0

    async def snapshot(self, file):
        self.snapshots += 1
        if self.snapshots <= self.failures:
            raise OSError("the disk is full")
        await trio.sleep(5)
        super().snapshot(file)


class Link(AsyncSandboxClient):
    """A client that notes its calls, and can be slow or cut off. Its timeout is 10 s."""

    is_cut = is_leader = False
    chunk_s = 0

    def __init__(self, sandbox):
        super().__init__(sandbox)
        self.calls = []

    def _hosts_leader(self):
        return self.is_leader

    async def submit(self, payload, **options):
        self.calls.append(decode_request(payload).method)
        await trio.sleep(self.chunk_s * self.calls[-1].endswith("add_chunk"))
        return await super().submit(payload)

    async def read(self, request, **options):
        self.calls.append(method := decode_request(request).method)
        deadline = trio.current_time() + (options.get("timeout") or 10)
        await trio.sleep(self.chunk_s * method.endswith(".chunk"))
        while self.is_cut:
            if trio.current_time() >= deadline:
                raise replog.Unavailable("no leader")
            await trio.sleep(1)
        return await super().read(request)


@pytest.fixture
def events():
    with capture_logs() as logs:
        yield lambda name: [one for one in logs if one["event"] == name]


@pytest.fixture
def sandbox():
    sandbox = FastSandbox(Journal())
    append(sandbox, "abc")
    return sandbox


def append(sandbox, texts):
    sandbox.call(NOTES.extend, tuple(map(Note, texts)))


def progress(sandbox):
    """Return the positions of the checkpoint and of the trim."""
    checkpoint, trim = sandbox.call(NOTES._checkpoints.current), sandbox.rows(NOTES._trim_point).get(None)
    return checkpoint.position if checkpoint else 0, trim.position if trim else 0


async def after(sandbox, duration):
    sandbox.advance(duration)
    await trio.sleep(30)
    return progress(sandbox)


async def checkpoint(log, sandbox, store, *, trim=False, **options):
    async with log.replicate(sandbox.async_client(), store, **options) as replicated:
        return await replicated.checkpoint(trim=trim)


async def started(log, sandbox, store, **options):
    async with log.replicate(sandbox.async_client(), store, **options):
        return store


# --- lost fields ---


@pytest.mark.parametrize("is_trimmed", [False, True])
@pytest.mark.parametrize("newer", [After, Migrated])
@pytest.mark.parametrize("kind", ["units", None])
async def test_an_older_store_waits(autojump_clock, events, newer, is_trimmed, kind):
    (sandbox := FastSandbox(newer())).call(newer.orders.extend, [New(7), New(7, 50), New(7)])
    await checkpoint(newer.orders, sandbox, Units(), trim=is_trimmed, kind=kind)
    async with Before.orders.replicate(sandbox.async_client(), store := Units(), kind=kind) as replicated:
        for call in (replicated.sync, replicated.checkpoint, lambda: replicated.submit(Old(7))):
            with pytest.raises(replog.Unavailable, match=r"\.units"):
                await call()
            await trio.sleep(7)
    assert (store.units, sandbox.call(newer.orders.last_position)) == (0 if is_trimmed else 1, 3)
    assert [".units" in one["reason"] for one in events("store_paused")] == [True]
    assert (await started(newer.orders, sandbox, store, after=store.cursor, kind=kind)).units == 52


@pytest.mark.parametrize("newer", [After, Migrated])
async def test_a_store_with_a_lossy_cursor_never_spreads_its_loss(autojump_clock, events, newer):
    (sandbox := FastSandbox(newer())).call(newer.orders.append, New(7))
    store = await started(Before.orders, sandbox, Units())
    async with Before.orders.replicate(sandbox.async_client(), store, after=f"{store.cursor}-lossy") as replicated:
        await replicated.submit(Old(7))
        with pytest.raises(replog.Refused):
            await replicated.checkpoint()
    assert len(events("store_lost_field")) == 1
    with pytest.raises(replog.Refused):
        await checkpoint(newer.orders, sandbox, store, after=store.cursor, kind="units")
    sandbox.call(newer.orders.append, New(8, 2))
    assert (await anext(Before.orders.follow(sandbox.async_client(), after=store.cursor))).value == Old(8)
    assert len(sandbox.call(newer.orders.read, store.cursor)) == 1
    await checkpoint(newer.orders, sandbox, Units(), trim=True)
    assert (await checkpoint(newer.orders, sandbox, store, after=store.cursor), store.units) == (3, 4)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("type_of", "value_of"),
    [
        (lambda cls: cls | int, lambda one: one),
        (lambda cls: list[cls | None], lambda one: [None, one]),
        (lambda cls: dict[str, tuple[int, cls]], lambda one: {"a": (1, one)}),
        (lambda cls: frozenset[cls], lambda one: frozenset([one])),
        (lambda cls: Literal[1] if cls is Old else Literal[1, 50], lambda one: one.units),
    ],
)
async def test_a_submit_behind_a_nested_field_or_a_new_member_gets_its_position(
    autojump_clock, events, type_of, value_of
):
    old, new = service(type_of(Old)), service(type_of(New))
    (sandbox := FastSandbox(new())).call(new.orders.append, value_of(New(7)))
    (first,) = sandbox.call(old.orders.read)
    async with old.orders.replicate(sandbox.async_client(), Units(), kind="units") as replicated:
        sandbox.call(new.orders.append, value_of(New(7, 50)))
        with pytest.raises(ResultLost) as caught:
            await replicated.submit(first.value)
        assert (replicated.position, caught.value.position) == (1, 3)


async def test_a_waiting_store_resumes_from_a_checkpoint_that_it_can_read(autojump_clock, events):
    (sandbox := FastSandbox(After())).call(After.orders.append, New(7))
    older = await started(Before.orders, sandbox, Units())
    await checkpoint(After.orders, sandbox, Units(), trim=True, kind="units")
    async with Before.orders.replicate(sandbox.async_client(), Units(), kind="units") as replicated:
        await checkpoint(Before.orders, sandbox, older, after=older.cursor, kind="units")
        await trio.sleep(30)
        assert (await replicated.sync(), len(events("store_paused"))) == (1, 1)


async def test_a_store_restores_a_checkpoint_from_before_a_field_was_renamed(autojump_clock, events, sandbox):
    await checkpoint(NOTES, sandbox, Units(), trim=True, kind="units")
    sandbox.upgrade(Journal2())
    assert (await started(Journal2.notes, sandbox, Units(), kind="units")).units == 3


async def test_a_store_waits_for_its_temporary_directory(autojump_clock, events, sandbox, monkeypatch, tmp_path):
    await checkpoint(NOTES, sandbox, ListStore(), trim=True, kind="list")
    monkeypatch.setattr("tempfile.tempdir", str(tmp_path / "absent"))
    async with NOTES.replicate(sandbox.async_client(), ListStore(), kind="list") as replicated:
        (tmp_path / "absent").mkdir()
        await trio.sleep(30)
        assert await replicated.sync() == 3


async def test_a_restart_does_not_hide_the_loss_in_a_restored_checkpoint(autojump_clock, events):
    (sandbox := FastSandbox(After())).call(After.orders.append, New(7, 50))
    await checkpoint(After.orders, sandbox, newer := Units(), trim=True)
    with pytest.raises(replog.Refused):
        await checkpoint(Before.orders, sandbox, await started(Before.orders, sandbox, Units()), after=newer.cursor)


async def test_a_store_waits_when_the_nodes_no_longer_serve_its_version(autojump_clock, events):
    class Cleaned(replog.Service, version=2, min_version=2):
        orders = Log[New](row_version=2)

    sandbox = FastSandbox(Migrated())
    async with Before.orders.replicate(sandbox.async_client(), Units(), kind="units"):
        sandbox.restart(Cleaned())
        sandbox.call(Cleaned.orders.append, New(7))
        await trio.sleep(30)
    assert len(events("store_paused")) == 1


# --- rollbacks ---

Side, MoreSides = enum.Enum("Side", "BUY SELL"), enum.Enum("Side", "BUY SHORT SELL")
Right, MoreRights = enum.Flag("Right", "READ WRITE"), enum.Flag("Right", "READ WRITE OWN")
Basket, NewBasket = (attrs.make_class("Basket", {"order": attrs.field(type=one)}, frozen=True) for one in (Old, New))


def listed_fields(sandbox):
    fields = sandbox.call(After.orders._checkpoints.current).writer.fields
    return {step for start, step, _ in fields if start >= INCOMPLETE_EDGE[0]}


class Strict(Units):
    """A store whose ``restore`` fails after a second."""

    calls = 0

    async def restore(self, file):
        self.calls += 1
        await trio.sleep(1)
        raise TypeError("private data")

    def snapshot(self, file):
        self.calls += 1


async def deployed(*programs):
    """Return a sandbox in which each program has taken a checkpoint, and no record has used the added field."""
    sandbox = FastSandbox(After())
    for program in programs:
        sandbox.call(After.orders.append, New(7))
        await checkpoint(program.orders, sandbox, Units(), trim=True, kind="units")
    return sandbox


async def test_a_store_that_cannot_restore_an_added_field_pauses_and_is_not_called_again(autojump_clock, events):
    sandbox, store = await deployed(Before, After), Strict()
    async with Before.orders.replicate(sandbox.async_client(), store, kind="units", trim_after=HOUR) as replicated:
        await checkpoint(Before.orders, sandbox, Units(), kind="units")
        sandbox.call(After.orders.append, New(7))
        await trio.sleep(60)
        for call in replicated.sync, replicated.checkpoint, lambda: replicated.submit(Old(1)):
            with pytest.raises(replog.Unavailable, match=r"TypeError.*value\.units"):
                await call()
    (paused,) = events("store_paused")
    assert (store.calls, store.units, type(paused["exc_info"])) == (1, 0, TypeError)
    assert "private" not in paused["reason"]


async def test_a_checkpoint_that_has_waited_for_a_failing_restore_takes_no_snapshot(
    autojump_clock, events, monkeypatch
):
    sandbox, store = await deployed(Before), Strict()
    sync = store_applier.StoreApplier.sync

    async def sync_and_fall_behind(applier):
        monkeypatch.undo()
        await sync(applier)
        async with applier._store_lock:
            for _ in range(3):
                sandbox.call(After.orders.extend, [New(7)] * 3)
                await checkpoint(After.orders, sandbox, Units(), trim=True, kind="units")
        await trio.sleep(0.5)
        assert store.calls == 1

    async with Before.orders.replicate(sandbox.async_client(), store, after=1, kind="units") as replicated:
        monkeypatch.setattr(store_applier.StoreApplier, "sync", sync_and_fall_behind)
        with pytest.raises(replog.Unavailable):
            await replicated.checkpoint()
    assert store.calls == 1


@pytest.mark.parametrize(
    ("writers", "reader", "kind"),
    [((Before, After), After, "units"), ((Before, After), Before, None), ((Before, After, Before), Before, "units")],
)
async def test_any_other_failure_of_restore_ends_the_block(autojump_clock, events, writers, reader, kind):
    sandbox = await deployed(*writers)
    with pytest.raises(TypeError, match="private"):
        await started(reader.orders, sandbox, type("Units", (Strict,), {})(), kind=kind)


async def test_an_inherited_list_of_fields_does_not_grow(autojump_clock, events):
    once, twice = await deployed(Before, After), await deployed(Before, After, After)
    current = After.orders._checkpoints.current
    assert once.call(current).writer == twice.call(current).writer


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["units", None])
@pytest.mark.parametrize(
    ("old_type", "new_type", "unused", "used"),
    [
        (Old, New, New(7), New(7, 50)),
        (Basket, NewBasket, NewBasket(New(7)), NewBasket(New(7, 50))),
        (Old | int, New | int, New(7), New(7, 50)),
        (list[Old | None], list[New | None], [None, New(7)], [None, New(7), New(7, 50)]),
        (dict[str, tuple[int, Old]], dict[str, tuple[int, New]], {"a": (1, New(7))}, {"a": (1, New(7, 50))}),
        (dict[Side, int], dict[MoreSides, int], {MoreSides.SELL: 1}, {MoreSides.SHORT: 1}),
        (Right, MoreRights, MoreRights.READ | MoreRights.WRITE, MoreRights.READ | MoreRights.OWN),
        (Literal[1], Literal[1, "1"], 1, "1"),
        (int | str, int | str | bytes, "a", b"a"),
        (list[int], list[int | None], [1], [None]),
    ],
)
async def test_an_addition_can_be_rolled_back_until_a_record_uses_it(
    autojump_clock, events, monkeypatch, kind, old_type, new_type, unused, used
):
    monkeypatch.setattr("replog.recipes.parts.log.READ_RECORDS_MAX", 2)
    old, new = service(old_type), service(new_type)
    sandbox = FastSandbox(new())
    for program in (old, new, new, old):
        sandbox.call(new.orders.extend, [unused] * 3)
        await checkpoint(program.orders, sandbox, store := Units(), trim=True, kind=kind)
    assert store.units == 12
    for values in ([unused, unused, used], [unused]):
        sandbox.call(new.orders.extend, values)
        await checkpoint(new.orders, sandbox, Units(), trim=True, kind=kind)
        with pytest.raises(replog.Unavailable):
            await checkpoint(old.orders, sandbox, Units(), kind=kind)


@pytest.mark.parametrize(
    ("newer", "trims", "is_inherited"),
    [
        (After, (True, False), True),
        (After, (False, True), True),
        (After, (False, False), False),
        (Migrated, (True, True), False),
    ],
)
async def test_only_the_same_store_and_version_inherit_fields_in_a_trimmed_log(
    autojump_clock, events, newer, trims, is_inherited
):
    (sandbox := FastSandbox(newer())).call(newer.orders.append, New(7))
    await checkpoint(Before.orders, sandbox, Units(), trim=trims[0])
    await checkpoint(newer.orders, sandbox, Units(), trim=trims[1], kind="units")
    assert (".units" not in listed_fields(sandbox)) == is_inherited
    assert sandbox.call(After.orders._checkpoints.current).kind == "units"


@pytest.mark.slow
@pytest.mark.parametrize("is_used", [False, True])
@pytest.mark.parametrize("trims", [(), (False,), (True,), (False, False), (True, True)])
@pytest.mark.parametrize(
    ("old_type", "new_type", "unused", "used"), [(Old, New, New(7), New(7, 50)), (Literal[1], Literal[1, 2], 1, 2)]
)
async def test_a_store_on_disk_that_is_rolled_back_hides_no_used_field(
    autojump_clock, events, monkeypatch, old_type, new_type, unused, used, trims, is_used
):
    monkeypatch.setattr("replog.recipes.parts.log.READ_RECORDS_MAX", 2)
    old, new = service(old_type).orders, (newer := service(new_type)).orders
    (sandbox := FastSandbox(newer())).call(new.append, unused)
    for trim in trims[:1]:
        await checkpoint(old, sandbox, Units(), trim=trim, kind="units")
    sandbox.call(new.extend, [unused, unused, used if is_used else unused])
    on_disk = await started(new, sandbox, Units(), kind="units")
    for trim in trims[1:]:
        await checkpoint(new, sandbox, Units(), trim=trim, kind="units")
    await checkpoint(old, sandbox, on_disk, after=on_disk.cursor, trim=True, kind="units")
    for log in (old, new):
        await checkpoint(log, sandbox, Units(), kind="units")
    await started(old, sandbox, Units(), kind="units")
    assert bool(events("store_paused")) == is_used


async def test_a_trim_during_the_check_of_a_store_on_disk_does_not_prevent_a_rollback(autojump_clock, events):
    class Overtaken(Link):
        async def read(self, request, **options):
            answer = await super().read(request)
            if self.calls[-1].endswith(".current") and self.calls.count(self.calls[-1]) == 1:
                await checkpoint(Before.orders, sandbox, Units(), trim=True, kind="units")
            return answer

    (sandbox := FastSandbox(After())).call(After.orders.append, New(7))
    store = await started(Before.orders, sandbox, Units())
    async with Before.orders.replicate(Overtaken(sandbox), store, after=store.cursor, kind="units") as replicated:
        await replicated.checkpoint()
    await checkpoint(After.orders, sandbox, Units(), kind="units")
    assert listed_fields(sandbox) == {".price"}


async def test_a_list_of_fields_stays_incomplete_until_a_migration(autojump_clock, events):
    (sandbox := FastSandbox(Migrated())).call(Migrated.orders.append, New(7, 50))
    store = await started(Migrated.orders, sandbox, Units())
    for program in (Before, After, Migrated):
        await checkpoint(program.orders, sandbox, store, after=store.cursor, trim=True, kind="units")
        assert ("incomplete" in listed_fields(sandbox)) == (program is not Migrated)


def test_a_row_of_another_version_or_that_down_has_changed_fits_no_list():
    records, row = Before.orders._records, {"time_ms": 0, "value": {"price": 7}}
    rows = [(1, row), (2, row), (1, row | {"lost": "Order.units"})]
    assert [records.fits(records.writer("", None), [pack(one)]) for one in rows] == [True, False, False]


def test_a_node_that_lacks_a_used_field_says_to_upgrade():
    (sandbox := FastSandbox(After())).call(After.orders.append, New(7, 50))
    with pytest.raises(replog.errors.SchemaChanged, match="upgrade this program"):
        sandbox.restart(Before())


def test_a_class_that_has_replaced_a_field_inherits_nothing():
    one, other = (service(cls).orders._records.writer("a", None) for cls in (Literal[1, 2], Literal[1, 3]))
    assert not one.extends(other)


@pytest.mark.parametrize("is_trimmed", [False, True])
async def test_the_check_ends_at_the_snapshot_and_needs_every_record(autojump_clock, events, is_trimmed):
    class Overtaken(Link):
        async def read(self, request, **options):
            answer = await super().read(request)
            if store.cursor and self.calls[-1].endswith(".current"):
                sandbox.call(After.orders.append, New(7, 50))
                if is_trimmed:
                    sandbox.call(After.orders.discard_checkpoint)
                    sandbox.call(After.orders.trim, 2)
            return answer

    (sandbox := FastSandbox(After())).call(After.orders.append, New(7))
    await checkpoint(Before.orders, sandbox, Units(), trim=True, kind="units")
    sandbox.call(After.orders.append, New(7))
    async with After.orders.replicate(Overtaken(sandbox), store := Units(), kind="units") as replicated:
        assert await replicated.checkpoint() == 2
    assert (".units" in listed_fields(sandbox)) == is_trimmed


# --- kinds ---


@pytest.mark.parametrize(
    ("written", "cls", "kind", "is_same"),
    [("a", Other, "a", True), ("a", ListStore, "b", False)]
    + [(w, c, k, c is ListStore) for c in (ListStore, Other) for w, k in ((None, None), (None, "a"), ("a", None))],
)
async def test_a_store_prefers_the_records_to_a_foreign_checkpoint(
    autojump_clock, events, sandbox, written, cls, kind, is_same
):
    await checkpoint(NOTES, sandbox, ListStore(), kind=written)
    store = await started(NOTES, sandbox, cls(), kind=kind)
    assert (store.texts, store.restores) == (list("abc"), is_same)
    sandbox.call(NOTES.trim, 1)
    if not is_same:
        advised = written or "ListStore"
        with pytest.raises(Trimmed, match=f"kind='{advised}'"):
            await started(NOTES, sandbox, cls(), kind=kind)
        kind = advised
    assert (await started(NOTES, sandbox, cls(), kind=kind)).restores == 1


@pytest.mark.parametrize("kind", [None, "a"])
async def test_another_class_replaces_a_checkpoint_only_under_its_writers_name(autojump_clock, events, sandbox, kind):
    await checkpoint(NOTES, sandbox, ListStore())
    before = sandbox.call(NOTES._checkpoints.current)
    with pytest.raises(replog.Rejected, match="kind='ListStore'"):
        await checkpoint(NOTES, sandbox, Other(), kind=kind, trim=True)
    assert sandbox.call(NOTES._checkpoints.current) == before
    await checkpoint(NOTES, sandbox, Other(), kind="ListStore", trim=True)
    assert sandbox.call(NOTES._checkpoints.current).writer.class_name == "Other"


async def test_only_its_kind_replaces_a_checkpoint(autojump_clock, events, sandbox):
    await checkpoint(NOTES, sandbox, ListStore())
    unfinished = sandbox.call(NOTES._begin_upload, 3)
    await checkpoint(NOTES, sandbox, ListStore(), kind="a")
    for kind in (None, "b"):
        with pytest.raises(replog.Rejected):
            await checkpoint(NOTES, sandbox, ListStore(), kind=kind, trim=True)
    for call in ((NOTES._begin_upload, 3), (NOTES._finish_upload, unfinished, 0, 0, 3)):  # as release 0.5 calls them
        with pytest.raises(replog.Rejected):
            sandbox.call(*call)
    async with NOTES.replicate(sandbox.async_client(), ListStore(), **SCHEDULED):
        assert await after(sandbox, 2 * HOUR) == (3, 0)
    assert events("checkpoint_failed")


async def test_a_store_with_only_apply_gets_no_checkpoint(autojump_clock, events, sandbox):
    class Plain(list):
        apply = list.append

    await checkpoint(NOTES, sandbox, ListStore(), kind="a")
    assert len(await started(NOTES, sandbox, Plain(), kind="a")) == 3
    for options in ({}, SCHEDULED):
        with pytest.raises(TypeError):
            await checkpoint(NOTES, sandbox, Plain(), **options)
    sandbox.call(NOTES.trim, 1)
    with pytest.raises(Trimmed) as caught:
        await started(NOTES, sandbox, Plain(), kind="a")
    assert "skip" not in str(caught.value)


@pytest.mark.parametrize(
    "options",
    [{"trim_after": HOUR}, {"kind": ""}, {"kind": 1}, {"kind": "\ud800"}, {"timeout": "1"}]
    + [{"kind": "a", "trim_after": one} for one in (60, timedelta(0))],
)
def test_invalid_arguments_are_refused_at_once(sandbox, options):
    with pytest.raises((TypeError, ValueError)):
        NOTES.replicate(sandbox.async_client(), ListStore(), **options)


# --- scheduled checkpoints ---


@pytest.mark.slow
async def test_a_checkpoint_needs_age_and_weight_and_a_trim_needs_age_and_a_checkpoint(autojump_clock, events, sandbox):
    async with NOTES.replicate(link := Link(sandbox), ListStore(), **SCHEDULED):
        assert await after(sandbox, 0.9 * HOUR) == (0, 0)
        append(sandbox, ["d" * 500])
        assert await after(sandbox, 0.2 * HOUR) == (4, 3)
        append(sandbox, ["e" * 300])
        assert await after(sandbox, 9 * HOUR) == (4, 4)
        link.calls.clear()
        assert (await after(sandbox, 0.5 * HOUR), link.calls) == ((4, 4), [])
        append(sandbox, ["f" * 300])
        assert await after(sandbox, 0 * HOUR) == (6, 5)
        append(sandbox, ["g" * 5000])
        assert await after(sandbox, 0.9 * HOUR) == (6, 5)
        for _ in range(2):
            assert await after(sandbox, HOUR) == (7, 7)
    assert (len(events("checkpoint_taken")), events("checkpoint_failed")) == (3, [])


def test_the_log_decides_by_log_time_and_grants_one_claim(sandbox):
    def claim(replaced=0):
        return bool(sandbox.call(NOTES._replog_claim_checkpoint, "list", replaced, HOUR, HOUR / 2))

    assert not claim()
    for _ in range(2):  # the first holder has crashed
        sandbox.advance(HOUR)
        assert [claim(7), claim(), claim()] == [False, True, False]
    sandbox.call(NOTES._finish_upload, sandbox.call(NOTES._begin_upload, 3), 0, 0, 0)
    sandbox.call(NOTES._replog_trim_covered, "list", HOUR)
    assert progress(sandbox) == (3, 0)


@pytest.mark.parametrize("failures", [0, math.inf])
async def test_one_process_uploads_and_the_leaders_host_comes_last(autojump_clock, events, sandbox, failures):
    stores = [Counting() for _ in range(3)]
    async with AsyncExitStack() as blocks:
        for number, store in enumerate(stores):
            (link := Link(sandbox)).is_leader, store.failures = not number, number and failures
            await blocks.enter_async_context(NOTES.replicate(link, store, **SCHEDULED))
            await trio.sleep(0.3)
        assert await after(sandbox, HOUR) == (3, 3)
    assert stores[0].snapshots == bool(failures)
    assert failures or sum(store.snapshots for store in stores) == 1


async def test_a_failed_snapshot_is_retried_with_backoff_and_ends_no_block(autojump_clock, events, sandbox):
    (store := Counting()).failures = 8
    async with NOTES.replicate(sandbox.async_client(), store, **SCHEDULED) as replicated:
        with pytest.raises(OSError, match="full"):
            await replicated.checkpoint(trim=True)
        assert await after(sandbox, HOUR) == (0, 0)
        assert await replicated.submit(Note("d")) == (4, "d")
        await trio.sleep(300)
    assert (progress(sandbox), len(events("checkpoint_failed"))) == ((4, 3), 7)


@pytest.mark.slow
@pytest.mark.parametrize(("chunk_s", "restore_s"), [(4, 0), (0, 30)])
async def test_a_slow_store_catches_up_although_checkpoints_are_due(
    autojump_clock, events, sandbox, monkeypatch, chunk_s, restore_s
):
    class Slow(Units):
        def snapshot(self, file):
            file.write(b"%10d" % self.units)

        async def restore(self, file):
            await trio.sleep(restore_s)
            super().restore(file)

    async def write():
        while True:
            append(sandbox, "x")
            sandbox.advance(timedelta(seconds=2))
            await trio.sleep(2)

    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 1)
    (link := Link(sandbox)).chunk_s, options = chunk_s, {"kind": "units", "trim_after": timedelta(seconds=4)}
    async with NOTES.replicate(sandbox.async_client(), Slow(), **options), trio.open_nursery() as nursery:
        nursery.start_soon(write)
        await trio.sleep(10)
        with trio.fail_after(200):
            async with NOTES.replicate(link, store := Slow(), kind="units") as replicated:
                assert (position := await replicated.sync()) == store.units
                await trio.sleep(12)
                assert progress(sandbox)[1] > position
        nursery.cancel_scope.cancel()


@pytest.mark.slow
async def test_an_upload_that_outlasts_its_first_hold_stays_the_only_one(autojump_clock, events, sandbox, monkeypatch):
    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 4)
    stores, second = [Counting(), Counting()], timedelta(seconds=1)
    async with AsyncExitStack() as blocks:
        for store in stores:
            (link := Link(sandbox)).chunk_s = 2
            await blocks.enter_async_context(NOTES.replicate(link, store, kind="list", trim_after=4 * second))
        for _ in range(45):
            sandbox.advance(second)
            await trio.sleep(1)
    assert (progress(sandbox), sum(store.snapshots for store in stores)) == ((3, 3), 1)


@pytest.mark.parametrize("applied", [1, 2, 3])
async def test_an_upload_survives_a_timeout_within_a_group_of_chunks(autojump_clock, sandbox, monkeypatch, applied):
    class Late(Link):
        async def submit_many(self, payloads, **options):
            error = replog.OutcomeUnknown("sent but not answered in time")
            error.results = ((await super().submit_many(payloads[:applied]))[0], None, None)
            raise error

    class Wide(checkpoint_transfer.Window):
        async def measure(self, request):
            self.width = 3
            return await request

    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 2)
    monkeypatch.setattr(checkpoint_transfer, "Window", Wide)
    (first := Units()).units = 1_234_567_890
    async with NOTES.replicate(Late(sandbox), first) as replicated:
        await replicated.checkpoint(trim=True)
    async with NOTES.replicate(sandbox.async_client(), second := Units()):
        assert (second.units, len(sandbox.rows(NOTES._checkpoints._headers))) == (first.units, 1)


async def test_a_checkpoint_frees_a_full_disk_beside_refused_appends(autojump_clock, events, sandbox):
    class Full(Link):
        async def submit(self, payload, **options):
            self.batch.append(payload)
            batch = self.batch
            await trio.sleep_until(math.floor(trio.current_time()) + 1)
            self.batch = [] if self.batch is batch else self.batch
            estimate = sandbox._applier.upkeep.estimate_space(Commands(sandbox._session, 10**6, 10**6, batch, b""))
            if not (estimate.leads_to_space or estimate.growth_bytes < 0):
                raise replog.StorageFull("full")
            return await super().submit(payload)

    append(sandbox, ["x" * 20_000])
    sandbox.advance(HOUR)
    (link := Full(sandbox)).batch = []
    async with NOTES.replicate(link, ListStore(), **SCHEDULED) as replicated:
        with trio.fail_after(60):
            while progress(sandbox) != (4, 4):
                with pytest.raises(replog.StorageFull):
                    await replicated.submit(Note("y" * 30_000))
                await trio.sleep(0.3)


async def test_no_scheduled_checkpoint_prevents_the_rollback_of_a_migration(autojump_clock, events, sandbox):
    sandbox.restart(Journal2())
    async with Journal2.notes.replicate(sandbox.async_client(), Units(), **SCHEDULED):
        assert (await after(sandbox, HOUR), len(events("trimming_postponed"))) == ((0, 0), 1)
        sandbox.upgrade()
        assert await after(sandbox, HOUR) == (3, 3)


async def test_the_schedule_never_replaces_the_checkpoint_of_another_class(autojump_clock, events, sandbox):
    await checkpoint(NOTES, sandbox, ListStore())
    before = sandbox.call(NOTES._checkpoints.current)
    append(sandbox, "d")
    async with NOTES.replicate(sandbox.async_client(), Other(), **SCHEDULED):
        assert await after(sandbox, 2 * HOUR) == (3, 0)
    assert (sandbox.call(NOTES._checkpoints.current), bool(events("checkpoint_failed"))) == (before, True)


async def test_nothing_is_trimmed_behind_a_snapshot_that_is_a_stub(autojump_clock, events, sandbox):
    (store := ListStore()).snapshot = lambda file: None
    async with NOTES.replicate(sandbox.async_client(), store, **SCHEDULED):
        assert await after(sandbox, HOUR) == (0, 0)


async def test_a_long_snapshot_keeps_its_hold(autojump_clock, events, sandbox, monkeypatch):
    monkeypatch.setattr(checkpoint_transfer, "HOLD_S_MIN", 2)
    client, options = sandbox.async_client(), {"kind": "list", "trim_after": timedelta(seconds=1)}
    async with (
        NOTES.replicate(client, one := Counting(), **options),
        NOTES.replicate(client, two := Counting(), **options),
    ):
        for _ in range(20):
            sandbox.advance(timedelta(seconds=0.5))
            await trio.sleep(0.5)
    assert (progress(sandbox), one.snapshots + two.snapshots) == ((3, 3), 1)


# --- retries and waiting ---


async def test_a_repeat_gets_the_first_result_while_that_is_kept(autojump_clock, events, sandbox, monkeypatch):
    monkeypatch.setattr(store_applier, "RESULTS_KEPT", 3)
    async with NOTES.replicate(sandbox.async_client(), store := ListStore()) as replicated:
        for text in "efg":
            assert await replicated.submit(Note("d"), expect=3, idempotency_key="k") == (4, "d")
            await replicated.submit(Note(text))
        with pytest.raises(ResultLost) as caught:
            await replicated.submit(Note("d"), expect=3, idempotency_key="k")
        with pytest.raises(replog.IdempotencyConflict):
            await replicated.submit(Note("x"), idempotency_key="k")
    assert (caught.value.position, store.texts) == (4, list("abcdefg"))


async def test_a_standby_and_a_restarted_store_with_a_kind_have_the_first_result(autojump_clock, events, sandbox):
    async with NOTES.replicate(sandbox.async_client(), ListStore(), kind="list") as standby:
        for _ in range(2):
            async with NOTES.replicate(sandbox.async_client(), ListStore(), kind="list") as replicated:
                assert await replicated.submit(Note("d"), idempotency_key="k") == (4, "d")
        await standby.sync()
        assert await standby.submit(Note("d"), idempotency_key="k") == (4, "d")


@pytest.mark.slow
async def test_only_an_outage_ends_the_wait_for_a_slow_store(autojump_clock, events):
    class Slow(ListStore):
        async def apply(self, record):
            link.is_cut = record.value.text == "cut"
            await trio.sleep(30)
            return super().apply(record)

    async with NOTES.replicate(link := Link(FastSandbox(Journal())), Slow()) as replicated:
        for position in (1, 3):
            assert await replicated.submit(Note("a")) == (position, "a")
            with pytest.raises(ResultLost) as caught:
                await replicated.submit(Note("cut"))
            assert caught.value.position == position + 1
            await trio.sleep(1)
            link.is_cut = False


@pytest.mark.parametrize("blocks", [1, 2, 3, 5])
async def test_a_store_that_blocks_the_event_loop_is_no_outage(autojump_clock, events, blocks):
    class Distant(Link):
        async def read(self, request, **options):
            deadline = trio.current_time() + (options.get("timeout") or 10)
            await trio.sleep(0.5)
            if trio.current_time() >= deadline:
                raise replog.Unavailable("no answer in time")
            return await super().read(request)

    class Blocking(ListStore):
        async def apply(self, record):
            for _ in range(blocks):
                await trio.sleep(0.4)
                autojump_clock.jump(30)
            await trio.sleep(2)
            return super().apply(record)

    async with NOTES.replicate(Distant(FastSandbox(Journal())), Blocking()) as replicated:
        assert await replicated.submit(Note("a")) == (1, "a")


async def test_the_start_waits_for_a_leader_as_long_as_it_is_told(autojump_clock, events, sandbox):
    (link := Link(sandbox)).is_cut = True
    with pytest.raises(replog.Unavailable):
        await NOTES.replicate(link, ListStore()).__aenter__()
    with trio.move_on_after(100) as scope:
        await NOTES.replicate(link, ListStore(), timeout=math.inf).__aenter__()
    assert scope.cancelled_caught


# --- errors ---


async def test_a_stores_error_names_the_log_and_the_record(autojump_clock, events, sandbox):
    class Failing:
        def apply(self, record):
            return {"a": 1, "b": 2}[record.value.text]

    with pytest.raises(KeyError, match="position 3 of the log notes"):
        await started(NOTES, sandbox, Failing())
    assert [(one["log"], one["position"]) for one in events("store_failed")] == [("notes", 3)]


async def test_an_os_error_in_restore_ends_the_block_of_a_store_with_a_kind(autojump_clock, events, sandbox):
    class Failing(ListStore):
        def restore(self, file):
            raise OSError("the store's own disk is full")

    await checkpoint(NOTES, sandbox, ListStore(), kind="list")
    with pytest.raises(OSError, match="position 3 of the log notes"):
        await started(NOTES, sandbox, Failing(), kind="list")


def test_too_many_values_are_refused_before_one_is_encoded(sandbox, monkeypatch):
    monkeypatch.setattr(RecordTable, "encoded", None)
    with pytest.raises(replog.CommandFailed, match="65,535"):
        sandbox.call(Journal.blobs.extend, [b""] * 65_536)


def test_a_position_mismatch_explains_itself(sandbox):
    with pytest.raises(PositionMismatch, match="last position is 3"):
        sandbox.call(NOTES.append, Note("x"), expect=1)


def test_a_negative_trim_is_rejected(sandbox):
    with pytest.raises(replog.Rejected):
        sandbox.call(NOTES.trim, -1)
