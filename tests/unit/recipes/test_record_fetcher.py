"""Where the readers of a log get their records, on real nodes in one process. ``LOG_SEEDS`` adds histories."""

import copy
import math
import os
import random
from contextlib import asynccontextmanager, suppress

import pytest
import trio

import replog
from replog.client.window import Window
from replog.embedding import local_rows
from replog.embedding.replica import EmbeddedReplica
from replog.node.interface.events import PeerArriving, PeerMessages
from replog.recipes import HistoryReplaced, Trimmed
from replog.recipes.clients import checkpoint_transfer
from replog.recipes.parts import log
from replog.testing.async_client import AsyncSandboxClient
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, running_cluster

from .log_fixtures import FastSandbox, Journal, Journal2, ListStore, Message, Note

NOTES = Journal.notes


@asynccontextmanager
async def journal(path, service=Journal, **options):
    async with running_cluster(path, machine=lambda _: service(), **options) as cluster, cluster.client() as client:
        with trio.fail_after(4 * DEADLINE_S):
            if service is Journal2:
                await client.activate_version(2)
            yield cluster, client


@asynccontextmanager
async def embedded(cluster, member):
    async with cluster.client() as client:
        yield EmbeddedReplica(member.node, client)


def counts(cluster):
    """Return the numbers of linearizable reads, of stale reads and of watches on all nodes."""
    drivers = [member.node.driver for member in cluster.members]
    each = [(one.dispatcher.reads, one.dispatcher.reads_stale, one.watchers.count) for one in drivers]
    return tuple(map(sum, zip(*each, strict=True)))


def deafen(patch, member):
    put = member.node.driver.put
    patch.setattr(member.node.driver, "put", lambda event: isinstance(event, PeerMessages | PeerArriving) or put(event))


async def pass_through(client, reader, *texts):
    """Append while the reader waits, and check that it gets exactly those records."""
    async with trio.open_nursery() as nursery:
        nursery.start_soon(client.call, NOTES.extend, list(map(Note, texts)))
        assert [(await anext(reader)).value.text for _ in texts] == list(texts)


async def reach_watch(client, reader):
    while reader._fetcher._watch is None or not reader._fetcher.is_at_end:
        await pass_through(client, reader, "early")


@pytest.mark.slow
async def test_a_remote_reader_at_the_end_gets_records_without_a_query(tmp_path):
    async with journal(tmp_path, count=1) as (cluster, client), NOTES.follow(client) as reader:
        await reach_watch(client, reader)
        before = counts(cluster)
        for size in (1, 3, 1, 150):
            await pass_through(client, reader, *map(str, range(size)))
            await client.call(NOTES.trim, 1)
        assert counts(cluster) == before


@pytest.mark.slow
async def test_a_reader_of_the_earlier_version_gets_new_records_through_down(tmp_path):
    async with journal(tmp_path, Journal2, count=1) as (_, client), NOTES.follow(client) as reader:
        await reach_watch(client, reader)
        await client.call(Journal2.notes.append, Message("new"))
        assert (await anext(reader)).value == Note("new")


@pytest.mark.slow
async def test_a_reader_that_has_left_the_history_of_changes_reads_pages(tmp_path):
    async with journal(tmp_path, count=1) as (cluster, client), NOTES.follow(client) as reader:
        await reach_watch(client, reader)
        cluster[1].node.applier.feed.retain(1, cluster[1].node.applied_through, False)
        for text in "abc":
            await pass_through(client, reader, text, text)
        assert cluster[1].node.driver.watchers.cursors_missed


@pytest.mark.slow
@pytest.mark.parametrize("width", [1, 4])
async def test_only_the_first_page_needs_a_quorum_and_no_page_is_read_twice(tmp_path, monkeypatch, width):
    monkeypatch.setattr(log, "READ_RECORDS_MAX", 3)
    monkeypatch.setattr(Window, "on_answered", lambda window, *_: setattr(window, "width", width))
    async with journal(tmp_path, count=1) as (cluster, client), NOTES.follow(client) as reader:
        await client.call(NOTES.extend, [Note(str(number)) for number in range(30)])
        before = counts(cluster)[0]
        assert [(await anext(reader)).value.text for _ in range(30)] == list(map(str, range(30)))
        assert counts(cluster) == (before + 1, 1 + 9 + (2 if width > 1 else 0), 0)


