"""What an operator sees of a store's trouble, and that it clears."""

import math
from contextlib import suppress
from datetime import timedelta

import pytest
import trio

import replog
from replog.node.monitoring.metrics import METRICS, Scrape
from replog.recipes.clients import store_health

from . import test_stores
from .log_fixtures import FastSandbox, ListStore, Note
from .test_record_fetcher import embedded, journal
from .test_stores import HOUR, NOTES, SCHEDULED, After, Before, Counting, Link, New, Units, append, checkpoint, started

events, sandbox = test_stores.events, test_stores.sandbox


@pytest.fixture
def clock(autojump_clock, monkeypatch):
    monkeypatch.setattr(store_health, "monotonic", autojump_clock.current_time)
    return autojump_clock


class Slow(ListStore):
    apply_s = restore_s = 0

    async def apply(self, record):
        await trio.sleep(self.apply_s)
        return super().apply(record)

    async def restore(self, file):
        await trio.sleep(self.restore_s)
        super().restore(file)


async def test_a_stuck_store_is_behind_until_it_recovers(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), store := Slow()) as replicated:
        health, store.apply_s = replicated._applier.health, 100
        await trio.sleep(10**6)
        append(sandbox, "d")
        for wait_s, lag_s, has_problem, warnings in ((9, 9, False, 0), (41, 50, True, 1), (60, 0, False, 2)):
            await trio.sleep(wait_s)
            assert (round(health.lag_s), bool(health.problem)) == (lag_s, has_problem)
            assert len(events("store_fell_behind")) == warnings


@pytest.mark.slow
@pytest.mark.parametrize(("apply_s", "is_behind"), [(0.9, False), (1.5, True)])
async def test_a_busy_store_is_behind_only_if_it_is_slower_than_the_writers(clock, events, sandbox, apply_s, is_behind):
    async with NOTES.replicate(Link(sandbox), store := Slow()) as replicated:
        store.apply_s = apply_s
        for second in range(100):
            append(sandbox, "x")
            await trio.sleep(1)
            sandbox.advance(timedelta(seconds=1))
            assert second < 40 or bool(replicated._applier.health.problem) == is_behind
    assert bool(events("store_fell_behind")) == is_behind


async def test_a_store_stays_behind_while_it_may_be_fetching_more_records(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), store := Slow()) as replicated:
        health, store.apply_s = replicated._applier.health, 30
        await replicated.submit(Note("d"))
        for expected in ((30, True), (0, False)):
            await trio.sleep(0.6)
            assert (round(health.lag_s), bool(health.problem)) == expected


async def test_an_old_record_that_is_applied_quickly_is_no_trouble(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), ListStore()) as replicated:
        await trio.sleep(60)
        append(sandbox, "d")
        sandbox.advance(HOUR)
        await replicated.sync()
    assert not events("store_fell_behind")


async def test_a_store_that_blocks_its_event_loop_is_behind(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), store := ListStore()) as replicated:
        store.apply = lambda record: clock.jump(30) or replicated._applier.health.problem
        assert "30 s behind" in await replicated.submit(Note("d"))
    assert events("store_fell_behind")


@pytest.mark.parametrize(("restore_s", "apply_s", "is_behind"), [(100, 8, False), (400, 0, True), (0, 20, True)])
async def test_a_start_is_no_trouble_while_it_advances(clock, events, sandbox, restore_s, apply_s, is_behind):
    await checkpoint(NOTES, sandbox, Slow(), trim=True)
    append(sandbox, "defgh")
    sandbox.advance(HOUR)
    (store := Slow()).restore_s, store.apply_s = restore_s, apply_s
    await started(NOTES, sandbox, store)
    assert (bool(events("store_fell_behind")), events("store_start_delayed")) == (is_behind, [])


async def test_a_pause_names_the_field_and_both_cures_until_it_ends(clock, events):
    (sandbox := FastSandbox(After())).call(After.orders.append, New(7))
    older = await started(Before.orders, sandbox, Units())
    await checkpoint(After.orders, sandbox, Units(), trim=True, kind="units")
    async with Before.orders.replicate(Link(sandbox), Units(), kind="units") as replicated:
        await trio.sleep(30)
        health = replicated._applier.health
        assert all(words in health.problem for words in ("orders", ".units", "Upgrade", "put the field back"))
        assert health.lag_s == 30
        await checkpoint(Before.orders, sandbox, older, after=older.cursor, kind="units")
        await trio.sleep(30)
        assert (health.problem, health.lag_s, events("store_fell_behind")) == ("", 0, [])


