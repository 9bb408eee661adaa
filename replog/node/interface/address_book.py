"""The peers' addresses, which node dials which, and which peers may connect.

The address in the log (``Membership.described``) takes precedence, and the configuration supplies missing ones and the
nodes to contact first. If the two differ, both are tried: after all machines have moved, there is no quorum to record
the new addresses until the nodes find each other through the configuration.

The node with the lower id dials, so that each pair has one connection. The other node dials too if no connection
arrives for a while. It may know a member that does not know it yet, or it may have been offline while it was removed or
while all its peers were replaced (M6, M7).

A non-member may connect only if one side may need to catch up from the other (M6, M7). A peer must have the data
directory id (incarnation) that the log records for it (P9, M7).
"""

from collections.abc import Mapping
from typing import Final

import attrs

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.cluster_identity import JOIN_ADVICE
from replog.paxos.membership import Membership

SECOND_S: Final = 1.0
"""How long the node with the higher id waits before it dials. An election finishes within this time."""


@attrs.frozen
class Route:
    """How to connect to one peer.

    Attributes:
        addresses: The ``host:port`` addresses to try in turn. The handshake verifies which node answers.
        patience_s: How long to wait for the peer to connect before dialing it; 0 means dial immediately.
    """

    addresses: tuple[str, ...]
    patience_s: float = 0.0


class AddressBook:
    """One node's view of its peers' addresses.

    Args:
        seeds: Addresses from the configuration, of members without one in the log and of nodes to contact first.
        membership: The newest membership that is known to be chosen.
    """

    def __init__(self, node: NodeId, seeds: Mapping[NodeId, str], membership: Membership) -> None:
        self._node = node
        self.seeds = dict(seeds)
        self.may_be_copy = False
        """Whether clients must not be led to these addresses. True from a node's start until a peer accepts it."""
        self.follow(membership)

    def follow(self, membership: Membership) -> None:
        """Update the addresses and routes for a new membership."""
        self._membership = membership
        self.addresses = {node: self._address_of(node) for node in self._in_order()}
        """The advertised address of each member, including this node; empty if it is unknown."""
        self.routes = self._routes()
        """The route to each node that this node should be connected to."""

    @property
    def advertised(self) -> tuple[tuple[NodeId, str], ...]:
        """The members that have a known address, with that address, as advertised to clients and peers."""
        return tuple((node, address) for node, address in self.addresses.items() if address)

    @property
    def version(self) -> int:
        """The version of the current membership."""
        return self._membership.version

    @property
    def own_address(self) -> str:
        """This node's address from its configuration, or else from the log; empty if neither has one."""
        return self.seeds.get(self._node, "") or self.addresses.get(self._node, "")

    def _address_of(self, node: NodeId) -> str:
        return self._membership.described_as(node).address or self.seeds.get(node, "")

    def _in_order(self) -> list[NodeId]:
        """Return the members, configured ones first. The leader prefers voters in this order for its quorum."""
        members = self._membership.members
        named = [node for node in self.seeds if node in members]
        return list(dict.fromkeys([*named, *members]))

    def _routes(self) -> dict[NodeId, Route]:
        unused_from = self._membership.unused_from
        may_have_joined = [node for node in self.seeds if node >= unused_from]  # a lower id was removed
        found = {}
        for node in (*self.addresses, *may_have_joined):
            addresses = dict.fromkeys(filter(None, (self.addresses.get(node), self.seeds.get(node))))
            if addresses and node != self._node:
                found[node] = Route(tuple(addresses), 0.0 if node > self._node else SECOND_S)
        return found

    def refusal_of(self, peer: NodeId, incarnation: bytes, version: int = 0) -> str:
        """Return why a connection from node ``peer`` must be refused, or an empty string to accept it.

        ``version`` is the membership version that the peer reports.
        """
        if peer == self._node:
            return (
                f"this address leads back to {node_name(peer)} itself instead of to the other member; correct that "
                "member's address with `replog member set-address`"
            )
        if not (self._is_expected(peer) or version > self._membership.version):
            return f"{node_name(peer)} is not another member of this cluster"
        known = self._membership.described_as(peer).incarnation
        if known and known != incarnation:
            return (
                f"{node_name(peer)} has another incarnation ({incarnation.hex()[:8]}) than the one that the members "
                f"know ({known.hex()[:8]}): a node whose data directory was reformatted must join under a new id"
            )
        return ""

    def founder_refusal(self, peer: NodeId, founders: tuple[NodeId, ...]) -> str:
        """Refuse a peer that counts itself among the ``founders`` although this cluster has never used its id.

        This node would otherwise remember the peer's directory, and refuse the node that later joins under that id.
        """
        is_mistaken = peer in founders and peer >= self._membership.unused_from
        return f"{node_name(peer)} has never joined this cluster: {JOIN_ADVICE}" if is_mistaken else ""

    def _is_expected(self, peer: NodeId) -> bool:
        """Return whether ``peer`` may connect. Once the membership has changed, a non-member may too, to catch up.

        The caller also accepts a peer with a newer membership, because this node may have been partitioned while all
        other members were replaced.
        """
        membership = self._membership
        is_changed = membership.version > 1 or self._node not in membership.members
        return peer in membership.members or peer in self.seeds or is_changed