async def test_pages_whose_ends_have_moved_leave_no_gap_and_repeat_nothing(monkeypatch):
    monkeypatch.setattr(Window, "on_answered", lambda window, *_: setattr(window, "width", 4))
    sandbox, chance = FastSandbox(Journal()), random.Random(0)
    sandbox.call(NOTES.extend, notes := [Note(str(number)) for number in range(60)])
    query = sandbox.query

    def query_with_other_pages(request):
        monkeypatch.setattr(log, "READ_RECORDS_MAX", chance.randint(1, 4))
        return query(request)

    monkeypatch.setattr(sandbox, "query", query_with_other_pages)
    reader = NOTES.follow(sandbox.async_client())
    assert [(await anext(reader)).value for _ in notes] == notes


@pytest.mark.parametrize("is_reconnected", [False, True])
async def test_a_node_that_no_quorum_has_confirmed_gives_a_reader_no_record(monkeypatch, is_reconnected):
    monkeypatch.setattr(log, "READ_RECORDS_MAX", 1)
    certified, refuted = FastSandbox(Journal()), FastSandbox(Journal())
    certified.call(NOTES.extend, [Note("a"), Note("certified")])
    refuted.call(NOTES.extend, [Note("a"), Note("taken back")])
    (refuted if is_reconnected else certified).call(Journal.blobs.append, b"a later slot")

    class TwoNodes(AsyncSandboxClient):
        reconnects = 0

        async def read(self, request, consistency, **_):
            self.reconnects += is_reconnected
            return (refuted if consistency == "stale" else certified).read(request)

    reader = NOTES.follow(TwoNodes(certified))
    assert [(await anext(reader)).value.text for _ in range(2)] == ["a", "certified"]


@pytest.mark.slow
async def test_a_waiting_reader_notices_that_all_disks_were_rolled_back(tmp_path):
    async with journal(tmp_path, count=1) as (cluster, client), cluster.client() as other:
        await (member := cluster[1]).stop()
        disks = copy.deepcopy((member.log, member.state))
        await member.start()
        await reach_watch(client, reader := NOTES.follow(other))
        await member.stop()
        member.log, member.state = disks
        await member.start()
        with pytest.raises(HistoryReplaced):
            await anext(reader)


@pytest.mark.slow
async def test_an_embedded_store_needs_no_watch_and_no_quorum_for_its_records_and_chunks(tmp_path, monkeypatch):
    monkeypatch.setattr(checkpoint_transfer, "CHECKPOINT_CHUNK_BYTES", 4)
    async with journal(tmp_path, count=1) as (cluster, _), embedded(cluster, cluster[1]) as replica:
        state = cluster[1].node.replica.local_state
        async with NOTES.replicate(replica, ListStore()) as replicated:
            monkeypatch.setattr("replog.recipes.clients.store_applier.LEADER_PROBE_S", math.inf)
            before = counts(cluster)[0]
            assert [await replicated.submit(Note(text)) for text in "abc"] == [(1, "a"), (2, "b"), (3, "c")]
            assert (counts(cluster)[::2], state.awaits_commits) == ((before, 0), True)
            await replicated.checkpoint(trim=True)
        before = counts(cluster)[0]
        async with NOTES.replicate(replica, store := ListStore()):
            assert (store.texts, counts(cluster)[0]) == (list("abc"), before + 3)
        await eventually(lambda: not state.awaits_commits and cluster[1].node.after_turn is None)


