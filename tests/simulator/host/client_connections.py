"""The node's end of simulated client connections, with backpressure and bit flips.

Extra pings are appended to client frames so that a frame contains several messages. The node must answer every ping, in
order.
"""

import math
from collections import deque
from typing import Protocol

from replog.node.interface.events import ClientClosed, ClientMessages, ClientOpened, LinkDrained
from replog.node.interface.validation import check_client_messages
from replog.wire.client_messages import ClientMessage, NodeMessage, Ping, Pong, Query, QueryAnswers
from replog.wire.codec import HEADER_BYTES, FrameError, FrameSplitter, Kind, decode_payload, encode_frame
from tests.simulator.checkers.local_reads import MinSlotChecker
from tests.simulator.checkers.protocol import Violation, ViolationFound

from .context import HostContext

BACKPRESSURE_RETRY_S = 0.001
KEEPALIVE_INTERVAL_S = 0.1
_PARTIAL_FRAME_TIMEOUT_S = 0.3
"""How long an incomplete frame may wait before the node closes the connection."""
_PINGS_ABOVE = 2**40
"""The nonces of the appended pings are above this value. Clients use lower nonces for their own pings."""


class FarEnd(Protocol):
    """The interface through which the node's end of a connection calls the client's end."""

    name: str
    """The client identity from its certificate, or "" if it has no certificate."""

    def carry(self, messages: list[NodeMessage], frame_bytes: int) -> None:
        """Carry one frame from the node to the client."""

    def on_closed(self) -> None:
        """Handle an orderly close by the node. Frames that were already sent still arrive."""

    def on_killed(self) -> None:
        """Handle a crash of the node. The frames that it sent last may be lost."""


