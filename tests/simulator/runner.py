"""Runs simulations, one per seed, in parallel on all cores.

Checkers run during each simulation and at its end. A failing seed is reported with a one-sentence violation, and can be
replayed step by step.

Only seeds with a fixed membership (``--membership fixed``) check ``log time is not in the future`` and leave a voter's
disk full to the end.

In the liveness phase:

- Black holes last until an endpoint notices them.
- One healed node may stay full, and must then not lead if another voter has space.
- A simulated operator gives the newest code to a node whose code is refused.
- If the healed voters can spare one, three leaders are deposed under load, each with a gap among its slots.
- If they can spare one, a seed without upgrades ends with a failover. With deploys, the lead must then stay with the
  logged code (D3).

While a snapshot advances, the checker ``progress`` extends its wait for the replica that fetches it, up to four times.

Checks of internal invariants, combined with targeted crashes, need fewer seeds than end-to-end checks.

The liveness phase has fast links. ``tests/unit/sim/test_slow_links.py`` and ``test_cut_links.py`` keep a network fault
in place instead, on simulated clusters with the default settings and the protocol checkers. ``make long`` runs more of
their seeds. Tests beside them add restores, lost journals, copied nodes and a sole founder's wait.
"""

import os
import shlex
import time
import traceback
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial

import msgspec

from replog.apply.execution.interrupts import repeat_interrupts
from replog.apply.machine_hooks import hooks_of
from replog.errors import ConfigError, Lacking
from replog.node.disk_guards.wiped_disk_detector import UNRESPONSIVE_WAIT_S
from replog.paxos.ballot import NodeId, Slot
from replog.service.service import Service
from replog.sim.parallel import results_of
from replog.sim.report import Findings, joined
from replog.sim.workload import Workload
from replog.state_machine import version_range

from .checkers.judge import Judge
from .checkers.linearizability import History
from .checkers.protocol import ProtocolChecker, Violation, ViolationFound
from .checkers.runs import Step
from .clients.client import ClientParameters, SimulatedClient
from .clients.repairer import REPAIRER, Repairer
from .clients.session_hijacker import SessionHijacker
from .clients.subscriber import Subscriber
from .clients.watcher import WATCHERS_MAX
from .code_versions import Behaviour, releases
from .disk import SimDisk
from .faults.certificates import CERTIFICATE_END_RATE, end_certificates
from .faults.deploys import fail_over_during_deploy
from .faults.gaps import GAP_ROUNDS, depose_behind_gap
from .faults.injector import FaultInjector
from .faults.slow_restart import fail_over_beside_slow_follower
from .host.host import Host
from .host.options import DiskFaultParameters, HostOptions
from .leases.clients import LeaseClients
from .network import Network
from .sandbox_checks import check_unfinished, search_further, with_example
from .scheduler import Scheduler, Trace
from .swarm import BUFFER_BYTES, FAR_S, NEAR_S, draw
from .workload import TIMER_DELAY_MS_MAX, DistinctWorkload, RegisterWorkload, load_workload
lazy from .hash_seed_check import (  # also runs with ``python -m``, so importing the package must not import it
    digests_under_hash_seeds,
    explain_difference,
)

EPOCH_MS = 1_764_547_200_000
"""The Unix time at which a simulation starts. It is late enough for clocks to be years off in either direction."""
STEPS_DEFAULT = 2_500
"""The default of ``steps``, which a replay command leaves out."""
SIMULATED_REPLICAS_MAX = 15
"""The largest supported cluster. Larger clusters take too long to simulate."""
SNAPSHOT_EXTENSIONS_MAX = 4
"""How often the time limit for progress may start again while a snapshot arrives."""
PROGRESS_STEPS_MAX = 200_000
"""The most events in each half of the time in which the cluster must converge. This detects livelock."""
PROGRESS_LIMIT_S = 20.0
"""The virtual time in which all operations must finish, after the faults and any wait for a frozen founder end."""
HASH_SEED_CHECK_EVERY = 8
"""In one seed of this many, a deterministic machine replays the log under other values of PYTHONHASHSEED."""
TIMERS_SUSPICIOUS = 1_000
"""A service that fires this many timers is checked for a timer loop, and again whenever the number has doubled."""


