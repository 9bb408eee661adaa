"""The teacher: what this node tells peers that are behind.

It owns nothing but who is being read for, and who waits for what comes next: a node without a vote is sent no
proposals, and would hear of them a heartbeat later (M14). Rule protected: only what is known chosen is taught (P8), one
piece at a time to each peer, and what is gone from the log is said to be gone.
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
    """Answers questions for chosen slots from the log."""

    def __init__(self, options: PaxosOptions, outbox: Outbox, standing: LocalState) -> None:
        self._options = options
        self._outbox = outbox
        self._standing = standing
        self._listeners: list[Peer] = []
        """Each waits for a slot, or did before its link was closed."""

    def on_learn_request(self, peer: Peer, message: LearnRequest) -> None:
        """Have the piece read; below the floor say so; what is not chosen yet is told when it is."""
        chosen_through, compacted_through = self._standing.chosen_through, self._standing.compacted_through
        if message.from_slot <= compacted_through:
            self._outbox.send(peer.node, BelowFloor(compacted_through, chosen_through))
        elif message.from_slot > chosen_through:
            peer.awaits = message.from_slot
            if peer not in self._listeners:
                self._listeners.append(peer)
        elif not peer.is_read_for:
            peer.is_read_for = True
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
        """These have just become known chosen, and whoever waits for the first of them gets a piece at once (M14)."""
        if not self._listeners:
            return
        listeners, self._listeners = self._listeners, []
        for peer in listeners:
            if peer.awaits > self._standing.chosen_through:
                self._listeners.append(peer)
            elif peer.awaits >= records[0].slot:
                self._tell(peer, records[peer.awaits - records[0].slot :])

    def _tell(self, peer: Peer, records: Sequence[AcceptedSlot]) -> None:
        peer.awaits = BEFORE_LOG
        options = self._options
        piece = split_by_size(records, slots_max=options.piece_slots_max, bytes_max=options.piece_bytes_max)[0]
        self._outbox.send(peer.node, Learn(self._standing.chosen_through, tuple(piece)))

    def on_slots_read(self, peer: Peer, slots: Sequence[AcceptedSlot]) -> None:
        """A piece has been read (empty: nothing could be read)."""
        assert not slots or slots[-1].slot <= self._standing.chosen_through, slots[-1]  # P8
        peer.is_read_for = False
        self._outbox.send(peer.node, Learn(self._standing.chosen_through, tuple(slots)))
