"""The log recipe on real nodes: SIGKILL, compaction, a new member, a migration, an erasure and a restore."""

import itertools
import json
import math
from functools import partial
from pathlib import Path

import pytest
import trio

from replog import ClientOptions, ReplicaConfig, blocking, local_cluster, open_replica
from replog.operations.backup.create import take_backup
from replog.recipes import HistoryReplaced, ResultLost
from tests.ports import reserved_ports
from tests.system.storage.test_erasure import kill_and_start, places, runner
from tests.unit.cli.conftest import Replog, replog
from tests.unit.recipes.log_fixtures import Journal, Journal2, ListStore, Note
from tests.unit.storage.test_erasure import marker

__all__ = ["replog"]

pytestmark = [pytest.mark.processes, pytest.mark.slow]

MACHINE = f"{Journal.__module__}:Journal"
PATIENT = ClientOptions(timeout_s=120.0)
NOTES = Journal.notes


@pytest.mark.timeout(600)
async def test_readers_and_stores_get_each_acknowledged_append_once(replog: Replog) -> None:
    acknowledged: dict[int, str] = {}
    followed: list[str] = []
    numbers, is_over, stores = itertools.count(), trio.Event(), [ListStore(), ListStore()]

    async def host(store: ListStore) -> None:
        async with cluster.client(options=PATIENT) as own, NOTES.replicate(own, store) as replicated:
            while not is_over.is_set():
                text = str(number := next(numbers))
                try:
                    position, applied = await replicated.submit(Note(text))
                except ResultLost as error:
                    position, applied = error.position, text
                assert acknowledged.setdefault(position, text) == text == applied
                if number % 20 == 0:
                    await own.call(NOTES.trim, min(await replicated.checkpoint(), len(followed)))
                await trio.sleep(0.02)

    async def follow() -> None:
        async for record in reader:
            followed.append(record.value.body)

    async def reach(position: int) -> None:
        while len(followed) < position:  # noqa: ASYNC110
            await trio.sleep(0.01)

    def catch_up_blocking(store: ListStore) -> list[str]:
        with (
            blocking.connect(cluster.endpoints, options=PATIENT) as own,
            NOTES.replicate(own, store, after=store.cursor),
        ):
            return store.texts

    async with local_cluster(state_machine=MACHINE) as cluster, cluster.client(options=PATIENT) as client:
        async with trio.open_nursery() as readers, Journal2.notes.follow(client, timeout=math.inf) as reader:
            readers.start_soon(follow)
            async with trio.open_nursery() as hosts:
                for store in stores:
                    hosts.start_soon(host, store)
                await reach(30)
                await kill_and_start(cluster, await cluster.leader())
                await reach(len(followed) + 30)
                assert (await runner(replog, cluster)("compact", "--erase", "--timeout", 240)).code == 0
                await client.transfer_leadership(await cluster.join(), timeout=120)
                await reach(len(followed) + 30)
                for name in cluster.nodes:
                    cluster.kill(name)
                async with trio.open_nursery() as starts:
                    for name in cluster.nodes:
                        starts.start_soon(partial(cluster.start, name, state_machine=f"{MACHINE}2"))
                await cluster.wait_until_serving()
                await client.activate_version(2, timeout=120)
                await reach(len(followed) + 30)
                is_over.set()
            await reach(len(acknowledged))
        assert dict(enumerate(followed, 1)) == acknowledged
        for store in (*stores, ListStore()):
            assert await trio.to_thread.run_sync(catch_up_blocking, store) == followed


async def test_an_erasure_lists_the_checkpoint_and_removes_a_replaced_one(replog: Replog) -> None:
    async with (
        local_cluster(replicas=1, state_machine=MACHINE) as cluster,
        cluster.client(options=PATIENT) as client,
        NOTES.replicate(client, store := ListStore()) as replicated,
    ):
        erase = partial(runner(replog, cluster), "compact", "--erase", "--timeout", 240)
        await replicated.submit(Note(marker(1).decode()))
        await replicated.checkpoint(trim=True)
        assert "checkpoints of notes: 1" in (await erase()).out
        assert places(cluster.folder, {1})
        store.texts[0] = "forgotten"
        await replicated.checkpoint(trim=True)
        left = json.loads((await erase("--json")).out)["left"]
        assert left["logs"]["notes"] == {"checkpoints": 1, "trimmed_records": 0}
        assert not places(cluster.folder, {1})


async def test_a_restore_keeps_earlier_cursors_and_refuses_later_ones(replog: Replog, tmp_path: Path) -> None:
    async with (
        local_cluster(replicas=1, state_machine=MACHINE) as cluster,
        cluster.client(options=PATIENT) as client,
        NOTES.replicate(client, store := ListStore()) as replicated,
    ):
        await replicated.submit(Note("trimmed"))
        await replicated.checkpoint(trim=True)
        await replicated.submit(Note("kept"))
        kept, (backup, _) = store.cursor, await take_backup(cluster.endpoints, tmp_path)
        await replicated.submit(Note("lost"))
    address = f"127.0.0.1:{reserved_ports(1)[0]}"
    assert (
        await trio.to_thread.run_sync(replog, "restore", backup, tmp_path / "n1", "--member", f"n1={address}")
    ).code == 0
    config = ReplicaConfig(data_dir=tmp_path / "n1", members={"n1": address})
    async with open_replica(config, Journal(), options=PATIENT) as replica:
        for position in (3, 4, 5):
            with pytest.raises(HistoryReplaced):
                await anext(NOTES.follow(replica, after=store.cursor))
            assert await replica.call(NOTES.append, Note("new")) == position
        assert (await anext(NOTES.follow(replica, after=kept))).value == Note("new")
        async with NOTES.replicate(replica, fresh := ListStore()):
            assert fresh.texts == ["trimmed", "kept", "new", "new", "new"]
