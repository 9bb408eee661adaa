"""Work of several calls on a real replica, whose clients shed every call that is not exempt."""

import asyncio
import json
import math
from functools import partial

import pytest
import trio

import replog
import replog.blocking
from replog.client.exempt_calls import without_shedding
from replog.gateway import Caller
from replog.gateway.calls import Calls
from replog.gateway.connection import ClusterConnection
from replog.gateway.events import open_events
from replog.operations.data.import_spool import open_spool
from replog.operations.data.repair import open_repairs
from replog.operations.data.table_import import ImportOptions
from replog.recipes import KV, Log, Queue
from tests.ports import reserved_ports
from tests.unit.recipes.log_fixtures import ListStore, Note

from .test_shedding import overload  # noqa: F401

pytestmark = pytest.mark.slow


class OldApp(replog.Service):
    kv = KV[int]()


class App(replog.Service, version=2):
    jobs = Queue[str]()
    notes = Log[Note]()
    rows = replog.Table[str, int]()
    kv = KV[str]()
    kv.migrate(to=2, old=int, up=str, down=int)

    @replog.command
    def put(self, key: str) -> list[Note]:
        self.rows[key] = self.notes.append(Note(key))
        return [Note(key)]


@pytest.fixture
def address():
    return f"127.0.0.1:{reserved_ports(1)[0]}"


@pytest.fixture(autouse=True)
def replica(overload, address, tmp_path):  # noqa: F811
    replog.format_directory(tmp_path / "n1", node="n1", members={"n1": address}, cluster="test")
    config = replog.ReplicaConfig(data_dir=tmp_path / "n1", members={"n1": address})
    with replog.blocking.open_replica(config, App()) as opened:
        admitted(opened, App.put, "a")
        yield opened


def admitted(client, *call):
    return client.with_options(timeout=math.inf).call(*call)


def test_a_replica_sheds_linearizable_reads_but_no_stale_ones(replica, monkeypatch):
    with pytest.raises(replog.Overloaded):
        replica.call(App.notes.last_position)
    monkeypatch.setattr("replog.embedding.local_reads.LocalReads.answer_at_once", lambda *_: None)
    assert replica.with_options(consistency="stale").call(App.notes.last_position) == 1


def test_a_shed_call_leaves_its_key_free_and_a_keyed_ack_is_admitted(replica):
    once = replica.with_options(idempotency_key="key")
    with pytest.raises(replog.Overloaded):
        once.call(App.put, "shed")
    assert once.call(App.jobs.ack, 1, 1) is False
    assert admitted(replica, App.notes.last_position) == 1


def test_a_watch_converts_newer_rows(replica):
    admitted(replica, App.kv.put, "key", "7")
    with replica.watch(OldApp.kv) as watch:
        assert next(watch).changes[0].value == 7


def test_a_blocking_reader_and_store_are_fed(replica):
    with App.notes.follow(replica, after=0) as reader:
        assert next(reader).value == Note("a")
    for restores in 0, 1:
        with App.notes.replicate(replica, store := ListStore()) as replicated:
            with pytest.raises(replog.Overloaded):
                replicated.submit(Note("shed"))
            assert replicated.checkpoint(trim=True) == 1
        assert (store.texts, store.restores) == (["a"], restores)


async def test_an_async_reader_and_store_are_fed(address):
    async with replog.connect([address]) as client:
        async with App.notes.follow(client, after=0) as reader:
            assert (await anext(reader)).value == Note("a")
        for restores in 0, 1:
            async with App.notes.replicate(client, store := ListStore()) as replicated:
                assert await replicated.checkpoint(trim=True) == 1
            assert (store.texts, store.restores) == (["a"], restores)


async def test_an_import_checks_and_writes_its_rows(address):
    with open_spool() as spool:
        async with open_repairs([address], 60) as repairs:
            job = await without_shedding(repairs.begin_import("rows", ImportOptions(), spool))  # its client is new
            await job.check(None, [(1, '{"key": "b", "row": 2}')], lambda _: None)
            await job.write(lambda _: None)
    assert job.report.written == 1


def test_the_gateway_finishes_jobs_results_and_streams(address, replica, monkeypatch):
    async def run():
        connection = ClusterConnection(partial(replog.connect, [address]))
        calls = Calls(connection)

        def call(method, **arguments):
            return calls.call(Caller("ann"), method, json.dumps(arguments).encode(), arguments=arguments)

        with pytest.raises(replog.Overloaded):
            await call("put", key="shed")
        assert await call("jobs.ack", id=1, attempt=1) == "false"
        streams = [await without_shedding(open_events(connection, name, {}, None)) for name in ("rows", "notes")]
        for name in "_encode_or_query", "_submit":  # the overload begins after the command
            step = getattr(calls, name)
            monkeypatch.setattr(calls, name, lambda *arguments, step=step: without_shedding(step(*arguments)))
        assert json.loads(await call("put", key="b")) == [{"text": "b"}]
        for stream in streams:
            while b'"b"' not in await stream.next(math.inf):
                pass
            await stream.aclose()
        await connection.close()

    asyncio.run(asyncio.wait_for(run(), 60))
    assert admitted(replica, App.notes.last_position) == 2


async def test_a_slow_store_returns_the_result_of_an_admitted_record(address, monkeypatch):
    class SlowStore:
        async def apply(self, record):
            await trio.sleep(0.3)
            return record.position

    monkeypatch.setattr("replog.recipes.clients.store_applier.LEADER_PROBE_S", 0.01)
    monkeypatch.setattr("replog.client.core.session.ClientSession.shed", lambda *_: None)
    async with replog.connect([address]) as client, App.notes.replicate(client, SlowStore(), after=1) as replicated:
        assert await replicated.submit(Note("b")) == 2
