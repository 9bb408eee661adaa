"""Simulates a majority of nodes losing their disks, which a start script then reformats under the old node ids (P9)."""

import math
from typing import Final

from replog.node.disk_guards.wiped_disk_detector import UNREACHABLE_WAIT_S
from replog.paxos.ballot import node_name
from replog.storage.state.memory_store import MemoryStateStore
from tests.simulator.disk import SimDisk
from tests.simulator.host.host import REFORMATTED_INCARNATION, Host

from .disk import DiskFaults
from .targets import FaultTargets

DURATION_S: Final = UNREACHABLE_WAIT_S / 2
"""Long enough for an election. Too short for the reformatted nodes to give up on the survivor, which would be the case
that cannot be detected."""


class VolumeFaults:
    """Reformats the disks of a majority of the initial voters once per run, and later restores the originals."""

    def __init__(self, targets: FaultTargets, disks: DiskFaults) -> None:
        self._targets = targets
        self._disks = disks
        self._random = targets.scheduler.stream("volumes")
        self._was_injected = False
        self.detached: list[tuple[Host, SimDisk, MemoryStateStore]] = []
        """The original volumes of the nodes that are running reformatted."""

    def reformat_majority(self) -> bool:
        """Wipe and reformat the disks of a majority of the initial voters, and return whether that was done.

        It requires another initial voter that keeps its data and can reach them.
        """
        targets = self._targets
        founding = next(iter(targets.hosts.values())).disk.identity.membership
        founders = [targets.hosts[node] for node in founding.voters if node not in self._disks.lost]
        if self._was_injected or len(founders) <= founding.quorum_count:
            return False
        survivor, *victims = self._random.sample(founders, founding.quorum_count + 1)
        is_reachable = all(targets.network.can_connect(survivor.node, victim.node) for victim in victims)
        if not (survivor.is_up and survivor.disk.chosen_through and is_reachable):
            return False
        self._was_injected = True
        if self._random.random() < 0.5:
            survivor.pause()
            targets.after(DURATION_S * self._random.random(), survivor.resume)
        for host in victims:
            host.crash("its volume is lost, and a new one is formatted")
            self.detached.append((host, host.disk, host.store))
            host.replace_disk(REFORMATTED_INCARNATION)
        for host in victims:
            targets.restart(host)
        targets.after(DURATION_S, self.reattach)
        return True

    def reattach(self) -> None:
        """Start the reformatted nodes on their original volumes."""
        for host, disk, store in self.detached:
            host.crash("its original volume was found")
            self._targets.scheduler.trace_line(f"-- {node_name(host.node)} gets its original volume back")
            host.disk = disk
            host.store = store
            disk.log.slots_free = 0 if host.faults.has_no_space else math.inf
        for host, _, _ in self.detached:
            self._targets.restart(host)
        self.detached.clear()
