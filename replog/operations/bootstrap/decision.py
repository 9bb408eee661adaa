"""Decide what a node in bootstrap mode does next (sans-IO).

A node with a blank directory is a *candidate*. It works in rounds: it asks the founders, and passes that round's
answers to ``decide``. An answer may be outdated when it arrives, but is never older than its round.

B1. Founding has two phases. A founder that finds every founder blank publishes a *proposal*: the first membership,
    with the data directory id of each founder. It formats only after every founder has published the same proposal.
B2. A candidate takes a founder's node id only if the first membership names its own data directory id. A wiped volume
    has another id, so it never votes in the place of its predecessor.
B3. Every other candidate joins under a new node id, through a membership change that a quorum must choose.
B4. A candidate that has ever seen the cluster hold data never proposes.
B5. A label that an operator removed does not join again until the operator adds it.

docs/internals/bootstrap.md has the argument, and ``tests/verification/bootstrap`` explores this module's executions.
"""

from collections.abc import Mapping

import attrs
import msgspec

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.member_labels import has_label, label_hash
from replog.paxos.membership import Member, Membership
from replog.support.manual import DOCS


@attrs.frozen(kw_only=True)
class Placement:
    """A node's bootstrap settings: its label (a stable name like ``web-0``), its address, and those of the founders."""

    label: str
    address: str
    founders: Mapping[str, str]
    may_found: bool = True


class Candidate(msgspec.Struct, frozen=True):
    """What a node with an empty data directory tells others about itself. This is unrelated to leader election.

    Attributes:
        incarnation: The id that its directory will have. It carries the node's label.
        has_seen_cluster: Whether it has ever seen the cluster hold data (B4).
        proposal: The first membership that it agrees to (B1).
    """

    incarnation: bytes
    has_seen_cluster: bool = False
    proposal: Membership | None = None


@attrs.frozen(kw_only=True)
class Running:
    """The answer of a node that runs from a formatted directory.

    Attributes:
        genesis: The fingerprint of the cluster's first batch, or empty if the node knows of none.
        connected: The peers that the node hears from.
        retired: Removed members whose label no member has (B5).
    """

    node: NodeId
    membership: Membership
    genesis: bytes = b""
    has_leader: bool = False
    connected: frozenset[NodeId] = frozenset()
    retired: tuple[Member, ...] = ()


@attrs.frozen
class NoAnswer:
    """An address gave no usable answer, for the reason ``problem``."""

    problem: str


type Answer = Candidate | Running | NoAnswer


@attrs.frozen
class Wait:
    """The decision of a node with an empty data directory to wait and poll the other nodes again.

    Meanwhile it offers them ``proposal`` as the initial membership. ``reason`` is logged for the operator.
    """

    reason: str
    proposal: Membership | None = None


@attrs.frozen
class Format:
    """The decision to format the empty data directory for ``node``, with the initial ``membership``, and run the node.

    Attributes:
        retired: The members that an operator removed. The new directory stores them, so that they stay known after
            every node that saw the removal has been replaced (B5).
    """

    node: NodeId
    membership: Membership
    genesis: bytes = b""
    retired: tuple[Member, ...] = ()


@attrs.frozen
class ConditionalChange:
    """A membership change that takes effect only if the membership still has ``if_version``."""

    if_version: int
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    member: Member
    """The record of the node that requests the change."""


@attrs.frozen
class Join:
    """The decision to join a running cluster by requesting the membership change ``change``.

    If the change is committed, the node formats its directory as ``then`` says. Otherwise it polls the cluster again.

    Attributes:
        replaces: The members that this node succeeds. Empty if it is an additional member.
    """

    change: ConditionalChange
    then: Format
    replaces: tuple[NodeId, ...]


def shows_cluster(answers: Mapping[str, Answer]) -> bool:
    """Return whether any polled node reports that the cluster already holds data.

    The caller must record that durably, so that this node never founds an empty cluster in its place (B4).
    """
    return any(isinstance(answer, Running) and answer.genesis for answer in answers.values())


