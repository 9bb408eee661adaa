"""The life cycle of disk space with real processes: fill a volume, delete, carry on, and compact."""

import json
import sys
from itertools import count
from pathlib import Path
from typing import Any

import pytest
import trio

import replog
from replog.local_cluster import LocalCluster, local_cluster
from tests.system.storage.helpers import small_disk

pytestmark = pytest.mark.processes

MACHINE = "tests.unit.node.blobs:Blobs"
MB = 10**6
TIMEOUT_S = 200.0


async def compact(cluster: LocalCluster) -> list[dict[str, Any]]:
    command = [sys.executable, "-m", "replog", "compact", "--json", "--timeout", "200"]
    done = await trio.run_process([*command, "--endpoints", cluster.endpoints[0]], capture_stdout=True)
    nodes: list[dict[str, Any]] = json.loads(done.stdout)["nodes"]
    return nodes


def size_of(path: Path) -> int:
    return sum(file.stat().st_size for file in path.rglob("*") if file.is_file())


async def submit_when_there_is_space(client: replog.Client, payload: bytes) -> None:
    with trio.fail_after(TIMEOUT_S):
        while True:
            try:
                await client.submit(payload, timeout=TIMEOUT_S)
                return
            except replog.StorageFull:
                await trio.sleep(0.1)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("volume", "reserve_bytes", "batch"),
    [("64m", 8 * MB, 5), pytest.param("400m", 64 * 2**20, 100, marks=pytest.mark.long)],
)
async def test_a_state_that_filled_its_volume_is_deleted_and_compacted(
    volume: str, reserve_bytes: int, batch: int, tmp_path: Path
) -> None:
    settings = {"log": {"reserve_bytes": reserve_bytes}}
    with small_disk(tmp_path / "volume", volume) as disk:
        async with (
            local_cluster(replicas=1, state_machine=MACHINE, data_dir=disk / "cluster", settings=settings) as cluster,
            cluster.client() as client,
        ):
            stored = 0
            for size in (batch, 1):
                with pytest.raises(replog.StorageFull):  # noqa: PT012 - the volume fills at some point
                    while True:
                        puts = [b"put k%d %d" % (key, MB) for key in range(stored, stored + size)]
                        await client.submit_many(puts, timeout=TIMEOUT_S)
                        stored += size
            assert stored > 0.6 * int(volume[:-1])
            live = stored * 2 // 9
            for key in range(live, stored):
                await client.submit(b"del k%d" % key, timeout=TIMEOUT_S)
            await submit_when_there_is_space(client, b"put new 1000")
            (result,) = await compact(cluster)
            assert result["state_bytes"] < 1.2 * live * MB < result["state_bytes_before"]
            assert await client.query(b"k0", timeout=TIMEOUT_S) == b"%d" % MB


@pytest.mark.long
async def test_a_cluster_is_compacted_under_load_to_within_twice_its_live_data(tmp_path: Path) -> None:
    """The commands carry their data, so the logs are as large as the states."""
    size = 500_000
    async with (
        local_cluster(state_machine=MACHINE, data_dir=tmp_path / "cluster") as cluster,
        cluster.client() as client,
    ):
        for key in range(720):
            await client.submit(b"put k%d %d " % (key, size) + bytes(size), timeout=TIMEOUT_S)
        await client.submit_many([b"del k%d" % key for key in range(160, 720)], timeout=TIMEOUT_S)
        written = 0

        async def write_forever() -> None:
            nonlocal written
            for number in count(1):
                await client.submit(b"put count %d" % number, timeout=TIMEOUT_S)
                written = number
                await trio.sleep(0.02)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(write_forever)
            results = await compact(cluster)
            nursery.cancel_scope.cancel()
        assert [result["problems"] for result in results] == [[], [], []]
        for name in cluster.nodes:
            assert size_of(cluster.data_dir(name)) < 2 * 160 * size
            cluster.kill(name)
            await cluster.wait_ended(name)
        for name in cluster.nodes:
            await cluster.start(name)
        assert int(await client.query(b"count", timeout=TIMEOUT_S)) >= written > 0
        assert await client.query(b"k159", timeout=TIMEOUT_S) == b"%d" % size
