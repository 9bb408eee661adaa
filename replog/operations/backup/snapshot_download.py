"""Download a snapshot of a running node's state, in the backup format, over a dedicated connection.

A window of chunk requests is kept in flight. After a lost connection, the download resumes if the node still has the
snapshot open.
"""

import math
from collections import deque
from collections.abc import AsyncGenerator

import anyio

from replog.errors import NotAllowed, Refused, Unavailable
from replog.net.dial import dial, in_words
from replog.net.link import Link, LinkClosed
from replog.net.tls.credentials import TlsChoice, credentials_of
from replog.wire.client_messages import NOT_ALLOWED, FetchState, Ping, Pong, RequestRefused, StatePiece
from replog.wire.codec import ONE_SHOT_CLIENT_NAME, FrameError, Kind, encode_frame, node_messages
from replog.wire.connection_byte_counters import HANGS
from replog.wire.flow_control import FlowControl

_ASK_AGAIN_S = 1.0
"""A chunk request is repeated after this long, because a node that is short of resources drops it."""
_PAUSE_S = 0.2
NEWER_S = 300.0
"""How long to wait for a live node to flush its applied state to disk. That normally takes about a second.

The thread that flushes and scrubs also reads the chunks, so each chunk may take this long too.
"""
_AHEAD_MIN = 2
"""With this many requests in flight, the node prepares one chunk while the other is transferred."""
_LINK_ERRORS = (OSError, TimeoutError, LinkClosed, FrameError)


class StateReader:
    """One download of one node's state.

    Args:
        address: The node's ``host:port``.
        at_least: The slot that the snapshot must include. A node flushes its state at least every few seconds.
        timeout_s: Give up after this long without snapshot data or an answer to a ping.
        tls: TLS credentials, as for ``connect``.
    """

    def __init__(self, address: str, *, at_least: int = 0, timeout_s: float = 10.0, tls: TlsChoice = None) -> None:
        self._address = address
        self._at_least = at_least
        self._timeout_s = timeout_s
        self._credentials = credentials_of(tls)
        self.snapshot = b""
        """The id of the snapshot that is being downloaded."""
        self._position = 0
        """The offset in the snapshot stream at which the next piece must begin."""
        self.terms: dict[str, str] = {}
        """The node's compatibility parameters."""
        self._asked: dict[int, tuple[int, float]] = {}
        """For the position of each requested chunk: how many requests were in flight with it, and when it was sent."""
        self._unread: deque[object] = deque()
        """The decoded messages that have not been handled yet."""
        self._download_start_s = -math.inf
        """When ``pieces`` began."""
        self._received_at_s = self._pong_at_s = -math.inf

    async def pieces(self) -> AsyncGenerator[StatePiece]:
        """Yield the snapshot's chunks in order. A chunk at position 0 starts a new snapshot; discard all earlier
        chunks.

        Raises:
            Refused: The node does not allow this client to read its state.
            Unavailable: The node was silent for ``timeout_s``. Or it took more than ``NEWER_S`` to send a chunk, or to
                reach ``at_least``.
        """
        self._download_start_s = self._received_at_s = anyio.current_time()
        while True:
            try:
                link, welcome = await dial(self._address, b"", ONE_SHOT_CLIENT_NAME, credentials=self._credentials)
                window = FlowControl(0, link.round_trip_s)
                self.terms = dict(welcome.terms)
                self._unread.clear()
                try:
                    self._request_next(link)
                    while not (piece := await self._next(link)).is_last:
                        self._request_ahead(link, window, piece)
                        yield piece
                    yield piece
                    return
                finally:
                    link.close()
            except _LINK_ERRORS as error:
                self._raise_if_timed_out(in_words(error))
            await anyio.sleep(_PAUSE_S)

    def _raise_if_timed_out(self, problem: str) -> None:
        now_s = anyio.current_time()
        limit_s = self._timeout_s
        if now_s <= self._pong_at_s + self._timeout_s:
            limit_s = max(limit_s, NEWER_S)
            problem = f"the node answers, but has sent no data for {NEWER_S:.0f} s; its disk may be slow or full"
        if now_s > self._received_at_s + limit_s:
            raise Unavailable(f"the snapshot download from {self._address} has stalled: {problem}.")

    def _request_next(self, link: Link) -> None:
        """Request only the next missing snapshot chunk. Further chunks are requested once the chunk size is known."""
        self._asked.clear()
        self._write(link, self._position)

    def _request_ahead(self, link: Link, window: FlowControl, piece: StatePiece) -> None:
        """Request the chunks after ``piece``, assuming that each is as large."""
        window.piece_bytes = size = len(piece.data)
        if asked := self._asked.pop(piece.position, None):
            window.on_answered(asked[0], anyio.current_time() - asked[1])
        for ahead in range(max(_AHEAD_MIN, min(window.width, piece.asks_max))):
            if (position := self._position + ahead * size) not in self._asked:
                self._write(link, position)

    def _write(self, link: Link, position: int) -> None:
        self._asked[position] = len(self._asked) + 1, anyio.current_time()
        link.write(encode_frame(Kind.CLIENT, [FetchState(self.snapshot, position)]))

    async def _next(self, link: Link) -> StatePiece:
        """Wait for the next chunk, or for the first chunk of a different snapshot."""
        while True:
            while self._unread:
                match message := self._unread.popleft():
                    case RequestRefused():
                        error = NotAllowed if message.code == NOT_ALLOWED else Refused
                        raise error(f"{self._address} refused the snapshot download: {message.reason}")
                    case Pong():
                        self._pong_at_s = anyio.current_time()
                    case StatePiece() if message.applied_through < self._at_least:
                        await self._request_newer(link, message)
                    case StatePiece():
                        if self._accept(message):
                            return message
            received_bytes = link.bytes_received
            with anyio.move_on_after(_ASK_AGAIN_S):
                self._unread += node_messages(await link.receive())
                continue
            if link.is_inside_frame and link.bytes_received > received_bytes:
                # The chunk is arriving. A repeated request would only slow the link down.
                self._received_at_s = anyio.current_time()
                continue
            self._raise_if_timed_out(HANGS)
            link.write(encode_frame(Kind.CLIENT, [Ping(0)]))
            self._request_next(link)

    async def _request_newer(self, link: Link, piece: StatePiece) -> None:
        if anyio.current_time() > self._download_start_s + NEWER_S:
            raise overdue(self._address, piece.applied_through, self._at_least)
        self._received_at_s = anyio.current_time()
        await anyio.sleep(_PAUSE_S)
        self._request_next(link)

    def _accept(self, piece: StatePiece) -> bool:
        """Accept a snapshot chunk if it is the next one expected, and return whether it was accepted.

        Duplicates, which a repeated request produces, are ignored.
        """
        expected_position = self._position
        if piece.snapshot != self.snapshot:
            self._asked.clear()
            expected_position = 0
        if piece.position != expected_position:
            return False
        self.snapshot = piece.snapshot
        self._position = piece.position + len(piece.data)
        self._received_at_s = anyio.current_time()
        return True


def overdue(whose: str, applied_through: int, at_least: int) -> Unavailable:
    """Return the error for a node whose durable state did not reach slot ``at_least`` in time."""
    return Unavailable(
        f"{whose} has not made its state durable for {NEWER_S:.0f} s: it is at slot {applied_through:,}, not yet at "
        f"{at_least:,}. Is its disk slow, or full?"
    )
