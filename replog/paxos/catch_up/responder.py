"""The serving side of catch-up: sends chosen slots to peers that are behind.

Only slots that are known to be chosen are sent (P8), with at most one log read in flight per peer. A request for
compacted slots is answered with ``BelowFloor``, which tells the peer to fetch a snapshot.

A request for a slot that is not chosen yet is held until it is (a long poll), because a non-voter receives no
Accepts and would otherwise lag by a heartbeat interval (M14).
"""

from __future__ import annotations

from collections.abc import Sequence

from replog.paxos.ballot import BEFORE_LOG
from replog.paxos.effects import ReadSlots
from replog.paxos.messages import AcceptedSlot, BelowFloor, Learn, LearnRequest, split_by_size
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer


class CatchUpResponder:
    """Answers peers' LearnRequests from this node's log."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, local_state: LocalState) -> None:
        self._options = options
        self._outbox = outbox
        self._local_state = local_state
        self._listeners: list[Peer] = []
        """The peers that wait for a slot to be chosen. Some may have disconnected since."""

    def on_learn_request(self, peer: Peer, message: LearnRequest) -> None:
        """Handle a peer's request for chosen slots.

        Slots in the log are scheduled for reading. If they are compacted, the reply says so. If they are not chosen
        yet, the request waits until they are.
        """
        chosen_through, compacted_through = self._local_state.chosen_through, self._local_state.compacted_through
        if message.from_slot <= compacted_through:
            self._outbox.send(peer.node, BelowFloor(compacted_through, chosen_through))
        elif message.from_slot > chosen_through:
            peer.awaits = message.from_slot
            if peer not in self._listeners:
                self._listeners.append(peer)
        elif not peer.has_pending_read:
            peer.has_pending_read = True
            self._outbox.slot_reads.append(
                ReadSlots(
                    peer.node,
                    message.from_slot,
                    min(message.through, chosen_through),
                    self._options.piece_slots_max,
                    self._options.piece_bytes_max,
                )
            )

    def on_released(self, records: Sequence[AcceptedSlot]) -> None:
        """Send newly chosen slots to the peers whose catch-up requests were waiting for them (long polling, M14)."""
        if not self._listeners:
            return
        listeners, self._listeners = self._listeners, []
        for peer in listeners:
            if peer.awaits > self._local_state.chosen_through:
                self._listeners.append(peer)
            elif peer.awaits >= records[0].slot:
                self._tell(peer, records[peer.awaits - records[0].slot :])

    def _tell(self, peer: Peer, records: Sequence[AcceptedSlot]) -> None:
        peer.awaits = BEFORE_LOG
        options = self._options
        piece = split_by_size(records, slots_max=options.piece_slots_max, bytes_max=options.piece_bytes_max)[0]
        self._outbox.send(peer.node, Learn(self._local_state.chosen_through, tuple(piece)))

    def on_slots_read(self, peer: Peer, slots: Sequence[AcceptedSlot]) -> None:
        """Send a peer the slots that were read for it; ``slots`` is empty if none was readable."""
        assert not slots or slots[-1].slot <= self._local_state.chosen_through, slots[-1]  # P8
        peer.has_pending_read = False
        self._outbox.send(peer.node, Learn(self._local_state.chosen_through, tuple(slots)))
