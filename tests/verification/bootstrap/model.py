"""A model of hosts in bootstrap mode. It runs the real ``decide`` and ``next_change``.

Each question of a round is a step of its own, so an answer can be arbitrarily stale when it is used, or missing. So are
formatting, committing a requested change, and learning of it. A process can crash and a volume can be wiped between any
two steps. A requested change outlives its sender.

Paxos is abstracted: a quorum of intact voters commits data or the next membership. The model makes the two assumptions
that docs/internals/bootstrap.md states: a surviving member dials an empty founder within the founding delay, and a
member has met the members of each membership that it knows.

The tests explore every state for up to three hosts, and random executions for up to five. The random ones must also end
with every host voting if a quorum survived. Four variants that each omit a rule must fail.
"""

import random
from collections import deque
from collections.abc import Callable, Iterator
from itertools import combinations

import msgspec
from msgspec.structs import replace

from replog.operations.bootstrap.decision import (
    Answer,
    Candidate,
    ConditionalChange,
    Format,
    Join,
    NoAnswer,
    Placement,
    Running,
    Wait,
    caller_shows_cluster,
    decide,
    next_change,
    shows_cluster,
)
from replog.paxos.ballot import NodeId
from replog.paxos.member_labels import has_label, labelled_incarnation, retired_members
from replog.paxos.membership import Member, Membership, merge_member_info

SILENCE = NoAnswer("timed out")


def members_with_label(label: str, membership: Membership) -> tuple[Member, ...]:
    """Return the members that have ``label``. There are two while one replaces the other."""
    return tuple(one for one in membership.described if has_label(label, one.incarnation, [one.address]))


class Violation(AssertionError):
    """An invariant does not hold."""


class Blank(msgspec.Struct, frozen=True, cache_hash=True):
    """A candidate. Only the incarnation and ``has_seen_cluster`` of ``published`` survive a crash."""

    published: Candidate
    answers: tuple[tuple[int, Answer], ...] = ()
    step: Format | Join | None = None
    cluster: int = -1
    """The cluster that ``step`` enters, or -1 if it founds one."""


class Formatted(msgspec.Struct, frozen=True, cache_hash=True):
    """A running node. ``version`` and ``has_data`` are what it has learned so far."""

    incarnation: bytes
    cluster: int
    node: NodeId
    version: int
    has_data: bool = False
    inherited: tuple[Member, ...] = ()
    first_version: int = 1


class Cluster(msgspec.Struct, frozen=True, cache_hash=True):
    memberships: tuple[Membership, ...]
    has_data: bool = False
    requested: frozenset[ConditionalChange] = frozenset()
    holders: frozenset[tuple[NodeId, bytes]] = frozenset()
    """Every node id and directory that were ever formatted together."""
    removed: frozenset[str] = frozenset()


class Faults(msgspec.Struct, frozen=True):
    """How many faults of each kind may still happen."""

    wipes: int = 0
    crashes: int = 0
    removals: int = 0


class World(msgspec.Struct, frozen=True, cache_hash=True):
    hosts: tuple[Blank | Formatted, ...]
    faults: Faults
    clusters: tuple[Cluster, ...] = ()

    def with_host(self, index: int, host: Blank | Formatted) -> World:
        return replace(self, hosts=(*self.hosts[:index], host, *self.hosts[index + 1 :]))

    def with_cluster(self, index: int, cluster: Cluster) -> World:
        return replace(self, clusters=(*self.clusters[:index], cluster, *self.clusters[index + 1 :]))


Step = tuple[str, World]


def label(index: int) -> str:
    return f"web-{index}"


def address(index: int) -> str:
    return f"{label(index)}.web:7101"


def blank(index: int, generation: int) -> Blank:
    return Blank(Candidate(labelled_incarnation(label(index), generation.to_bytes(6, "big"))))


