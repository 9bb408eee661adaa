"""The cluster's membership, and the definition of a quorum.

Any two quorums of one membership must share a voter (P5 depends on this). A quorum is therefore a strict majority of
all voters, not of the nodes that happen to respond.
"""

from collections.abc import Collection, Iterable
from itertools import islice

import msgspec

from .ballot import NodeId

ADDRESS_CHARACTERS_MAX = 320
"""Enough for a 253-character DNS name with brackets and a port."""
INCARNATION_BYTES_MAX = 16


class Member(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """A member's address and identity, as recorded in the log.

    Attributes:
        node: The member's id.
        address: The ``host:port`` for peers and clients. If empty, each node takes it from its configuration.
        incarnation: The id of the member's data directory. If empty, peers trust the first one they see (P9). It never
            changes once set: a new directory must join under a new node id (M7).
        is_witness: Whether the member stores the log but no state, so that it votes but never leads. This is fixed when
            it joins.
    """

    node: NodeId
    address: str = ""
    incarnation: bytes = b""
    is_witness: bool = False


class Membership(msgspec.Struct, array_like=True, frozen=True, tag=2):
    """A versioned set of voters and non-voting learners. It is stored as a value in the log.

    Attributes:
        version: Starts at 1. A membership takes effect only if it directly follows the current version.
        voters: The nodes that promise and accept, ascending.
        learners: The nodes that learn and apply slots without voting, ascending.
        next_node: The lowest id that was never used. It is 0 before the first change, meaning the highest id plus 1.
        described: The members that have an address, a data directory id or the witness flag, ascending.
    """

    version: int
    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...] = ()
    next_node: NodeId = NodeId(0)
    described: tuple[Member, ...] = ()

    def __post_init__(self) -> None:
        if self.version < 1:
            raise ValueError(f"membership version must be at least 1, not {self.version}")
        if not self.voters:
            raise ValueError("a membership needs at least one voter")
        if not _is_strictly_ascending(self.voters) or not _is_strictly_ascending(self.learners):
            raise ValueError(
                f"voters {self.voters} and learners {self.learners} must each be ascending and distinct node ids"
            )
        if set(self.voters) & set(self.learners):
            raise ValueError("a node must not be both a voter and a learner")
        if not self.states:
            raise ValueError("invalid membership: no voter keeps the state; at least one must not be a witness")
        if self.next_node and self.next_node <= max(self.members):
            raise ValueError(f"next_node (n{self.next_node}) must be above the highest member (n{max(self.members)})")
        self._check_described()

    def _check_described(self) -> None:
        nodes = [member.node for member in self.described]
        if not _is_strictly_ascending(nodes) or not set(nodes) <= set(self.members):
            raise ValueError(
                f"invalid membership: the node ids in `described`, {nodes}, must be distinct members in ascending order"
            )
        for member in self.described:
            if len(member.address) > ADDRESS_CHARACTERS_MAX:
                raise ValueError(f"the address of n{member.node} has more than {ADDRESS_CHARACTERS_MAX} characters")
            if len(member.incarnation) > INCARNATION_BYTES_MAX:
                raise ValueError(
                    f"the incarnation (data directory id) of n{member.node} has more than {INCARNATION_BYTES_MAX} bytes"
                )

    @property
    def witnesses(self) -> tuple[NodeId, ...]:
        """The members that store the log but no state, ascending."""
        return tuple(member.node for member in self.described if member.is_witness)

    @property
    def states(self) -> tuple[NodeId, ...]:
        """The voters that store the state, ascending. Only these can lead."""
        witnesses = self.witnesses
        return tuple(voter for voter in self.voters if voter not in witnesses)

    @property
    def quorum_count(self) -> int:
        """The number of voters in a quorum."""
        return len(self.voters) // 2 + 1

    @property
    def era(self) -> int:
        """The configuration epoch of this membership's ballots: its version minus one (M3)."""
        return self.version - 1

    @property
    def unused_from(self) -> NodeId:
        """The lowest node id that was never used. A node that loses its disk rejoins under an unused id (M8, P9)."""
        return self.next_node or NodeId(max(self.members) + 1)

    def follows(self, other: Membership) -> bool:
        """Return whether this membership is the next version after ``other``, and so takes effect when it is chosen.

        This is a compare-and-set. A log entry that repeats the current version changes nothing. Such an entry is either
        a new leader's first one (like Raft's no-op), or a change that lost a race.
        """
        return self.version == other.version + 1

    @property
    def members(self) -> tuple[NodeId, ...]:
        """Voters and learners, ascending."""
        return tuple(sorted(self.voters + self.learners)) if self.learners else self.voters

    @property
    def full_replicas(self) -> set[NodeId]:
        """The voters and learners that store the state."""
        return set(self.members).difference(self.witnesses)

    def removed(self, count_max: int) -> tuple[NodeId, ...]:
        """Return the ids of removed members, ascending: at most the ``count_max`` highest ones."""
        members = self.members
        found = (NodeId(node) for node in range(self.unused_from - 1, 0, -1) if node not in members)
        return tuple(sorted(islice(found, count_max)))

    def was_removed(self, node: NodeId) -> bool:
        """Return whether ``node`` was removed from the cluster: its id has been used, but it is not a member."""
        return node < self.unused_from and node not in self.members

    def described_as(self, node: NodeId) -> Member:
        """Return the ``Member`` record (address, data directory id) of ``node``, or an empty one if it has none."""
        return next((member for member in self.described if member.node == node), Member(node))

    def is_voter(self, node: NodeId) -> bool:
        return node in self.voters

    def is_quorum(self, nodes: Collection[NodeId]) -> bool:
        """Return whether ``nodes`` include a strict majority of the voters. Learners and non-members do not count."""
        missing = self.quorum_count
        for voter in self.voters:
            if voter in nodes:
                missing -= 1
        return missing <= 0


def _is_strictly_ascending(nodes: Collection[NodeId]) -> bool:
    return list(nodes) == sorted(set(nodes))


def merge_member_info(
    current: Iterable[Member], updates: Iterable[Member], members: Collection[NodeId]
) -> tuple[Member, ...]:
    """Return the records of ``members``, with the non-empty fields of ``updates`` overriding those of ``current``."""
    found = {member.node: member for member in current}
    for member in updates:
        known = found.get(member.node, member)
        found[member.node] = Member(
            member.node,
            member.address or known.address,
            member.incarnation or known.incarnation,
            member.is_witness or known.is_witness,
        )
    records = [found[node] for node in sorted(found) if node in members]
    return tuple(record for record in records if record != Member(record.node))  # an empty record says nothing


def newest(known: Membership, other: Membership | None) -> Membership:
    """Return the newer of two chosen memberships."""
    return known if other is None or other.version <= known.version else other
