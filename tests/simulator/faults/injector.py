"""Schedules faults. Each seed picks its own mix and frequency (swarm testing: Groce et al., ISSTA 2012).

At most a minority of the nodes is lost permanently, through a wiped disk or a corrupt promise or accepted value. Any
number may crash, hang or be partitioned temporarily. ``FaultInjector.end`` heals a random majority and leaves each
other node broken in a random way.

Of the counts that ``--json`` prints, ``wiped_disk``, ``damaged_promise`` and ``damaged_acceptance`` count the disks
that lost their votes. ``rejoined`` counts the nodes that returned under a new id, and ``removed_node_ended`` those that
exited after their removal.

Lasting clock jumps affect only a minority of the voters, or a single voter. A brief step of all clocks must not
move log time, unless a majority restarts meanwhile.
"""

from collections import Counter
from collections.abc import Iterable, Sequence

import attrs

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Membership
from tests.simulator.code_versions import Code
from tests.simulator.host.host import Host
from tests.simulator.host.options import DiskFaultParameters, HostOptions
from tests.simulator.network import Network, NetworkFaultParameters
from tests.simulator.scheduler import Scheduler

from .clock_step import ClockStep
from .deploys import Deploys
from .disk import DiskFaults
from .majority_disk_loss import VolumeFaults
from .membership import MemberFaults
from .network import LinkFaults
from .process import ProcessFaults
from .targets import FaultTargets
from .upgrades import UpgradeOperator

SLOW_CHUNK_S = 2.0
"""The time to store a chunk of a slow snapshot. It is short enough for the sender to keep its snapshot open."""
ABSENT_VOTER_RATE = 0.1


