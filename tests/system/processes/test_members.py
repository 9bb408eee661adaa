"""Membership changes under load leave every acknowledged command applied once on the remaining members."""

import shutil
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from replog import LocalCluster, connect, local_cluster
from replog.client import ask_query, ask_status
from replog.errors import Refused, ReplogError, SetBack, Unavailable
from replog.operations.backup.disaster_recovery import make_plan
from replog.operations.joining import rejoin_directory
from replog.ports import held
from replog.storage.datadir.layout import ORIGIN_FILE
from replog.storage.log.records import PROMISE_KEY
from replog.wire.addresses import split_address
from tests.unit.storage.log.test_corruption import flip, tamper

from .load import DEADLINE_S, MACHINE, Load, check, load

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def change(cluster: LocalCluster, voters: list[str], learners: list[str]) -> None:
    """Change the membership, waiting for new voters to catch up."""
    async with cluster.client() as client:
        await client.change_members(voters, learners, timeout=DEADLINE_S)


async def end(cluster: LocalCluster, *names: str) -> None:
    for name in names:
        cluster.kill(name)
        await cluster.wait_ended(name)


async def test_a_cluster_grows_from_one_node_to_five(tmp_path: Path) -> None:
    """The cluster grows by two voters at a time and then loses two followers, without a failed call.

    The leader is not killed, because a client that has stayed connected to it does not know the new members.
    """
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            voters = ["n1"]
            for _ in range(2):
                newcomers = [await cluster.join(is_learner=True), await cluster.join(is_learner=True)]
                voters += newcomers
                await change(cluster, voters, [])
                await the_load.goes_on()
            assert voters == ["n1", "n2", "n3", "n4", "n5"]
            leader = await cluster.leader()
            await end(cluster, *[name for name in voters if name != leader][:2])
            await the_load.goes_on()
        await checked(cluster, the_load)


@pytest.mark.long
async def test_all_processes_are_replaced(tmp_path: Path) -> None:
    """One change replaces voters n1 to n3 with n4 to n6. A client configured with only the founders keeps working."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            newcomers = [await cluster.join(is_learner=True) for _ in range(3)]
            await change(cluster, newcomers, [])
            await the_load.goes_on()
            await end(cluster, "n1", "n2", "n3")
            await the_load.goes_on(300)
            for name in newcomers:
                await end(cluster, name)
                await cluster.start(name)
            await the_load.goes_on()
        await checked(cluster, the_load)


async def test_a_dead_process_is_replaced(tmp_path: Path) -> None:
    """A new node replaces the dead leader in one change, and the cluster then survives another failure."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            dead = await cluster.leader()
            await end(cluster, dead)
            left = [name for name in ("n1", "n2", "n3") if name != dead]
            await the_load.goes_on()
            newcomer = await cluster.join(is_learner=True)
            await change(cluster, [*left, newcomer], [])
            await end(cluster, left[0])
            await the_load.goes_on()
        await checked(cluster, the_load)


