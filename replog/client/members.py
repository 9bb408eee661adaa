"""Cluster membership as a client sees it: the ``Members`` value, validated change requests, and refusal advice.

``Client.change_members`` uses these. The log decides the outcome of a change. The leader reports the version that it
proposed, and the change succeeded if the membership committed with that version is the requested one.

A deposed leader may drop the change that it proposed. The client then resubmits the change to the next leader. Every
submission names the version that it replaces (compare-and-set). So the log applies at most one of them, and none of
them can undo a later change.
"""

from collections.abc import Iterable, Mapping

import attrs

from replog.errors import ChangeRefused
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.effects import NoChangeCode as Code
from replog.paxos.membership import Member
from replog.wire.addresses import check_member_address
from replog.wire.client_messages import ChangeMembersRequest
from replog.wire.status import NodeStatus

from .arguments import address_checked, by_node_checked, count_checked, incarnation_checked, nodes_checked

LOST_TO_ANOTHER = "lost"
"""The ``ChangeRefused.code`` of a change that lost the race against a concurrent change."""

REFUSAL_STEPS = {
    Code.NOT_LEADER.value: "retry",
    Code.IMPOSSIBLE.value: "correct the request",
    Code.OTHER_VERSION.value: "read the members again, and retry if the change is still needed",
    Code.NO_VOTERS.value: "keep at least one voter, or add another node first",
    Code.TWO_ROLES.value: "name each node once",
    Code.ID_USED.value: "give the node an unused id and a new data directory",
    Code.NO_LEARNER.value: "add it as a learner, and promote it when it has caught up",
    Code.NOTHING_TO_DO.value: "no action is needed",
    Code.CHANGE_OPEN.value: "retry in a moment",
    Code.ABSTAINING.value: "join its machine again under a new node id",
    Code.BEHIND.value: "check that the node is running and reachable, and wait for it to catch up",
    Code.NO_QUORUM.value: "bring back the nodes that are down, or choose other voters",
    Code.ADDRESS_TAKEN.value: "give each member its own address",
    Code.NO_ADDRESS.value: "specify its address as well",
    Code.OTHER_INCARNATION.value: "omit its incarnation, or join the new data directory under a new node id",
    Code.KEEPS_STATE.value: "add another node as the witness",
    Code.FEW_STATES.value: "first add another node that stores the state, or remove a witness",
}
"""The advice that the error message gives for each refusal code."""


@attrs.frozen(kw_only=True)
class Members:
    """The cluster membership, as recorded in one node's log.

    Attributes:
        version: The membership version. It starts at 1 and increases with each change.
        voters: Names of the voting members.
        learners: Names of the non-voting members.
        addresses: The ``host:port`` of each member, by name.
        incarnations: The id of each member's data directory, in hex, for members whose id is in the log.
        addressed: Members whose address is stored in the log. Other addresses come from each node's configuration.
        next_node: The lowest node name that was never used. Give it to the next node that joins.
        witnesses: Voters and learners that store the log but no state. A witness never becomes leader.
    """

    version: int
    voters: tuple[str, ...]
    learners: tuple[str, ...] = ()
    addresses: Mapping[str, str] = attrs.field(factory=dict)
    incarnations: Mapping[str, str] = attrs.field(factory=dict)
    addressed: tuple[str, ...] = ()
    next_node: str = ""
    witnesses: tuple[str, ...] = ()

    @property
    def quorum_count(self) -> int:
        """The number of voters that must be up for writes and linearizable reads."""
        return len(self.voters) // 2 + 1

    @property
    def failures_survived(self) -> int:
        """The number of voters that can be down at the same time without losing the quorum."""
        return len(self.voters) - self.quorum_count


def members_of(status: NodeStatus) -> Members:
    """Extract the membership from a node's status."""
    return Members(
        version=status.membership_version,
        voters=tuple(status.voters),
        learners=tuple(status.learners),
        addresses=status.members,
        incarnations=status.incarnations,
        addressed=tuple(status.addressed),
        next_node=status.next_node,
        witnesses=tuple(status.witnesses),
    )


@attrs.frozen(kw_only=True)
class ChangeRequest:
    """A validated membership change request."""

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    described: tuple[Member, ...]
    if_version: int
    is_dry_run: bool

    def request(self, number: int) -> ChangeMembersRequest:
        return ChangeMembersRequest(
            number, self.voters, self.learners, self.if_version, self.described, self.is_dry_run
        )

    def is_in(self, members: Members) -> bool:
        """Return whether ``members`` matches this request."""
        is_same = _names(self.voters) == members.voters and _names(self.learners) == members.learners
        return is_same and all(self._matches(one, node_name(one.node), members) for one in self.described)

    @staticmethod
    def _matches(one: Member, name: str, members: Members) -> bool:
        return (
            (not one.is_witness or name in members.witnesses)
            and one.address in ("", members.addresses.get(name))
            and one.incarnation.hex() in ("", members.incarnations.get(name))
        )


def wanted(
    voters: Iterable[str],
    learners: Iterable[str],
    addresses: Mapping[str, str],
    incarnations: Mapping[str, str],
    witnesses: Iterable[str],
    if_version: int | None,
    *,
    is_dry_run: bool,
) -> ChangeRequest:
    """Validate the arguments of ``Client.change_members``. Raises ``TypeError`` or ``ValueError``."""
    new_addresses = {
        node: check_member_address(address_checked(address, f"addresses of n{node}"))
        for node, address in by_node_checked(addresses, "addresses").items()
    }
    new_incarnations = by_node_checked(incarnations, "incarnations")
    new_witnesses = nodes_checked(witnesses, "witnesses")
    described = [
        Member(
            node,
            new_addresses.get(node, ""),
            incarnation_checked(new_incarnations.get(node, "")),
            node in new_witnesses,
        )
        for node in sorted({*new_addresses, *new_incarnations, *new_witnesses})
    ]
    return ChangeRequest(
        voters=nodes_checked(voters, "voters"),
        learners=nodes_checked(learners, "learners"),
        described=tuple(described),
        if_version=0 if if_version is None else count_checked(if_version, "if_version", "versions"),
        is_dry_run=bool(is_dry_run),
    )


def lost_to_another(version: int) -> ChangeRefused:
    """Return the error for a membership change that failed because a concurrent change was committed as ``version``."""
    advice = advice_for(Code.OTHER_VERSION.value)
    message = f"the change was not made: another change took version {version}; {advice}."
    return ChangeRefused(message, code=LOST_TO_ANOTHER)


def advice_for(code: str) -> str:
    """Return what the operator should do about a refused membership change. Tolerates unknown codes from newer
    releases.
    """
    return REFUSAL_STEPS.get(code, "see the leader's log")


def _names(nodes: Iterable[NodeId]) -> tuple[str, ...]:
    return tuple(map(node_name, nodes))
