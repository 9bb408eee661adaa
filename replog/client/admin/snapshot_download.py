"""Reads a node's whole state over a connection of its own, as a backup keeps it, while the node goes on.

Two pieces are asked for at any time, so that the node makes one while the other is on its way and taken in. A link that
breaks is made again, and the snapshot read on, as long as the node keeps it.
"""

from __future__ import annotations

from collections.abc import AsyncGenerator

import anyio

from replog.errors import NotAllowed, Refused, Unavailable
from replog.net.dial import dial, in_words
from replog.net.link import Link, LinkClosed
from replog.net.tls.credentials import TlsChoice, credentials_of
from replog.wire.client_messages import NOT_ALLOWED, FetchState, RequestRefused, StatePiece
from replog.wire.codec import VISITOR_NAME, FrameError, Kind, decode_payload, encode_frame
from replog.wire.link_progress import HANGS

_ASK_AGAIN_S = 1.0
"""A node that lacked something for a piece has forgotten that it was asked."""
_PAUSE_S = 0.2
NEWER_S = 60.0
"""So long a node may take to make durable what it has applied: it is a second's work, or a slow disk's."""
_AHEAD = 2
"""Pieces on their way; a node lets a client wait for so many."""
_LINK_ERRORS = (OSError, TimeoutError, LinkClosed, FrameError)


class StateReader:
    """One reading of one node's state.

    Parameters
    ----------
    address: the node's ``host:port``.
    at_least: the slot that the state must have come to; a node makes its state durable some times a second.
    timeout_s: how long nothing may come, not even a part of a piece, before it is given up.
    tls: as for ``connect``.
    """

    def __init__(self, address: str, *, at_least: int = 0, timeout_s: float = 10.0, tls: TlsChoice = None) -> None:
        self._address = address
        self._at_least = at_least
        self._timeout_s = timeout_s
        self._credentials = credentials_of(tls)
        self.snapshot = b""
        """The name of what is being read."""
        self._position = 0
        self._asked_to = 0
        """The position behind the last piece that was asked for, if all are as large as the one that came last."""
        self._began_s = self._heard_at_s = 0.0

    async def pieces(self) -> AsyncGenerator[StatePiece, None]:
        """Every piece in its order; one at position 0 begins a snapshot, and what came before it is of no use.

        Raises
        ------
        Refused: the node does not let this client read its state.
        Unavailable: nothing came for ``timeout_s``, or nothing new enough for a minute.
        """
        self._began_s = self._heard_at_s = anyio.current_time()
        while True:
            try:
                link, _welcome = await dial(self._address, b"", VISITOR_NAME, credentials=self._credentials)
                try:
                    self._ask(link)
                    while True:
                        piece = await self._next(link)
                        if not piece.is_last:
                            self._ask_ahead(link, len(piece.data))
                        yield piece
                        if piece.is_last:
                            return
                finally:
                    link.close()
            except _LINK_ERRORS as error:
                self._give_up_or_go_on(in_words(error))
            await anyio.sleep(_PAUSE_S)

    def _give_up_or_go_on(self, problem: str) -> None:
        if anyio.current_time() > self._heard_at_s + self._timeout_s:
            raise Unavailable(f"{self._address} gives no more of its state: {problem}.")

    def _ask(self, link: Link) -> None:
        """Begin, or begin anew, with what is missing next: how large it is, is seen when it comes."""
        self._asked_to = 0
        self._write(link, self._position)

    def _ask_ahead(self, link: Link, size: int) -> None:
        """A piece has come; those behind it are probably as large."""
        self._asked_to = max(self._asked_to, self._position)
        while self._asked_to < self._position + _AHEAD * size:
            self._write(link, self._asked_to)
            self._asked_to += size

    def _write(self, link: Link, position: int) -> None:
        link.write(encode_frame(Kind.CLIENT, [FetchState(self.snapshot, position)]))

    async def _next(self, link: Link) -> StatePiece:
        """The piece that comes next, or the first one of another snapshot."""
        while True:
            received_bytes = link.bytes_received
            with anyio.move_on_after(_ASK_AGAIN_S):
                for _, payload in await link.receive():
                    for message in decode_payload(Kind.NODE, payload, list):
                        if isinstance(message, RequestRefused):
                            error = NotAllowed if message.code == NOT_ALLOWED else Refused
                            raise error(f"{self._address}: {message.reason}")
                        if not isinstance(message, StatePiece):
                            continue
                        if message.applied_through < self._at_least:
                            await self._ask_for_newer(link, message)
                        elif self._takes(message):
                            return message
                continue
            if link.is_inside_frame and link.bytes_received > received_bytes:
                self._heard_at_s = anyio.current_time()  # it is on its way: once more would make a slow link slower
                continue
            self._give_up_or_go_on(HANGS)
            self._ask(link)

    async def _ask_for_newer(self, link: Link, piece: StatePiece) -> None:
        if anyio.current_time() > self._began_s + NEWER_S:
            raise overdue(self._address, piece.applied_through, self._at_least)
        self._heard_at_s = anyio.current_time()
        await anyio.sleep(_PAUSE_S)
        self._ask(link)

    def _takes(self, piece: StatePiece) -> bool:
        """Whether it is the next one; a piece that was asked for twice comes twice."""
        is_other = piece.snapshot != self.snapshot
        if is_other:
            self._asked_to = 0
        if piece.position != (0 if is_other else self._position):
            return False
        self.snapshot, self._position = piece.snapshot, piece.position + len(piece.data)
        self._heard_at_s = anyio.current_time()
        return True


def overdue(whose: str, applied_through: int, at_least: int) -> Unavailable:
    """What to say of a state that does not become new enough."""
    return Unavailable(
        f"{whose} has not made its state durable for {NEWER_S:.0f} s: it stands at slot {applied_through:,}, not at "
        f"{at_least:,} yet. Is its disk slow, or full?"
    )
