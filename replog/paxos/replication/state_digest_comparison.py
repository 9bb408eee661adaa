"""Detects a corrupt or diverged state by comparing this node's state digest with its peers'.

This module only emits notices. The node has *diverged* if a quorum of other nodes has one different digest at the same
slot. If digests differ and none has a majority, the correct one is unknown: the node is *contradicted*, and reports
that for as long as it lasts.

Digests form a hash chain. Nodes that agree at a slot agreed at all earlier slots, and nodes that differ keep differing
until one installs a snapshot. So only the first differing slot is kept for each peer, until the peer agrees at a later
one.
"""

from typing import NamedTuple

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot, node_name
from replog.paxos.effects import NoticeKind
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer, Peers

_REMEMBERED_MAX = 1024


class Contradiction(NamedTuple):
    """A digest mismatch with some voters, while no majority is known to agree with this node.

    Attributes:
        slot: The first slot at which a voter's digest differs.
        against: The voters whose digests differ.
    """

    slot: Slot
    against: tuple[NodeId, ...]


class StateDigestComparison:
    """Keeps the recent digests of this node and its peers, and compares them."""

    def __init__(self, outbox: Outbox, local_state: LocalState, peers: Peers) -> None:
        self._outbox = outbox
        self._local_state = local_state
        self._peers = peers
        self.own_slot = BEFORE_LOG
        self.own_digest = b""
        self._own_digests: dict[Slot, bytes] = {}
        """This node's digests by slot, oldest first, at most ``_REMEMBERED_MAX``."""
        self._peer_digests: dict[Slot, dict[NodeId, bytes]] = {}
        """The peers' digests by slot and node, for at most ``_REMEMBERED_MAX`` slots."""
        self._last_contradiction: Contradiction | None = None
        """The contradiction that was reported last, so that it is reported only once."""

    def on_digest(self, slot: Slot, digest: bytes) -> None:
        """Record this node's digest after ``slot``. All nodes must report the same slots, at a fixed interval."""
        if slot <= self.own_slot or not digest:
            return
        self.own_slot = slot
        self.own_digest = digest
        self._own_digests[slot] = digest
        if len(self._own_digests) > _REMEMBERED_MAX:
            del self._own_digests[next(iter(self._own_digests))]
        self._compare(slot)

    def on_state_replaced(self) -> None:
        """Forget this node's digests and mismatches, because a peer's snapshot has replaced its state."""
        self.own_slot = BEFORE_LOG
        self.own_digest = b""
        self._own_digests.clear()
        for peer in self._peers.values():
            peer.differs_at = None

    def on_peer_digest(self, peer: Peer, slot: Slot, digest: bytes) -> None:
        """Record a peer's digest. If the peer is ahead, the comparison waits until this node reaches ``slot``."""
        if not digest:
            return
        self._peer_digests.setdefault(slot, {})[peer.node] = digest
        if len(self._peer_digests) > _REMEMBERED_MAX:
            del self._peer_digests[min(self._peer_digests)]
        self._compare(slot)

    def _compare(self, slot: Slot) -> None:
        own = self._own_digests.get(slot)
        if own is None:
            return
        heard = self._peer_digests.get(slot, {})
        for peer in self._peers.values():
            digest = heard.get(peer.node)
            if digest == own:
                peer.agreed_at = max(slot, peer.agreed_at)
                if peer.differs_at is not None and peer.differs_at[0] <= slot:
                    peer.differs_at = None
            elif digest is not None and (peer.differs_at is None or slot < peer.differs_at[0]):
                peer.differs_at = (slot, own, digest)
        for digest in sorted(set(heard.values()) - {own}):
            against = sorted(peer for peer, other in heard.items() if other == digest)
            if self._local_state.membership.is_quorum(against):
                self._outbox.notice(
                    NoticeKind.STATE_DIVERGED, slot=slot, digest=own.hex(), other=digest.hex(), against=against
                )

    @property
    def contradiction(self) -> Contradiction | None:
        """The voters whose state digest differs from this node's; None if none does or a majority shares ours."""
        against = [peer for peer in self._peers.voters if peer.differs_at is not None]
        if not against:
            return None
        first = min(self._difference(peer)[0] for peer in against)
        agreeing = [peer.node for peer in self._peers.voters if peer.agreed_at >= first and peer.differs_at is None]
        if self._local_state.membership.is_quorum([*agreeing, self._local_state.node]):
            return None
        return Contradiction(first, tuple(peer.node for peer in against))

    @property
    def agreed_through(self) -> Slot:
        """The last slot at which a quorum is known to have the same digest as this node."""
        membership = self._local_state.membership
        needed = membership.quorum_count - membership.is_voter(self._local_state.node)
        agreed = sorted((peer.agreed_at for peer in self._peers.voters if peer.differs_at is None), reverse=True)
        if len(agreed) < needed:
            return BEFORE_LOG
        return agreed[needed - 1] if needed else self.own_slot

    @staticmethod
    def _difference(peer: Peer) -> tuple[Slot, bytes, bytes]:
        assert peer.differs_at is not None, peer.node
        return peer.differs_at

    def judge(self) -> None:
        """Report a new or changed state digest mismatch with other voters. Call at the end of each heartbeat round."""
        found = self.contradiction
        if found is not None and found != self._last_contradiction:
            differences = {node: self._difference(self._peers[node]) for node in found.against}
            said = []
            for node, (slot, _, theirs) in differences.items():
                where = "" if slot == found.slot else f" at slot {slot}"
                said.append(f"{node_name(node)} {theirs.hex()}{where}")
            _, own, _ = min(differences.values())
            self._outbox.notice(NoticeKind.STATE_CONTRADICTED, slot=found.slot, digest=own.hex(), against=said)
        self._last_contradiction = found
