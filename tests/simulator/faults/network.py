"""Network faults between nodes: one-way and two-way partitions, connection resets and black holes."""

from collections.abc import Callable

from replog.paxos.ballot import NodeId

from .targets import FaultTargets


class LinkFaults:
    """The network faults. Each function in ``kinds`` and ``lasting`` returns whether it injected its fault."""

    def __init__(self, targets: FaultTargets) -> None:
        self._targets = targets
        self._network = targets.network
        self._hosts = targets.hosts
        self._random = targets.random
        self.kinds: dict[str, Callable[[], bool]] = {
            "partition": self._partition,
            "one_way_cut": self._one_way_cut,
            "isolate_one_link": self._partial_cut,
            "chain": self._chain,
            "flap": self._flap,
            "unheard_leader": self._unheard_leader,
        }
        self.lasting: dict[str, Callable[[], bool]] = {"black_hole": self._black_hole}
        """The faults that last until a node closes the connection, even after fault injection has ended."""

    def _cut(self, sender: NodeId, target: NodeId) -> None:
        self._network.cut(sender, target)
        self._network.say_cut(sender, target, is_cut=True)

    def _cut_for_a_while(self, pairs: list[tuple[NodeId, NodeId]]) -> bool:
        for sender, target in pairs:
            self._cut(sender, target)
        self._targets.after(self._targets.random_duration_s(), self._heal, pairs)
        return bool(pairs)

    def _heal(self, pairs: list[tuple[NodeId, NodeId]]) -> None:
        for sender, target in pairs:
            self._network.heal(sender, target)
            self._network.say_cut(sender, target, is_cut=False)

    def _partition(self) -> bool:
        members = tuple(self._hosts)
        side = {node for node in members if self._random.random() < 0.5}
        return self._cut_for_a_while(
            [(one, other) for one in members for other in members if (one in side) != (other in side)]
        )

    def _one_way_cut(self) -> bool:
        return self._cut_for_a_while(self._targets.some_pair()[:1])

    def _partial_cut(self) -> bool:
        return self._cut_for_a_while(self._targets.some_pair())

    def _chain(self) -> bool:
        """Arrange the nodes in a random chain in which each node can reach only its neighbours."""
        order = list(self._hosts)
        self._random.shuffle(order)
        chain = list(enumerate(order))
        distant = [(one, other) for i, one in chain for j, other in chain if abs(i - j) > 1]
        return self._cut_for_a_while(distant)

    def _flap(self) -> bool:
        pairs = [
            (one, other)
            for one, other in self._targets.some_pair()
            if self._hosts[one].is_up and self._hosts[other].is_up
        ]
        for one, other in pairs:
            self._hosts[one].reset_link(other)
        return bool(pairs)

    def _black_hole(self) -> bool:
        """Silently drop a connection's packets, in one or both directions, until one end closes the connection."""
        pairs = self._targets.some_pair()[: self._random.choice((1, 2))]
        for sender, target in pairs:
            self._network.swallow(sender, target)
            self._network.say_cut(sender, target, is_cut=True)
        return bool(pairs)

    def _unheard_leader(self) -> bool:
        """Delay messages to the leader and drop its own, so that a new leader is elected before the old one notices."""
        leading = self._targets.leading()
        if not leading or len(self._targets.membership.voters) < 2:
            return False
        leader = leading[0].node
        others = [node for node in self._hosts if node != leader]
        cut_in_s = 0.02 * self._random.random()
        for other in others:
            begins_in_s = cut_in_s * self._random.random()
            self._targets.after(
                begins_in_s, self._network.hold, other, leader, self._random.choice((0.05, 0.1, 0.2, 0.3))
            )
        self._targets.after(cut_in_s, self._silence, leader, others)
        return True

    def _silence(self, leader: NodeId, others: list[NodeId]) -> None:
        self._cut_for_a_while([(leader, other) for other in others])
        for other in others:
            if self._hosts[other].is_up:
                self._hosts[other].reset_link(leader)
