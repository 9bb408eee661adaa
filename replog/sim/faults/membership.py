"""What is done to the membership: any set of one to five voters out of all nodes, by way of learners.

Never: ask for what an operator could not ask for.
"""

from __future__ import annotations

from replog.node.interface.events import ChangeMembers
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import Member, Membership

from .disk import DiskFaults
from .targets import FaultTargets

VOTERS_MAX = 5
REJOIN_RATE = 0.5
"""Of all times that members are changed."""


class MemberFaults:
    """Strikes beside all other faults, at a pace of its own."""

    def __init__(self, ground: FaultTargets, disks: DiskFaults) -> None:
        self._ground = ground
        self._disks = disks
        self._random = ground.world.stream("members")
        self._target: set[NodeId] = set()
        """Who is to vote, once all of them are learners that have caught up."""
        self._tries_left = 0
        self._rejoins = ground.world.stream("rejoins")
        self._mean_gap_s = self._random.choice((0.03, 0.1, 0.3))
        witnesses, founders = ground.world.stream("witnesses"), ground.membership.members
        rate = witnesses.choice((0.0, 0.5))
        self._witnesses = {node for node in ground.hosts if node not in founders and witnesses.random() < rate}
        """Who joins as one, if it joins."""

    def start(self) -> None:
        self._ground.after(self._random.expovariate(1 / self._mean_gap_s), self._strike)

    def _strike(self) -> None:
        self._ground.count["change_members"] += self._change_members()
        if self._rejoins.random() < REJOIN_RATE:
            self._ground.count["rejoined"] += self._rejoin()
        self.start()

    def _change_members(self) -> bool:
        """Ask whoever leads, or thinks so, for the next step to the target; it may be refused, and asked again."""
        leading = self._ground.leading()
        if not leading:
            return False
        leader = self._random.choice(leading)
        assert leader.replica is not None
        current = leader.replica.membership
        lost = self._target.intersection(self._disks.lost)
        is_over = not self._tries_left or self._target == set(current.voters)
        if is_over or not self._can_join(current, self._target) or lost - leader.replica.peers_abstaining:
            self._draw_target(current)  # of a disk that was lost this moment no leader can know (M10)
        self._tries_left -= 1
        newcomers = self._target.difference(current.members)
        if newcomers:
            voters, learners = set(current.voters), newcomers.union(current.learners)
        else:
            rest = set(current.members) - self._target
            voters = self._target
            learners = {node for node in rest if node not in self._disks.lost and self._random.random() < 0.8}
        if_version = self._random.choice((None, current.version, current.version - 1))
        described = tuple(self._described(node) for node in sorted(newcomers))
        asked = ChangeMembers(tuple(sorted(voters)), tuple(sorted(learners)), if_version, described)
        self._ground.world.say(f"-- {node_name(leader.node)} is asked for the voters {asked.voters}, {asked.learners}")
        self._ground.on_asked(voters)
        leader.put(asked)
        return True

    def _rejoin(self) -> bool:
        """A node that distrusts its log goes on under a new name, with its state and an empty log; its old name leaves
        and the new one comes in one change."""
        leading, hosts = self._ground.leading(), self._ground.hosts
        if not leading or leading[0].replica is None:
            return False
        leader, current = leading[0], leading[0].replica.membership
        olds = [hosts[node] for node in sorted(self._disks.lost) if not hosts[node].is_foreign]
        news = [
            host for host in hosts.values() if host.node >= current.unused_from and host.node not in self._disks.lost
        ]
        if not olds or not news:
            return False
        old, new = self._rejoins.choice(olds), self._rejoins.choice(news)
        self._ground.world.say(f"-- {node_name(old.node)} becomes {node_name(new.node)}")
        old.crash("it is to rejoin")
        new.crash("another one takes its name")
        new.replace_disk(new.first_incarnation)
        new.store = old.store
        old.replace_disk(b"rejoined")
        new.start()
        self._witnesses.discard(new.node)
        if old.node in current.witnesses:
            self._witnesses.add(new.node)
        voters = tuple(node for node in current.voters if node != old.node)
        learners = tuple(node for node in (*current.learners, new.node) if node != old.node)
        self._ground.on_asked(voters)
        leader.put(ChangeMembers(voters, learners, current.version, (self._described(new.node),)))
        return True

    def _described(self, node: NodeId) -> Member:
        host = self._ground.hosts[node]
        return Member(node, host.address, host.first_incarnation, node in self._witnesses)

    def _can_join(self, current: Membership, nodes: set[NodeId]) -> bool:
        return all(node >= current.unused_from for node in nodes.difference(current.members))

    def _draw_target(self, current: Membership) -> None:
        able = [node for node in self._ground.hosts if node not in self._disks.lost and self._can_join(current, {node})]
        count = min(len(able), self._random.randint(1, VOTERS_MAX))
        self._target = set(self._random.sample(able, count))
        witnesses = sorted(self._target & self._witnesses)
        while 2 * len(witnesses) >= len(self._target) > 1:
            self._target.remove(witnesses.pop())
        self._tries_left = 8
