"""Watches and timers on real replica processes, through each kind of client."""

import asyncio
import gc
import json
import math
import sys
import threading
from contextlib import aclosing
from pathlib import Path

import pytest
import trio

import replog
import replog.blocking
from tests.ports import reserved_ports
from tests.unit.client.test_watch_position import Sales, check_async_client, check_blocking_client
from tests.unit.node.feed_machine import Scripted, script

pytestmark = pytest.mark.slow

MACHINE = "tests.unit.node.feed_machine:Scripted"
PATIENT = replog.ClientOptions(timeout_s=120.0)


class Counts:
    """A ``Watchable`` whose keys are text and whose values are integers."""

    watch_prefix = b"count/"

    def decode_change(self, key: bytes, value: bytes | None) -> tuple[str, int | None]:
        return key.removeprefix(self.watch_prefix).decode(), None if value is None else int(value)


def pairs(batch: replog.WatchBatch[object, object]) -> list[tuple[object, object]]:
    return [(change.key, change.value) for change in batch.changes]


async def snapshot_and_resume(client: replog.Client) -> None:
    """Check that a multi-page snapshot is consistent, and that a stored cursor resumes without a reset."""
    rows = [(f"big/{number:04}", "v" * 1000) for number in range(700)]
    await client.submit(script(*rows))
    async with client.watch(b"big/") as watch:
        pages = [await anext(watch)]
        await client.submit(script(("big/0699", None), ("other", "x"), ("big/0000", "new")))
        while not pages[-1].is_complete:
            pages.append(await anext(watch))
    assert [page.reset for page in pages] == [True, False, False]
    assert [row for page in pages for row in pairs(page)] == [(key.encode(), value.encode()) for key, value in rows]
    assert [batch async for batch in watch] == []
    batch = await anext(client.watch(b"big/", after=pages[-1].cursor))
    assert (batch.reset, pairs(batch)) == (False, [(b"big/0699", None), (b"big/0000", b"new")])
    assert (await anext(client.watch(b"big/", after=pages[0].cursor))).reset


async def typed_with_timer(client: replog.Client) -> None:
    """Check that cancelling ``anext`` loses no change, and that a watch delivers a timer's write."""
    watch = client.watch(Counts())
    assert pairs(await anext(watch)) == []
    with trio.move_on_after(0.05):
        await anext(watch)
    await client.submit(script(("timer", 50, script(("count/a", "7")))))
    assert pairs(await anext(watch)) == [("a", 7)]


async def under_asyncio(cluster: replog.LocalCluster) -> None:
    async with cluster.client(options=PATIENT) as client, client.watch(b"asyncio") as watch:
        await anext(watch)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(anext(watch), 0.05)
        await client.submit(script(("asyncio", "1")))
        assert pairs(await anext(watch)) == [(b"asyncio", b"1")]


def in_threads(cluster: replog.LocalCluster) -> None:
    with replog.blocking.connect(cluster.endpoints, options=PATIENT, tls=cluster.tls) as client:
        watch = client.watch(Counts())
        assert pairs(next(watch)) == [("a", 7)]
        client.submit(script(("count/a", None)))
        assert pairs(next(watch)) == [("a", None)]
        threading.Timer(0.05, watch.close).start()
        assert list(watch) == []


async def through_a_failover(cluster: replog.LocalCluster, client: replog.Client) -> None:
    """Check that a watch survives a failover without a reset, and that the new leader fires the pending timer."""
    async with client.watch(b"f/") as watch:
        await anext(watch)
        await client.submit(script(("f/1", "x"), ("timer", 1000, script(("f/timer", "x")))))
        cluster.kill(await cluster.leader(timeout_s=60))
        await client.submit(script(("f/2", "x")))
        keys: list[bytes] = []
        while len(keys) < 3:
            batch = await anext(watch)
            assert not batch.reset
            keys += [change.key for change in batch.changes]
    assert sorted(keys) == [b"f/1", b"f/2", b"f/timer"]


