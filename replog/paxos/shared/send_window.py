"""The sliding window for catch-up and snapshots: how much a node may send a peer ahead of that peer's requests.

A *stream* is a run of log slots or snapshot bytes, sent in pieces. Each request names the first position that the
requester still needs, and so acknowledges all earlier pieces (compare ``Inflights`` in etcd's raft).

Heartbeats share the connection, so the window is delay-based, like that of TCP Vegas. It doubles in each round trip
while heartbeats do not queue, and then settles where they wait for ``QUEUE_ROUNDS`` of a heartbeat interval. A piece
is a fixed share of the window, so a slow link gets small pieces.
"""

import math
from collections import deque
from typing import Final

from replog.paxos.options import PaxosOptions

from .link_quality import LinkQuality

STREAM_PIECES_MAX: Final = 16
"""The most unacknowledged pieces, however small they are."""
QUEUE_ROUNDS: Final = 0.75
_PIECES_PER_WINDOW: Final = 8
PIECES_PER_JOB: Final = _PIECES_PER_WINDOW // 2
"""The most snapshot chunks that one background job reads or stores. A busy event loop starts few jobs a second.
With half a window, the sender and the receiver still work at the same time.
"""
_SMALLEST_WINDOW_BYTES: Final = 128 * 1024
_INITIAL_WINDOW_BYTES: Final = 256 * 1024


class SendWindow:
    """The unacknowledged pieces of one stream. They exceed ``peer_in_flight_bytes_max`` by less than one piece.

    Attributes:
        stream: The requester's number for the stream. With 0, it wants a single piece of full size.
        snapshot: The snapshot's name, or None for the log.
        position: The slot or byte at which the next piece begins.
        end: The first position that is not to be sent.
    """

    def __init__(
        self, options: PaxosOptions, link: LinkQuality, stream: int, snapshot: bytes | None, position: int
    ) -> None:
        self.stream = stream
        self.snapshot = snapshot
        self.position = position
        self.end = math.inf
        self._options = options
        self._link = link
        self._pieces: deque[tuple[int, int]] = deque()
        """The end position and the size of each unacknowledged piece."""
        self._in_flight_bytes = 0
        """The total size of the pieces in ``_pieces``."""
        self._limit_bytes = min(_INITIAL_WINDOW_BYTES, options.peer_in_flight_bytes_max)
        self._unloaded_s = link.distance_s or math.inf
        """The round trip without this stream's own queueing. Until it is known, one piece at a time is sent."""

    def inherit_size(self, earlier: SendWindow) -> None:
        """Keep the size of the window that this one replaces, if the peer has received all of its snapshot chunks.

        The peer then timed out because this node was busy, as with a long flush, and the link is as fast as before.
        """
        if self.snapshot and (earlier.snapshot, earlier.position) == (self.snapshot, self.position):
            self._limit_bytes = earlier._limit_bytes

    @property
    def is_empty(self) -> bool:
        return not self._pieces

    @property
    def has_room(self) -> bool:
        """Whether there is a next piece, and it may be sent now."""
        return self.position < self.end and self.free_pieces(1) > 0

    def free_pieces(self, piece_bytes: int) -> int:
        """Return how many more pieces of this size may be sent now."""
        pieces_max = STREAM_PIECES_MAX if self.stream and self._unloaded_s < math.inf else 1
        fitting = math.ceil((self._limit_bytes - self._in_flight_bytes) / piece_bytes)
        return max(0, min(pieces_max - len(self._pieces), fitting))

    def piece_bytes(self, bytes_max: int) -> int:
        """Return the size of the next piece, which is at most ``bytes_max``."""
        share = max(self._limit_bytes, _SMALLEST_WINDOW_BYTES) // _PIECES_PER_WINDOW
        return min(share, bytes_max) if self.stream else bytes_max

    def next_batch(self, bytes_max: int) -> tuple[int, int]:
        """Return the size and the number of the snapshot chunks to read in one job."""
        size = self.piece_bytes(bytes_max)
        return size, max(1, min(self.free_pieces(size), PIECES_PER_JOB))

    def on_sent(self, end: int, size: int) -> None:
        """Record a piece of ``size`` bytes that ends before position ``end``."""
        self._pieces.append((end, size))
        self.position = end
        self._in_flight_bytes += size

    def acknowledge(self, position: int, heartbeat_round: int) -> None:
        """Record that the peer has everything before ``position``, and resize the window."""
        before = self._in_flight_bytes
        while self._pieces and self._pieces[0][0] <= position:
            self._in_flight_bytes -= self._pieces.popleft()[1]
        self.position = max(self.position, position)
        limit_bytes = self._limit_bytes + int(self._gain(heartbeat_round) * (before - self._in_flight_bytes))
        self._limit_bytes = min(max(limit_bytes, _SMALLEST_WINDOW_BYTES), self._options.peer_in_flight_bytes_max)

    def _gain(self, heartbeat_round: int) -> float:
        """Return the share by which the window should grow in one round trip. It is negative if heartbeats queue."""
        if not self._link.round_trips_s:
            return 1.0
        link = self._link
        interval_s = self._options.heartbeat_interval_s
        target_s = QUEUE_ROUNDS * interval_s
        if self._limit_bytes <= _SMALLEST_WINDOW_BYTES:  # other traffic or a new route may have added the delay
            self._unloaded_s = max(self._unloaded_s, link.distance_s - target_s / 2)
        self._unloaded_s = min(self._unloaded_s, link.distance_s)
        round_trip_s = max(link.round_trips_s[-1], (heartbeat_round - link.answered_round - 1) * interval_s)
        queued_s = round_trip_s - self._unloaded_s
        if queued_s < target_s / 4:
            return 1.0
        return max(-0.5, (target_s - queued_s) / (round_trip_s + target_s))