class SeedResult(msgspec.Struct):
    """The statistics of one simulation, and its first violation if it had one."""

    seed: int
    steps: int
    faults: dict[str, int]
    elections: int
    slots_chosen: int
    commands_applied: int
    commands_failed: int
    reads_linearizable: int
    reads_stale: int
    operations: int
    violation: Violation | None
    findings: Findings


class SimulationReport(msgspec.Struct):
    """The combined statistics and violations of many simulations."""

    seeds: int
    steps: int
    faults: dict[str, int]
    elections: int
    slots_chosen: int
    commands_applied: int
    commands_failed: int
    reads_linearizable: int
    reads_stale: int
    operations: int
    violations: list[tuple[int, str, str]]
    """One (seed, checker name, description) tuple for each failing seed."""
    seconds: float
    findings: Findings = msgspec.field(default_factory=Findings)


class Simulation:
    """Builds, runs and checks the cluster, clients and faults of one seed."""

    def __init__(
        self,
        seed: int,
        *,
        replicas: int | None,
        workload: Workload,
        steps: int,
        trace: Trace | None,
        state_machine: str | None = None,
        changes: bool | None = False,
        deployed: Behaviour | None = None,
    ) -> None:
        self.scheduler = Scheduler(seed, trace, epoch_ms=EPOCH_MS)
        self.workload = workload
        self._state_machine = state_machine
        self._steps = steps
        self.is_service = isinstance(machine := workload.machine(), Service)
        self._has_repairs = machine._replog_survives_repairs
        self._is_deterministic = bool(hooks_of(machine).deterministic)
        self._timers_suspicious = TIMERS_SUSPICIOUS
        self.was_cut_short = False
        """Whether the check for a timer loop ended the run. Its violation is already shrunk."""
        are_long = isinstance(workload, DistinctWorkload)
        workers: type[LeaseClients] | None = getattr(workload, "_replog_workers", None)
        if workers is not None:  # a small cluster leaves more events to the leases
            replicas = replicas or 3
            changes = bool(changes)
        drawn = draw(
            self.scheduler,
            replicas,
            are_members_changed=changes,
            are_commands_long=are_long,
            is_deploy_given=deployed is not None,
            # The oldest cluster version has no timers, and no service has ever run on it.
            may_start_old=version_range(machine)[0] == 1 and not self.is_service,
            has_migration=self.is_service and len(set(version_range(machine))) > 1,
        )
        if workers is not None:
            drawn = workers.adapt(drawn)
        self.membership = drawn.membership
        self._has_changes = len(drawn.hosts) > len(drawn.membership.members)
        self._is_far = drawn.faults.delay_s >= FAR_S
        self.network = Network(self.scheduler, drawn.faults)
        self.checker = ProtocolChecker(self.membership)
        shared = next(iter(drawn.hosts.values()))
        self.session_options = shared.sessions
        if len(self.membership.voters) > 1 and not self._has_changes:
            self.checker.log_time_ahead_max_ms = shared.paxos.clock_offset_max_s * 1000
        self.history = History()
        self.sandbox_findings = Findings()
        self.hosts = {node: self._host(node, options) for node, options in drawn.hosts.items()}
        self._codes = releases(workload, deployed, self.scheduler.stream("results"), is_shared=drawn.is_shared)
        self.judge = self._new_judge()
        """The judge of the last check of the log."""
        for host in self.hosts.values():
            host.code = self._codes[0]
            host.checks_invariants = self.is_service and workers is None
            host.newest_code = self._codes[-1]
            host.peers = {node: other for node, other in self.hosts.items() if node != host.node}
        self._create_clients(drawn.clients)
        self.leases = (
            workers(self.scheduler, self.hosts, self.checker, self.history, drawn.clients) if workers else None
        )
        self._healed = set(self.hosts)
        self._timers_due_ms = 0
        """The log time up to which all timers must fire after the faults end."""
        self.faults = FaultInjector(
            self.scheduler,
            self.network,
            self.hosts,
            self.membership,
            self._codes if drawn.has_deploys else (),
            may_have_absent_voter=isinstance(workload, RegisterWorkload),
            may_step_clocks=isinstance(workload, RegisterWorkload) and self.checker.log_time_ahead_max_ms is not None,
        )

    def _host(self, node: NodeId, options: HostOptions) -> Host:
        disk = SimDisk(
            b"simulated",
            node,
            b"%d" % node,
            self.membership,
            random=self.scheduler.stream(f"disk {node}"),
            journal_bytes=options.journal_bytes,
        )
        return Host(self.scheduler, self.network, self.checker, self.workload, options, disk)

    def _create_clients(self, parameters: ClientParameters) -> None:
        random = self.scheduler.stream("clients")
        self.clients = [
            SimulatedClient(number, self.scheduler, self.hosts, self.history, self.workload, parameters)
            for number in range(random.randint(2, 4))
        ]
        if self._has_repairs:
            self.clients.insert(
                0, Repairer(REPAIRER, self.scheduler, self.hosts, self.history, self.workload, parameters)
            )
        self.adversaries = [
            SessionHijacker(number, self.scheduler, self.hosts, self.history, self.clients, mean_gap_s=0.1)
            for number in range(random.choice((0, 0, 1)))
        ]
        self.followers = [
            Subscriber(number, self.scheduler, self.hosts, parameters.links, self.checker)
            for number in range(random.choice((0, 1, 2)))
        ]

    def run(self) -> None:
        """Run the fault phase, the liveness phase and the final checks. Raise ``ViolationFound`` on a violation."""
        for host in self.hosts.values():
            host.start()
        for client in self.clients:
            client.start()
        self._schedule_watches()
        for adversary in self.adversaries:
            adversary.start()
        for follower in self.followers:
            follower.start()
        if self.leases is not None:
            self.leases.start()
        self.faults.start()
        self.faults.revive()
        try:
            self._run_events(60.0, self._steps, is_done=lambda: False)
            self._progress()
            self._leave_gaps()
            self._check_takeover()
            self._check_deploy()
            self._check_final_state()
            if self._is_deterministic and self.scheduler.seed % HASH_SEED_CHECK_EVERY == 0:
                self._check_hash_seeds()
            self._check_certificates()
        finally:
            for host in self.hosts.values():
                if host.is_up:
                    host.end_queries()

    def _run_events(self, until_s: float, steps_max: int, *, is_done: Callable[[], bool]) -> None:
        def check_and_ask() -> bool:
            self._check_for_timer_loop()
            return is_done()

        self.scheduler.run(until_s, is_done=check_and_ask if self.is_service else is_done, steps_max=steps_max)

    def _check_for_timer_loop(self) -> None:
        """End the run if a service's timers loop without a delay. It would otherwise take many minutes."""
        appliers = (host.driver.applier for host in self.hosts.values() if host.replica is not None)
        if (
            fired := max((applier.counters.timers_fired for applier in appliers), default=0)
        ) >= self._timers_suspicious:
            self._timers_suspicious = 2 * fired
            if violation := check_unfinished(self.workload, self.calls()):
                self.was_cut_short = True
                raise ViolationFound(violation)

    def _new_judge(self) -> Judge:
        return Judge(self.checker, [code.behaviour for code in self._codes], self.session_options)

    def calls(self) -> list[Step]:
        """Return the calls of the state machine that have taken effect, up to the first violation."""
        judge = self._new_judge()
        with suppress(ViolationFound):
            list(judge.follow())
        return judge.steps

    def chosen_log(self) -> list[bytes]:
        """Return the chosen values, from the first slot on."""
        return [self.checker.chosen[Slot(slot)] for slot in range(1, self.checker.chosen_through + 1)]

    def _schedule_watches(self) -> None:
        """Let up to ``WATCHERS_MAX`` clients start to watch, at once or in the middle of the run."""
        random = self.scheduler.stream("watchers")
        for client in self.clients[: random.randint(0, WATCHERS_MAX)]:
            self.scheduler.after(random.choice((0.0, random.random())), client.watch, random)

    def _progress(self) -> None:
        """Check liveness: once a majority is healed, all operations finish and replicas converge under one leader."""
        self._healed = self.faults.end()
        self._timers_due_ms = self.checker.stamp_ms + TIMER_DELAY_MS_MAX
        self.network.faults.delay_s = min(self.network.faults.delay_s, NEAR_S)
        self.network.faults.loss = min(self.network.faults.loss, 0.01)
        self.network.faults.piece_loss = 0.0
        self.network.faults.value_bytes_per_s *= 10  # or catch-up would exceed the time limit
        for host in self.hosts.values():
            host.options.client_buffer_bytes_max = BUFFER_BYTES
        for client in self.clients:
            client.is_active = False
            if client.watcher is not None:
                client.watcher.pause_s_max = 0.0
            client.refresh_endpoints(self.checker.members.newest, self._healed.intersection(self._members))
        for follower in self.followers:
            follower.reach_only(self._healed.intersection(self._members))
        if self.leases is not None:
            self._finish_leases(self.leases)
        limit_s = PROGRESS_LIMIT_S + self._founder_wait_s()
        if isinstance(self.workload, RegisterWorkload):  # a user's state machine would only take longer to simulate
            self.faults.slow_down_snapshots(self._healed, 1.25 * limit_s)
        self._settle(limit_s)

    def _settle(self, limit_s: float) -> None:
        """Run until all operations have finished and the replicas agree, which must happen within ``limit_s``."""
        self._run_until(self._is_settled, limit_s, lambda: self._is_idle)
        if not self._is_idle:
            waiting = [client.number for client in self.clients if not client.is_idle]
            raise ViolationFound(
                Violation("progress", f"clients {waiting} still wait {limit_s:.0f} s after the faults ended")
            )
        if not self._is_settled():
            raise ViolationFound(
                Violation(
                    "progress",
                    f"{limit_s:.0f} s after the faults ended the replicas still differ, "
                    "a timer or migration is overdue, or a watcher's copy is stale",
                )
            )

    def _leave_gaps(self) -> None:
        """Make slots void under load, if the leader logs deltas and the healed voters can spare it."""
        voters = self._healed_voters()
        if self.leases is not None or not self._can_fail_over(voters):
            return
        if any(host.is_up and host.driver.applier.code_fit.runs_everywhere for host in voters):
            return
        random = self.scheduler.stream("gaps")
        for _ in range(GAP_ROUNDS):
            self._set_load(is_active=True)
            depose_behind_gap(voters, random)
            self._set_load(is_active=False)
            self._settle(PROGRESS_LIMIT_S)

    def _check_takeover(self) -> None:
        """Check that a current voter succeeds the leader, if the healed voters can spare one and are equally fit."""
        voters = self._plain_voters()
        if self._can_fail_over(voters):
            self._make_fit(voters)
            fail_over_beside_slow_follower(self.scheduler, voters, self._write)
            self._settle(PROGRESS_LIMIT_S)

    def _check_deploy(self) -> None:
        """Check that the lead stays with the logged code, under the same conditions."""
        voters = self._healed_voters()
        if isinstance(self.workload, RegisterWorkload) and self.faults.has_only_deploys and self._can_fail_over(voters):
            self._make_fit(voters)
            self._write_and_settle()
            fail_over_during_deploy(voters, self._write_and_settle)
            self._settle(PROGRESS_LIMIT_S)

    def _can_fail_over(self, voters: list[Host]) -> bool:
        can_spare_voter = len(voters) > self.checker.members.newest.quorum_count
        return can_spare_voter and all(abs(one.wall_skew_ms) <= 500 for one in voters)

    def _write_and_settle(self) -> None:
        self._write()
        self._settle(PROGRESS_LIMIT_S)

    def _check_certificates(self) -> None:
        """In some seeds, let certificates expire, and check who leads then."""
        if (voters := self._plain_voters()) and self.scheduler.stream("has expiry").random() < CERTIFICATE_END_RATE:
            self._make_fit(voters)
            self._settle(PROGRESS_LIMIT_S)
            end_certificates(self.scheduler, voters, self._write)
            self._settle(PROGRESS_LIMIT_S)
            self._check_final_state()

    def _plain_voters(self) -> list[Host]:
        """Return the healed voters with a state, or none if a deploy or the workload could decide who leads."""
        if not isinstance(self.workload, RegisterWorkload) or self.faults.may_wait_for_any_member:
            return []
        return self._healed_voters()

    def _healed_voters(self) -> list[Host]:
        members = self.checker.members.newest
        return [self.hosts[node] for node in members.voters if node in self._healed and node in members.states]

    def _make_fit(self, voters: list[Host]) -> None:
        self.faults.speed_up(self._healed)
        for host in voters:
            host.faults = DiskFaultParameters()

    def _write(self) -> None:
        """Run for up to a second, while the clients add a few slots to the log."""
        goal = self.checker.chosen_through + 6
        self._set_load(is_active=True)
        self.scheduler.run(self.scheduler.now_s + 1.0, lambda: self.checker.chosen_through >= goal)
        self._set_load(is_active=False)

    def _set_load(self, *, is_active: bool) -> None:
        for client in self.clients:
            client.is_active = is_active
            if is_active:
                client.start()

    def _finish_leases(self, leases: LeaseClients) -> None:
        """Let the workers finish, if necessary in a cluster that is sped up.

        No worker can use a lease that a round trip outlasts. Replies can also wait for a voter's slow snapshot.
        """
        leases.are_callers_idle = lambda: self._is_idle
        leases.heal(self.checker.members.newest, self._healed.intersection(self._members))
        awaits_snapshot = self._run_until(leases.is_done, leases.drain_limit_s + self._founder_wait_s(), leases.is_done)
        if not leases.is_done() and (leases.is_cluster_too_slow() or awaits_snapshot):
            self.faults.speed_up(self._healed)
            leases.speed_up()
            self._run_until(leases.is_done, leases.drain_limit_s, leases.is_done)
        leases.check_done()

    def _run_until(self, is_done: Callable[[], bool], limit_s: float, is_served: Callable[[], bool]) -> bool:
        """Run until ``is_done``, or for ``limit_s``.

        A snapshot of 50 KB in chunks of 64 bytes outlasts that limit. It therefore starts again, a few times at most,
        if bytes of a snapshot have moved in its second half. That excuses only the replica that is fetching. The other
        voters must have a leader, and if they are a quorum, the clients must be done (``is_served``). If all their
        disks are full, they rightly refuse commands until the fetching replica can lead.

        Returns:
            Whether the time ran out while a snapshot was arriving for which the cluster may rightly wait.
        """

        def run_half() -> None:
            steps_max = self.scheduler.steps + PROGRESS_STEPS_MAX
            self._run_events(self.scheduler.now_s + limit_s / 2, steps_max, is_done=is_done)

        for _ in range(1 + SNAPSHOT_EXTENSIONS_MAX):
            run_half()
            if is_done():
                return False
            before = self._fetched_bytes()
            had_leader = self._has_leader()
            run_half()
            after = self._fetched_bytes()
            if is_done():
                return False
            if all(before.get(node, 0) == after.get(node, 0) for node in self._healed):
                return False  # no snapshot transfer has advanced
            members = self.checker.members.newest
            others = [self.hosts[node] for node in self._healed - before.keys() - after.keys()]
            voters = [host for host in others if host.replica is not None and host.replica.local_state.is_voting]
            may_lead = any(host.driver.replica.local_state.may_lead for host in voters)
            if may_lead and not (had_leader or self._has_leader()):
                raise ViolationFound(Violation("progress", "the cluster has no leader while a node fetches a snapshot"))
            is_quorum = members.is_quorum({host.node for host in voters if not host.faults.is_state_full})
            if not is_served() and is_quorum and not all(host.faults.is_full for host in voters):
                return self.faults.may_wait_for_any_member
            self.network.faults.flip_rate = 0.0  # each corrupt chunk costs a timeout, and there are thousands of chunks
        return True

    def _fetched_bytes(self) -> dict[NodeId, int]:
        """Return how much of its snapshot each healed node has received, if it is fetching one."""
        replicas = {node: replica for node in self._healed if (replica := self.hosts[node].replica) is not None}
        return {node: replica.fetched_bytes for node, replica in replicas.items() if replica.fetched_bytes is not None}

    def _has_leader(self) -> bool:
        return any(self.hosts[node].is_leading for node in self._healed)

    def _founder_wait_s(self) -> float:
        """Return how long a healed node with an empty log may still refuse to vote, as it waits for a frozen peer (P9).

        The cluster may be unable to elect a leader before then, so the time limit for progress starts afterwards.
        """
        replicas = [self.hosts[node].replica for node in self._healed]
        is_waiting = any(replica is not None and replica.local_state.awaited_peers for replica in replicas)
        return UNRESPONSIVE_WAIT_S if is_waiting else 0.0

    @property
    def _is_idle(self) -> bool:
        return all(client.is_idle for client in self.clients)

    @property
    def _members(self) -> frozenset[NodeId]:
        """The final members. Removed nodes stop receiving the log, so they are not expected to converge."""
        return frozenset(self.checker.members.newest.members)

    def _is_settled(self) -> bool:
        """Return whether the clients are idle, one node leads, and the healed members have finished all their work."""
        if not self._is_idle:
            self._timers_due_ms = self.checker.stamp_ms + TIMER_DELAY_MS_MAX  # the last commands may set timers too
            return False
        members = self._members
        up = self._running_healed(members)
        with_space = [host for host in up if not host.faults.is_state_full]
        positions = {host.applied_through for host in with_space}
        leaders = [host for host in up if host.is_leading]
        if len(positions) != 1 or len(leaders) != 1:
            return False
        (applied_through,) = positions
        (leader,) = leaders
        return (
            self._is_fit(leader, up)
            and all(_is_committed(host) for host in with_space)
            and _has_migrated(leader)
            and self._has_fired_timers(leader)
            and self._are_copies_equal(leader)
            and all(one.has_seen(applied_through, members) for one in self.followers)
        )

    def _running_healed(self, members: frozenset[NodeId]) -> list[Host]:
        """Return the hosts of the ``members`` that are healed and running."""
        healed = self._healed & members
        return [host for node, host in self.hosts.items() if node in healed and host.is_up]

    def _has_fired_timers(self, leader: Host) -> bool:
        """Return whether the timers that were pending when the faults ended have fired, or a full disk excuses them."""
        due_ms = leader.driver.applier.next_timer_ms
        return due_ms is None or due_ms > self._timers_due_ms or leader.driver.replica.is_storage_full

    def _are_copies_equal(self, leader: Host) -> bool:
        """Return whether each watching client's copy equals the leader's state, or the leader's disk is full."""
        watchers = (client.watcher for client in self.clients if client.watcher is not None)
        return leader.driver.jobs.is_full or all(watcher.has_copy_of(leader.store) for watcher in watchers)

    def _is_fit(self, leader: Host, up: list[Host]) -> bool:
        """Return whether the liveness check accepts this leader: its disk has space, or no running voter's has."""
        voters = [host for host in up if self.checker.members.newest.is_voter(host.node)]
        return not leader.faults.is_full or all(host.faults.is_full for host in voters)

    def _check_final_state(self) -> None:
        for host in self.hosts.values():
            if host.is_up:
                for sentence in host.violations():
                    raise ViolationFound(Violation("state machine", f"n{host.node}: {sentence}"))
        if self.leases is not None:
            self.leases.check_final_state()
        appliers = {node: host.driver.applier for node, host in self.hosts.items() if host.is_up}
        states = {
            node: (applier.applied_through, self.hosts[node].store)
            for node, applier in appliers.items()
            if not applier.is_in_doubt
            and not (applier.is_inside_slot or applier.is_stateless or self.hosts[node].driver.jobs.is_installing)
        }
        self.judge = self._new_judge()
        self.judge.check(self.history, states)

    def _check_hash_seeds(self) -> None:
        """Replay the log in processes with other hash seeds, where sets iterate differently, and compare digests."""
        values = self.chosen_log()
        for hash_seed, digests in digests_under_hash_seeds(self._state_machine, self.session_options, values):
            for slot, digest in enumerate(digests, 1):
                if digest and digest != self.checker.digests.get(Slot(slot), (digest, None))[0]:
                    where = f"a replay in another process differs after slot {slot}"
                    why = explain_difference(self._state_machine, self.session_options, values, hash_seed, digests)
                    raise ViolationFound(Violation("equal digest", f"{where}: {why}"))

    def result(self, violation: Violation | None) -> SeedResult:
        faults = self.faults.count + self.network.count + self.checker.members.count_changes() + self.judge.count
        actors: list[Host | SimulatedClient | SessionHijacker | Subscriber]
        actors = [*self.hosts.values(), *self.clients, *self.adversaries, *self.followers]
        for actor in actors:
            faults += actor.count
        if self.leases is not None:
            faults += self.leases.count
        faults["clock_skew"] = sum(host.clock_rate != 1.0 for host in self.hosts.values())
        faults["journal_torn"] = sum(host.disk.file.times_torn for host in self.hosts.values())
        faults["journal_damaged"] = sum(host.disk.file.times_damaged for host in self.hosts.values())
        faults["settings_differ"] = len({host.options.node for host in self.hosts.values()}) > 1
        faults["far_apart"] = self._is_far
        return SeedResult(
            seed=self.scheduler.seed,
            steps=self.scheduler.steps,
            faults={kind: number for kind, number in sorted(faults.items()) if number},
            elections=sum(host.elections for host in self.hosts.values()),
            slots_chosen=self.checker.chosen_through,
            commands_applied=sum(host.commands_applied for host in self.hosts.values()),
            commands_failed=sum(host.commands_failed for host in self.hosts.values()),
            reads_linearizable=sum(client.reads_linearizable for client in self.clients),
            reads_stale=sum(client.reads_stale for client in self.clients),
            operations=sum(client.answered for client in self.clients),
            violation=violation,
            findings=joined([*(host.findings for host in self.hosts.values()), self.sandbox_findings]),
        )