def caller_shows_cluster(placement: Placement, incarnation: bytes, genesis: bytes) -> bool:
    """Return whether a member that connected to this unformatted node proves that the cluster holds data (B4).

    A founder without data proves nothing: it is asked in every round anyway, and may be wiped before it ever votes.
    """
    return bool(genesis) or not any(has_label(founder, incarnation) for founder in placement.founders)


def decide(
    placement: Placement, own: Candidate, answers: Mapping[str, Answer], *, has_listened: bool
) -> Wait | Format | Join:
    """Decide whether a node with an empty data directory waits, formats the directory, or asks to join a cluster.

    Args:
        own: What this node has told the others while it polled them.
        answers: The answers to that poll by address, including one for each other founder.
        has_listened: Whether surviving members have had time to connect to this node.
    """
    running = [answer for answer in answers.values() if isinstance(answer, Running)]
    if running:
        return _enter(placement, own, running, answers)
    return _found(placement, own, answers, has_listened=has_listened)


def _found(placement: Placement, own: Candidate, answers: Mapping[str, Answer], *, has_listened: bool) -> Wait | Format:
    """Decide whether to found a new cluster, when no running node has answered (B1, B4).

    A founder's *label* is its stable name, such as ``web-0``. Its *incarnation* is the id of its data directory, which
    carries the label. ``has_listened`` says whether surviving members have had time to connect to this node.
    """
    founders = {label: own if label == placement.label else answers[at] for label, at in placement.founders.items()}
    candidates = {
        label: answer
        for label, answer in founders.items()
        if isinstance(answer, Candidate) and has_label(label, answer.incarnation)
    }
    missing = "; ".join(
        f"{label} at {placement.founders[label]}: {_problem(answer)}"
        for label, answer in founders.items()
        if label not in candidates
    )
    if own.has_seen_cluster or any(candidate.has_seen_cluster for candidate in candidates.values()):
        return Wait(
            f"the cluster has existed before, but no member answers ({missing or 'every founder is empty'}). Start the "
            f'nodes that have data, and list one in founders; see "Lost volumes" in {DOCS}/operate/containers.md'
        )
    if missing:
        return Wait(f"no member answers, and founding a cluster needs every founder ({missing})")
    if not placement.may_found:
        return Wait("every founder is empty, and may_found is false; check the volumes, or restore a backup")
    if placement.label not in founders:
        return Wait(f"every founder is empty; {placement.label} is not a founder and joins once the cluster exists")
    if not has_listened:
        return Wait("every founder is empty; listening for surviving members before founding a cluster")
    # Every founder must assign the same node ids. Sorting by length first puts web-2 before web-10.
    labels = sorted(candidates, key=lambda label: (len(label), label))
    members = tuple(
        Member(NodeId(number), placement.founders[label], candidates[label].incarnation)
        for number, label in enumerate(labels, 1)
    )
    proposal = Membership(1, tuple(member.node for member in members), described=members)
    if any(candidate.proposal != proposal for candidate in candidates.values()):  # B1
        return Wait("every founder is empty; waiting until all agree, which needs the same founders setting", proposal)
    return Format(members[labels.index(placement.label)].node, proposal)


def _problem(answer: Answer) -> str:
    return answer.problem if isinstance(answer, NoAnswer) else "a node with another label answers there"


