"""Random results of commands and timers stay true when real nodes are killed or frozen under load."""

import signal
from pathlib import Path

import pytest

from replog import local_cluster

from .load import status_of
from .ticket_load import MACHINE, checked_load, kill, start, until

pytestmark = [pytest.mark.slow, pytest.mark.processes]

ROUNDS = 3


async def test_random_results_survive_kills_of_the_leader(tmp_path: Path) -> None:
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster, checked_load(cluster) as load:
        for _ in range(ROUNDS):
            leader = await cluster.leader()
            await kill(cluster, [leader])
            await load.goes_on()
            await cluster.start(leader)
            await load.goes_on()


async def test_random_results_survive_kills_of_all_nodes(tmp_path: Path) -> None:
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster, checked_load(cluster) as load:
        for _ in range(ROUNDS):
            await kill(cluster, cluster.nodes)
            await start(cluster, cluster.nodes)
            await load.goes_on()


async def test_random_results_survive_freezes_of_the_leader(tmp_path: Path) -> None:
    """The leader resumes with results in its memory that its successor has replaced with others."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster, checked_load(cluster) as load:
        for _ in range(ROUNDS):
            leader = await cluster.leader()
            cluster.kill(leader, signal.SIGSTOP)
            await load.goes_on()
            cluster.kill(leader, signal.SIGCONT)
            await load.goes_on()


async def test_results_that_only_the_leader_has_are_never_shown(tmp_path: Path) -> None:
    """The leader runs commands that no follower receives. The followers then run them again, with other results."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster, checked_load(cluster) as load:
        leader = await cluster.leader()
        followers = [name for name in cluster.nodes if name != leader]
        await kill(cluster, followers)

        async def has_stepped_down() -> bool:
            return (await status_of(cluster, leader)).role != "leader"

        await until(has_stepped_down)
        cluster.kill(leader, signal.SIGSTOP)
        await start(cluster, followers)
        await load.goes_on()
        cluster.kill(leader, signal.SIGCONT)
        await load.goes_on()