def _has_migrated(leader: Host) -> bool:
    """Return whether the leader has no migration left that it could continue."""
    progress = leader.driver.applier.versions.migration
    return progress is None or progress.is_stopped or leader.driver.replica.is_storage_full


def _is_committed(host: Host) -> bool:
    return not (host.driver.batches.is_ahead or host.driver.applier.is_in_doubt)


def run_seed(
    seed: int,
    *,
    replicas: int | None = None,
    state_machine: str | None = None,
    steps: int = 2_500,
    trace: Trace | None = None,
    changes: bool | None = None,
    deploy: str | None = None,
) -> SeedResult:
    """Run the simulation for one seed.

    Args:
        seed: Determines every random choice.
        replicas: The initial number of voters. With None, the seed chooses 1, 3 or 5.
        state_machine: The state machine to test, as ``module:Class``. None selects the built-in one.
        steps: The number of events after which fault injection ends.
        trace: Called with each line of the trace.
        changes: Whether the membership changes during the run. With None, it changes in half of all seeds.
        deploy: A new version of the state machine, as ``module:Class``, to deploy and roll back during the faults.

    Raises:
        ConfigError: An argument is out of range, or the state machine cannot be loaded.
    """
    _check_sizes(seed=seed, replicas=replicas, steps=steps)
    simulation = Simulation(
        seed,
        replicas=replicas,
        workload=load_workload(state_machine),
        steps=steps,
        trace=trace,
        state_machine=state_machine,
        changes=changes,
        deployed=None if deploy is None else load_workload(deploy).machine,
    )
    violation = None
    try:
        with repeat_interrupts():
            simulation.run()
    except ViolationFound as found:
        violation = found.violation
    except Lacking, ConfigError:
        raise  # resource exhaustion on this host and errors in the workload are not violations
    except Exception as error:
        where = traceback.extract_tb(error.__traceback__)[-1]
        sentence = f"{type(error).__name__}: {error} ({os.path.basename(where.filename)}:{where.lineno})"
        return simulation.result(Violation("assertion", sentence))
    if deploy is None and simulation.is_service and not simulation.was_cut_short and simulation.leases is None:
        assert state_machine is not None
        if violation is None:
            searched = search_further(state_machine, seed)
            simulation.sandbox_findings = Findings(timer_failures=searched.findings.timer_failures)
            violation = searched.violation
        else:
            with repeat_interrupts():
                violation = with_example(violation, simulation.workload, simulation.calls())
    return simulation.result(violation)