def _enter(
    placement: Placement, own: Candidate, running: list[Running], answers: Mapping[str, Answer]
) -> Wait | Format | Join:
    """Decide how a candidate enters a cluster of which some nodes are running.

    For example, ``web-1`` was n2 of the voters n1 to n3, and has lost its volume. Its new directory has another id, so
    it cannot become n2 again (B2). It waits until n1 and n3 answer, have a leader and no longer hear n2. Then it asks
    to join as the learner n4, which succeeds n2 (B3).
    """
    geneses = {answer.genesis for answer in running} - {b""}
    if len(geneses) > 1:
        return Wait("nodes of two different clusters with this name answer; run `replog status` to tell them apart")
    genesis = next(iter(geneses), b"")
    membership = max((answer.membership for answer in running), key=lambda membership: membership.version)
    if membership.version == 1:
        for member in membership.described:
            if member.incarnation == own.incarnation:  # B2: this very directory is a founder's
                return Format(member.node, membership, genesis)
    former = _namesakes(placement, membership)
    retired = tuple(dict.fromkeys(*answer.retired for answer in running))
    # B5: a label that an operator removed stays out until the operator adds it again.
    if not former and any(has_label(placement.label, member.incarnation) for member in retired):
        return Wait(
            f"an operator removed {placement.label} from the cluster; stop this node, or let it join again with "
            f"`replog member add {placement.address} --label {placement.label}`"
        )
    # A single node may have been down for as long as a removed member existed, so a quorum must answer (B5).
    if not _is_quorum_with_leader(running, membership):
        return Wait(_describe_no_quorum(running, answers))
    if alive := [one for one in former if _is_alive(one, running)]:
        return Wait(f"{node_name(alive[0])} has the label {placement.label} too and is running; stop one of the two")
    # B3: join under a new node id, through a membership change that a quorum must choose.
    node = membership.unused_from
    learners = (*(learner for learner in membership.learners if learner not in former), node)
    is_witness = any(one in membership.witnesses for one in former)
    member = Member(node, placement.address, own.incarnation, is_witness)
    change = ConditionalChange(membership.version, membership.voters, learners, member)
    return Join(change, Format(node, membership, genesis, retired), former)


def _is_quorum_with_leader(running: list[Running], membership: Membership) -> bool:
    """Return whether the nodes that answered are a quorum, and one of them knows a leader."""
    has_leader = any(answer.has_leader for answer in running)
    return has_leader and membership.is_quorum([answer.node for answer in running])


def _is_alive(node: NodeId, running: list[Running]) -> bool:
    """Return whether ``node`` has answered, or is heard by a node that has."""
    return any(node == answer.node or node in answer.connected for answer in running)


def _describe_no_quorum(running: list[Running], answers: Mapping[str, Answer]) -> str:
    names = ", ".join(sorted({node_name(answer.node) for answer in running}))
    blank_count = 1 + sum(isinstance(answer, Candidate) for answer in answers.values())
    return (
        f"the cluster exists, and joining it needs a quorum with a leader (running: {names}; empty volumes: "
        f"{blank_count}). Start the other members. If a majority of the volumes is lost, keep the others and see "
        f'"Lost volumes" in {DOCS}/operate/containers.md'
    )


def _namesakes(placement: Placement, membership: Membership) -> tuple[NodeId, ...]:
    """Return the members that have this node's label. A member without a label also counts if it has its address."""
    return tuple(
        member.node
        for member in membership.described
        if has_label(placement.label, member.incarnation, [member.address])
        or (member.address == placement.address and not label_hash(member.incarnation))
    )


def next_change(placement: Placement, node: NodeId, membership: Membership) -> ConditionalChange | None:
    """Return the change that makes a running node the only member with its label: a voter at its configured address.

    Returns None if it is that already, or if it is not a member with a labelled directory. The leader refuses the
    change until the node has caught up (M8).
    """
    own = membership.described_as(node)
    if not has_label(placement.label, own.incarnation):
        return None
    if own.address != placement.address:  # a separate step, because the leader may need the address to reach a learner
        moved = msgspec.structs.replace(own, address=placement.address)
        return ConditionalChange(membership.version, membership.voters, membership.learners, moved)
    namesakes = _namesakes(placement, membership)
    voters = tuple(sorted({*membership.voters}.difference(namesakes) | {node}))
    learners = tuple(learner for learner in membership.learners if learner not in namesakes)
    if (voters, learners) == (membership.voters, membership.learners):
        return None
    return ConditionalChange(membership.version, voters, learners, own)
