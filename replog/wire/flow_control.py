"""``FlowControl``: sizes the window of a client's bulk transfer, so that distance does not limit its rate (sans-IO).

A transfer consists of *pieces*, each of which is one request. The time that a piece takes beyond the round trip is
*queueing delay*, which the client's other calls suffer too. The window keeps that delay near two round trips, as
delay-based congestion control does. So it stays at one piece where the link or the node is the limit.
"""

import math
from typing import Final

BULK_BYTES_MAX: Final = 8 * 2**20
BULK_PIECES_MAX: Final = 64
"""A transfer has at most this many bytes and pieces in flight or unread. A single piece may be larger."""
NEARBY_S: Final = 0.003
"""A round trip of up to this long is not worth a second piece."""
_DELAY_ROUND_TRIPS: Final = 2
"""The target for the queueing delay. With a lower one, TCP's slow start would look like a full link."""
_FLIGHT_S_MAX: Final = 2.0
"""The pieces in flight take at most about this long together, so that none runs into its timeout."""


class FlowControl:
    """Limits the pieces that one transfer has in flight. Send up to ``width`` of them, and call ``on_answered``.

    Attributes:
        piece_bytes: The size of a full piece.
        round_trip_s: The time of a small request. Without one, the quickest piece's time is used, and a slow link
            gets about three pieces.
        width: The number of pieces that may be in flight.
    """

    def __init__(self, piece_bytes: int, round_trip_s: float = math.inf, width_max: int = BULK_PIECES_MAX) -> None:
        self.piece_bytes = piece_bytes
        self.round_trip_s = round_trip_s
        self._width_max = width_max
        self.width = self._width_min = 1

    def on_answered(self, pieces: float, took_s: float) -> None:
        """Adjust the width to the time from a request to its answer. ``pieces`` counts it and those ahead of it."""
        self.round_trip_s = min(self.round_trip_s, took_s)
        if self.round_trip_s <= NEARBY_S:
            self.width = 1
            return
        target_s = self.round_trip_s + _DELAY_ROUND_TRIPS * (self.round_trip_s - NEARBY_S)
        factor = min(target_s, _FLIGHT_S_MAX) / took_s
        if took_s > _FLIGHT_S_MAX:
            self._width_min = 1
        self._resize(max(round(pieces * factor), self.width if factor >= 1 else self._width_min))

    def _resize(self, width: int) -> None:
        self.width = max(1, min(width, self._width_max, BULK_BYTES_MAX // max(1, self.piece_bytes)))
