"""What a log has to keep for others where some voters are witnesses: they have the log and no state.

Elsewhere a state takes the place of the slots below it, for whoever keeps it and for whoever fetches it. A witness can
neither lead nor give anybody a state; what it brings to a quorum are its slots. Rules protected (docs/PROTOCOL.md,
"Witnesses"):

- W1: a witness keeps a slot until every voter that keeps the state has it durably. So of each slot that a quorum holds
  there is either a slot or a state at whoever is left of it.
- W2: whoever keeps the state keeps a slot, too, until all of these have it, or all witnesses do, those without a vote
  among them. So a witness that was away misses only what it need not keep: it goes on at the floor of the log that it
  learns from, without a state.
"""

from __future__ import annotations

from collections.abc import Iterable

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.peers import Peers


def _held(standing: LocalState, peers: Peers, nodes: Iterable[NodeId]) -> Slot:
    """Up to where all of these have everything, as far as this node was told."""
    held = (standing.chosen_through if node == standing.node else peers[node].held_through for node in nodes)
    return min(held, default=BEFORE_LOG)


def held_by_states(standing: LocalState, peers: Peers) -> Slot:
    """Up to where every voter that keeps the state has everything."""
    return _held(standing, peers, standing.membership.states)


def spared_through(standing: LocalState, peers: Peers) -> Slot:
    """Slots up to here may leave this node's log, once its own state has them (W1, W2). Of whoever is no member nothing
    may: what it is still needed for (M9) may be its log."""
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
    """Where a witness that asks for a state goes on instead; ``BEFORE_LOG``: nobody knows yet whether it may.

    One that was removed goes on, and ends, when nobody needs its log any more (M9: ``is_settled``). A learner begins
    anywhere. One with a vote goes on at this log's floor if all that keep the state have come so far. That may be known
    by the floor alone: by W2 it is no higher, if the witness never had what is below it, and if it was not raised for a
    state that came from a peer (``installed_through``).
    """
    if witness not in standing.membership.members and not is_settled:
        return BEFORE_LOG
    if not standing.membership.is_voter(witness):
        return standing.chosen_through
    floor, asker = standing.compacted_through, peers[witness]
    has_never_had = asker.reply is not None and asker.held_through < floor
    is_held = (has_never_had and floor > installed_through) or held_by_states(standing, peers) >= floor
    return floor if is_held else BEFORE_LOG
