"""Keep a running node's place in the membership in line with its ``[bootstrap]`` settings."""

from collections.abc import Mapping

from replog.errors import ConfigError
from replog.node.server import Node
from replog.node.settings import ReplicaConfig
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.member_labels import has_label, label_hash
from replog.storage.datadir.create import cluster_bytes
from replog.storage.log.interface import Identity

from .blank_start import WaitLog, pause
from .decision import next_change
from .requests import placement_of, request_change


def check_identity(config: ReplicaConfig, identity: Identity) -> None:
    """Raise ``ConfigError`` if a formatted directory belongs to another cluster or label than the settings name."""
    options = config.bootstrap
    path = config.data_dir
    if identity.cluster != cluster_bytes(options.cluster):
        raise ConfigError(
            f"[bootstrap] cluster is {options.cluster}, but {path} belongs to cluster {identity.cluster.hex()}; mount "
            "this node's own volume, or set cluster to that id."
        )
    if label_hash(identity.incarnation) and not has_label(options.own_label, identity.incarnation):
        raise ConfigError(
            f"[bootstrap] this node's label is {options.own_label}, but {path} belongs to {node_name(identity.node)}, "
            "which has another label; mount this node's own volume, or set label to the one that it had."
        )


def configured_addresses(config: ReplicaConfig, identity: Identity, peers: Mapping[NodeId, bytes]) -> dict[NodeId, str]:
    """Translate the addresses in the settings from labels to node ids, for use as ``ReplicaConfig.members``.

    Args:
        peers: The data directory id of every peer that this node has met.
    """
    placement = placement_of(config.bootstrap)
    found = dict(config.members)
    if not found and not label_hash(identity.incarnation):  # formatted by `replog init`, or restored from a backup
        found = dict(zip(identity.membership.members, placement.founders.values(), strict=False))
    by_address = {address: node for node, address in found.items()}
    for label, address in placement.founders.items():
        if nodes := [node for node, incarnation in peers.items() if has_label(label, incarnation)]:
            by_address[address] = max(nodes)
    others = {node: address for address, node in by_address.items() if address != placement.address}
    return dict(sorted((others | {identity.node: placement.address}).items()))


async def keep_membership(node: Node) -> None:
    """Keep the cluster's membership in line with this node's bootstrap settings, until cancelled.

    The node asks the leader to make it a voter at its configured address, and to remove older members with its label.
    A node that distrusts its disk asks for nothing, because it may be a copy that would take its original's address.
    """
    placement = placement_of(node.config.bootstrap)
    waits = WaitLog(node.log)
    while True:
        await pause()
        membership = node.replica.membership
        change = next_change(placement, node.node, membership)
        if change is None or not node.replica.leader or node.driver.peer_handler.distrusts_disk:
            continue
        known = node.driver.peer_handler.address_book.advertised
        endpoints = [placement.address, *placement.founders.values(), *(address for _, address in known)]
        if problem := await request_change(change, endpoints, node.config.tls):
            waits.note(problem)
        else:
            removed = ", ".join(
                node_name(one) for one in membership.members if one not in change.voters + change.learners
            )
            is_voter = node.node in change.voters
            node.log.info("bootstrap_updated", address=placement.address, is_voter=is_voter, removed=removed)
