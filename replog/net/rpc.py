"""Puts one question to one node over a connection of its own, and says in words why there was no answer.

Commands that look after a cluster speak to nodes one by one, not through the client that looks for the leader: a node
that hangs must cost its own row in a table and nothing else.

Never: look for the leader.
"""

from __future__ import annotations

import math
from typing import Generic, TypeVar

import anyio
import attrs

from replog.paxos.effects import Refusal
from replog.wire.client_messages import TOO_LARGE, ClientMessage, NodeMessage, NotLeader, QueryRefused, RequestRefused
from replog.wire.codec import VISITOR_NAME, FrameError, Kind, Welcome, decode_payload, encode_frame
from replog.wire.link_progress import HANGS

from .dial import DIAL_TIMEOUT_S, STILL_LOOKING, connected_socket, greet, in_words, told_address
from .link import Link, LinkClosed, Untrusted
from .resolver import NAMES
from .tls.credentials import Credentials, TlsChoice, credentials_of

Reply = TypeVar("Reply", bound=NodeMessage)


@attrs.frozen(kw_only=True)
class Answer(Generic[Reply]):
    """What came of a question.

    Parameters
    ----------
    welcome: who answered the connection, if anybody did.
    reply: the answer itself, or None.
    problem: why there is none, in a few words; empty if there is one.
    code: of a refused question, as in ``RequestRefused``; empty if that was not refused.
    is_refusal: somebody is there, and there is no answer because one end does not accept the other, or the question.
    """

    address: str
    welcome: Welcome | None
    reply: Reply | None
    problem: str
    code: str = ""
    is_refusal: bool = False


async def ask(
    address: str,
    question: ClientMessage,
    *wanted: type[Reply],
    timeout_s: float,
    tls: TlsChoice | Credentials = None,
    cluster: bytes = b"",
) -> Answer[Reply]:
    """Ask the node at ``address`` one question; the first message of a wanted kind is the answer.

    Never raises for what the network or a node does; an address that can't be may have been told by one.

    Parameters
    ----------
    cluster: a node of another one refuses; empty: whoever is there is asked.

    Raises
    ------
    ConfigError: what ``tls`` names can't be used.
    """
    visit = _Visit(credentials_of(tls), cluster)
    reply: Reply | None = None
    problem, is_refusal = "", False
    host = ""
    try:
        host, port = told_address(address)
        with anyio.fail_after(timeout_s):
            reply = await visit.ask(host, port, question, wanted)
    except TimeoutError as error:
        on_the_way = STILL_LOOKING if NAMES.is_unanswered(host) else in_words(error)
        problem = HANGS if visit.is_connected else on_the_way
    except (OSError, LinkClosed, FrameError) as error:
        problem, is_refusal = in_words(error), isinstance(error, Untrusted)
    finally:
        if visit.link is not None:
            visit.link.close()
    if visit.welcome is not None and visit.welcome.refusal:
        problem, is_refusal = visit.welcome.refusal, True
    if visit.refusal is not None:
        problem, is_refusal = visit.refusal.reason, True
    code = visit.refusal.code if visit.refusal else ""
    return Answer(
        address=address, welcome=visit.welcome, reply=reply, problem=problem, code=code, is_refusal=is_refusal
    )


class _Visit:
    """One connection: greets, asks, waits for the reply that belongs to the question."""

    def __init__(self, credentials: Credentials | None, cluster: bytes) -> None:
        self._credentials = credentials
        self._cluster = cluster
        self.is_connected = False
        """Whether the machine took the connection; a process that hangs lets it."""
        self.welcome: Welcome | None = None
        self.link: Link | None = None
        self.refusal: RequestRefused | QueryRefused | None = None

    async def ask(self, host: str, port: int, question: ClientMessage, wanted: tuple[type[Reply], ...]) -> Reply | None:
        """The reply, or None if the node refused the connection or the question."""
        self.link, self.welcome = await self._greet(host, port)
        if self.welcome.refusal:
            return None
        frame = encode_frame(Kind.CLIENT, [question])
        if 0 < self.welcome.submission_bytes_max < len(frame):
            self.refusal = _too_large(len(frame), self.welcome.submission_bytes_max)
            return None
        self.link.write(frame)
        await self.link.flush()
        while True:
            for _, payload in await self.link.receive():
                for message in decode_payload(Kind.NODE, payload, list):
                    if isinstance(message, wanted):
                        return message
                    if isinstance(message, RequestRefused | QueryRefused):
                        if message.code == Refusal.NOT_LEADER.value and NotLeader in wanted:
                            continue  # who does is said behind it
                        self.refusal = message
                        return None

    async def _greet(self, host: str, port: int) -> tuple[Link, Welcome]:
        """At one of the name's addresses after the other: at the first there may be a tunnel with nobody behind it."""
        tried = 0
        while True:
            sock = await connected_socket(host, port)
            self.is_connected = True
            tried += 1
            is_last = tried >= NAMES.count(host)
            try:
                with anyio.fail_after(math.inf if is_last else DIAL_TIMEOUT_S):
                    link, welcome = await greet(sock, self._cluster, VISITOR_NAME, self._credentials)
            except (OSError, LinkClosed, FrameError):
                if is_last:
                    raise
            else:
                if not welcome.refusal:
                    NAMES.put_first(host, sock)
                return link, welcome


def _too_large(frame_bytes: int, bytes_max: int) -> RequestRefused:
    """What the node would answer by ending the connection."""
    reason = (
        f"a question of {frame_bytes:,} bytes is above the limit of {bytes_max:,}; make it shorter, or raise "
        "command_bytes_max and batch_bytes_max on every node"
    )
    return RequestRefused(0, TOO_LARGE, reason)
