"""Execution traces of real replicas can be replayed elsewhere, and contain no payloads."""

import re
import struct
import zlib
from collections.abc import AsyncIterator, Mapping
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest
import trio

from replog.local_cluster import LocalCluster
from replog.paxos.ballot import NodeId
from replog.sim.recording_replay import replay_record
from tests.ports import reserved_ports

from .load import DEADLINE_S, MACHINE, check, load, status_of

pytestmark = pytest.mark.processes


class RecordedCluster(LocalCluster):
    """A cluster whose nodes each record an execution trace."""

    def record_path(self, name: str) -> Path:
        return self.folder / f"{name}.record"

    def _command(self, name: str) -> list[str]:
        return [*super()._command(name), "--record", str(self.record_path(name))]


@asynccontextmanager
async def recorded_cluster(folder: Path, settings: Mapping[str, object] = {}) -> AsyncIterator[RecordedCluster]:
    """Start three nodes like ``local_cluster``, with recording enabled."""
    members = {NodeId(number): f"127.0.0.1:{port}" for number, port in enumerate(reserved_ports(3), 1)}
    cluster = RecordedCluster(folder, members, MACHINE, settings)
    cluster._format()
    try:
        for name in cluster.nodes:
            cluster._spawn(name)
        await cluster.wait_until_serving()
        yield cluster
    finally:
        cluster._end_all()


def bytes_of(record: Path) -> bytes:
    """Unpack every frame of a trace, following the format in docs/internals/verification.md."""
    data = record.read_bytes()
    at, unpacked = data.index(b"\n") + 1, b""
    while len(data) >= at + 8:
        (length, _crc) = struct.unpack_from(">II", data, at)
        if len(data) < at + 8 + length:
            break
        unpacked += zlib.decompress(data[at + 8 : at + 8 + length])
        at += 8 + length
    return unpacked


async def follow_some(cluster: LocalCluster, count: int = 50) -> None:
    """Read the log from its beginning."""
    async with cluster.client() as client, aclosing(client.follow(1)) as entries:
        async for entry in entries:
            if entry.slot >= count:
                return


async def replay_trace(record: Path) -> list[str]:
    """Replay a trace, assert that the replay matches the recording, and return the replay's output lines."""
    story: list[str] = []
    told = await trio.to_thread.run_sync(replay_record, record, story.append)
    assert told.difference is None, str(told.difference)
    assert told.turns > 20
    assert told.ended == ""
    return story


@pytest.mark.slow
async def test_traces_of_a_real_failover_replay_exactly(tmp_path: Path) -> None:
    """The traces of a killed leader, of its restart and of the surviving nodes all replay without a difference."""
    async with recorded_cluster(tmp_path) as cluster:
        async with load(cluster, callers=4) as the_load:
            leader = await cluster.leader()
            await the_load.goes_on(100)
            await follow_some(cluster)
            cluster.kill(leader)
            await cluster.wait_ended(leader)
            await the_load.goes_on(100)
            survivor = await cluster.leader(timeout_s=DEADLINE_S)
            await cluster.start(leader)
            await the_load.goes_on(100)
        await check(cluster, the_load)
        assert survivor != leader
        for name in cluster.nodes:
            assert await cluster.stop(name) == 0
    records = [cluster.record_path(name) for name in cluster.nodes]
    records.append(records[0].with_name(f"{leader}.record.before"))
    for path in records:
        story = await replay_trace(path)
        if path == cluster.record_path(survivor):
            assert any(line.startswith("    says became_leader") for line in story)
        assert not re.search(rb"load\d-\d", bytes_of(path)), "what a client said is in a record that leaves it out"


@pytest.mark.long
async def test_the_trace_of_a_snapshot_install_replays_exactly(tmp_path: Path) -> None:
    """The trace of a node that fell behind its peers' compaction point and installed a snapshot replays exactly."""
    settings = {"node": {"log_tail_slots": 50, "flush_interval_s": 0.05}}
    async with recorded_cluster(tmp_path, settings) as cluster:
        async with load(cluster, callers=4) as the_load:
            leader = await cluster.leader()
            away = next(name for name in cluster.nodes if name != leader)
            assert await cluster.stop(away) == 0
            await the_load.goes_on(2_000)
            await cluster.start(away)
            with trio.fail_after(DEADLINE_S):
                while not (await status_of(cluster, away)).counters["chunks_stored"]:  # noqa: ASYNC110
                    await trio.sleep(0.05)
            await the_load.goes_on(100)
        await check(cluster, the_load)
        for name in cluster.nodes:
            assert await cluster.stop(name) == 0
    story = await replay_trace(cluster.record_path(away))
    assert any(line.startswith("    store.finish_install(") for line in story)
