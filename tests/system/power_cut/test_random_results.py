"""Random results of commands and timers stay true when three real nodes lose their power at once, under load."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from replog import LocalCluster
from replog.paxos.ballot import NodeId
from tests.ports import reserved_ports
from tests.system.processes.ticket_load import MACHINE, checked_load, kill, start
from tests.unit.storage.power_cut import PowerCut

pytestmark = [pytest.mark.slow, pytest.mark.power_cut, pytest.mark.processes]

SEEDS = (None, 1, 2)
"""Each seed selects the unsynced sectors that survive one cut. With None, none does."""
SETTINGS = {"node": {"flush_interval_s": 0.2}}


@asynccontextmanager
async def cluster_on(disk: PowerCut, folder: Path) -> AsyncIterator[LocalCluster]:
    """Start three nodes with their data directories on ``disk``. Their settings and log lines are in ``folder``."""

    class Cluster(LocalCluster):
        def data_dir(self, name: str) -> Path:
            return disk.mount / name

    members = {NodeId(number): f"127.0.0.1:{port}" for number, port in enumerate(reserved_ports(3), 1)}
    cluster = Cluster(folder, members, MACHINE, SETTINGS)
    cluster._format()
    try:
        for name in cluster.nodes:
            cluster._spawn(name)
        await cluster.wait_until_serving()
        yield cluster
    finally:
        cluster._end_all()


async def test_random_results_survive_power_cuts(power_cut: PowerCut, tmp_path: Path) -> None:
    async with cluster_on(power_cut, tmp_path) as cluster, checked_load(cluster) as load:
        for seed in SEEDS:
            power_cut.command(cut=seed)
            await kill(cluster, cluster.nodes)
            power_cut.command(on=True)
            await start(cluster, cluster.nodes)
            await load.goes_on()
