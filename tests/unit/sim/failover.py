"""Measures failover time in the simulator. Run it with ``python -m tests.unit.sim.failover``.

The crashed leader's connections close immediately, as after a kill. The measurement runs from the crash until the next
leader has chosen its first slot, in heartbeat intervals and in ballots.
"""

import statistics
import sys
from typing import NamedTuple

from replog.apply.sessions.session_table import SessionOptions
from replog.node.settings import NodeOptions
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.paxos.options import PaxosOptions
from tests.simulator.checkers.protocol import ProtocolChecker
from tests.simulator.disk import SimDisk
from tests.simulator.host.host import Host
from tests.simulator.host.options import HostOptions
from tests.simulator.network import Network, NetworkFaultParameters
from tests.simulator.scheduler import Scheduler
from tests.simulator.workload import RegisterWorkload


class Failover(NamedTuple):
    """The measurements of one leader crash."""

    intervals: float
    """From the crash until a new leader's first own slot is chosen, in heartbeat intervals."""
    ballots: int
    """The number of ballots started during the failover."""


def crash_a_leader(seed: int, *, replicas: int, delay_s: float) -> Failover:
    """Kill the stable leader of an idle cluster at a random time, and measure the failover."""
    scheduler = Scheduler(seed)
    network = Network(scheduler, NetworkFaultParameters(delay_s=delay_s))
    membership = Membership(1, tuple(NodeId(n) for n in range(1, replicas + 1)))
    checker = ProtocolChecker(membership)
    options = HostOptions(paxos=PaxosOptions(), sessions=SessionOptions(), node=NodeOptions())
    hosts = {
        node: Host(
            scheduler,
            network,
            checker,
            RegisterWorkload(),
            options,
            SimDisk(b"failover", node, b"%d" % node, membership, random=scheduler.stream(f"disk {node}")),
        )
        for node in membership.members
    }
    for host in hosts.values():
        host.peers = {node: other for node, other in hosts.items() if node != host.node}
        host.start()
    scheduler.run(3.0 + scheduler.stream("crash").random())
    (old,) = [host for host in hosts.values() if host.replica is not None and host.replica.is_leading]
    others = [host for host in hosts.values() if host is not old]
    ballots_before = _ballots(others)
    chosen_before = checker.chosen_through
    crashed_at_s = scheduler.now_s
    old.crash("killed")
    while checker.chosen_through == chosen_before:
        scheduler.run(scheduler.now_s + 0.0005)
    return Failover(
        (scheduler.now_s - crashed_at_s) / PaxosOptions().heartbeat_interval_s, _ballots(others) - ballots_before
    )


def _ballots(hosts: list[Host]) -> int:
    return sum(host.replica.status().ballots_begun for host in hosts if host.replica is not None)


def measure(seeds: range, *, replicas: int, delay_s: float) -> list[Failover]:
    """Measure one leader crash for each seed."""
    return [crash_a_leader(seed, replicas=replicas, delay_s=delay_s) for seed in seeds]


def percentile(values: list[float], share: float) -> float:
    """Return the quantile ``share`` of ``values``."""
    return sorted(values)[min(len(values) - 1, int(share * len(values)))]


def main(arguments: list[str]) -> int:
    """Print a line for each cluster size and network delay."""
    seeds = range(int(arguments[0]) if arguments else 500)
    print(f"{len(seeds)} crashes each; heartbeat intervals of {PaxosOptions().heartbeat_interval_s * 1000:.0f} ms")
    for replicas in (3, 5):
        for delay_s in (0.0001, 0.001, 0.01):
            found = measure(seeds, replicas=replicas, delay_s=delay_s)
            intervals = [one.intervals for one in found]
            ballots = [float(one.ballots) for one in found]
            print(
                f"{replicas} replicas, {delay_s * 1000:4.1f} ms one way: intervals median "
                f"{statistics.median(intervals):.2f}, p99 {percentile(intervals, 0.99):.2f}, "
                f"max {max(intervals):.2f}; ballots median {statistics.median(ballots):.0f}, "
                f"p99 {percentile(ballots, 0.99):.0f}, max {max(ballots):.0f}"
            )
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