@pytest.mark.long
async def test_a_node_with_a_corrupt_promise_rejoins_without_a_snapshot(tmp_path: Path) -> None:
    """A node with a corrupt promise rejoins as n4 without fetching a snapshot, and then completes a quorum."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            await cluster.stop("n3")
            tamper(cluster.data_dir("n3"), flip(PROMISE_KEY))
            await cluster.start("n3")
            assert not (await ask_status(cluster.endpoint("n3"))).is_voting
            async with cluster.client() as client:
                with pytest.raises(Refused, match="another process"):
                    await rejoin_directory(client, cluster.data_dir("n3"))
                await cluster.stop("n3")
                found = await rejoin_directory(client, cluster.data_dir("n3"))
                assert (found.was, found.was_voter, found.members.learners) == ("n3", True, ("n4",))
                assert found.members.addresses["n4"] == cluster.endpoint("n3")
                await cluster.start("n3")
                await client.change_members(["n1", "n2", "n4"], timeout=DEADLINE_S)
            assert (await ask_status(cluster.endpoint("n3"))).counters["chunks_stored"] == 0
            await end(cluster, "n1")
            await the_load.goes_on()
        await checked(cluster, the_load)


@pytest.mark.long
async def test_a_node_whose_disk_was_rolled_back_abstains(tmp_path: Path) -> None:
    """A node whose disk was rolled back exits with an error, and abstains after a restart.

    Nothing on the disk shows the rollback. The peers detect it, because they remember what the node acknowledged.
    """
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path / "nodes") as cluster:
        async with load(cluster) as the_load:
            await cluster.stop("n3")
            shutil.copytree(cluster.data_dir("n3"), tmp_path / "snapshot")
            await cluster.start("n3")
            await end(cluster, "n2")  # so that n3 is needed for every vote
            await the_load.goes_on()
            await cluster.start("n2")
            await cluster.stop("n3")
            shutil.rmtree(cluster.data_dir("n3"))
            shutil.copytree(tmp_path / "snapshot", cluster.data_dir("n3"))
            (cluster.data_dir("n3") / ORIGIN_FILE).unlink()  # otherwise the node detects the copy by itself
            with suppress(ReplogError):
                await cluster.start("n3")
            assert await cluster.wait_ended("n3") == SetBack.exit_code
            assert "has lost data that it acknowledged" in cluster.log_path("n3").read_text()
            await cluster.start("n3")
            assert not (await ask_status(cluster.endpoint("n3"))).is_voting
            await the_load.goes_on()
        await checked(cluster, the_load)


@pytest.mark.long
async def test_local_cluster_restarts_with_its_current_membership(tmp_path: Path) -> None:
    """``local_cluster`` restarts a directory with its current members, after one has joined and one was removed.

    The port of a stopped node stays reserved, so that the node can bind it again.
    """
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        assert await cluster.join() == "n4"
        await cluster.stop("n4")
        with pytest.raises(OSError, match="in use"):
            held(split_address(cluster.endpoint("n4"))[1])
        await cluster.start("n4")
        await cluster.remove("n2")
        assert (cluster.nodes, sorted(cluster.pids)) == (("n1", "n3", "n4"), ["n1", "n3", "n4"])
        before = cluster.endpoints
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster, cluster.client() as client:
        assert (cluster.nodes, cluster.endpoints) == (("n1", "n3", "n4"), before)
        assert (await client.members()).voters == cluster.nodes
        assert not (tmp_path / "n2").exists()


async def test_a_lagging_voter_recovers_committed_slots_from_a_witness(tmp_path: Path) -> None:
    """A lagging voter recovers committed slots from a witness, which stores the log but no state.

    n2 is down while n1 and the witness n3 commit. After n1 dies, n2 is the only node that can lead.
    """
    async with local_cluster(state_machine=MACHINE, replicas=1, data_dir=tmp_path) as cluster:
        assert [await cluster.join(), await cluster.join(is_witness=True)] == ["n2", "n3"]
        async with load(cluster) as the_load:
            await end(cluster, "n2")
            await the_load.goes_on(1_000)
            await end(cluster, "n1")
            await cluster.start("n2")
            await the_load.goes_on()
            assert await cluster.leader() == "n2"
            with pytest.raises(Unavailable, match="witness"):
                await ask_query(cluster.endpoint("n3"), b"total")
            async with connect([cluster.endpoint("n3")]) as client:
                acknowledged = len(the_load.acknowledged)  # the count keeps growing during the query
                assert int(await client.query(b"total", consistency="stale")) >= acknowledged
                assert (await client.members()).witnesses == ("n3",)
            assert (await ask_status(cluster.endpoint("n3"))).role == "witness"
        await cluster.start("n1")
        await end(cluster, "n3")
        await checked(cluster, the_load)
    plan = make_plan([tmp_path / "n3"])
    assert (plan.begins_with, plan.directories[0].state_through) == ("", None)
    assert "witness" in plan.directories[0].problem


async def checked(cluster: LocalCluster, the_load: Load) -> None:
    """Check that no call failed, and that every running replica applied each acknowledged command once."""
    errors: list[ReplogError] = the_load.errors
    assert not errors, errors[:3]
    acknowledged = Load(the_load.client)
    acknowledged.acknowledged = list(the_load.acknowledged)
    with trio.fail_after(DEADLINE_S):
        await check(cluster, acknowledged)