@pytest.mark.slow
async def test_other_commands_do_not_wake_an_embedded_reader(tmp_path):
    async with journal(tmp_path, count=1) as (cluster, client), embedded(cluster, cluster[1]) as replica:
        await pass_through(client, reader := NOTES.follow(replica), "a")
        slot = (row := reader._fetcher._local).changed_slot
        await client.call(Journal.blobs.append, b"")
        assert 0 < slot == row.changed_slot


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["cut off", "applies nothing", "stuck"])
async def test_an_embedded_reader_moves_to_the_leader_and_returns(tmp_path, monkeypatch, fault):
    monkeypatch.setattr(local_rows, "WAIT_S_MAX", 0.2)
    monkeypatch.setattr(local_rows, "SILENT_NODE_S", 0.2)
    async with journal(tmp_path) as (cluster, client):
        member = (await cluster.followers())[0]
        async with embedded(cluster, member) as replica, NOTES.follow(replica) as reader:
            await pass_through(client, reader, "before")
            with monkeypatch.context() as patch:
                if fault == "cut off":
                    deafen(patch, member)
                elif fault == "stuck":
                    patch.setattr(member.node, "turn", lambda: None)
                else:
                    patch.setattr(member.node.driver.apply_queue, "apply", lambda: False)
                for text in "abc":
                    await pass_through(client, reader, text)
            while counts(cluster)[2]:
                await pass_through(client, reader, "after")


