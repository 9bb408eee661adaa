"""Deploying changed code to real replica processes never invalidates a reply, a read or a watched change."""

from __future__ import annotations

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
from .load import wait_for_log_event

pytestmark = [pytest.mark.slow, pytest.mark.processes]

OLD, NEW = (f"tests.system.processes.account_machines:{name}" for name in ("Lenient", "Strict"))
PATIENT = replog.ClientOptions(timeout_s=120.0)
SETTINGS = {"admin": {"address": "127.0.0.1:0"}, "node": {"stop_timeout_s": 40.0}}
until = partial(eventually, deadline_s=120, interval_s=0.05)


async def deploy(cluster: LocalCluster, name: str, machine: str) -> None:
    await cluster.stop(name, timeout_s=60)
    await cluster.start(name, timeout_s=60, state_machine=machine)


async def until_code_is(cluster: LocalCluster, in_force_of: str, *, is_guarded: bool) -> None:
    """Wait until every node knows that the code of the node ``in_force_of`` is in force."""

    async def is_known() -> bool:
        versions = {name: (await ask_status(cluster.endpoint(name), timeout=30)).versions for name in cluster.nodes}
        wanted = (versions[in_force_of].code, is_guarded)
        return all((one.code_in_force, one.is_guarded) == wanted for one in versions.values())

    await until(is_known)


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


async def test_a_rolling_deploy_reports_differing_results_and_reverts_no_reply(tmp_path: Path) -> None:
    async with (
        replog.local_cluster(state_machine=OLD, data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await client.submit(b"10")
        await deploy(cluster, "n1", NEW)
        await until_code_is(cluster, "n3", is_guarded=True)
        await until_ready(cluster, "n1")
        overdraft = await client.submit(b"-50")
        assert overdraft.reply == b"-40"

        async def names_the_command() -> bool:
            code, text = await readiness(cluster, "n1")
            return code == 503 and f"command {overdraft.offset} of slot {overdraft.slot}" in text

        await until(names_the_command)
        assert "balance" not in (await readiness(cluster, "n1"))[1]
        assert "balance" in (await ask_status(cluster.endpoint("n1"), timeout=30)).problem
        await wait_for_log_event(cluster, "n1", "results_differ", "")
        assert (await client.submit(b"50")).reply == b"10"

        # The operator continues the deploy anyway, and the last node with the old code becomes leader.
        await deploy(cluster, "n2", NEW)
        await until_code_is(cluster, "n1", is_guarded=True)
        await until_ready(cluster, "n1")
        await until_ready(cluster, "n2")
        await client.transfer_leadership("n3")
        async with client.watch(b"balance") as watch:
            await anext(watch)
            assert (await client.submit(b"-50")).reply == b"refused"
            assert (await client.submit(b"1")).reply == b"11"
            while (seen := [change.value for change in (await anext(watch)).changes]) != [b"11"]:
                assert seen == [b"10"]
        assert await client.query(b"") == b"11"

        await deploy(cluster, "n3", NEW)
        await until_code_is(cluster, "n3", is_guarded=False)
        await until_ready(cluster, "n3")
        assert await client.query(b"") == b"11"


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
        await until_code_is(cluster, joined, is_guarded=False)
        await until_ready(cluster, joined)
        status = await ask_status(cluster.endpoint(joined), timeout=30)
        assert status.counters["chunks_stored"] > 0
        await client.transfer_leadership(joined)
        assert await client.query(b"", min_slot=receipt.slot) == b"3"


async def test_an_embedded_replica_never_exposes_a_divergent_result(tmp_path: Path) -> None:
    """With its own code, the replica would skip the overdraft and show a balance of 51."""
    async with (
        replog.local_cluster(state_machine=OLD, data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await client.submit(b"0")
        await cluster.stop("n3", timeout_s=60)
        async with replog.open_replica(
            tmp_path / "n3.toml", Strict(), options=PATIENT, code_fingerprint="v2"
        ) as replica:
            await until_code_is(cluster, "n1", is_guarded=True)
            assert (await ask_status(cluster.endpoint("n3"), timeout=30)).versions.code == "v2"
            seen: set[bytes] = set()

            async def read_until_refuted(consistency: str) -> None:
                while b"50" not in seen:
                    seen.add(await replica.query(b"", consistency=consistency))

            async with trio.open_nursery() as nursery:
                nursery.start_soon(read_until_refuted, "stale")
                nursery.start_soon(read_until_refuted, "linearizable")
                await client.submit_many([b"-1", b"51"])
            assert seen <= {b"0", b"-1", b"50"}