def changed(current: Membership, voters: tuple[NodeId, ...], learners: tuple[NodeId, ...], *new: Member) -> Membership:
    members = {*voters, *learners}
    unused_from = NodeId(max(current.unused_from, max(members) + 1))
    return Membership(
        current.version + 1, voters, learners, unused_from, merge_member_info(current.described, new, members)
    )


class Model:
    """``host_count`` hosts, of which the first ``founder_count`` are founders."""

    def __init__(
        self,
        founder_count: int,
        host_count: int,
        faults: Faults,
        decision: Callable[..., Wait | Format | Join] = decide,
    ) -> None:
        founders = {label(index): address(index) for index in range(founder_count)}
        self.placements = [Placement(label=label(i), address=address(i), founders=founders) for i in range(host_count)]
        self.founder_count = founder_count
        self.decision = decision
        self.start = World(tuple(blank(index, faults.wipes + 1) for index in range(host_count)), faults)

    # --- steps ---

    def steps(self, world: World) -> Iterator[Step]:
        """Yield everything that can happen next. The name of a step that loses something starts with ``fault``."""
        for index in range(len(world.hosts)):
            yield from self.host_steps(world, index)
        for index in range(len(world.clusters)):
            yield from self.cluster_steps(world, index)

    def host_steps(self, world: World, index: int) -> Iterator[Step]:
        host, faults = world.hosts[index], world.faults
        if faults.wipes:
            wiped = world.with_host(index, blank(index, faults.wipes))
            yield f"fault: wipe {index}", replace(wiped, faults=replace(faults, wipes=faults.wipes - 1))
        if isinstance(host, Formatted):
            yield from self._node_steps(world, index, host)
            return
        if faults.crashes:
            restarted = world.with_host(index, Blank(replace(host.published, proposal=None)))
            yield f"fault: crash {index}", replace(restarted, faults=replace(faults, crashes=faults.crashes - 1))
        match host.step:
            case None:
                yield from self._round_steps(world, index, host)
            case Format() as step:
                yield f"{index} formats as n{step.node}", self._format(world, index, host, step)
            case Join(change, then):
                memberships = world.clusters[host.cluster].memberships
                is_decided = len(memberships) > change.if_version
                if is_decided and memberships[change.if_version].described_as(then.node) == change.member:
                    yield f"{index} has joined", world.with_host(index, replace(host, step=then))
                elif is_decided or not memberships[-1].is_quorum(self._nodes(world, host.cluster)):
                    # An earlier timeout has the same effect as a crash.
                    yield f"the join of {index} fails", world.with_host(index, Blank(host.published))

    def _round_steps(self, world: World, index: int, host: Blank) -> Iterator[Step]:
        """Ask one more host. Other hosts than founders count only once a founder has revealed the cluster."""
        unasked = [other for other in range(len(world.hosts)) if other != index and other not in dict(host.answers)]
        if not unasked:
            yield f"{index} decides", self._decide(world, index, host)
        for other in unasked:
            for prefix, answer in (("", self._answer(world, other)), ("fault: no answer when ", SILENCE)):
                asked = replace(host, answers=tuple(sorted((*host.answers, (other, answer)))))
                after = self._decide(world, index, asked) if len(unasked) == 1 else world.with_host(index, asked)
                yield f"{prefix}{index} asks {other}", after

    def _answer(self, world: World, index: int) -> Answer:
        host = world.hosts[index]
        if isinstance(host, Blank):
            return host.published
        known = world.clusters[host.cluster].memberships[host.first_version - 1 : host.version]
        met = sorted({*host.inherited, *(one for each in known for one in each.described)}, key=lambda one: one.node)
        return Running(
            node=host.node,
            membership=known[-1],
            genesis=bytes([host.cluster + 1]) if host.has_data else b"",
            has_leader=True,  # the worst case: a node may still name a leader that is long gone
            retired=retired_members(known[-1], met),
        )

    def _decide(self, world: World, index: int, host: Blank) -> World:
        is_revealed = any(isinstance(answer, Running) for other, answer in host.answers if other < self.founder_count)
        answers = {
            address(other): answer for other, answer in host.answers if is_revealed or other < self.founder_count
        }
        own = Candidate(host.published.incarnation, True) if shows_cluster(answers) else host.published
        has_survivor = any(isinstance(one, Formatted) for one in world.hosts[self.founder_count :])
        step = self.decision(
            self.placements[index], own, answers, has_listened=own.has_seen_cluster or not has_survivor
        )
        if isinstance(step, Wait):
            return world.with_host(index, Blank(replace(own, proposal=step.proposal)))
        membership = (step if isinstance(step, Format) else step.then).membership
        number = next((n for n, cluster in enumerate(world.clusters) if membership in cluster.memberships), -1)
        if isinstance(step, Join):
            world = self._request(world, number, step.change)
        return world.with_host(index, Blank(own, step=step, cluster=number))

    def _format(self, world: World, index: int, host: Blank, step: Format) -> World:
        if not any(step.membership in cluster.memberships for cluster in world.clusters):
            world = replace(world, clusters=(*world.clusters, Cluster((step.membership,))))
        number = next(n for n, cluster in enumerate(world.clusters) if step.membership in cluster.memberships)
        cluster, incarnation, version = world.clusters[number], host.published.incarnation, step.membership.version
        world = world.with_cluster(number, replace(cluster, holders=cluster.holders | {(step.node, incarnation)}))
        return world.with_host(index, Formatted(incarnation, number, step.node, version, False, step.retired, version))

    def _request(self, world: World, number: int, change: ConditionalChange) -> World:
        cluster = world.clusters[number]
        if change.if_version != len(cluster.memberships):
            return world
        return world.with_cluster(number, replace(cluster, requested=cluster.requested | {change}))

    def _node_steps(self, world: World, index: int, host: Formatted) -> Iterator[Step]:
        cluster, peers = world.clusters[host.cluster], self._nodes(world, host.cluster).values()
        newest = max((world.hosts[peer].version, world.hosts[peer].has_data) for peer in peers)
        yield f"{index} catches up", world.with_host(index, replace(host, version=newest[0], has_data=newest[1]))
        if change := next_change(self.placements[index], host.node, cluster.memberships[host.version - 1]):
            yield f"{index} requests a change", self._request(world, host.cluster, change)
        for other, called in enumerate(world.hosts):
            genesis = b"g" if host.has_data else b""
            if isinstance(called, Blank) and caller_shows_cluster(self.placements[other], host.incarnation, genesis):
                seen = replace(called, published=Candidate(called.published.incarnation, True))
                yield f"{index} dials {other}", world.with_host(other, seen)

    def _nodes(self, world: World, number: int) -> dict[NodeId, int]:
        """Return the host of each node of a cluster."""
        hosts = enumerate(world.hosts)
        return {host.node: index for index, host in hosts if isinstance(host, Formatted) and host.cluster == number}

    def cluster_steps(self, world: World, number: int) -> Iterator[Step]:
        cluster, nodes, faults = world.clusters[number], self._nodes(world, number), world.faults
        current = cluster.memberships[-1]

        def commit(quorum: tuple[NodeId, ...], after: Cluster) -> World:
            result = world.with_cluster(number, after)
            for index in map(nodes.__getitem__, quorum):
                result = result.with_host(
                    index, replace(world.hosts[index], version=len(after.memberships), has_data=True)
                )
            return result

        def then(membership: Membership) -> Cluster:
            return replace(cluster, memberships=(*cluster.memberships, membership), requested=frozenset())

        for quorum in combinations([voter for voter in current.voters if voter in nodes], current.quorum_count):
            if not cluster.has_data:
                yield f"{quorum} commit data", commit(quorum, replace(cluster, has_data=True))
                continue
            for change in sorted(cluster.requested, key=repr):
                wanted = changed(current, change.voters, change.learners, change.member)
                if wanted.is_quorum(nodes):  # M10
                    yield f"{quorum} commit the change of n{change.member.node}", commit(quorum, then(wanted))
            for name in map(label, range(len(world.hosts) if faults.removals else 0)):
                gone = {member.node for member in members_with_label(name, current)}
                voters, learners = (tuple(sorted({*each} - gone)) for each in (current.voters, current.learners))
                if gone and voters:
                    after = replace(then(changed(current, voters, learners)), removed=cluster.removed | {name})
                    fewer = replace(faults, removals=faults.removals - 1)
                    yield f"fault: remove {name}", replace(commit(quorum, after), faults=fewer)

    # --- invariants ---

    def check(self, world: World) -> None:
        """Raise ``Violation`` if ``world`` is unsafe."""
        formatted = [(index, host) for index, host in enumerate(world.hosts) if isinstance(host, Formatted)]
        if len({host.cluster for index, host in formatted if host.has_data or index < self.founder_count}) > 1:
            raise Violation("a second cluster exists beside the first")
        for cluster in world.clusters:
            current = cluster.memberships[-1]
            if len(dict(cluster.holders)) != len(cluster.holders):
                raise Violation("two directories have had the same node id")
            if any(members_with_label(name, current) for name in cluster.removed):
                raise Violation("a removed label has joined again")
            for name in map(label, range(len(world.hosts))):
                if sum(member.node in current.voters for member in members_with_label(name, current)) > 1:
                    raise Violation(f"{name} has two votes")

    # --- exploration ---

    def explore(self) -> int:
        """Check every reachable state, breadth first, and return their number. A violation names its shortest trace."""
        came_from: dict[World, Step | None] = {self.start: None}
        queue = deque([self.start])
        while queue:
            world = queue.popleft()
            for name, after in self.steps(world):
                if after not in came_from:
                    came_from[after] = name, world
                    queue.append(after)
                    try:
                        self.check(after)
                    except Violation as violation:
                        raise Violation(f"{violation}: {_trace(came_from, after)}") from None
        return len(came_from)

    def walk(self, seed: int, step_count: int) -> World:
        """Take random steps with faults, then steps without faults until nothing changes. Return the last state."""
        chance, world, trace = random.Random(seed), self.start, []
        fault_rate = chance.choice((0.02, 0.1, 0.3))
        speeds = [chance.choice((0.1, 1.0, 1.0, 3.0)) for _ in world.hosts]
        for number in range(2 * step_count):
            is_calm = number >= step_count
            if world.clusters and chance.random() < 0.2:
                steps = self.cluster_steps(world, chance.randrange(len(world.clusters)))
            else:
                steps = self.host_steps(world, chance.choices(range(len(speeds)), None if is_calm else speeds)[0])
            may_fail = not is_calm and chance.random() < fault_rate
            if options := [step for step in steps if may_fail or not step[0].startswith("fault")]:
                name, world = chance.choice(options)
                trace.append(name)
                try:
                    self.check(world)
                except Violation as violation:
                    raise Violation(f"{violation} (seed {seed}): {trace}") from None
            if is_calm and self.is_complete(world):
                break
        return world

    def has_quorum(self, world: World) -> bool:
        """Return whether the newest cluster has a quorum of intact voters, one of which a founder can reveal."""
        if not world.clusters:
            return False
        nodes = self._nodes(world, len(world.clusters) - 1)
        return world.clusters[-1].memberships[-1].is_quorum(nodes) and min(nodes.values()) < self.founder_count

    def is_complete(self, world: World) -> bool:
        """Return whether the voters are exactly the hosts that were not removed, and there is no learner."""
        if not world.clusters:
            return False
        cluster, nodes = world.clusters[-1], self._nodes(world, len(world.clusters) - 1)
        current = cluster.memberships[-1]
        voting = {label(nodes.get(voter, -1)) for voter in current.voters}
        return not current.learners and voting == {*map(label, range(len(world.hosts)))} - cluster.removed


def _trace(came_from: dict[World, Step | None], world: World) -> list[str]:
    names = []
    while step := came_from[world]:
        name, world = step
        names.append(name)
    return names[::-1]
