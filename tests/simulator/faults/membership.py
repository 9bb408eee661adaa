"""Random membership changes towards any set of one to five voters. New nodes join as learners first.

Only requests that an operator could make are used.

Among a run's fault counts, ``change_members`` is the number of requests sent to a leader, including refused ones.
``members_changed`` is the number of changes learned, summed over the nodes. The keys that start with ``member_`` count
the nodes that chosen changes affected, and those with ``witness_`` the witnesses among them.
"""

from replog.node.interface.events import ChangeMembers
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Member, Membership
from replog.storage.state.interface import BARE_KEY

from .disk import DiskFaults
from .targets import FaultTargets

VOTERS_MAX = 5
REJOIN_RATE = 0.5
"""The probability that a membership change attempt is followed by an attempt to rejoin a lost node."""


class MemberFaults:
    """Requests membership changes at random times, independently of the other faults."""

    def __init__(self, targets: FaultTargets, disks: DiskFaults) -> None:
        self._targets = targets
        self._disks = disks
        self._random = targets.scheduler.stream("members")
        self._target: set[NodeId] = set()
        """The intended voters. New nodes are promoted once they have caught up as learners."""
        self._tries_left = 0
        self._rejoins = targets.scheduler.stream("rejoins")
        self._mean_gap_s = self._random.choice((0.03, 0.1, 0.3))
        witnesses = targets.scheduler.stream("witnesses")
        founders = targets.membership.members
        rate = witnesses.choice((0.0, 0.5))
        self._witnesses = {node for node in targets.hosts if node not in founders and witnesses.random() < rate}
        """The nodes that become witnesses if they join."""

    def start(self) -> None:
        self._targets.after(self._random.expovariate(1 / self._mean_gap_s), self._inject)

    def _inject(self) -> None:
        self._targets.count["change_members"] += self._change_members()
        if self._rejoins.random() < REJOIN_RATE:
            self._targets.count["rejoined"] += self._rejoin()
        self.start()

    def _change_members(self) -> bool:
        """Ask a node that believes it is the leader for the next membership change towards a random voter set.

        The node may refuse.
        """
        leading = self._targets.leading()
        if not leading:
            return False
        leader = self._random.choice(leading)
        assert leader.replica is not None
        status = leader.replica.status()
        current = status.membership
        abstaining = {node for node, peer in status.peers.items() if peer.is_abstaining}
        lost = self._target.intersection(self._disks.lost)
        is_over = not self._tries_left or self._target == set(current.voters)
        if is_over or not self._can_join(current, self._target) or lost - abstaining:
            self._draw_target(current)  # a leader cannot know yet about a disk that was just lost (M10)
        self._tries_left -= 1
        newcomers = self._target.difference(current.members)
        if newcomers:
            voters = set(current.voters)
            learners = newcomers.union(current.learners)
        else:
            rest = set(current.members) - self._target
            voters = self._target
            learners = {node for node in rest if node not in self._disks.lost and self._random.random() < 0.8}
        if not self._disks.can_repair(self._disks.healthy & (voters | learners)):
            return False  # the change would remove the last intact copy of a slot
        if_version = self._random.choice((None, current.version, current.version - 1))
        described = tuple(self._described(node) for node in sorted(newcomers))
        asked = ChangeMembers(tuple(sorted(voters)), tuple(sorted(learners)), if_version, described)
        self._targets.scheduler.trace_line(
            f"-- {node_name(leader.node)} is asked for the voters {asked.voters}, {asked.learners}"
        )
        self._targets.on_asked(voters, learners)
        leader.put(asked)
        return True

    def _rejoin(self) -> bool:
        """Re-add a node whose log is corrupt under a new id, keeping its state and starting with an empty log.

        A single membership change removes the old id and adds the new one.
        """
        hosts = self._targets.hosts
        current = self._targets.membership
        # A deposed leader may not know that an id is in use, and taking that id would wipe a member.
        leader = next((host for host in self._targets.leading() if host.driver.replica.membership == current), None)
        if leader is None:
            return False
        olds = [hosts[node] for node in sorted(self._disks.lost) if not hosts[node].is_foreign]
        news = [
            host for host in hosts.values() if host.node >= current.unused_from and host.node not in self._disks.lost
        ]
        if not olds or not news:
            return False
        old = self._rejoins.choice(olds)
        new = self._rejoins.choice(news)
        self._targets.scheduler.trace_line(f"-- {node_name(old.node)} becomes {node_name(new.node)}")
        old.crash("it is to rejoin")
        new.crash("another one takes its name")
        new.replace_disk(new.first_incarnation)
        if old.node in current.witnesses or old.store.get_record(BARE_KEY) is None:  # as ``is_misplaced`` decides
            new.store = old.store
        old.replace_disk(b"rejoined")
        new.start()
        self._witnesses.discard(new.node)
        if old.node in current.witnesses:
            self._witnesses.add(new.node)
        voters = tuple(node for node in current.voters if node != old.node)
        learners = tuple(node for node in (*current.learners, new.node) if node != old.node)
        self._targets.on_asked(voters, learners)
        leader.put(ChangeMembers(voters, learners, current.version, (self._described(new.node),)))
        return True

    def _described(self, node: NodeId) -> Member:
        host = self._targets.hosts[node]
        return Member(node, host.address, host.first_incarnation, node in self._witnesses)

    def _can_join(self, current: Membership, nodes: set[NodeId]) -> bool:
        return all(node >= current.unused_from for node in nodes.difference(current.members))

    def _draw_target(self, current: Membership) -> None:
        able = [
            node for node in self._targets.hosts if node not in self._disks.lost and self._can_join(current, {node})
        ]
        count = min(len(able), self._random.randint(1, VOTERS_MAX))
        self._target = set(self._random.sample(able, count))
        witnesses = sorted(self._target & self._witnesses)
        while 2 * len(witnesses) >= len(self._target) > 1:
            self._target.remove(witnesses.pop())
        self._tries_left = 8
