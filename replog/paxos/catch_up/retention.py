"""Limits on log compaction in a cluster with witnesses, which are voters that store the log but no state.

Without witnesses, a snapshot can replace all slots below it. A witness can neither lead nor send a snapshot, so its log
is all that it contributes to a quorum. Invariants (docs/PROTOCOL.md, "Witnesses"):

- W1: A witness keeps a slot until every full voter has it durably. So any surviving member of a slot's quorum has
  either the slot or a state that includes it.
- W2: A full replica also keeps a slot until all full voters have it, or all witnesses do, non-voting ones included. So
  a witness that was offline misses only slots that it need not keep. It resumes at a peer's compaction point, without a
  snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.peers import Peers


def _held(standing: LocalState, peers: Peers, nodes: Iterable[NodeId]) -> Slot:
    """Return the last slot up to which all of ``nodes`` have reported having the log."""
    held = (standing.chosen_through if node == standing.node else peers[node].held_through for node in nodes)
    return min(held, default=BEFORE_LOG)


def held_by_states(standing: LocalState, peers: Peers) -> Slot:
    """Return the last slot up to which every voter that is not a witness has the log."""
    return _held(standing, peers, standing.membership.states)


def spared_through(standing: LocalState, peers: Peers) -> Slot:
    """Return the last slot that may be compacted once this node's state includes it (W1, W2).

    A removed node compacts nothing, because the cluster may still need its log (M9).
    """
    if standing.node not in standing.membership.members:
        return BEFORE_LOG
    if not standing.witnesses:
        return standing.chosen_through
    held = held_by_states(standing, peers)
    if not standing.is_witness:
        held = max(held, _held(standing, peers, standing.witnesses))
    return min(held, standing.chosen_through)


def floor_for(
    standing: LocalState, peers: Peers, witness: NodeId, installed_through: Slot, *, is_settled: bool = False
) -> Slot:
    """Return the slot after which a lagging witness may resume its log, or ``BEFORE_LOG`` if it must wait.

    A removed witness may skip ahead, and then exit, once the cluster no longer needs its log (M9: ``is_settled``). A
    non-voting witness may start anywhere. A voting witness resumes at this log's compaction point if all full voters
    have reached that point. W2 guarantees that they have if the witness never had the compacted slots, unless this node
    compacted them to install a peer's snapshot (``installed_through``).
    """
    if witness not in standing.membership.members and not is_settled:
        return BEFORE_LOG
    if not standing.membership.is_voter(witness):
        return standing.chosen_through
    floor, asker = standing.compacted_through, peers[witness]
    has_never_had = asker.reply is not None and asker.held_through < floor
    is_held = (has_never_had and floor > installed_through) or held_by_states(standing, peers) >= floor
    return floor if is_held else BEFORE_LOG