@pytest.mark.parametrize("is_taken_elsewhere", [False, True])
async def test_a_failing_checkpoint_is_a_problem_until_one_succeeds(clock, events, sandbox, is_taken_elsewhere):
    (store := Counting()).failures = math.inf
    sandbox.advance(HOUR)
    async with NOTES.replicate(Link(sandbox), store, **SCHEDULED) as replicated:
        for _ in range(30):
            await trio.sleep(3)
            assert "the disk is full" in replicated._applier.health.problem
        if is_taken_elsewhere:
            await checkpoint(NOTES, sandbox, ListStore(), kind="list")
        else:
            store.failures = 0
        await trio.sleep(100)
        assert not replicated._applier.health.problem


async def test_a_lost_field_is_a_problem_until_the_store_restores_a_whole_checkpoint(clock, events):
    (sandbox := FastSandbox(After())).call(After.orders.append, New(7))
    async with Before.orders.replicate(Link(sandbox), store := Units()):
        store.cursor += "-lossy"
    async with After.orders.replicate(Link(sandbox), store, after=store.cursor) as replicated:
        assert all(words in replicated._applier.health.problem for words in ("orders", "lost data", "empty store"))
    sandbox.call(After.orders.append, New(7))
    await checkpoint(After.orders, sandbox, Units(), trim=True)
    async with After.orders.replicate(Link(sandbox), store, after=store.cursor) as replicated:
        assert not replicated._applier.health.problem


def test_a_failed_store_is_reported_until_its_blocking_block_ends(events, sandbox, monkeypatch):
    monitored = set()
    monkeypatch.setattr(replog.Client, "_monitored_stores", lambda self: monitored)
    with suppress(KeyError), NOTES.replicate(sandbox, store := ListStore()) as replicated:
        store.apply = lambda record: {}[record.value.text]
        with pytest.raises(KeyError):
            replicated.submit(Note("secret"))
        (problem,) = (one.problem for one in monitored)
    assert all(words in problem for words in ("notes", "has stopped", "restart"))
    assert "secret" not in problem
    assert not monitored


async def test_a_checkpoints_problem_does_not_quote_the_stores_data(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), store := ListStore()) as replicated:
        store.snapshot = lambda file: {}["secret"]
        with pytest.raises(KeyError):
            await replicated.checkpoint()
        assert "(KeyError)" in replicated._applier.health.problem


async def test_a_slow_restore_after_a_trim_is_named_until_it_ends(clock, events, sandbox):
    async with NOTES.replicate(Link(sandbox), store := Slow()) as replicated:
        store.apply_s, store.restore_s = 5, 100
        for text in "de":
            append(sandbox, text)
            await trio.sleep(1)
        await checkpoint(NOTES, sandbox, Slow(), trim=True)
        await trio.sleep(50)
        assert "`restore`" in replicated._applier.health.problem
        await trio.sleep(100)
        assert (replicated._applier.health.problem, store.restores) == ("", 1)


async def test_a_start_without_a_leader_says_so(clock, events, sandbox):
    (link := Link(sandbox)).is_cut = True
    with pytest.raises(replog.Unavailable):
        await NOTES.replicate(link, ListStore(), timeout=60).__aenter__()
    assert ["leader" in one["reason"] for one in events("store_start_delayed")] == [True]


@pytest.mark.slow
async def test_the_node_reports_its_worst_store_as_a_warning_while_the_block_lasts(tmp_path):
    def fail(file):
        raise OSError("no file \udcff")

    def gauges():
        return [one.read(Scrape(cluster[1].node)) for one in METRICS if one.label == "log"]

    def warnings():
        return [one.encode() for one in cluster[1].node.status().warnings if "log notes" in one]

    async with journal(tmp_path, count=1) as (cluster, _), embedded(cluster, cluster[1]) as replica:
        async with NOTES.replicate(replica, ListStore()), NOTES.replicate(replica, store := ListStore()) as replicated:
            store.snapshot = fail
            with pytest.raises(OSError, match="no file"):
                await replicated.checkpoint()
            assert (gauges(), len(warnings())) == ([{"notes": 0}, {"notes": 1}], 1)
            assert repr(cluster[1].node.status()).count("log notes") == 1  # it is in no field that decides the verdict
            del store.snapshot
            await replicated.checkpoint()
            assert (gauges(), warnings()) == ([{"notes": 0}, {"notes": 0}], [])
        assert gauges() == [{}, {}]