class FaultInjector:
    """Injects process, disk, clock and network faults at random times until ``end`` is called.

    Args:
        codes: The code that the nodes start with, followed by code to deploy. Empty if there are no deploys.
        may_have_absent_voter: Whether one voter may be cut off until the faults end. It then needs a snapshot, and is
            the only voter whose disk is not full.
        may_step_clocks: Whether all clocks may briefly step ahead together.
    """

    def __init__(
        self,
        scheduler: Scheduler,
        network: Network,
        hosts: dict[NodeId, Host],
        membership: Membership,
        codes: Sequence[Code] = (),
        *,
        may_have_absent_voter: bool = False,
        may_step_clocks: bool = False,
    ) -> None:
        self._targets = targets = FaultTargets(scheduler, network, hosts, membership)
        self._scheduler = scheduler
        self._network = network
        self._hosts = hosts
        self._random = targets.random
        self._disks = DiskFaults(targets)
        links = LinkFaults(targets)
        processes = ProcessFaults(targets)
        kinds = processes.kinds | links.kinds | self._disks.kinds
        self._volumes = VolumeFaults(targets, self._disks)
        lasting_kinds = self._disks.lasting | links.lasting | {"majority_reformatted": self._volumes.reformat_majority}
        self._kinds = kinds | lasting_kinds | self._disks.space | {"slow_work": processes.slow_work}
        random = targets.random
        mix = self._draw_mix(kinds, lasting_kinds)
        if targets.has_changes:
            changes = MemberFaults(targets, self._disks)
            changes.start()
        self._deploys = Deploys(targets, codes) if codes else None
        if self._deploys is not None:
            self._deploys.start()
        has_upgrades = any(host.options.rollback_rate for host in hosts.values())
        self._upgrades = UpgradeOperator(targets) if has_upgrades else None
        if self._upgrades is not None:
            self._upgrades.start()
        self._mix = mix or ["crash"]
        self._clock_step = ClockStep(targets)
        if may_step_clocks and "clock_jump" not in mix:
            self._clock_step.schedule()
        self._mean_gap_s = random.choice((0.05, 0.1, 0.2, 0.5))
        self._absent: NodeId | None = None
        absence = scheduler.stream("absent voter")
        is_steady = not targets.has_changes and self._deploys is None and self._upgrades is None
        can_spare_voter = may_have_absent_voter and is_steady and len(membership.voters) > 2
        if can_spare_voter and absence.random() < ABSENT_VOTER_RATE:
            self._absent = absence.choice(membership.voters)
            for host in hosts.values():
                host.options.node = attrs.evolve(host.options.node, log_tail_slots=0, state_piece_bytes=16)
            targets.after(0.3, self._keep_away, self._absent)

    def _draw_mix(self, kinds: Iterable[str], lasting_kinds: Iterable[str]) -> list[str]:
        """Draw the kinds of fault that this seed injects. Each group of kinds has its own random stream."""
        scheduler = self._scheduler
        lasting = scheduler.stream("faults that last")
        mix = [kind for kind in kinds if self._random.random() < 0.45]
        mix += [kind for kind in lasting_kinds if lasting.random() < 0.3]
        space = scheduler.stream("disk space")
        mix += [kind for kind in self._disks.space if space.random() < 0.25]
        if scheduler.stream("slow work").random() < 0.2:
            mix.append("slow_work")
        return mix

    def _keep_away(self, node: NodeId) -> None:
        """Cut off a node again and again, because the end of another partition can heal its links."""
        for other in self._hosts.keys() - {node}:
            self._network.cut(node, other)
            self._network.cut(other, node)
        self._targets.after(0.05, self._keep_away, node)

    @property
    def count(self) -> Counter[str]:
        """The number of injected faults, by kind."""
        return self._targets.count

    def start(self) -> None:
        self._scheduler.after(self._random.expovariate(1 / self._mean_gap_s), self._inject)

    def _inject(self) -> None:
        if self._targets.is_over:
            return
        if not self._volumes.detached:  # the other faults assess survivability from the attached disks only
            kind = self._random.choice(self._mix)
            self._targets.count[kind] += self._kinds[kind]()
        self.start()

    def revive(self) -> None:
        """Periodically restart crashed nodes, including those stopped by a crash point or a failed write."""
        if self._targets.is_over:
            return
        for host in self._hosts.values():
            if not host.is_up and self._random.random() < 0.5:
                self._targets.restart(host)
        self._scheduler.after(0.2, self.revive)

    # --- ending the faults ---

    def end(self) -> set[NodeId]:
        """Stop injecting faults, heal a random majority and leave the other nodes broken. Return the healed nodes."""
        self._targets.is_over = True
        self._clock_step.end()
        self._volumes.reattach()
        for host in self._hosts.values():
            if host.is_shutting_down:
                host.stop()
        healed = self._choose_healed()
        self._scheduler.trace_line(f"-- the faults end for {', '.join(node_name(node) for node in sorted(healed))}")
        self._network.heal_all()
        for node, host in self._hosts.items():
            if node not in healed:
                self._leave_broken(host)
        full = None if self._absent in healed else self._choose_full(healed)
        is_state_full = (
            full is not None and self._random.random() < 0.5 and self._targets.membership.is_quorum(healed - {full})
        )
        for node in sorted(healed):
            host = self._hosts[node]
            host.faults = DiskFaultParameters(is_full=node == full, is_state_full=node == full and is_state_full)
            if self._absent in healed:
                host.faults = DiskFaultParameters(is_full=node != self._absent)
            host.install_crash_rate = host.start_cut_rate = 0.0
            host.options.rollback_rate = host.options.work_s = 0.0
            host.options.query_cut_rate /= 100  # or a query of thousands of rows would exceed the time limit
            host.disk.replace()
            host.resume()
            self._targets.restart(host)
        if self._deploys is not None:
            self._deploys.watch(healed)
        if self._upgrades is not None:
            self._upgrades.watch(healed)
        return healed

    @property
    def may_wait_for_any_member(self) -> bool:
        """Whether the simulation has deploys or upgrades, which can rightly wait for a member outside the quorum."""
        return self._deploys is not None or self._upgrades is not None

    @property
    def has_only_deploys(self) -> bool:
        """Whether the simulation deploys code, but changes no version."""
        return self._deploys is not None and self._upgrades is None

    def speed_up(self, healed: set[NodeId]) -> None:
        """Remove every delay and message loss that ``end`` has left in the network and the healed nodes.

        The nodes keep their settings, clocks and full disks, and the other nodes stay broken.
        """
        self._scheduler.trace_line("-- the cluster is sped up")
        self.count["sped_up"] += 1
        self._network.faults = NetworkFaultParameters()
        for node in sorted(healed):
            host = self._hosts[node]
            host.faults = DiskFaultParameters(is_full=host.faults.is_full, is_state_full=host.faults.is_state_full)
            old = host.options
            host.options = HostOptions(
                paxos=old.paxos,
                sessions=old.sessions,
                sessions_later=old.sessions_later,
                node=old.node,
                founding_version=old.founding_version,
                clock_rate=old.clock_rate,
                journal_bytes=old.journal_bytes,
            )

    def slow_down_snapshots(self, healed: set[NodeId], duration_s: float) -> None:
        """If a healed voter stays full, let snapshots arrive slowly for ``duration_s``, as those of a large state do.

        The full voter then looks for a successor while another voter may still be fetching. A deploy or an upgrade can
        rightly wait for that voter, so this does nothing in a simulation that has one.
        """
        hosts = [self._hosts[node] for node in sorted(healed)]
        if not self.may_wait_for_any_member and any(host.faults.is_full for host in hosts):
            for host in hosts:
                host.faults.store_chunk_s = SLOW_CHUNK_S
                self._scheduler.after(duration_s, setattr, host.faults, "store_chunk_s", 0.0)

    def _choose_full(self, healed: set[NodeId]) -> NodeId | None:
        """Optionally pick one of several healed voters whose disk stays full. That node must vote but not lead."""
        voters = sorted(healed.intersection(self._targets.membership.voters))
        if self._targets.has_changes or len(voters) < 2 or self._random.random() < 0.5:
            return None
        full = self._random.choice(voters)
        self._scheduler.trace_line(f"-- {node_name(full)} stays full")
        return full

    def _choose_healed(self) -> set[NodeId]:
        healthy = self._disks.healthy
        if self._targets.has_changes:
            return self._choose_some_of(sorted(healthy))
        voters = sorted(healthy.intersection(self._targets.membership.voters))
        learners = sorted(healthy.intersection(self._targets.membership.learners))
        for _ in range(10):
            count = self._random.randint(self._targets.membership.quorum_count, len(voters))
            healed = {
                *self._random.sample(voters, count),
                *(n for n in learners if self._random.random() < 0.5),
            }
            if self._disks.is_recoverable(healed):
                return healed
        return healthy

    def _choose_some_of(self, healthy: list[NodeId]) -> set[NodeId]:
        for _ in range(10):
            healed = {node for node in healthy if self._random.random() < 0.8}
            if self._disks.is_recoverable(healed) and self._targets.survives_pending_changes(healed):
                return healed
        return set(healthy)

    def _leave_broken(self, host: Host) -> None:
        """Leave ``host`` crashed, paused, or partitioned in one or both directions."""
        others = [node for node in self._hosts if node != host.node]
        to_it = [(other, host.node) for other in others]
        from_it = [(host.node, other) for other in others]
        way = self._random.choice(("dead", "frozen", "cut off", "mute", "deaf"))
        if not host.is_up or way == "dead":
            host.crash("it stays broken")
        elif way == "frozen":
            host.pause()
        for one, other in {"cut off": to_it + from_it, "mute": from_it, "deaf": to_it}.get(way, []):
            self._network.cut(one, other)
        self._scheduler.trace_line(f"-- {node_name(host.node)} stays {way if host.is_up else 'dead'}")
