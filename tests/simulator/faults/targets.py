"""State and helpers that all fault injectors share: target selection, durations and survivability checks."""

from collections import Counter
from collections.abc import Callable, Collection

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Membership
from tests.simulator.host.host import Host
from tests.simulator.network import Network
from tests.simulator.scheduler import Scheduler

ASKED_S = 0.5
"""The longest time that a slow process may need to handle a membership change request."""


class FaultTargets:
    """The hosts, network and random stream that the fault injectors of one simulation use."""

    def __init__(
        self, scheduler: Scheduler, network: Network, hosts: dict[NodeId, Host], membership: Membership
    ) -> None:
        self.scheduler = scheduler
        self.network = network
        self.hosts = hosts
        self._checker = next(iter(hosts.values())).checker
        self.has_changes = len(hosts) > len(membership.members)
        """Whether the simulation has spare nodes for membership changes."""
        self.random = scheduler.stream("faults")
        self.is_over = False
        """Whether fault injection has ended. Callbacks scheduled with ``after`` no longer run then."""
        self._asked: list[tuple[float, Membership]] = []
        self.count: Counter[str] = Counter()
        """The number of injected faults, by kind."""

    @property
    def membership(self) -> Membership:
        """The newest membership that any node has treated as committed."""
        return self._checker.members.newest

    def is_quorum(self, nodes: set[NodeId]) -> bool:
        """Return whether ``nodes`` form a working quorum in every membership that they might be using."""
        return all(
            membership.is_quorum(nodes - self._stranded(membership, nodes))
            for membership in self._checker.members.possibly_needed
        )

    def _stranded(self, membership: Membership, nodes: set[NodeId]) -> set[NodeId]:
        """Return the witnesses (log-only members) that need slots which all full replicas in ``nodes`` compacted.

        Such a witness cannot catch up, so it counts as unavailable until all full replicas are available (W1).
        """
        if nodes.issuperset(membership.states):
            return set()
        states = [self.hosts[node] for node in membership.states if node in nodes]
        witnesses = [self.hosts[node] for node in membership.witnesses if node in nodes]
        return {one.node for one in witnesses if not any(_can_catch_up(one, state) for state in states)}

    def on_asked(self, voters: Collection[NodeId], learners: Collection[NodeId]) -> None:
        """Record a request for a membership change. The leader may handle it after a delay."""
        self._asked.append((self.scheduler.now_s, Membership(1, tuple(sorted(voters)), tuple(sorted(learners)))))

    def _pending_changes(self) -> list[Membership]:
        self._asked = [one for one in self._asked if one[0] >= self.scheduler.now_s - ASKED_S]
        return [asked for _, asked in self._asked]

    @property
    def possible_memberships(self) -> list[Membership]:
        """The memberships that the nodes might be using, and those that a recent request might bring about."""
        return self._checker.members.possibly_needed + self._pending_changes()

    def survives_pending_changes(self, nodes: set[NodeId]) -> bool:
        """Return whether ``nodes`` would still form a quorum if any recently requested change took effect."""
        return all(asked.is_quorum(nodes) for asked in self._pending_changes())

    def some_host(self) -> Host:
        return self.hosts[self.random.choice(tuple(self.hosts))]

    def some_pair(self) -> list[tuple[NodeId, NodeId]]:
        """Return both directions of a random link, or an empty list in a one-node cluster."""
        members = tuple(self.hosts)
        if len(members) < 2:
            return []
        one, other = self.random.sample(members, 2)
        return [(one, other), (other, one)]

    def leading(self) -> list[Host]:
        return [host for host in self.hosts.values() if host.is_leading]

    def random_duration_s(self) -> float:
        """Return a random fault duration between 0.01 and 2.25 seconds."""
        return self.random.choice((0.02, 0.1, 0.4, 1.5)) * (0.5 + self.random.random())

    def after(self, delay_s: float, act: Callable[..., None], *arguments: object) -> None:
        """Call ``act`` after ``delay_s`` seconds, unless fault injection has ended by then."""
        self.scheduler.after(delay_s, self._unless_over, act, arguments)

    def _unless_over(self, act: Callable[..., None], arguments: tuple[object, ...]) -> None:
        if not self.is_over:
            act(*arguments)

    def restart(self, host: Host) -> None:
        if not host.is_up:
            self.scheduler.trace_line(f"-- {node_name(host.node)} starts again")
            host.start()


def _can_catch_up(witness: Host, state: Host) -> bool:
    """Return whether ``witness``, a log-only member, can catch up from the full replica ``state``.

    It can if the replica's log still has all the slots that it lacks. It may also skip to the replica's compaction
    point, unless the replica compacted that far to install a peer's snapshot.
    """
    floor = state.disk.compacted_through
    return floor <= witness.disk.chosen_through or floor > state.store.installed_through
