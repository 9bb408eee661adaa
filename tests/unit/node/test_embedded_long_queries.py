"""Long queries on a real node: through its own replica, and through a client on a socket."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import trio

import replog
from replog.embedding import local_reads
from replog.errors import Unavailable
from replog.storage.datadir.create import format_directory
from tests.polling import eventually
from tests.unit.apply.long_query_kit import ROWS, Accounts, make_every_slice_short, query_threads, request, result

from .in_process_cluster import DEADLINE_S
from .test_embedding import config_of

pytestmark = pytest.mark.slow


@asynccontextmanager
async def filled_replica(folder: Path, port: int) -> AsyncIterator[Any]:
    config = config_of(folder, 1, [port])
    format_directory(config.data_dir, node="n1", members=["n1"], cluster="long")
    async with replog.open_replica(config, Accounts()) as replica:
        await replica.call(Accounts.fill, 1)
        yield replica


@pytest.mark.parametrize("path", ["stale", "linearizable", "socket"])
async def test_a_long_query_runs_once_beside_writes_until_its_caller_leaves(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch, path: str
) -> None:
    make_every_slice_short(monkeypatch)
    async with (
        filled_replica(tmp_path, unused_ports[0]) as replica,
        replog.connect([f"127.0.0.1:{unused_ports[0]}"]) as remote,
    ):
        client, consistency = (remote, "linearizable") if path == "socket" else (replica, path)
        long_reads = replica._node.driver.clients.reads.long
        assert result(await client.query(request(Accounts.total), consistency=consistency)) == ROWS
        async with trio.open_nursery() as nursery:
            nursery.start_soon(lambda: client.query(request(Accounts.endless), consistency=consistency, timeout=600))
            await eventually(lambda: long_reads.count == 1)
            await client.call(Accounts.fill, 2)
            nursery.cancel_scope.cancel()
        await eventually(lambda: long_reads.count == 0)
        with pytest.raises(Unavailable):
            await client.query(request(Accounts.endless), consistency=consistency, timeout=0.1)
        await eventually(lambda: long_reads.count == 0)


async def test_a_replica_waits_for_its_own_long_query_and_ends_it_when_it_closes(
    tmp_path: Path, unused_ports: list[int], monkeypatch: pytest.MonkeyPatch
) -> None:
    async def ask() -> None:
        with pytest.raises(Unavailable):
            await replica.query(request(Accounts.endless), consistency="stale", timeout=10 * DEADLINE_S)

    make_every_slice_short(monkeypatch)
    monkeypatch.setattr(local_reads, "LOCAL_WAIT_S_MAX", 0.2)
    others, checks = query_threads(), []
    async with trio.open_nursery() as nursery, filled_replica(tmp_path, unused_ports[0]) as replica:
        long_reads = replica._node.driver.clients.reads.long
        has = long_reads.has
        monkeypatch.setattr(long_reads, "has", lambda *key: checks.append(key) or has(*key))
        nursery.start_soon(ask)
        await eventually(lambda: len(checks) >= 4)  # the node checks once, and the caller after each wait
        assert len(set(checks)) == 1
    await eventually(lambda: not query_threads() - others)
