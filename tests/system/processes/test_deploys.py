"""Deploying changed code to real replica processes never invalidates a reply, a read or a watched change."""

import urllib.error
import urllib.request
from functools import partial
from pathlib import Path

import pytest
import trio

import replog
from replog.client import ask_status
from replog.local_cluster import LocalCluster
from tests.polling import eventually

from .account_machines import Strict
from .load import STABLE_LEADER, settled

pytestmark = [pytest.mark.slow, pytest.mark.processes]

OLD, NEW = (f"tests.system.processes.account_machines:{name}" for name in ("Lenient", "Strict"))
PATIENT = replog.ClientOptions(timeout_s=120.0)
SETTINGS = {"admin": {"address": "127.0.0.1:0"}, "node": {"stop_timeout_s": 40.0}}
STABLE_SETTINGS = {**SETTINGS, **STABLE_LEADER}
until = partial(eventually, deadline_s=120, interval_s=0.05)


async def deploy(cluster: LocalCluster, name: str, machine: str) -> None:
    await cluster.stop(name, timeout_s=60)
    await cluster.start(name, timeout_s=60, state_machine=machine)


async def until_deployed(cluster: LocalCluster) -> None:
    """Wait until the log describes the code that every node runs."""

    async def is_logged() -> bool:
        found = [await ask_status(cluster.endpoint(name), timeout=30) for name in cluster.nodes]
        return not any(status.versions.has_other_code for status in found)

    await until(is_logged)


async def make_leader(cluster: LocalCluster, client: replog.Client, name: str) -> None:
    async def is_leading() -> bool:
        await client.transfer_leadership(name, timeout=60)  # it returns once the transfer has started
        return await cluster.leader() == name

    await until(is_leading)


async def balances(cluster: LocalCluster, slot: int) -> set[bytes]:
    """Return the balances that the nodes have in their own states, once they have applied ``slot``."""
    found = set()
    for endpoint in cluster.endpoints:
        async with replog.connect([endpoint], options=PATIENT) as client:
            found.add(await client.query(b"", consistency="stale", min_slot=slot))
    return found


async def readiness(cluster: LocalCluster, name: str) -> tuple[int, str]:
    """Return the status code and the text of a node's readiness probe."""
    address = (await ask_status(cluster.endpoint(name), timeout=30)).admin_address

    def probe() -> tuple[int, str]:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            with opener.open(f"http://{address}/readyz", timeout=30) as response:
                return response.status, response.read().decode()
        except urllib.error.HTTPError as error:
            with error:
                return error.code, error.read().decode()

    return await trio.to_thread.run_sync(probe)


async def until_ready(cluster: LocalCluster, name: str) -> None:
    async def is_ready() -> bool:
        return (await readiness(cluster, name))[0] == 200

    await until(is_ready)


async def test_every_node_keeps_the_results_of_the_leader_during_a_rolling_deploy(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(state_machine=OLD, data_dir=tmp_path, settings=STABLE_SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await client.submit(b"10")
        await deploy(cluster, "n1", NEW)
        await until_ready(cluster, "n1")
        await make_leader(cluster, client, "n3")
        overdraft = await client.submit(b"-50")
        assert overdraft.reply == b"-40"
        assert await balances(cluster, overdraft.slot) == {b"-40"}
        await until_ready(cluster, "n1")
        assert (await client.submit(b"50")).reply == b"10"

        # The only node with the new code becomes the leader.
        await make_leader(cluster, client, "n1")
        async with client.watch(b"balance") as watch:
            await anext(watch)
            assert (await client.submit(b"-50")).reply == b"refused"
            deposit = await client.submit(b"1")
            assert deposit.reply == b"11"
            while (seen := [change.value for change in (await anext(watch)).changes]) != [b"11"]:
                assert seen == [b"10"]
        assert await balances(cluster, deposit.slot) == {b"11"}

        for name in ("n2", "n3"):
            await deploy(cluster, name, NEW)
            await until_ready(cluster, name)
        assert await balances(cluster, deposit.slot) == {b"11"}
        await settled(cluster)


async def test_a_node_that_joins_after_a_change_of_behaviour_gets_the_same_state(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(state_machine=OLD, data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await client.submit(b"-50")
        for name in cluster.nodes:
            await cluster.stop(name, timeout_s=60)
        for name in cluster.nodes:
            await cluster.start(name, timeout_s=60, state_machine=NEW)
        assert (await client.submit(b"52")).reply == b"2"
        cluster._state_machine = NEW
        joined = await cluster.join(timeout_s=120)
        receipt = await client.submit(b"1")
        await until_ready(cluster, joined)
        await settled(cluster)
        await make_leader(cluster, client, joined)
        assert await client.query(b"", min_slot=receipt.slot) == b"3"


async def test_an_embedded_replica_with_other_code_shows_the_results_of_the_leader(tmp_path: Path) -> None:
    """With its own code, the replica would skip the overdraft and show a balance of 51."""
    async with (
        replog.local_cluster(state_machine=OLD, data_dir=tmp_path, settings=STABLE_SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await cluster.stop("n3", timeout_s=60)
        await client.submit(b"0")  # another node now leads
        async with replog.open_replica(tmp_path / "n3.toml", Strict(), options=PATIENT) as replica:
            seen: set[bytes] = set()

            async def read_until_final(consistency: str) -> None:
                while b"50" not in seen:
                    seen.add(await replica.query(b"", consistency=consistency))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_until_final, "stale")
                nursery.start_soon(read_until_final, "linearizable")
                await client.submit_many([b"-1", b"51"])
            assert seen <= {b"0", b"-1", b"50"}