class SimLink:
    """The node's end of one simulated client connection. Implements ``node.interface.client_link.ClientLink``."""

    def __init__(self, owner: SimClients, host: HostContext, number: int, far: FarEnd) -> None:
        self._owner = owner
        self._host = host
        self._far = far
        self._splitter = FrameSplitter(frozenset({Kind.CLIENT}))
        self._unread: deque[list[ClientMessage]] = deque()
        self._pings = self._pongs = _PINGS_ABOVE
        self._min_slots = MinSlotChecker()
        self._is_left = False
        self._keepalive_sent_s = -math.inf
        """When the node last sent this client a keepalive during backpressure."""
        self.number = number
        self.bytes_received = 0
        self.unsent_bytes = 0
        self.write_buffer_bytes_max = host.options.client_buffer_bytes_max
        self.is_closed = False
        self.peer_address = f"client {number}"

    # --- ClientLink ---

    def write(self, frame: bytes) -> bool:
        """Decode a frame and send it to the client. With a slow reader, the connection drains only after a delay."""
        host = self._host
        if self.is_closed:
            return False
        try:
            messages = [
                message
                for message in decode_payload(Kind.NODE, frame[HEADER_BYTES:], list)
                if not (isinstance(message, Pong) and self._is_due(message))
            ]
            for message in messages:
                if isinstance(message, QueryAnswers):
                    self._min_slots.on_answers(message)
            host.after_work(self._far.carry, messages, len(frame))
        except ViolationFound as found:
            host.violation = found.violation  # raising here would only close the connection
        if host.options.slow_reader_s:
            self.unsent_bytes = len(frame)
            host.later(host.options.slow_reader_s, self._drain)
        return True

    def _is_due(self, pong: Pong) -> bool:
        """Return whether ``pong`` answers one of the extra pings that the simulator adds to client frames.

        Raise ``ViolationFound`` if the node answered them out of order.
        """
        if pong.nonce <= _PINGS_ABOVE:
            return False
        self._pongs += 1
        if pong.nonce != self._pongs:
            what = f"a client's ping {self._pongs} was not answered, ping {pong.nonce} was"
            raise ViolationFound(Violation("every message is served", what))
        return True

    def _drain(self) -> None:
        self.unsent_bytes = 0
        if not self.is_closed:
            self._host.put(LinkDrained(self.number))

    def close(self) -> None:
        """Close the connection from the node's side and count the dropped client."""
        self._host.count["client_dropped"] += not self.is_closed
        self._close()

    def _close(self) -> None:
        if not self.is_closed:
            self._far.on_closed()
            self.end()

    # --- called by the client's end ---

    def receive(self, messages: list[ClientMessage]) -> None:
        """Queue messages from the client, to be read as one frame."""
        if not self.is_closed:
            self._unread.append(messages)
            if len(self._unread) == 1:
                self._read()

    def _read(self) -> None:
        """Read the queued frames, pausing while the node applies backpressure or has unsent replies for this client."""
        host = self._host
        unread = self._unread
        while unread and not self.is_closed:
            is_backpressured = host.driver.dispatcher.held_up_s(self.number, host.driver.now_s) > 0
            if is_backpressured or self.unsent_bytes:
                host.count["client_held_up"] += is_backpressured
                if is_backpressured:
                    self._send_keepalive()
                host.later(BACKPRESSURE_RETRY_S, self._read)
                return
            self._take(encode_frame(Kind.CLIENT, [*unread.popleft(), *self._some_pings()]))
        if self._is_left:
            self.end()

    def _take(self, frame: bytes) -> None:
        host = self._host
        random = self._owner.random
        flip_rate = host.options.client_flip_rate
        is_flipped = flip_rate != 0 and random.random() < flip_rate
        if is_flipped:
            host.count["client_frame_flipped"] += 1
            place = random.randrange(len(frame))
            flipped = frame[place] ^ (1 << random.randrange(8))
            frame = frame[:place] + bytes([flipped]) + frame[place + 1 :]
        self.bytes_received += len(frame)
        try:
            payloads = self._splitter.feed(frame)
        except FrameError:
            self._close()
            return
        assert not is_flipped or not payloads, "a frame with a flipped bit was taken"
        if self._splitter.is_inside_frame:
            host.later(_PARTIAL_FRAME_TIMEOUT_S, self._close)
        for kind, payload in payloads:
            messages = decode_payload(kind, payload, list)
            check_client_messages(messages)
            for message in messages:
                if isinstance(message, Query):
                    self._min_slots.on_query(message)
            host.put(ClientMessages(self.number, messages))

    def _some_pings(self) -> list[Ping]:
        pings_max = self._host.options.pings_max
        count = self._owner.random.randrange(pings_max) if pings_max else 0
        self._pings += count
        return [Ping(nonce) for nonce in range(self._pings - count + 1, self._pings + 1)]

    def _send_keepalive(self) -> None:
        """Send a keepalive, as production does, so that the client can distinguish a busy node from a hung one."""
        host = self._host
        if not host.is_paused and host.scheduler.now_s >= self._keepalive_sent_s + KEEPALIVE_INTERVAL_S:
            self._keepalive_sent_s = host.scheduler.now_s
            self.write(encode_frame(Kind.NODE, [Pong(0)]))

    def on_left(self) -> None:
        """Handle a close by the client. The node first reads the frames that are still queued."""
        self._is_left = True
        if not self._unread:
            self.end()

    def end(self) -> None:
        """Close the connection, and notify the driver in a later event."""
        if not self.is_closed:
            self.is_closed = True
            self._host.later(0.0, self._owner.forget, self)

    def on_killed(self) -> None:
        """Notify the client that the node process has died."""
        if not self.is_closed:
            self.is_closed = True
            self._far.on_killed()


class SimClients:
    """The open client connections of one simulated process. Implements the driver's ``ClientPort`` interface."""

    def __init__(self, host: HostContext) -> None:
        self._host = host
        self.random = host.scheduler.stream(f"client links {host.node} {host.run_number}")
        self._links: dict[int, SimLink] = {}
        self._opened = 0

    def find(self, client: int) -> SimLink | None:
        """Return the connection with the number ``client``, or None. Numbers are never reused."""
        return self._links.get(client)

    def open(self, far: FarEnd) -> SimLink:
        """Register a new client connection and notify the driver."""
        self._opened += 1
        link = self._links[self._opened] = SimLink(self, self._host, self._opened, far)
        self._host.put(ClientOpened(link.number, far.name))
        return link

    def forget(self, link: SimLink) -> None:
        """Remove a closed connection and notify the driver."""
        del self._links[link.number]
        self._host.put(ClientClosed(link.number))

    def on_killed(self) -> None:
        """Notify all connected clients that the node process has died."""
        for link in self._links.values():
            link.on_killed()