def _check_sizes(*, seed: int = 0, replicas: int | None, steps: int) -> None:
    """Raise ``ConfigError`` unless the arguments are integers in their valid ranges."""
    for name, value in (("seed", seed), ("replicas", replicas or 0), ("steps", steps)):
        if type(value) is not int:
            raise ConfigError(f"{name} must be an integer, not {value!r:.100}.")
    if replicas is not None and not 1 <= replicas <= SIMULATED_REPLICAS_MAX:
        raise ConfigError(
            f"--replicas {replicas}: choose 1 to {SIMULATED_REPLICAS_MAX}, or omit it so that each seed picks a size."
        )
    if steps < 1:
        raise ConfigError(f"--steps {steps}: the number of steps must be at least 1.")


def replay(seed: int, say: Trace, **options: object) -> SeedResult:
    """Run one seed and pass each trace line to ``say``. ``options`` are the keyword arguments of ``run_seed``."""
    return run_seed(seed, trace=say, **options)  # type: ignore[arg-type]


def replay_command(
    replicas: int | None,
    state_machine: str | None,
    steps: int,
    *,
    changes: bool | None = None,
    deploy: str | None = None,
) -> str:
    """Return the command that replays a seed with the same options. The caller appends the seed."""
    words = ["python", "-m", "tests.simulator"]
    if replicas is not None:
        words += ["--replicas", str(replicas)]
    if state_machine is not None:
        words += ["--state-machine", state_machine]
    if deploy is not None:
        words += ["--deploy", deploy]
    if steps != STEPS_DEFAULT:
        words += ["--steps", str(steps)]
    if changes is not None:
        words += ["--membership", "changing" if changes else "fixed"]
    return shlex.join([*words, "--replay"])


