"""Chooses the digest to certify from the nodes' reports. These are pure functions.

Digests form a hash chain, so two nodes with one digest at a slot computed the same results up to that slot. Safety
needs only that a digest certificate extends the previous one (V2), and that a trusted node computed it (V4). The
quorum decides whose results win, and makes it likely that they survive a crash.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from replog.apply.deploys.revealed_record import Point
from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.messages import DigestChain, Revealed


class Agreement(NamedTuple):
    """A state digest that the leader may log as correct, and the nodes that computed it."""

    point: Point
    nodes: list[NodeId]


def agreed(
    base: Point, chains: Mapping[NodeId, DigestChain], voters: Collection[NodeId], needed: int
) -> Agreement | None:
    """Return the newest state digest after ``base`` that at least ``needed`` voters computed, or None.

    ``base`` is the last digest that was logged as correct, and ``chains`` has each node's reported digests.

    The chains are tried as the reference in their order, so the caller puts the most complete one first.
    """
    ahead = [node for node, chain in chains.items() if max(chain.digests, default=BEFORE_LOG) > base.slot]
    if len(ahead) < needed:
        return None
    for node in ahead:
        for agreement in _agreements(base, chains, node):
            if len(set(agreement.nodes).intersection(voters)) >= needed:
                return agreement
    return None


def best_trusted(base: Point, chains: Mapping[NodeId, DigestChain], preferred: Collection[NodeId]) -> Agreement | None:
    """Return a state digest after ``base`` for the leader to log as correct when no quorum agrees, or None.

    Only a digest that a trusted node computed qualifies (V4). One that a node in ``preferred`` computed wins. After
    that the number of supporters decides, and then the order of ``chains``.
    """
    newest = (next(_agreements(base, chains, node), None) for node in chains)
    found = [agreement for agreement in newest if agreement is not None]
    return max(found, key=lambda one: (any(node in preferred for node in one.nodes), len(one.nodes)), default=None)


def best_revealed(
    base: Point, chains: Mapping[NodeId, DigestChain], records: Mapping[NodeId, Revealed]
) -> Agreement | None:
    """Return what ``best_trusted`` would if each node were trusted only as far as it has revealed its results."""
    revealed = {
        node: replace(chain, trusted_through=min(chain.trusted_through, records[node].slot))
        for node, chain in chains.items()
        if node in records
    }
    return best_trusted(base, revealed, ())


def most_supported(slot: Slot, chains: Mapping[NodeId, DigestChain], voters: Collection[NodeId]) -> NodeId:
    """Return the first node of ``chains`` whose digest after ``slot`` the most voters share."""

    def count_votes(node: NodeId) -> int:
        point = Point(slot, chains[node].digests.get(slot, b""))
        return len(set(voters).intersection(supporters(point, chains)))

    return max(chains, key=count_votes)


def _agreements(base: Point, chains: Mapping[NodeId, DigestChain], reference: NodeId) -> Iterator[Agreement]:
    """Yield the state digests of node ``reference`` that may be logged as correct, with the nodes that share each.

    The newest comes first. A digest qualifies if it continues from ``base`` and a trusted node computed it.
    """
    digests = chains[reference].digests
    if not extends(chains[reference], base):  # V2
        return
    matched = {node: _matched_through(chain, digests) for node, chain in chains.items()}
    trusted_through = max(min(matched[node], chain.trusted_through) for node, chain in chains.items())
    for slot in sorted(digests, reverse=True):
        if base.slot < slot <= trusted_through:  # V4
            yield Agreement(Point(slot, digests[slot]), [node for node in chains if matched[node] >= slot])


def supporters(point: Point, chains: Mapping[NodeId, DigestChain]) -> list[NodeId]:
    """Return the nodes that have reported ``point``."""
    return [node for node, chain in chains.items() if chain.digests.get(point.slot) == point.digest]


def extends(chain: DigestChain, base: Point) -> bool:
    """Return whether a node's reported state digests (``chain``) start from or contain ``base``, a slot's digest."""
    return chain.base == base.digest or chain.digests.get(base.slot) == base.digest


def _matched_through(chain: DigestChain, digests: Mapping[Slot, bytes]) -> Slot:
    """Return the last slot at which a node's reported digests (``chain``) agree with ``digests``."""
    for slot in sorted(chain.digests, reverse=True):
        if digests.get(slot) == chain.digests[slot]:
            return slot
    return BEFORE_LOG
