"""Measure how fast nodes detect connections that silently drop packets. It needs root.

    python -m tests.system.processes.dead_links [LINKS [CUTS [SECONDS]]]

The cluster runs in three network namespaces. First, one connection at a time drops all packets while new connections
work, as after a firewall forgets its state. The result is the time until both ends have reconnected. Then all nodes are
isolated for SECONDS while a command waits, and the result is the time from the end of the partition to the reply. That
is repeated with the client isolated too.
"""

from __future__ import annotations

import statistics
import sys
import tempfile
import time
from collections.abc import Callable
from datetime import datetime
from itertools import combinations, cycle, islice
from pathlib import Path

import trio

from replog import Client, LocalCluster

from .load import node_log_lines
from .namespaces import Network, missing, namespace_cluster, run_inside

APART_S = 1.0
WAIT_S = 300.0


def last_event_time(cluster: LocalCluster, number: int, event: str, peer: int) -> float:
    """Return the Unix time at which a node last logged this event about a peer, or 0 if it never did."""
    times = [
        datetime.fromisoformat(line["timestamp"]).timestamp()
        for line in node_log_lines(cluster, f"n{number}")
        if line["event"] == event and line["peer"] == f"n{peer}"
    ]
    return max(times, default=0.0)


async def blackhole_connection(
    cluster: LocalCluster, network: Network, dialler: int, dialled: int
) -> tuple[float, float]:
    """Make one connection drop its packets. Return the seconds until one end noticed, and until both reconnected."""
    ends = ((dialler, dialled), (dialled, dialler))
    began_s = time.time()
    network.swallow(dialler, dialled)
    with trio.fail_after(WAIT_S):
        while min(last_event_time(cluster, *end[:1], "peer_connected", end[1]) for end in ends) < began_s:  # noqa: ASYNC110
            await trio.sleep(0.02)
    noticed_s = [last_event_time(cluster, one, "peer_disconnected", other) for one, other in ends]
    connected_s = [last_event_time(cluster, one, "peer_connected", other) for one, other in ends]
    await trio.sleep(APART_S)
    network.heal()
    return min(noticed_s) - began_s, max(connected_s) - began_s


async def cut(client: Client, network: Network, begin: Callable[[], None], seconds: float) -> float:
    """Partition all nodes while a command waits. Return how long the reply takes after the partition ends."""
    answered_s = 0.0

    async def call() -> None:
        nonlocal answered_s
        await client.submit(b"waits", timeout=seconds + WAIT_S)
        answered_s = time.perf_counter()

    async with trio.open_nursery() as nursery:
        begin()
        await trio.sleep(0.1)
        nursery.start_soon(call)
        await trio.sleep(seconds)
        network.heal()
        healed_s = time.perf_counter()
    return answered_s - healed_s


def print_summary(what: str, values_s: list[float]) -> None:
    print(f"{what}: median {statistics.median(values_s):.2f} s, longest {max(values_s):.2f} s, of {len(values_s)}")


async def measure(network: Network, folder: Path, links: int, cuts: int, seconds: float) -> None:
    async with namespace_cluster(folder, network) as cluster, cluster.client(name="dead links") as client:
        await client.submit(b"begins")
        await trio.sleep(APART_S)
        found = [
            await blackhole_connection(cluster, network, *pair)
            for pair in islice(cycle(combinations(network.numbers, 2)), links)
        ]
        if found:
            print_summary("dead connection detected", [noticed_s for noticed_s, _ in found])
            print_summary("dead connection replaced", [connected_s for _, connected_s in found])
        for what, begin in (("nodes", network.isolate), ("nodes and client", network.cut_off)):
            waits_s = []
            for number in range(1, cuts + 1):
                waits_s.append(await cut(client, network, begin, seconds))
                print(f"{what} cut off, {number}/{cuts}: {waits_s[-1]:.2f} s", file=sys.stderr)
                await trio.sleep(APART_S)
            if waits_s:
                print_summary(f"first answer after {what} were cut off for {seconds:.0f} s", waits_s)


def main(links: int = 20, cuts: int = 3, seconds: float = 90.0) -> None:
    if reason := missing():
        sys.exit(reason)
    network = Network()
    with tempfile.TemporaryDirectory(prefix="replog-", dir="/var/tmp", ignore_cleanup_errors=True) as folder:
        try:
            network.build()
            run_inside(network, lambda: measure(network, Path(folder), links, cuts, seconds))
        finally:
            network.destroy()


if __name__ == "__main__":
    main(*(int(word) for word in sys.argv[1:]))
