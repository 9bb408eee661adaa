"""Real nodes start on the directories of a cluster of the first release."""

import shutil
from contextlib import aclosing, closing, suppress
from pathlib import Path

import msgspec
import pytest
import trio

import replog
from replog.local_cluster import LocalCluster, local_cluster
from replog.storage.state.lmdb_store import LmdbStateStore
from tests.polling import eventually

from .test_directory import run

pytestmark = [pytest.mark.slow, pytest.mark.processes]

TALLY = "tests.system.log_format_3.tally:Tally"
PATIENCE_S = 120


async def agree(cluster: LocalCluster) -> None:
    """Wait until all running nodes have the same digest at the same slot."""
    with trio.fail_after(PATIENCE_S):
        while True:
            positions = set()
            for name in cluster.nodes:
                assert cluster.exit_code(name) is None, cluster.log_path(name).read_text()
                async with replog.connect([cluster.endpoint(name)]) as client:
                    status = await client.status(timeout=PATIENCE_S)
                positions.add((status.applied_through, status.digest))
            if len(positions) == 1 and status.digest:
                return
            await trio.sleep(0.1)


def rows_of(node: Path) -> list[tuple[bytes, bytes]]:
    with closing(LmdbStateStore.open(node / "state")) as state:
        return list(state.scan(b"", None))


@pytest.mark.parametrize("name", ["killed", "compacted"])
async def test_nodes_that_stopped_at_different_slots_keep_every_command(old: Path, name: str) -> None:
    """Then a new node replaces a founder, and a backup founds another cluster."""
    folder = old / name
    expected = (folder / "acknowledged").read_bytes() + b",new"
    async with local_cluster(state_machine=TALLY, data_dir=folder) as cluster:
        async with cluster.client() as client:
            await client.submit(b"new", timeout=PATIENCE_S)
            assert await client.query(b"", timeout=PATIENCE_S) == expected
        await agree(cluster)
        for node in cluster.nodes:
            assert cluster.log_path(node).read_text().count("directory_migrated") == 1
        endpoints = ("--endpoints", ",".join(cluster.endpoints))
        learner = await cluster.join(is_learner=True, timeout_s=PATIENCE_S)
        for words in (("member", "replace", "n3", learner), ("backup", "create", old / "saved.backup")):
            done = await trio.to_thread.run_sync(run, *words, *endpoints)
            assert done.returncode == 0, done.stderr
        await cluster.forget("n3")
        await agree(cluster)
    assert rows_of(folder / "n1") == rows_of(folder / "n2") == rows_of(folder / learner)
    done = run("restore", old / "saved.backup", old / "restored" / "n1", "--member", "n1=127.0.0.1:7101")
    assert done.returncode == 0, done.stderr
    assert rows_of(old / "restored" / "n1") == rows_of(folder / "n1")


async def test_follow_decodes_the_old_commands(old: Path) -> None:
    expected, seen = (old / "killed" / "acknowledged").read_bytes().split(b","), {}
    async with (
        local_cluster(state_machine=TALLY, data_dir=old / "killed") as cluster,
        cluster.client() as client,
        aclosing(client.follow()) as entries,
    ):
        await client.submit(b"new", timeout=PATIENCE_S)
        async for entry in entries:
            seen |= {command.payload: None for command in replog.decode_entry(entry).commands}
            if b"new" in seen:
                break
    assert list(seen) == [*expected, b"new"]


async def test_the_shop_keeps_its_rows_and_replays_to_the_same_ones(old: Path) -> None:
    folder = old / "shop"
    shutil.rmtree(folder / "n3" / "state")
    async with local_cluster(state_machine="shop_sm:Shop", data_dir=folder) as cluster:
        await agree(cluster)
    expected = msgspec.msgpack.decode((folder / "rows").read_bytes(), type=list[tuple[bytes, bytes]])
    assert [rows_of(folder / name) for name in ("n1", "n2", "n3")] == [expected] * 3


async def test_replicas_that_have_diverged_do_not_go_on_with_two_states_after_the_migration(old: Path) -> None:
    """Those that differ from the first leader fetch a snapshot (U2). Any of the three may be that leader.

    n3 exits instead if a heartbeat shows the difference before the cluster version is raised.
    """
    folder = old / "killed"
    shutil.copy(old / "compacted" / "n3" / "state" / "data.mdb", folder / "n3" / "state")  # other stamps in its rows
    log = folder / "n3.log"

    def has_installed(*names: str) -> bool:
        return all("state_installed" in (folder / f"{name}.log").read_text() for name in names)

    with trio.fail_after(PATIENCE_S), suppress(replog.Unavailable):  # n3 may exit before the cluster counts as started
        async with local_cluster(state_machine=TALLY, data_dir=folder) as cluster:
            await eventually(
                lambda: cluster.exit_code("n3") is not None or has_installed("n3") or has_installed("n1", "n2")
            )
    assert "StateDiverged" in log.read_text() or rows_of(folder / "n3") == rows_of(folder / "n1")
