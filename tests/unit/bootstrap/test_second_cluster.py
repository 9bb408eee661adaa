"""A lone founder loses its volume, and starts again before the two nodes that had joined it."""

import shutil
from pathlib import Path

import attrs
import pytest
import trio

import replog
from replog.operations.bootstrap.second_cluster import SECOND_CLUSTER_FILE
from tests.system.processes.ledger_machine import Ledger

from .test_embedded import DEADLINE_S, configs, running, until_replaced


def with_one_founder(config: replog.ReplicaConfig) -> replog.ReplicaConfig:
    options = config.bootstrap
    changed = attrs.evolve(options, founders=options.founders[:1], address=options.own_address)
    return attrs.evolve(config, bootstrap=changed)


@pytest.mark.slow
@pytest.mark.parametrize("has_commands", [True, False])
async def test_the_second_cluster_stops_and_its_founder_can_rejoin(tmp_path: Path, has_commands: bool) -> None:
    with_all_founders = configs(tmp_path)
    founder, *others = settings = [with_one_founder(config) for config in with_all_founders]
    endpoints = [config.bootstrap.own_address for config in settings]
    with trio.fail_after(DEADLINE_S):
        async with running(*settings), replog.connect(endpoints) as client:
            while len((await client.members(timeout=DEADLINE_S)).voters) < len(settings):  # noqa: ASYNC110
                await trio.sleep(0.1)
            await client.submit(b"old", timeout=DEADLINE_S)
        shutil.rmtree(founder.data_dir)

        async def found_again() -> None:
            with pytest.raises(replog.Refused, match="second cluster"):
                await replog.run_replica(founder, Ledger())

        async with trio.open_nursery() as outer:
            async with trio.open_nursery() as second_cluster:
                second_cluster.start_soon(found_again)
                async with replog.connect(endpoints[:1]) as client:
                    await client.members(timeout=DEADLINE_S)
                    if has_commands:
                        await client.submit(b"new", timeout=DEADLINE_S)
                async with replog.connect(endpoints) as client:
                    with pytest.raises(replog.Unavailable):
                        await client.submit(b"new", timeout=1)
                    for config in others:
                        outer.start_soon(replog.run_replica, config, Ledger())
                    assert await client.query(b"old", timeout=DEADLINE_S) == b"1"

            await found_again()  # it stays stopped
            kept = attrs.evolve(founder, data_dir=founder.data_dir.rename(tmp_path / "kept"))
            async with replog.open_replica(with_all_founders[0], Ledger()) as replica:
                await until_replaced(replica, "n1")
                assert await replica.query(b"old", timeout=DEADLINE_S) == b"1"
            outer.cancel_scope.cancel()

        if has_commands:
            (kept.data_dir / SECOND_CLUSTER_FILE).unlink()
            async with replog.open_replica(kept, Ledger()) as replica:
                assert await replica.query(b"new", timeout=DEADLINE_S) == b"1"