@pytest.mark.slow
async def test_an_embedded_reader_reports_an_outage_and_continues_after_it(tmp_path):
    async with journal(tmp_path) as (cluster, client), embedded(cluster, cluster[1]) as replica:
        reader = NOTES.follow(replica, timeout=0.3)
        for text in "ab":
            await client.call(NOTES.append, Note(text))
            record = None
            while record is None:
                with suppress(replog.Unavailable):
                    record = await anext(reader)
            assert record.value.text == text
            for member in cluster.running[1:]:
                await member.crash()
            with pytest.raises(replog.Unavailable):
                await anext(reader)
            await cluster[2].start()


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(int(os.environ.get("LOG_SEEDS", "100")) // 50))
async def test_readers_agree_with_a_list_through_faults(tmp_path, monkeypatch, seed):
    chance, model, trimmed = random.Random(seed), [], [0]
    monkeypatch.setattr(log, "READ_RECORDS_MAX", 3)
    monkeypatch.setattr(Window, "on_answered", lambda window, *_: setattr(window, "width", 1 + seed % 4))

    async def read(client, pace):
        reader, position = NOTES.follow(client, timeout=math.inf), 0
        while not position or model[position - 1] != "end":
            await trio.sleep(pace.choice((0, 0, 0, 0, 0.03)))
            try:
                with trio.move_on_after(pace.choice((0, 0.001, 1))):
                    record = await anext(reader)
                    assert (record.position, record.value.text) == (position + 1, model[position])
                    position += 1
            except Trimmed as error:
                first = error.first_position
            else:
                continue
            assert position < first - 1 <= max(trimmed)
            reader = NOTES.follow(client, after=(position := first - 1), timeout=math.inf)

    async def append(*texts):
        model.extend(texts)
        assert await client.with_options(timeout=math.inf).call(NOTES.extend, list(map(Note, texts))) == len(model)

    async with (
        journal(tmp_path) as (cluster, client),
        embedded(cluster, cluster[1]) as replica,
        trio.open_nursery() as nursery,
    ):
        for source in (client, client, replica, replica):
            nursery.start_soon(read, source, random.Random(chance.random()))
        for step in range(12):
            with monkeypatch.context() as patch:
                match chance.randrange(5):
                    case 0:
                        await (member := chance.choice(cluster.members[1:])).crash()
                        await member.start()
                    case 1:
                        deafen(patch, chance.choice(cluster.members))
                    case 2:
                        trimmed.append(chance.randint(0, len(model)))
                        await client.with_options(timeout=math.inf).call(NOTES.trim, trimmed[-1])
                for part in range(3):
                    await append(*(f"{step}.{part}.{index}" for index in range(chance.choice((1, 1, 2, 11)))))
        await append("end")


@pytest.mark.parametrize("sent", [[None], [None, None, None], [1, 3, None], [3, None], [1, 2, 3, None]])
async def test_a_batch_that_lacks_or_repeats_rows_gives_the_right_records(sent):
    """None stands for the row with the last position."""
    sandbox, requests = FastSandbox(Journal()), NOTES._requests()
    sandbox.call(NOTES.append, Note("a"))

    class OneBatch(AsyncSandboxClient):
        async def watch(self, *_, **__):
            sandbox.call(NOTES.extend, [Note("b"), Note("c")])
            rows, keys = dict(sandbox.rows(b"")), [requests.key_of(at) if at else requests.last_key for at in sent]
            changes = [replog.Change(key, rows[key]) for key in keys]
            yield replog.WatchBatch(changes=changes, reset=False, is_complete=True, slot=0, cursor="")
            pytest.fail("the reader waits although the log has more records")

    async with NOTES.follow(OneBatch(sandbox)) as reader:
        assert [(await anext(reader)).value.text for _ in range(3)] == list("abc")


@pytest.mark.slow
async def test_the_pages_of_a_distant_reader_do_not_overflow_a_small_send_buffer(tmp_path, monkeypatch):
    monkeypatch.setattr(Window, "on_answered", lambda window, *_: setattr(window, "width", 8))
    monkeypatch.setattr("replog.client.core.reads.REQUESTS_MAX", 1)  # as when the pages are asked for one by one
    options = {"transport": {"client_buffer_bytes_max": 2**20}, "node": {"turn_s_max": 10}}
    async with journal(tmp_path, count=1, **options) as (_, client), Journal.blobs.follow(client) as reader:
        for _ in range(5):
            await client.call(Journal.blobs.extend, [bytes(2**18)] * 2)
        assert [(await anext(reader)).position for _ in range(10)] == list(range(1, 11))


async def test_a_download_does_not_start_over_because_the_nearest_replica_is_behind():
    sandbox, behind, asked = FastSandbox(Journal()), FastSandbox(Journal()), []
    async with NOTES.replicate(sandbox.async_client(), ListStore()) as replicated:
        await replicated.submit(Note("a"))
        await replicated.checkpoint(trim=True)

    class TwoNodes(AsyncSandboxClient):
        async def read(self, request, consistency="", **_):
            if consistency != "stale":
                return sandbox.read(request)
            assert request not in asked
            asked.append(request)
            return behind.read(request)

    async with NOTES.replicate(TwoNodes(sandbox), store := ListStore()):
        assert (store.texts, len(asked)) == (["a"], 1)


@pytest.mark.parametrize("width", [1, 4])
@pytest.mark.parametrize("patience_s", [0.25, 0.35, 0.55])
async def test_a_distant_reader_advances_although_steps_are_cancelled(autojump_clock, monkeypatch, width, patience_s):
    class Distant(AsyncSandboxClient):
        async def read(self, request, **options):
            await trio.sleep(0.2)
            return await super().read(request, **options)

    monkeypatch.setattr(log, "READ_RECORDS_MAX", 2)
    monkeypatch.setattr(Window, "on_answered", lambda window, *_: setattr(window, "width", width))
    (sandbox := FastSandbox(Journal())).call(NOTES.extend, notes := [Note(str(number)) for number in range(30)])
    reader, values = NOTES.follow(Distant(sandbox)), []
    for _ in range(40):
        with trio.move_on_after(patience_s):
            values.append((await anext(reader)).value)
    assert values == notes


@pytest.mark.parametrize("through", [0, 2])
async def test_start_skips_only_the_records_that_were_trimmed_before_the_first_step(monkeypatch, through):
    monkeypatch.setattr(log, "READ_RECORDS_MAX", 1)
    (sandbox := FastSandbox(Journal())).call(NOTES.extend, list(map(Note, "abcde")))
    reader = NOTES.follow(sandbox.async_client(), after="start")
    sandbox.call(NOTES.trim, through)
    assert (await anext(reader)).position == through + 1
    sandbox.call(NOTES.trim, 4)
    with pytest.raises(Trimmed):
        await anext(reader)


@pytest.mark.slow
async def test_start_waits_for_the_next_record_of_a_log_that_is_trimmed_to_its_end(tmp_path):
    async with journal(tmp_path, count=1) as (_, client), NOTES.follow(client, after="start") as reader:
        await client.call(NOTES.trim, await client.call(NOTES.append, Note("old")))
        await pass_through(client, reader, "new")
