"""Both ends detect a peer connection that silently drops packets."""

from itertools import combinations, permutations
from pathlib import Path

import pytest
import trio

from replog import LocalCluster

from .load import DEADLINE_S, check, load, node_log_lines, wait_for_log_event
from .namespaces import Network, namespace_cluster, run_inside

pytestmark = [pytest.mark.slow, pytest.mark.processes, pytest.mark.network_namespace]

LONG_S = 8.0
"""A partition that outlasts the nodes' silence timeout. By its end, TCP retransmissions are backing off."""


def peers_named(cluster: LocalCluster, number: int, event: str) -> list[str]:
    """Return the peers about which a node has logged this event, in log order."""
    return [line["peer"] for line in node_log_lines(cluster, f"n{number}") if line["event"] == event]


async def all_linked(cluster: LocalCluster, network: Network) -> None:
    """Wait until all nodes are connected. A node reports a silent peer only if it was connected to that peer."""
    for one, other in permutations(network.numbers, 2):
        await wait_for_log_event(cluster, f"n{one}", "peer_connected", f"n{other}")


def test_a_connection_that_drops_all_packets_is_detected_and_reopened(tmp_path: Path, network: Network) -> None:
    """A node detects the dead connection, and the two reconnect. TCP alone would retransmit for about 15 minutes."""

    async def program() -> None:
        async with namespace_cluster(tmp_path, network) as cluster:
            async with load(cluster) as the_load:
                for dialler, dialled in combinations(network.numbers, 2):
                    dead = network.swallow(dialler, dialled)
                    assert dead
                    with trio.fail_after(DEADLINE_S):
                        while not network.connections(dialler, dialled) - dead:  # noqa: ASYNC110 - the kernel's sockets
                            await trio.sleep(0.05)
                    for one, other in ((dialler, dialled), (dialled, dialler)):
                        with trio.fail_after(DEADLINE_S):
                            while peers_named(cluster, one, "peer_connected").count(f"n{other}") < 2:  # noqa: ASYNC110
                                await trio.sleep(0.05)
                    noticed = [
                        peers_named(cluster, dialler, "peer_silent").count(f"n{dialled}"),
                        peers_named(cluster, dialled, "peer_silent").count(f"n{dialler}"),
                    ]
                    assert any(noticed), "the kernel gave the link up before either node did"
                    await the_load.goes_on(200)
            await check(cluster, the_load)

    run_inside(network, program)


@pytest.mark.parametrize(
    "is_client_cut", [pytest.param(False, marks=pytest.mark.long), True], ids=["nodes", "nodes and client"]
)
def test_commands_resume_after_a_long_silent_partition(tmp_path: Path, network: Network, is_client_cut: bool) -> None:
    """Every node reports both peers as silent during a long partition, and commands resume when it heals."""

    async def program() -> None:
        async with namespace_cluster(tmp_path, network) as cluster:
            await all_linked(cluster, network)
            async with load(cluster) as the_load:
                (network.cut_off if is_client_cut else network.isolate)()
                await trio.sleep(LONG_S)
                network.heal()
                await the_load.goes_on(200)
                for number in network.numbers:
                    others = {f"n{other}" for other in network.numbers if other != number}
                    assert set(peers_named(cluster, number, "peer_silent")) == others
            await check(cluster, the_load)

    run_inside(network, program)


def test_a_one_way_link_failure_makes_the_receiver_close_the_connection(tmp_path: Path, network: Network) -> None:
    """The node that receives nothing closes the connection, its peer notices, and they reconnect after the fault."""

    async def program() -> None:
        async with namespace_cluster(tmp_path, network) as cluster:
            await all_linked(cluster, network)
            async with load(cluster) as the_load:
                network.deafen(2, to=1)
                await wait_for_log_event(cluster, "n2", "peer_silent", "n1")
                await wait_for_log_event(cluster, "n1", "peer_disconnected", "n2")
                before = peers_named(cluster, 1, "peer_connected").count("n2")
                network.heal()
                with trio.fail_after(DEADLINE_S):
                    while peers_named(cluster, 1, "peer_connected").count("n2") <= before:  # noqa: ASYNC110 - a log
                        await trio.sleep(0.05)
                await the_load.goes_on(200)
            await check(cluster, the_load)

    run_inside(network, program)