async def test_every_kind_of_client_watches_over_tls(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(state_machine=MACHINE, data_dir=tmp_path, tls=True) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await snapshot_and_resume(client)
        await typed_with_timer(client)
        await trio.to_thread.run_sync(asyncio.run, under_asyncio(cluster))
        await trio.to_thread.run_sync(in_threads, cluster)
        await through_a_failover(cluster, client)


async def test_limits_misuse_and_outages(tmp_path: Path) -> None:
    settings = {"node": {"watchers_max": 1}}
    async with replog.local_cluster(replicas=1, state_machine=MACHINE, data_dir=tmp_path, settings=settings) as cluster:
        async with cluster.client(options=PATIENT) as client:
            first, second = client.watch(b"a"), client.watch(b"a", timeout=0.2)
            cursor = (await anext(first)).cursor
            for prefix, after, kind in (
                ("a", None, TypeError),
                (bytes(501), None, ValueError),
                (b"a", 7, TypeError),
                (b"a", "7", ValueError),
                (b"b", cursor, ValueError),
            ):
                with pytest.raises(kind):
                    client.watch(prefix, after=after)  # type: ignore[call-overload]
            patient = client.watch(b"a", after=cursor, timeout=math.inf)
            with pytest.raises(replog.Overloaded, match="watchers_max"):
                await anext(patient)
            del first
            gc.collect()
            await client.submit(script(("a", "1")))
            while True:  # until the dropped watch has been released
                try:
                    assert pairs(await anext(patient)) == [(b"a", b"1")]
                    break
                except replog.Overloaded:
                    await trio.sleep(0.02)
            await cluster.stop("n1")
            with pytest.raises(replog.Unavailable):
                await anext(second)
            await cluster.start("n1")
            await client.submit(script(("a", "2")))
            # The watch is not reset if it had seen the last slot and reconnected before the node applied another.
            batch = await anext(patient)
            if pairs(batch) == [(b"a", b"1")]:
                assert batch.reset
                batch = await anext(patient)
            assert pairs(batch) == [(b"a", b"2")]
            await patient.aclose()
            behind = client.watch(b"a", after=cursor)  # the restart lost the history after this cursor
            batch = await anext(behind)
            assert (batch.reset, pairs(batch)) == (True, [(b"a", b"2")])
        with pytest.raises(replog.Unavailable):
            await anext(behind)


async def run_command(*words: object) -> str:
    done = await trio.run_process([sys.executable, "-m", "replog", *map(str, words)], capture_stdout=True)
    return done.stdout.decode()


async def test_timers_and_cursors_through_the_command_line_tools_and_a_restore(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(replicas=1, state_machine=MACHINE, data_dir=tmp_path / "old") as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        endpoints = "--endpoints", cluster.endpoints[0]
        timers = ("soon", 0, script(("k/b", "2"))), ("late", 10**9, script())
        receipt = await client.submit(script(("k/a", "1"), *timers))
        async with aclosing(client.follow()) as log:
            async for entry in log:  # the next slot, a tick, fires the timer and has no commands
                if entry.slot > receipt.slot:
                    assert replog.decode_entry(entry).commands == ()
                    break
        assert await run_command("watch", "k/", "--once", *endpoints) == "put k/a 1\nput k/b 2\n"
        await run_command("backup", "create", tmp_path / "state.backup", *endpoints)
        await client.submit(script(("k/a", None)))
        cursor = json.loads(await run_command("watch", "k/", "--once", "--json", *endpoints))["cursor"]
    assert json.loads(await run_command("inspect", tmp_path / "old/n1", "--json"))["state"]["timer_count"] == 1
    (port,) = reserved_ports(1)
    members = {"n1": f"127.0.0.1:{port}"}
    await run_command("restore", tmp_path / "state.backup", tmp_path / "new", "--member", f"n1={members['n1']}")
    config = replog.ReplicaConfig(data_dir=tmp_path / "new", members=members)
    async with replog.open_replica(config, Scripted(), options=PATIENT) as replica:
        batch = await anext(replica.watch(b"k/", after=cursor))
        assert (batch.reset, pairs(batch)) == (True, [(b"k/a", b"1"), (b"k/b", b"2")])
    assert json.loads(await run_command("inspect", tmp_path / "new", "--json"))["state"]["timer_count"] == 1


@pytest.mark.slow
async def test_a_watch_of_two_tables_reaches_the_slot_of_a_call() -> None:
    def with_blocking_client() -> None:
        with replog.blocking.connect(cluster.endpoints, options=PATIENT) as blocking:
            check_blocking_client(blocking)

    machine, settings = f"{Sales.__module__}:Sales", {"node": {"watch_page_bytes": 1}}
    async with replog.local_cluster(replicas=1, state_machine=machine, settings=settings) as cluster:
        async with cluster.client(options=PATIENT) as client:
            await check_async_client(client)
        await trio.to_thread.run_sync(with_blocking_client)
