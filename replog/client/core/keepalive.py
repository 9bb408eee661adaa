"""The client's failure detector: ping a node that is late with a reply, and disconnect if it stays silent (sans-IO)."""

import enum
import math

from replog.client.options import ClientOptions
from replog.wire.connection_byte_counters import ConnectionByteCounters

SLOWER_TIMES = 4
SLOWEST_TIMES = SLOWER_TIMES**2
"""The maximum multiplier of ``hung_after_s`` for a slow node."""
RESENT_TIMES = 2
"""The timeout multiplier while sent data is unacknowledged, which allows for a TCP retransmission."""
STEPS_OF_A_SLOW_WAY = 3
"""The network counts as slow once TCP has acknowledged more data in this many checks.

One step is not enough, because the kernel also acknowledges some data for a hung process.
"""
PATIENT_S = 10.0
"""How long an increased timeout stays in effect."""


class Verdict(enum.Enum):
    """The failure detector's decision: keep waiting, send a ping, or disconnect and try another node."""

    WAIT = "nothing"
    PING = "send a ping"
    LEAVE = "disconnect and try another node"


class AdaptiveTimeout:
    """The adaptive timeout for the reply to a ping.

    A node that runs a slow query or command is as silent as a hung one. The client learns the difference when that node
    accepts a new connection. With a fixed timeout, the slow request would never complete. So the timeout is multiplied
    by 4 each time this happens. It returns to normal once the increase has not been needed for 10 seconds, so that hung
    nodes are detected quickly again. During the extra time, the client asks the other nodes whether one of them leads.
    """

    def __init__(self, options: ClientOptions) -> None:
        self._ping_after_s = options.ping_after_s
        self._hung_after_s = options.hung_after_s
        self._factor = 1
        """The multiplier of the timeout, from 1 to ``SLOWEST_TIMES``. It applies only before ``_raised_until_s``."""
        self._raised_until_s = -math.inf
        """When the timeout returns to normal."""
        self._timed_out: set[str] = set()
        """Addresses that timed out and have not completed a handshake since."""

    def on_left(self, address: str) -> None:
        """Record that the client disconnected from ``address`` because the node did not respond."""
        self._timed_out.add(address)

    def on_dialled(self, address: str, took_s: float) -> None:
        """Count a late handshake as a timeout, because the replies may be as late. Call before ``on_greeted``."""
        if took_s >= self._hung_after_s:
            self.on_left(address)

    def on_greeted(self, address: str, now_s: float) -> None:
        """Record a handshake. If this node timed out earlier, it was only slow, so increase the timeout."""
        if address in self._timed_out:
            self._timed_out.discard(address)
            self._factor = min(SLOWER_TIMES * self.times(now_s), SLOWEST_TIMES)
            self._raised_until_s = now_s + PATIENT_S

    def on_needed(self, now_s: float) -> None:
        """Keep the raised ping timeout in force for longer, because a node just took more than the normal timeout to
        reply.
        """
        if now_s < self._raised_until_s:
            self._raised_until_s = now_s + PATIENT_S

    def times(self, now_s: float) -> int:
        """Return the factor by which the ping timeout is currently increased for slow nodes; normally 1."""
        return self._factor if now_s < self._raised_until_s else 1

    def answer_s(self, times: int) -> float:
        """Return how many seconds a node has to answer a ping when the normal timeout is multiplied by ``times``."""
        return times * self._hung_after_s - self._ping_after_s


class _Ping:
    """Tracks the delivery of a ping, which may be queued behind a large command on a slow uplink.

    The reply timeout restarts whenever TCP acknowledges more of the data up to and including the ping. Acknowledgements
    of later data do not count, because the kernel also accepts data for a hung process.
    """

    def __init__(self, now_s: float) -> None:
        self.since_s = now_s
        """When the ping was sent, or when delivery last made progress."""
        self.times = 1
        """The minimum timeout multiplier that the delivery state calls for."""
        self._end_offset = -1
        """The stream offset at the end of the ping. It is set at the first check, when the ping has been written."""
        self._delivered_offset = 0
        """The stream offset that TCP had acknowledged when delivery last made progress."""
        self._progress_count = 0
        """The number of checks that have seen delivery make progress."""

    def follow(self, flow: ConnectionByteCounters, now_s: float) -> None:
        if self._end_offset < 0:
            self._end_offset = flow.delivered + flow.waiting
            self._delivered_offset = flow.delivered
            self.times = RESENT_TIMES
        elif self._delivered_offset < min(self._end_offset, flow.delivered):
            self._delivered_offset = flow.delivered
            self.since_s = now_s
            self._progress_count += 1
            if self._progress_count >= STEPS_OF_A_SLOW_WAY:
                self.times = SLOWEST_TIMES  # Retransmitting a lost packet takes long on a slow network.
        if not flow.waiting or self._delivered_offset >= self._end_offset:
            self.times = 1


class IdleDetector:
    """Measures how long the connected node has been silent while a reply is outstanding, and decides when to ping or
    disconnect.

    The timeout counts from the ping, because the client's own process may have been busy before that.
    """

    def __init__(self, options: ClientOptions, patience: AdaptiveTimeout) -> None:
        self._ping_after_s = options.ping_after_s
        self._patience = patience
        self._bytes_seen = -1
        """The number of bytes that the connection had received at ``_silent_since_s``."""
        self._silent_since_s = -math.inf
        """When the idle timer was last restarted."""
        self._ping: _Ping | None = None
        """The ping that was sent during this silence, if any."""

    def on_heard(self, bytes_received: int, now_s: float) -> None:
        """Restart the idle timer, because data has arrived or no reply is outstanding."""
        self._bytes_seen = bytes_received
        self._silent_since_s = now_s
        self._ping = None

    def is_overdue(self, now_s: float) -> bool:
        """Return whether the node would count as hung if the timeout had not been increased."""
        return self._ping is not None and now_s - self._ping.since_s >= self._patience.answer_s(self._ping.times)

    def is_silent(self, flow: ConnectionByteCounters) -> bool:
        """Return whether nothing has arrived since a ping."""
        return self._ping is not None and flow.received == self._bytes_seen

    def judge(self, flow: ConnectionByteCounters, now_s: float) -> Verdict:
        patience = self._patience
        ping = self._ping
        if flow.received != self._bytes_seen:
            if ping is not None and now_s - ping.since_s >= patience.answer_s(1):
                patience.on_needed(now_s)
            self.on_heard(flow.received, now_s)
        elif ping is not None:
            ping.follow(flow, now_s)
            is_hung = now_s - ping.since_s >= patience.answer_s(max(ping.times, patience.times(now_s)))
            return Verdict.LEAVE if is_hung else Verdict.WAIT
        if now_s - self._silent_since_s < self._ping_after_s:
            return Verdict.WAIT
        self._ping = _Ping(now_s)
        return Verdict.PING
