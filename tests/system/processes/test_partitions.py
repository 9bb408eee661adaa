"""Under one-way and two-way partitions, the side with a quorum keeps committing, without repeated elections."""

from pathlib import Path

import pytest
import trio

from replog import LocalCluster

from .load import check, load, status_of
from .namespaces import Network, namespace_cluster, run_inside

pytestmark = [pytest.mark.processes, pytest.mark.network_namespace]

COMMANDS_DURING_CUT = 3_000
LEADER_CHANGES_MAX = 3
SETTINGS = {"paxos": {"election_rounds": 8}}
"""With the default of three rounds, a busy machine causes elections of its own."""
CUT_S_MIN = 8.0
"""Ten election timeouts, so that repeated elections exceed the limit."""
CUT_WITH_DEFAULTS = "the leader receives nothing"
"""The partition that runs with the default settings."""
DEFAULT_LEADER_CHANGES_MAX = 8
"""The same limit for each election timeout, of which the cut then lasts 27."""

BOTH_WAYS_LEADER_ONE = (("leader", "one"), ("one", "leader"))
BOTH_WAYS_LEADER_OTHER = (("leader", "other"), ("other", "leader"))
BOTH_WAYS_ONE_OTHER = (("one", "other"), ("other", "one"))

CUTS: dict[str, tuple[tuple[str, str], ...]] = {
    "the leader from everybody": (*BOTH_WAYS_LEADER_ONE, *BOTH_WAYS_LEADER_OTHER),
    "the leader from one follower": BOTH_WAYS_LEADER_ONE,
    "the followers from each other": BOTH_WAYS_ONE_OTHER,
    "one follower from everybody": (*BOTH_WAYS_LEADER_ONE, *BOTH_WAYS_ONE_OTHER),
    "the leader receives nothing": (("leader", "one"), ("leader", "other")),
    "nobody hears the leader": (("one", "leader"), ("other", "leader")),
    "the leader does not hear one follower": (("leader", "one"),),
    "one follower does not hear the leader": (("one", "leader"),),
}
"""The partitions, as (receiver, sender) pairs whose packets are dropped. "one" and "other" are the followers."""
FIRST = ("the leader from everybody", "the leader receives nothing", "one follower does not hear the leader")
"""The partitions that ``make slow`` runs. ``make long`` covers the rest."""


async def elections(cluster: LocalCluster) -> int:
    """Return the total number of times that any node has become leader."""
    return sum([(await status_of(cluster, name)).counters["times_leader"] for name in cluster.nodes])


@pytest.mark.slow
@pytest.mark.parametrize("cut", [pytest.param(cut, marks=() if cut in FIRST else pytest.mark.long) for cut in CUTS])
def test_commands_commit_while_a_quorum_is_reachable(tmp_path: Path, network: Network, cut: str) -> None:
    """No command is lost or applied twice, the leader changes only a few times, and the replicas converge."""
    has_defaults = cut == CUT_WITH_DEFAULTS
    settings, changes_max = ({}, DEFAULT_LEADER_CHANGES_MAX) if has_defaults else (SETTINGS, LEADER_CHANGES_MAX)

    async def program() -> None:
        async with namespace_cluster(tmp_path, network, settings) as cluster:
            async with load(cluster) as the_load:
                leader = int((await cluster.leader())[1:])
                one, other = (number for number in network.numbers if number != leader)
                roles = {"leader": leader, "one": one, "other": other}
                before = await elections(cluster)
                for deaf, unheard in CUTS[cut]:
                    network.deafen(roles[deaf], to=roles[unheard])
                heals_at_s = trio.current_time() + CUT_S_MIN
                await the_load.goes_on(COMMANDS_DURING_CUT)
                await trio.sleep_until(heals_at_s)
                network.heal()
                await the_load.goes_on(200)
                assert await elections(cluster) - before <= changes_max
            await check(cluster, the_load)

    run_inside(network, program)
