"""Answer on the node's port and on the admin port while the node has a blank directory.

Other candidates receive what this one has published. Commands such as ``replog status`` receive the reason for the
wait. The connections of ordinary clients and of members are closed, so they treat the node as down.
"""

import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import Final

import msgspec
import trio

from replog.net.link import Link, LinkClosed
from replog.node.monitoring.health import Check
from replog.node.tls_policy import TlsPolicy
from replog.node.transport.transport import accepted
from replog.wire.client_messages import RequestRefused, Status, StatusRequest
from replog.wire.codec import (
    HELLO_BYTES_MAX,
    ONE_SHOT_CLIENT_NAME,
    FrameError,
    Hello,
    Kind,
    Welcome,
    decode_payload,
    encode_frame,
)
from replog.wire.version_negotiation import CLIENT_PROFILE

from .decision import Candidate
from .requests import ASK_TIMEOUT_S, CANDIDATE_PART

CONNECTIONS_MAX: Final = 64
"""Above this number, the oldest connection is closed."""


class CandidateListener:
    """Answers peers and health probes while a node's data directory is not formatted yet.

    It also implements ``node.admin_http.routes.Source``.

    Args:
        published: What this node tells others about itself. The owner replaces the attribute between its polls.
        on_member_called: Receives the handshake of a member of this cluster that connected to this node.
    """

    def __init__(
        self, cluster: bytes, trust: TlsPolicy, published: Candidate, on_member_called: Callable[[Hello], None]
    ) -> None:
        self.published = published
        self.reason = "it has not asked the founders yet"
        """Why the candidate is waiting."""
        self._cluster = cluster
        self._trust = trust
        self._on_member_called = on_member_called
        self._links: dict[Link, None] = {}
        """The open connections as an ordered set, oldest first."""

    async def run(self, listeners: Sequence[trio.SocketListener]) -> None:
        """Accept connections until cancelled."""
        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(self._accept_forever, listener, nursery)

    async def _accept_forever(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        """Serve each new connection in a task. Above ``CONNECTIONS_MAX``, close the oldest connection."""
        while True:
            try:
                sockets = await accepted(listener)
            except OSError:  # no file descriptor is left
                await trio.sleep(0.05)
                continue
            for sock in sockets:
                try:
                    link = Link(sock, frozenset({Kind.HELLO}), payload_bytes_max=HELLO_BYTES_MAX)
                except OSError:  # the other end has already reset the connection
                    sock.close()
                    continue
                self._links[link] = None
                if len(self._links) > CONNECTIONS_MAX:
                    self._close(next(iter(self._links)))
                nursery.start_soon(self._serve, link)

    def _close(self, link: Link) -> None:
        self._links.pop(link, None)
        link.close()

    async def _serve(self, link: Link) -> None:
        try:
            with suppress(LinkClosed, FrameError), trio.move_on_after(ASK_TIMEOUT_S):
                await self._trust.on_accepted(link)
                hello = decode_payload(Kind.HELLO, (await link.receive())[0][1], Hello)
                if not hello.node and hello.name == ONE_SHOT_CLIENT_NAME:
                    await self._answer(link, hello)
                elif hello.node and hello.cluster == self._cluster and link.principal.kind != "client":
                    self._on_member_called(hello)
        finally:
            self._close(link)

    async def _answer(self, link: Link, hello: Hello) -> None:
        """Complete the handshake, and answer one request for this candidate's status. Refuse any other request."""
        is_foreign = hello.cluster not in (b"", self._cluster)
        refusal = f"it waits for cluster {self._cluster.hex()}, not {hello.cluster.hex()}" if is_foreign else ""
        link.expect(frozenset({Kind.CLIENT}), HELLO_BYTES_MAX)
        welcome = Welcome(
            self._cluster, 0, self.published.incarnation, refusal, is_leading=False, profile=CLIENT_PROFILE
        )
        link.write(encode_frame(Kind.WELCOME, welcome))
        if not refusal:
            match decode_payload(Kind.CLIENT, (await link.receive())[0][1], list):
                case [StatusRequest(request, part)] if part == CANDIDATE_PART:
                    link.write(encode_frame(Kind.NODE, [Status(request, msgspec.json.encode(self.published))]))
                case _:
                    link.write(encode_frame(Kind.NODE, [RequestRefused(0, "bootstrap", self._problem)]))
        await link.flush()

    @property
    def _problem(self) -> str:
        return f"its data directory is empty, and it waits: {self.reason}"

    # --- ``node.admin_http.routes.Source`` ---

    def metrics(self) -> str:
        return ""

    def is_alive(self) -> Iterable[Check]:
        return ()

    def is_ready(self, *, is_strict: bool) -> Iterable[Check]:
        return [Check("bootstrap", bool(self._problem), self._problem)]

    async def status(self) -> bytes:
        return json.dumps({"schema": 1, "waiting": self.reason, "nodes": {}}).encode()

    history = status
