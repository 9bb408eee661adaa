"""Deploys and rollbacks of the application's code, during all other faults.

The simulated operator ignores readiness probes, and stops nodes cleanly or kills them. After the faults, the operator
gives the newest code to each node that reports that its code does not fit the stored rows (D1).
"""

from collections.abc import Callable, Collection, Sequence

from replog.paxos.ballot import NodeId, node_name
from tests.simulator.checkers.violations import violation
from tests.simulator.code_versions import Code
from tests.simulator.host.host import Host
from tests.simulator.host.options import DiskFaultParameters

from .targets import FaultTargets

SLOTS_BEFORE_DEPLOYS = 6
"""Deploys wait for this many slots, because restarts in an empty cluster would only delay its first election."""
AIM_TRIES = 100
AIM_INTERVAL_S = 0.003
WATCH_INTERVAL_S = 0.5


class Deploys:
    """Restarts nodes with other code at random times, until the faults end.

    Args:
        codes: The code that the nodes start with, followed by its alternatives.
    """

    def __init__(self, targets: FaultTargets, codes: Sequence[Code]) -> None:
        self._targets = targets
        self._codes = codes
        self._scheduler = targets.scheduler
        self._hosts = targets.hosts
        self._checker = next(iter(self._hosts.values())).checker
        self._random = random = targets.scheduler.stream("deploys")
        self._mean_gap_s = random.choice((0.15, 0.5, 1.0))
        self._clean_rate = random.choice((0.0, 0.7, 1.0))

    def start(self) -> None:
        self._targets.after(self._random.expovariate(1 / self._mean_gap_s), self._deploy)

    def _deploy(self) -> None:
        """Deploy one code to one node, to all at once, or node by node. A rolling deploy may stop halfway."""
        random = self._random
        if self._checker.chosen_through < SLOTS_BEFORE_DEPLOYS:
            self.start()
            return
        code = random.choice(self._codes)
        hosts = random.sample(list(self._hosts.values()), len(self._hosts))
        kind = random.choice(("deploy_one", "deploy_rolling", "deploy_rolling", "deploy_all", "deploy_aimed"))
        self._targets.count[kind] += 1
        if kind == "deploy_aimed":
            self._deploy_after_a_reply(code, AIM_TRIES)
            return
        gap_s = 0.0 if kind == "deploy_all" else random.choice((0.1, 0.4))
        if kind == "deploy_one":
            count = 1
        elif random.random() < 0.7:
            count = len(hosts)
        else:
            count = random.randint(1, len(hosts))
        for position, host in enumerate(hosts[:count]):
            self._targets.after(position * gap_s, self._restart_with, host, code)
        self._targets.after(count * gap_s, self.start)

    def _deploy_after_a_reply(self, code: Code, tries_left: int) -> None:
        """Deploy to all nodes at a moment when a leader has revealed a result that it has not flushed."""
        if tries_left and not any(map(_is_exposed, self._targets.leading())):
            self._targets.after(AIM_INTERVAL_S, self._deploy_after_a_reply, code, tries_left - 1)
            return
        for host in self._hosts.values():
            self._restart_with(host, code)
        self.start()

    def _restart_with(self, host: Host, code: Code) -> None:
        if host.code is code:
            return
        self._scheduler.trace_line(f"-- {node_name(host.node)} gets the code {code.name}")
        host.code = code
        down_s = self._random.choice((0.01, 0.1, 0.1, 1.0))
        if self._random.random() < self._clean_rate:
            host.shut_down(lambda: self._targets.after(down_s, self._targets.restart, host))
        elif host.crash("killed for a deploy"):
            self._targets.after(down_s, self._targets.restart, host)

    def watch(self, healed: Collection[NodeId]) -> None:
        """After the faults end, follow the advice of ``replog status`` for each node whose code is refused."""
        for node in self._targets.membership.states:
            host = self._hosts[node]
            if node not in healed:
                continue
            if host.is_up and host.driver.applier.code_fit.refusal:
                self._targets.count["rolled_forward"] += 1
                host.code = host.newest_code
                host.stop()
            if host.code is not host.running_code:
                self._targets.restart(host)
        self._scheduler.after(WATCH_INTERVAL_S, self.watch, healed)


def fail_over_during_deploy(voters: Sequence[Host], run: Callable[[], None]) -> None:
    """Give the newest code to all voters but the leader and one follower, and then kill the leader.

    Args:
        voters: The healthy voters, including the leader. They must be a quorum without it.
        run: Runs the simulation while the clients add some slots to the log, and until the replicas agree.

    Raises:
        ViolationFound: The new code has run a batch, although that follower could lead (D3).
    """
    (leader,) = (host for host in voters if host.is_leading)
    old = leader.running_code
    if old is leader.newest_code:
        return
    kept = min((host for host in voters if host is not leader), key=lambda host: host.node)
    for host in voters:
        if host is not leader:
            host.stop()
            host.code = old if host is kept else host.newest_code
            host.start()
            run()
    if not leader.is_leading or kept.running_code is not old or _is_due(leader):
        return
    if not kept.driver.replica.is_able:  # it may have just begun to fetch a snapshot
        return
    leader.count["failover_during_deploy"] += 1
    leader.crash("killed during a deploy")
    ran_count = len(leader.checker.runs)
    run()
    leader.start()
    for one in list(leader.checker.runs.values())[ran_count:]:
        if one.behaviour != old.behaviour:
            found = f"{node_name(one.node)} leads with new code, although {node_name(kept.node)} has the logged code"
            raise violation("the lead stays with the logged code", f"{found} (D3)")
    _offer_lead_to_old_code(kept, [host for host in voters if host is not kept], run)


def _offer_lead_to_old_code(old: Host, others: Sequence[Host], run: Callable[[], None]) -> None:
    """Let the new code lead while ``old`` is frozen, and then fill all other disks, so that only it is fit (D1)."""
    scheduler = old.scheduler
    old.pause()
    for host in others:
        host.stop()
        host.code = host.newest_code
        host.start()
    scheduler.run(scheduler.now_s + 2.0, lambda: any(host.is_leading and not _is_due(host) for host in others))
    old.resume()
    for _ in range(3):
        run()
    for host in others:
        host.faults = DiskFaultParameters(is_full=True)
    scheduler.run(scheduler.now_s + 1.0, lambda: old.is_leading)
    for host in others:
        host.faults = DiskFaultParameters()
    run()


def _is_due(host: Host) -> bool:
    return host.driver.applier.code_fit.is_due


def _is_exposed(host: Host) -> bool:
    return host.driver.applier.may_flush and host.driver.applier.applied_through > host.durable_through
