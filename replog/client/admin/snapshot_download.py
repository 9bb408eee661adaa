"""Download a snapshot of a running node's state, in the backup format, over a dedicated connection.

Two chunk requests are kept in flight, so that the node prepares one chunk while the other is transferred. After a lost
connection, the download resumes if the node still has the snapshot open.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator

import anyio

from replog.errors import NotAllowed, Refused, Unavailable
from replog.net.dial import dial, in_words
from replog.net.link import Link, LinkClosed
from replog.net.tls.credentials import TlsChoice, credentials_of
from replog.wire.client_messages import NOT_ALLOWED, FetchState, RequestRefused, StatePiece
from replog.wire.codec import ONE_SHOT_CLIENT_NAME, FrameError, Kind, decode_payload, encode_frame
from replog.wire.connection_byte_counters import HANGS

_ASK_AGAIN_S = 1.0
"""A chunk request is repeated after this long, because a node that is short of resources drops it."""
_PAUSE_S = 0.2
NEWER_S = 60.0
"""How long to wait for a node to flush its applied state to disk. That normally takes about a second."""
_AHEAD = 2
"""The number of chunk requests in flight, which is as many as a node queues per client."""
_LINK_ERRORS = (OSError, TimeoutError, LinkClosed, FrameError)


class StateReader:
    """One download of one node's state.

    Args:
        address: The node's ``host:port``.
        at_least: The slot that the snapshot must include. A node flushes its state at least every few seconds.
        timeout_s: Give up after this long without receiving any snapshot data.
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
        self._requested_to = 0
        """The end offset of the last requested chunk, assuming that all chunks are as large as the latest one."""
        self._began_s = self._received_at_s = 0.0

    async def pieces(self) -> AsyncGenerator[StatePiece, None]:
        """Yield the snapshot's chunks in order. A chunk at position 0 starts a new snapshot; discard all earlier
        chunks.

        Raises:
            Refused: The node does not allow this client to read its state.
            Unavailable: No data arrived for ``timeout_s``, or the snapshot did not reach ``at_least`` within a minute.
        """
        self._began_s = self._received_at_s = anyio.current_time()
        while True:
            try:
                link, _welcome = await dial(self._address, b"", ONE_SHOT_CLIENT_NAME, credentials=self._credentials)
                try:
                    self._request_next(link)
                    while True:
                        piece = await self._next(link)
                        if not piece.is_last:
                            self._request_ahead(link, len(piece.data))
                        yield piece
                        if piece.is_last:
                            return
                finally:
                    link.close()
            except _LINK_ERRORS as error:
                self._raise_if_timed_out(in_words(error))
            await anyio.sleep(_PAUSE_S)

    def _raise_if_timed_out(self, problem: str) -> None:
        if anyio.current_time() > self._received_at_s + self._timeout_s:
            raise Unavailable(f"the snapshot download from {self._address} has stalled: {problem}.")

    def _request_next(self, link: Link) -> None:
        """Request only the next missing snapshot chunk. Further chunks are requested once the chunk size is known."""
        self._requested_to = 0
        self._write(link, self._position)

    def _request_ahead(self, link: Link, size: int) -> None:
        """Pipeline the download by requesting upcoming snapshot chunks, assuming that each has ``size`` bytes."""
        self._requested_to = max(self._requested_to, self._position)
        while self._requested_to < self._position + _AHEAD * size:
            self._write(link, self._requested_to)
            self._requested_to += size

    def _write(self, link: Link, position: int) -> None:
        link.write(encode_frame(Kind.CLIENT, [FetchState(self.snapshot, position)]))

    async def _next(self, link: Link) -> StatePiece:
        """Wait for the next chunk, or for the first chunk of a different snapshot."""
        while True:
            received_bytes = link.bytes_received
            with anyio.move_on_after(_ASK_AGAIN_S):
                for _, payload in await link.receive():
                    for message in decode_payload(Kind.NODE, payload, list):
                        if isinstance(message, RequestRefused):
                            error = NotAllowed if message.code == NOT_ALLOWED else Refused
                            raise error(f"{self._address} refused the snapshot download: {message.reason}")
                        if not isinstance(message, StatePiece):
                            continue
                        if message.applied_through < self._at_least:
                            await self._request_newer(link, message)
                        elif self._accept(message):
                            return message
                continue
            if link.is_inside_frame and link.bytes_received > received_bytes:
                # The chunk is arriving. A repeated request would only slow the link down.
                self._received_at_s = anyio.current_time()
                continue
            self._raise_if_timed_out(HANGS)
            self._request_next(link)

    async def _request_newer(self, link: Link, piece: StatePiece) -> None:
        if anyio.current_time() > self._began_s + NEWER_S:
            raise overdue(self._address, piece.applied_through, self._at_least)
        self._received_at_s = anyio.current_time()
        await anyio.sleep(_PAUSE_S)
        self._request_next(link)

    def _accept(self, piece: StatePiece) -> bool:
        """Accept a snapshot chunk if it is the next one expected, and return whether it was accepted.

        Duplicates, which a repeated request produces, are ignored.
        """
        is_other = piece.snapshot != self.snapshot
        if is_other:
            self._requested_to = 0
        if piece.position != (0 if is_other else self._position):
            return False
        self.snapshot, self._position = piece.snapshot, piece.position + len(piece.data)
        self._received_at_s = anyio.current_time()
        return True


def overdue(whose: str, applied_through: int, at_least: int) -> Unavailable:
    """Return the error for a node whose durable state did not reach slot ``at_least`` in time."""
    return Unavailable(
        f"{whose} has not made its state durable for {NEWER_S:.0f} s: it is at slot {applied_through:,}, not yet at "
        f"{at_least:,}. Is its disk slow, or full?"
    )