def run_seeds(
    seeds: range,
    *,
    replicas: int | None = None,
    state_machine: str | None = None,
    steps: int = 2_500,
    processes: int | None = None,
    on_seed: Callable[[SeedResult], None] | None = None,
    violations_max: int = 10,
    changes: bool | None = None,
    deploy: str | None = None,
) -> SimulationReport:
    """Run one simulation for each seed, and stop early after ``violations_max`` violations.

    ``processes`` is the number of worker processes and defaults to one per core. ``on_seed`` is called with each
    result. ``replicas``, ``state_machine``, ``steps``, ``changes`` and ``deploy`` mean the same as in ``run_seed``.

    Raises:
        ConfigError: ``seeds`` is empty, an argument is out of range, or the state machine cannot be loaded.
    """
    _check_sizes(replicas=replicas, steps=steps)
    load_workload(state_machine)
    load_workload(deploy)
    began_s = time.monotonic()
    report = SimulationReport(0, 0, {}, 0, 0, 0, 0, 0, 0, 0, [], 0.0)
    faults: Counter[str] = Counter()
    run = partial(run_seed, replicas=replicas, state_machine=state_machine, steps=steps, changes=changes, deploy=deploy)
    with results_of(run, seeds, processes) as results:
        for result in results:
            report.seeds += 1
            report.steps += result.steps
            report.elections += result.elections
            report.slots_chosen += result.slots_chosen
            report.commands_applied += result.commands_applied
            report.commands_failed += result.commands_failed
            report.reads_linearizable += result.reads_linearizable
            report.reads_stale += result.reads_stale
            report.operations += result.operations
            report.findings = joined((report.findings, result.findings))
            faults.update(result.faults)
            if result.violation is not None:
                report.violations.append((result.seed, *result.violation))
            if on_seed is not None:
                on_seed(result)
            if len(report.violations) >= violations_max:
                break
    report.violations.sort()
    report.faults = dict(sorted(faults.items()))
    report.seconds = round(time.monotonic() - began_s, 3)
    return report
