"""A cluster of real processes is backed up under load, destroyed and restored."""

from collections.abc import Callable, Iterable, Sequence
from itertools import count
from pathlib import Path

import pytest
import trio

from replog import Client, LocalCluster, connect, local_cluster
from replog.errors import ClusterReplaced, IdempotencyConflict, OutcomeUnknown, Refused, ReplogError
from replog.local_cluster.workdir import CLUSTER_ID_FILE
from replog.operations.backup.create import take_backup
from replog.operations.backup.restore import restore_backup
from replog.paxos.ballot import NodeId
from tests.ports import base_port
from tests.system.processes.load import CALLERS, DEADLINE_S, MACHINE, Load, check, load, settled, status_of
from tests.unit.gateway.bank import Account, Bank, Overdrawn

pytestmark = [pytest.mark.slow, pytest.mark.processes]

FOUNDERS = (NodeId(1), NodeId(2), NodeId(3))


def restored_folder(backup: Path, folder: Path) -> Path:
    """Restore the data directories of three founders from one backup."""
    folder.mkdir()
    cluster = b""
    for node in FOUNDERS:
        found = restore_backup(backup, folder / f"n{node}", node=node, founders=FOUNDERS, cluster=cluster)
        cluster = found.identity.cluster
    (folder / CLUSTER_ID_FILE).write_text(cluster.hex())
    return folder


async def all_nodes_report_backup(cluster: LocalCluster, made_at_ms: int) -> bool:
    return all([(await status_of(cluster, name)).backup_time_ms >= made_at_ms for name in cluster.nodes])


async def stay_connected(
    endpoints: Sequence[str], task_status: trio.TaskStatus[Client] = trio.TASK_STATUS_IGNORED
) -> None:
    async with connect(endpoints) as client:
        task_status.started(client)
        await trio.sleep_forever()


async def counts_of(cluster: LocalCluster, payloads: Iterable[bytes]) -> list[int]:
    """Return how often each payload has been applied."""
    async with cluster.client() as client:
        return [int(found) for found in (await client.query(b" ".join(payloads))).split()]


async def is_refused(
    endpoints: Sequence[str], is_restored: trio.Event, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
) -> None:
    """Keep a client open across the restore, and check that its later calls raise ``ClusterReplaced``."""
    async with connect(endpoints) as client:
        await client.submit(b"met")
        task_status.started()
        await is_restored.wait()
        with pytest.raises(ClusterReplaced, match="has replaced"):
            await client.submit(b"late")
        with pytest.raises(ClusterReplaced, match="create a new client"):
            await client.query(b"total")


