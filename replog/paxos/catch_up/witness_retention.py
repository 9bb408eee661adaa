"""Limits on log compaction in a cluster with witnesses, which are voters that store the log but no state.

Without witnesses, a snapshot can replace all slots below it. A witness can neither lead nor send a snapshot, so its log
is all that it contributes to a quorum. Invariants (docs/internals/reconfiguration.md, "Witnesses"):

- W1: A witness keeps a slot until every full voter has it durably. So any surviving member of a slot's quorum has
  either the slot or a state that includes it.
- W2: A full replica also keeps a slot until all full voters have it, or all witnesses do, non-voting ones included. So
  a witness that was offline misses only slots that it need not keep. It resumes at a peer's compaction point, without a
  snapshot.

A witness that requests a snapshot receives one without rows. A full replica never does.

- A non-voting witness resumes at the sender's latest position.
- A voting witness resumes at the sender's compaction point, if all full voters are known to have passed it. By W2, the
  compaction point itself proves that if the witness never had the slots below it, unless a snapshot install raised it.
  Until then the witness counts as down.
- A compaction point older than the witness proves nothing. So W2 applies from the moment it joins, and it is promoted
  only after it has reached the current leader's barrier.
- A witness that was removed while down identifies itself with ``FetchSnapshot.is_witness``. It receives the empty
  snapshot once M9 holds, and exits.
"""

from collections.abc import Iterable

from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.peers import Peers


def _held(local_state: LocalState, peers: Peers, nodes: Iterable[NodeId]) -> Slot:
    """Return the last slot up to which all of ``nodes`` have reported having the log."""
    held = (local_state.chosen_through if node == local_state.node else peers[node].held_through for node in nodes)
    return min(held, default=BEFORE_LOG)


def held_by_full_voters(local_state: LocalState, peers: Peers) -> Slot:
    """Return the last slot up to which every voter that is not a witness has the log."""
    return _held(local_state, peers, local_state.membership.states)


def spared_through(local_state: LocalState, peers: Peers) -> Slot:
    """Return the last slot that no other member needs from this log, in a cluster with witnesses (W1, W2).

    The log may be compacted up to that slot once this node's state includes it. A removed node compacts nothing,
    because the cluster may still need its log (M9).
    """
    if local_state.node not in local_state.membership.members:
        return BEFORE_LOG
    if not local_state.witnesses:
        return local_state.chosen_through
    held = held_by_full_voters(local_state, peers)
    if not local_state.is_witness:
        held = max(held, _held(local_state, peers, local_state.witnesses))
    return min(held, local_state.chosen_through)


def floor_for(
    local_state: LocalState, peers: Peers, witness: NodeId, installed_through: Slot, *, is_settled: bool = False
) -> Slot:
    """Return the slot that a witness (a log-only member) may skip to when the slots it needs are compacted here.

    ``BEFORE_LOG`` means that it must wait. A non-voting witness may start anywhere. A removed witness may skip ahead,
    and then exit, once the cluster no longer needs its log (M9: ``is_settled``).

    A voting witness may skip to this log's compaction point if all voters that store the state have reached that point.
    W2 guarantees that they have if the witness never had the compacted slots, unless this node compacted them to
    install a peer's snapshot (``installed_through``).
    """
    if witness not in local_state.membership.members and not is_settled:
        return BEFORE_LOG
    if not local_state.membership.is_voter(witness):
        return local_state.chosen_through
    floor = local_state.compacted_through
    asker = peers[witness]
    has_never_had = asker.reply is not None and asker.held_through < floor
    is_held = (has_never_had and floor > installed_through) or held_by_full_voters(local_state, peers) >= floor
    return floor if is_held else BEFORE_LOG
