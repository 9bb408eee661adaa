"""Recognise a second founding: empty founders in bootstrap mode create a new cluster beside the surviving members.

Empty founders cannot tell a first start from the loss of their volumes while no other member runs. This module says
which settings allow that, and which handshake proves that it has happened. See B4 and B6 in
docs/internals/bootstrap.md.
"""

from replog.node.settings import ReplicaConfig
from replog.paxos.ballot import NodeId
from replog.paxos.member_labels import has_label, label_hash
from replog.paxos.membership import Membership
from replog.wire.codec import Hello


def second_founding_warning(config: ReplicaConfig, membership: Membership) -> str:
    """Return a warning if lost volumes that the cluster would survive allow a second founding, and otherwise "".

    Args:
        config: The settings of a running node, whose ``members`` supply the addresses that the log lacks.
        membership: The current membership.
    """
    options = config.bootstrap
    if not (options.is_enabled and options.may_found):
        return ""
    founders = [node for node in membership.voters if _is_founder(config, membership, node)]
    is_lone_founder = len(founders) == 1 and len(membership.members) > 1
    if membership.is_quorum(founders) and not is_lone_founder:
        return ""
    return (
        f"[bootstrap] founders names only {len(founders)} of the cluster's {len(membership.members)} members. If the "
        "founders start with empty volumes while the other members are down, they found a second, empty cluster. "
        "List every voter in founders, or set may_found to false, on every node."
    )


def _is_founder(config: ReplicaConfig, membership: Membership, node: NodeId) -> bool:
    member = membership.described_as(node)
    addresses = (member.address, config.members.get(node, ""))
    return any(
        has_label(label, member.incarnation, addresses) or (address in addresses and not label_hash(member.incarnation))
        for label, address in config.bootstrap.founder_addresses.items()
    )


def proves_second_founding(hello: Hello, node: NodeId, membership: Membership, genesis: bytes) -> bool:
    """Return whether a peer's handshake shows that ``node`` has founded a cluster alone beside an existing one (B6).

    The peer has the same cluster id and another log, and expects its own member with this id at this address.

    Args:
        membership: The current membership of ``node``.
        genesis: The id of the first batch in the log of ``node``, or empty if there is none.
    """
    has_founded_alone = membership.version == 1 and membership.members == (node,)
    return (
        has_founded_alone
        and bool(label_hash(membership.described_as(node).incarnation))
        and hello.sought == node
        and hello.lineage.genesis not in (b"", genesis)
    )
