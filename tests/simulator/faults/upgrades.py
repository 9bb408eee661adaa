"""A simulated operator who upgrades replog, and activates, tries and aborts state machine versions at random times.

The requests go through a client connection to a node that believes it leads. They ignore what the members run, because
the leader must check that. ``host.version_selection`` makes the nodes restart with older and newer code meanwhile.
"""

from collections.abc import Collection
from typing import NamedTuple

from replog.apply.deploys.versions import Versions
from replog.paxos.ballot import NodeId
from replog.service.service import Service
from replog.wire.client_messages import NodeMessage
from replog.wire.upgrade_messages import UpgradeAction, UpgradeAnswer, UpgradeRequest, UpgradeState
from tests.simulator.host.client_connections import SimLink

from .targets import FaultTargets

_POLL_INTERVAL_S = 0.1
_WATCH_INTERVAL_S = 0.2
_ROLLING_RESTART_RATE = 0.8
"""The probability that a request is accompanied by the restart of a node that runs outdated code."""
_SERVICE_SLOTS_MIN = 4
"""A service is upgraded only after this many slots, so that its first version has stored rows to migrate."""
_REINDEX_RATE = 0.05
_EARLY_ABORT_RATE = 0.05
"""The probability that a request is an abort although the leader has applied no activation."""


class _Habit(NamedTuple):
    """How an operator treats a service's activation.

    Attributes:
        abort_rate: The probability that a request during a preparation aborts it.
        aborts_max: After this many aborts and dry runs the operator only activates, so that the migration runs too.
    """

    abort_rate: float
    dry_run_rate: float
    aborts_max: int


_HABITS = (_Habit(0.3, 0.3, 2), _Habit(0.0, 1.0, 1), _Habit(1.0, 0.0, 1))
"""Each seed draws one. With mixed requests alone, few runs would last until a dry run passes or an abort ends."""


class UpgradeOperator:
    """A simulated operator who keeps requesting version upgrades until fault injection ends."""

    name = "client/admin"

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._random = targets.scheduler.stream("upgrades")
        self._mean_gap_s = self._random.choice((0.02, 0.05, 0.2))
        self._links: dict[NodeId, SimLink] = {}
        self._failures = self._dry_runs = 0
        machine = next(iter(targets.hosts.values())).workload.machine()
        self._tries = targets.scheduler.stream("dry runs") if isinstance(machine, Service) else None
        self._habit = targets.scheduler.stream("upgrade habit").choice(_HABITS)
        self._is_trying = False
        self._slots_min = _SERVICE_SLOTS_MIN if isinstance(machine, Service) else 0

    def start(self) -> None:
        self._targets.after(self._random.expovariate(1 / self._mean_gap_s), self._act)

    def _act(self) -> None:
        self.start()
        hosts = [self._targets.hosts[node] for node in self._targets.membership.members]
        if not any(host.is_up and host.applied_through >= self._slots_min for host in hosts):
            return
        outdated = [host for host in hosts if host.is_up and host.release.is_outdated]
        if outdated and self._random.random() < _ROLLING_RESTART_RATE:
            host = self._random.choice(outdated)
            host.stop()
            self._targets.restart(host)
        leading = [host for host in self._targets.leading() if not host.release.is_previous]
        if not leading:
            return
        leader = self._random.choice(leading)
        versions = leader.driver.applier.versions
        newest = leader.release.machine_range[1]
        machine_version = self._random.choice((0, min(versions.machine + 1, newest), newest))
        link = self._links.get(leader.node)
        if link is None or link.is_closed:
            link = self._links[leader.node] = leader.open_client(self)
        action = self._action(versions, machine_version)
        aborts = versions.aborts if action is UpgradeAction.DRY_RUN else None  # only a repetition gets the result
        self._ask(leader.node, UpgradeRequest(1, machine_version, self._failures, action, aborts))

    def _ask(self, node: NodeId, request: UpgradeRequest) -> None:
        self._is_trying = False
        if not self._links[node].is_closed:
            self._links[node].receive([request])
            if self._tries is not None:
                self._targets.after(_POLL_INTERVAL_S, self._poll, node, request)

    def _poll(self, node: NodeId, request: UpgradeRequest) -> None:
        """Repeat a request whose trial is unfinished, as the command line does."""
        if self._is_trying:
            self._ask(node, request)

    def _action(self, versions: Versions, machine_version: int) -> UpgradeAction:
        """Choose what to ask for. Only a service has dry runs, aborts and indexes."""
        if self._tries is not None and not versions.reindexes and self._tries.random() < _REINDEX_RATE:
            return UpgradeAction.REINDEX
        if self._tries is None or versions.aborts + self._dry_runs >= self._habit.aborts_max:
            return UpgradeAction.ACTIVATE
        if self._tries.random() < (self._habit.abort_rate if versions.is_preparing else _EARLY_ABORT_RATE):
            return UpgradeAction.ABORT
        is_dry_run = machine_version and self._tries.random() < self._habit.dry_run_rate
        return UpgradeAction.DRY_RUN if is_dry_run else UpgradeAction.ACTIVATE

    def watch(self, healed: Collection[NodeId]) -> None:
        """After the faults end, restart with the newest code each healed node that has refused or is old."""
        hosts = [self._targets.hosts[node] for node in sorted(healed)]
        for host in hosts:
            if host.release.has_refused or host.release.is_previous:
                host.stop()
                self._targets.restart(host)
        self._targets.scheduler.after(_WATCH_INTERVAL_S, self.watch, healed)

    # --- FarEnd ---

    def carry(self, messages: list[NodeMessage], _frame_bytes: int) -> None:
        """Count the leader's answers, and remember a paused migration so that a later request resumes it."""
        for message in messages:
            if isinstance(message, UpgradeAnswer):
                self._targets.count[f"upgrade_{message.state}"] += 1
                self._is_trying = message.state is UpgradeState.PROPOSED and message.reason.startswith("the trial")
                if message.state in (UpgradeState.PAUSED, UpgradeState.PASSED):
                    self._failures = message.failures
                    self._dry_runs += message.state is UpgradeState.PASSED

    def on_closed(self) -> None:
        pass

    def on_killed(self) -> None:
        pass