async def test_a_restored_cluster_has_every_command_acknowledged_before_backup(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    """A restored cluster has every command that was acknowledged before the backup began, exactly once.

    It refuses a client of the old cluster with the reason. It can be backed up and can add a member like any other.
    """
    port = base_port(4)
    async with local_cluster(state_machine=MACHINE, base_port=port) as cluster:
        async with load(cluster) as the_load:
            before = list(the_load.acknowledged)
            path, facts = await take_backup(cluster.endpoints, tmp_path)
            await the_load.goes_on()
        assert facts.is_compared
        assert await all_nodes_report_backup(cluster, facts.made_at_ms)
        await nursery.start(is_refused, cluster.endpoints, is_restored := trio.Event())
    folder = restored_folder(path, tmp_path / "new")
    async with local_cluster(state_machine=MACHINE, data_dir=folder, base_port=port) as cluster:
        is_restored.set()
        async with load(cluster, name="new") as the_load:
            await the_load.goes_on()
            status = await status_of(cluster, "n1")
            assert status.restored_from is not None
            assert (status.restored_from.cluster_id, status.restored_from.slot) == (facts.cluster_id, facts.slot)
            assert status.backup_time_ms == 0
            _, again = await take_backup(cluster.endpoints, tmp_path / "again")
            assert again.slot > facts.slot + 10**9
            await cluster.join()
        saved = Load(the_load.client)
        saved.acknowledged = before
        await check(cluster, saved, the_load)


async def test_a_restored_cluster_has_the_idempotency_keys_of_its_backup(tmp_path: Path) -> None:
    machine, folder = f"{Bank.__module__}:Bank", tmp_path / "new"

    async def once(client: Client, key: str, method: Callable[..., int], argument: object) -> int:
        return await client.with_options(idempotency_key=key, timeout=DEADLINE_S).call(method, argument)

    async with local_cluster(state_machine=machine, replicas=1) as cluster, cluster.client() as client:
        assert await once(client, "saved", Bank.count, "a") == 1
        with pytest.raises(Overdrawn):
            await once(client, "rejected", Bank.withdraw, 5)
        path, _ = await take_backup(cluster.endpoints, tmp_path)
        assert await once(client, "lost", Bank.count, "a") == 2
    folder.mkdir()
    restored = restore_backup(path, folder / "n1", node=NodeId(1), founders=(NodeId(1),))
    (folder / CLUSTER_ID_FILE).write_text(restored.identity.cluster.hex())
    async with local_cluster(state_machine=machine, replicas=1, data_dir=folder) as cluster, cluster.client() as client:
        assert [await once(client, key, Bank.count, "a") for key in ("saved", "new", "lost", "saved")] == [1, 2, 3, 1]
        await client.call(Bank.open, Account("ann", 100))
        with pytest.raises(Overdrawn):
            await once(client, "rejected", Bank.withdraw, 5)
        with pytest.raises(IdempotencyConflict):
            await once(client, "saved", Bank.count, "b")


async def test_a_restored_cluster_runs_no_in_flight_command_of_the_old_one(
    tmp_path: Path, nursery: trio.Nursery
) -> None:
    """A cluster that is restored at the same addresses runs none of the old cluster's in-flight commands.

    All old nodes are killed under load. A command that is reported as not done was not applied by the old cluster
    either.
    """
    port = base_port(4)
    ended: dict[bytes, ReplogError] = {}

    async def submit_until_refused(client: Client, name: str) -> None:
        for number in count():
            payload = f"{name}-{number}".encode()
            try:
                await client.submit(payload, timeout=DEADLINE_S)
            except ReplogError as error:
                ended[payload] = error
                return

    old = tmp_path / "old"
    async with local_cluster(state_machine=MACHINE, base_port=port, data_dir=old) as cluster:
        client = await nursery.start(stay_connected, cluster.endpoints)
        for number in range(CALLERS):
            nursery.start_soon(submit_until_refused, client, f"c{number}")
        await client.submit(b"first")
        path, _ = await take_backup(cluster.endpoints, tmp_path)
        for _ in range(50):
            await client.submit(b"")
        for name in cluster.nodes:
            cluster.kill(name)
    folder = restored_folder(path, tmp_path / "new")
    async with local_cluster(state_machine=MACHINE, data_dir=folder, base_port=port) as cluster:
        with trio.fail_after(DEADLINE_S):
            while len(ended) < CALLERS:  # noqa: ASYNC110 - each caller ends by himself
                await trio.sleep(0.05)
        assert set(await counts_of(cluster, ended)) == {0}, "the backup is older than each of them"
    assert {type(error) for error in ended.values()} <= {OutcomeUnknown, ClusterReplaced}
    async with local_cluster(state_machine=MACHINE, data_dir=old) as cluster:
        counts = await counts_of(cluster, ended)
    for error, found in zip(ended.values(), counts, strict=True):
        assert found <= isinstance(error, OutcomeUnknown), error


async def test_founders_need_the_same_backup(tmp_path: Path) -> None:
    """All founders must be restored from the same backup. Otherwise their states would differ from the start."""
    async with local_cluster(state_machine=MACHINE, replicas=1) as cluster, cluster.client() as client:
        backups = []
        for payload in (b"first", b"second"):
            await client.submit(payload)
            backups.append((await take_backup(cluster.endpoints, tmp_path / payload.decode()))[0])
    cluster_id = restore_backup(backups[0], tmp_path / "n1", node=NodeId(1), founders=FOUNDERS).identity.cluster
    with pytest.raises(Refused, match="the same backup"):
        restore_backup(backups[1], tmp_path / "n2", node=NodeId(2), founders=FOUNDERS, cluster=cluster_id)
    restore_backup(backups[0], tmp_path / "n2", node=NodeId(2), founders=FOUNDERS, cluster=cluster_id)


async def test_a_backup_without_a_quorum_uses_the_surviving_node(tmp_path: Path) -> None:
    """Without a quorum, a backup takes the surviving node's state and is marked as not compared."""
    async with local_cluster(state_machine=MACHINE) as cluster:
        async with cluster.client() as client:
            slot = (await client.submit(b"saved")).slot
            await settled(cluster)  # a quorum had the command, n2 perhaps not yet
        for name in sorted(set(cluster.nodes) - {"n2"}):
            cluster.kill(name)
        _, facts = await take_backup(cluster.endpoints, tmp_path, is_compared=False)
    assert (facts.node, facts.is_compared) == ("n2", False)
    assert facts.slot >= slot


async def test_a_backup_can_be_read_from_a_running_nodes_data_directory(tmp_path: Path) -> None:
    """A backup can be read from a running node's data directory, and includes every acknowledged command.

    The directory must belong to the requested node and cluster.
    """
    data = tmp_path / "data"
    async with local_cluster(state_machine=MACHINE, data_dir=data) as cluster, cluster.client() as client:
        slot = (await client.submit(b"saved")).slot
        path, facts = await take_backup(cluster.endpoints, tmp_path / "saved", directory=data / "n2")
        assert (facts.node, facts.is_compared) == ("n2", True)
        assert facts.slot >= slot
        restore_backup(path, tmp_path / "n1", node=NodeId(1), founders=FOUNDERS)
        with pytest.raises(Refused, match="belongs to n2, not to n3"):
            await take_backup(cluster.endpoints, tmp_path / "saved", directory=data / "n2", node="n3")
        with pytest.raises(Refused, match="not a data directory"):
            await take_backup(cluster.endpoints, tmp_path / "saved", directory=tmp_path)
        async with local_cluster(state_machine=MACHINE, replicas=1) as other:
            with pytest.raises(Refused, match="belongs to n2 of cluster"):
                await take_backup(other.endpoints, tmp_path / "saved", directory=data / "n2")
            with pytest.raises(Refused, match="nodes of 2 clusters answer"):
                await take_backup((*cluster.endpoints, *other.endpoints), tmp_path / "saved")
