"""The serving side of catch-up: streams chosen slots or a snapshot to peers that are behind.

Only slots that are known to be chosen are sent (P8), with at most one log read in flight per peer. A request for
compacted slots is answered with ``BelowFloor``, which tells the peer to fetch a snapshot. Both kinds of stream
use the peer's ``SendWindow``.

A request for a slot that is not chosen yet is held until it is (a long poll), because a non-voter receives no
Accepts and would otherwise lag by a heartbeat interval (M14).
"""

from collections.abc import Sequence

from replog.paxos.ballot import BEFORE_LOG, Slot
from replog.paxos.effects import ReadSlots, SendChunk
from replog.paxos.messages import (
    AcceptedSlot,
    BelowFloor,
    FetchSnapshot,
    Learn,
    LearnRequest,
    SnapshotChunk,
    split_by_size,
)
from replog.paxos.options import PaxosOptions
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peer
from replog.paxos.shared.send_window import SendWindow


class CatchUpResponder:
    """Decides which slots and snapshot chunks to send to each peer. The driver reads them."""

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
        chosen_through = self._local_state.chosen_through
        compacted_through = self._local_state.compacted_through
        if message.from_slot <= compacted_through:
            self._outbox.send(peer.node, BelowFloor(compacted_through, chosen_through))
        elif message.from_slot > chosen_through:
            peer.awaits = message.from_slot
            if peer not in self._listeners:
                self._listeners.append(peer)
        else:
            self._window_for(peer, message.stream, None, message.from_slot).end = message.through + 1
            self._read_slots(peer)

    def _window_for(self, peer: Peer, stream: int, snapshot: bytes | None, position: int) -> SendWindow:
        """Apply a request to the peer's window: acknowledge pieces of its stream, or start another stream."""
        if stream and peer.window is not None and (peer.window.stream, peer.window.snapshot) == (stream, snapshot):
            peer.window.acknowledge(position, peer.asked_round)
        else:
            earlier, peer.window = peer.window, SendWindow(self._options, peer.link, stream, snapshot, position)
            if earlier is not None:
                peer.window.inherit_size(earlier)
        return peer.window

    def _read_slots(self, peer: Peer) -> None:
        """Start reading the next piece of the peer's log stream, unless its window is full."""
        window = peer.window
        state = self._local_state
        options = self._options
        if window is None or window.snapshot is not None or not window.has_room or peer.has_pending_read:
            return
        first = Slot(window.position)
        last = Slot(int(min(window.end - 1, state.chosen_through)))
        if state.compacted_through < first <= last:
            peer.has_pending_read = True
            bytes_max = window.piece_bytes(options.piece_bytes_max)
            self._outbox.slot_reads.append(ReadSlots(peer.node, first, last, options.piece_slots_max, bytes_max))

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
        window = peer.window
        if window is None or window.snapshot is not None:
            return
        if not slots:
            if window.is_empty:  # otherwise the peer would take the reply for one about an earlier slot
                self._outbox.send(peer.node, Learn(self._local_state.chosen_through, ()))
            return
        if slots[0].slot <= window.position <= slots[-1].slot:  # a request may have moved the stream during the read
            window.on_sent(slots[-1].slot + 1, sum(len(record.value) for record in slots))
            self._outbox.send(peer.node, Learn(self._local_state.chosen_through, tuple(slots)))
        self._read_slots(peer)

    def on_fetch_snapshot(self, peer: Peer, message: FetchSnapshot) -> None:
        """Have the driver send the next chunk, unless it is reading that chunk already or the window is full."""
        before = peer.window
        reading = (before, before.position) if before is not None and before.has_room else None
        window = self._window_for(peer, message.stream, message.snapshot, message.position)
        if window.has_room and (window, window.position) != reading:
            self._outbox.chunks_to_send.append(
                SendChunk(peer.node, message.snapshot, window.position, message.is_witness)
            )

    def on_chunk_sent(self, peer: Peer, *chunks: SnapshotChunk) -> None:
        """Continue the peer's stream. After the first chunk of another snapshot, the peer decides where to go on."""
        window = peer.window
        if window is None or (window.snapshot, window.position) != (chunks[0].snapshot, chunks[0].position):
            return
        for chunk in chunks:
            window.on_sent(chunk.position + len(chunk.data), len(chunk.data))
        if chunk.is_last:
            window.end = window.position
        if window.has_room:
            self._outbox.chunks_to_send.append(SendChunk(peer.node, chunk.snapshot, window.position))
