"""Links between nodes and from clients: who may connect, who connects to whom, and what happens when a link ends.

It knows hellos and frames, not what a message means. There is one TCP connection for each pair of nodes; who
dials says ``reach``. A link that brings anything unexpected is dropped and counted, logged now and then, and nothing
else happens. How many links there may be says ``places``, how much is kept for them ``net.memory_budget``. Whether a link
that brings nothing is dead, the driver judges (``silence``); the kernel, which takes its time, is the second line.

Who has connected: all of them at once, as trio would take one in a round of the event loop.

In a round there is a step of somebody's handshake. So whoever sends hellos faster than that would fill the queue of the
system, which knows no hosts, and keep out everybody else with it.

Never: keep a socket open that nobody is told of.

Frames that take longer than a moment to come: how long they may, and who hears of it meanwhile.
"""

from __future__ import annotations

import math
import socket
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

import trio

from replog.errors import StorageError, error_text
from replog.net.link import Link, LinkClosed, Untrusted, address_of
from replog.net.memory_budget import Budget
from replog.node.event_log import SteadyLog
from replog.node.interface.address_book import Route
from replog.node.settings import TransportOptions
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.messages import Message
from replog.paxos.shared.peers import GUESTS_MAX
from replog.paxos.watermark import Watermark
from replog.process.logger import Logger
from replog.wire.client_messages import ClientMessage
from replog.wire.codec import (
    HELLO_BYTES_MAX,
    VISITOR_NAME,
    FrameError,
    Hello,
    Kind,
    Welcome,
    decode_payload,
    encode_frame,
    hello_of,
)
from replog.wire.principal import ANONYMOUS, Principal

from .authentication import Trust
from .connection_limits import ConnectionLimiter, take_places
from .dialer import PeerDialer
from .link_log import LinkLog

AT_ONCE_MAX: Final = 32
"""A round has other things to do."""


async def accepted(listener: trio.SocketListener) -> list[socket.socket]:
    """At least one plain, non-blocking socket. Raises ``OSError``."""
    found = [_socket_of(await listener.accept())]
    port = socket.socket(fileno=listener.socket.fileno())  # borrowed for a moment
    try:
        while len(found) < AT_ONCE_MAX:
            found.append(port.accept()[0])
            found[-1].setblocking(False)
    except OSError:
        pass  # nobody else, or no descriptor is left: the next call says which
    finally:
        port.detach()
    return found


def _socket_of(stream: trio.SocketStream) -> socket.socket:
    """The plain socket under a trio stream; the stream is not used any more."""
    plain = socket.socket(fileno=stream.socket.detach())
    plain.setblocking(False)
    return plain


_TOLD_EACH_S = 0.05
"""Of a frame that takes less nobody hears before it is whole."""


def to_nobody() -> None:
    """A client is not missed."""


async def rest_of_frame(link: Link, patience_s: float, on_arriving: Callable[[], None]) -> Sequence[tuple[Kind, bytes]]:
    """A link may be silent for long between two frames, but not within one. Raises ``trio.TooSlowError``.

    Parameters
    ----------
    patience_s: by then something more has to come. How long a whole one takes is not limited: it may be many commands,
        and would come again over the same slow way, for ever; what is kept of it has its budget.
    on_arriving: called now and then while parts of it come.
    """
    told_at_s = trio.current_time()
    while True:
        with trio.fail_after(patience_s):
            frames = await link.receive_some()
        if frames:
            return frames
        if trio.current_time() >= told_at_s + _TOLD_EACH_S:
            told_at_s = trio.current_time()
            on_arriving()


log = Logger(__name__)

_HELLO = frozenset({Kind.HELLO})
_WELCOME_AND_ON = frozenset({Kind.WELCOME, Kind.PEER})
"""What a dialler may receive at once: the other end speaks as soon as it has said welcome."""
_PEER_OR_WELCOME = frozenset({Kind.PEER, Kind.WELCOME})
"""Who dialled may not like the welcome, and says why with one of its own; either end greets again when it knows more of
itself."""
_CLIENT = frozenset({Kind.CLIENT})
_BUDGET_WATCH_S = 1.0

Frames = Sequence[tuple[Kind, bytes]]


class Handler(Protocol):
    """The node, as its links see it. Every call is synchronous and quick."""

    def admit(self, hello: Hello) -> str:
        """Empty, or the reason why whoever says this hello is refused."""

    def welcome(self, refusal: str, principal: Principal = ANONYMOUS, node: int = 0) -> Welcome:
        """What to answer to a hello, of ``node`` or of a client (0)."""

    def on_peer_opened(self, peer: NodeId, remembered: Watermark, *, is_proved: bool) -> None: ...

    def on_peer_refusal(self, peer: NodeId, welcome: Welcome) -> None:
        """The other end of a link to ``peer`` has refused this node."""

    def on_peer_messages(self, peer: NodeId, messages: list[Message]) -> None: ...

    def on_peer_arriving(self, peer: NodeId) -> None: ...

    def on_peer_closed(self, peer: NodeId) -> None: ...

    def on_client_opened(self, link: Link) -> None: ...

    def on_client_messages(self, link: Link, messages: list[ClientMessage]) -> None: ...

    def on_client_closed(self, link: Link) -> None: ...

    async def wait_for_room(self, link: Link) -> None:
        """Until the node can take more from this client."""


class Transport:
    """All links of one node."""

    def __init__(
        self,
        node: NodeId,
        handler: Handler,
        options: TransportOptions,
        notes: LinkLog,
        budget: Budget,
        trust: Trust,
        *,
        member_count: int,
    ) -> None:
        self._node = node
        self._log = SteadyLog(log.bind(node=node_name(self._node)))
        self._peers: dict[NodeId, Link] = {}
        self.peer_links: Mapping[NodeId, Link] = self._peers  # for whoever only looks
        self._dialling = PeerDialer(
            notes,
            dial_timeout_s=options.dial_timeout_s,
            redial_first_s=options.redial_first_s,
            redial_max_s=options.redial_max_s,
            is_linked=self._peers.__contains__,
            serve=self._serve_dialled,
        )
        self._handler = handler
        self._options = options
        self.links: set[Link] = set()
        self._is_closed = False
        self._notes = notes
        self.trust = trust
        self.places = _places(options, member_count)
        self.budget = budget
        self.counts = notes.counts

    # --- sending ---

    def send(self, peer: NodeId, messages: Sequence[Message]) -> None:
        """All messages of a turn to one peer, in one frame; a peer that is away gets nothing."""
        link = self._peers.get(peer)
        if link is None or not link.write(encode_frame(Kind.PEER, messages)):
            self.counts["peer_frames_dropped"] += 1

    def bytes_received(self, peer: NodeId) -> int:
        """What has come over the link to this peer; -1 if there is none."""
        return self._peers[peer].bytes_received if peer in self._peers else -1

    def reset(self, peer: NodeId) -> None:
        """Close a link that is dead, with what it has to say: its reader ends, and whoever dials dials again."""
        link = self._peers.get(peer)
        if link is not None:
            self.counts["peer_links_reset"] += 1
            link.close()

    def follow(self, ways: Mapping[NodeId, Route]) -> None:
        """See ``ports.PeerPort``."""
        self._dialling.follow(ways)

    @property
    def peers_connected(self) -> frozenset[NodeId]:
        return frozenset(self._peers)

    def problem_with(self, peer: NodeId) -> str:
        """Why nothing is heard of a peer, in a few words."""
        return "does not answer" if peer in self._peers else self._notes.problems.get(peer, "not connected yet")

    def close(self) -> None:
        """The node has failed: say nothing more to anybody, and hear nothing."""
        self._is_closed = True
        for link in tuple(self.links):
            link.close()

    # --- running ---

    async def run(
        self, listeners: Sequence[trio.SocketListener], task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Accept and dial until cancelled."""
        async with trio.open_nursery() as nursery:
            for listener in listeners:
                nursery.start_soon(self._accept_forever, listener, nursery)
            self._dialling.run_in(nursery)
            nursery.start_soon(_watch_forever, self.budget)
            task_status.started()

    async def _serve(
        self,
        sock: socket.socket,
        peer: NodeId | None,
        kinds: frozenset[Kind],
        payload_bytes_max: int,
        buffer_bytes_max: int,
        greet: Callable[[Link], Awaitable[None]],
    ) -> None:
        """One link until it ends. What goes wrong with it is the end of it alone.

        Raises ``StorageError``: whom this node has met must not be forgotten.
        """
        link: Link | None = None
        other = address_of(sock)
        try:
            link = Link(
                sock,
                kinds,
                payload_bytes_max=payload_bytes_max,
                write_buffer_bytes_max=buffer_bytes_max,
                budget=self.budget if peer is None else None,
            )
            self.links.add(link)
            if not self._is_closed:
                await greet(link)
        except Untrusted as error:
            self._notes.of_end("refused", peer, other, str(error), is_warning=True)
        except (FrameError, LinkClosed, trio.TooSlowError) as error:
            self._notes.of_end("greeting", peer, other, str(error) or "timed out")
        except StorageError:
            raise
        except Exception as error:
            self._notes.of_end("failed", peer, other, error_text(error).decode(), is_warning=True)
        finally:
            if link is None:
                sock.close()
            else:
                self.links.discard(link)
                link.close()

    async def _serve_dialled(self, peer: NodeId, sock: socket.socket, on_greeted: Callable[[], None]) -> None:
        async def greet(link: Link) -> None:
            with trio.fail_after(self._options.greeting_timeout_s):
                await self.trust.on_dialled(link, peer)
                link.write(encode_frame(Kind.HELLO, hello_of(self._handler.welcome("", node=peer), peer)))
                frames = await link.receive()
            if frames[0][0] is not Kind.WELCOME:
                raise FrameError("the other end did not begin with a welcome")
            welcome = decode_payload(Kind.WELCOME, frames[0][1], Welcome)
            refusal = self._refusal_of(peer, welcome)
            if refusal:
                self._notes.of_peer("refused", peer, refusal, is_warning=True)
                link.write(encode_frame(Kind.WELCOME, self._handler.welcome(refusal)))
                return
            on_greeted()
            link.expect(_PEER_OR_WELCOME, self._options.peer_payload_bytes_max)
            await self._serve_peer(peer, link, frames[1:], welcome)

        options = self._options
        await self._serve(
            sock, peer, _WELCOME_AND_ON, options.peer_payload_bytes_max, options.peer_buffer_bytes_max, greet
        )

    def _refusal_of(self, peer: NodeId, welcome: Welcome) -> str:
        if welcome.refusal:
            self._handler.on_peer_refusal(peer, welcome)
        return welcome.refusal or _mistaken(welcome.node, peer) or self._handler.admit(hello_of(welcome))

    async def _accept_forever(self, listener: trio.SocketListener, nursery: trio.Nursery) -> None:
        while True:
            try:
                found = await accepted(listener)
            except OSError as error:
                self._notes.of_stranger("accept", "listener", str(error), is_warning=True)
                self.places.spare_one()
                await trio.sleep(0.05)
                continue
            for sock in found:
                nursery.start_soon(self._serve_accepted, sock)

    async def _serve_accepted(self, sock: socket.socket) -> None:
        guest: Link | None = None

        async def greet(link: Link) -> None:
            nonlocal guest
            guest = link
            self.places.receive(link)
            with trio.fail_after(self._options.greeting_timeout_s):
                await self.trust.on_accepted(link)
                frames = await link.receive()
            hello = decode_payload(Kind.HELLO, frames[0][1], Hello)
            refusal = self.trust.refusal_of(link, hello) or self._handler.admit(hello)
            refusal = refusal or _mistaken(self._node, hello.sought or self._node) or self._seat(link, hello)
            link.write(encode_frame(Kind.WELCOME, self._handler.welcome(refusal, link.principal, hello.node)))
            if refusal:
                claims = {"claims": node_name(NodeId(hello.node))} if hello.node in self._dialling.ways else {}
                self._notes.of_stranger("refused", link.peer_address, refusal, is_warning=True, **claims)
                if claims and hello.node not in self._peers:
                    self._notes.problems[NodeId(hello.node)] = refusal
            elif hello.node:
                self.places.leave(link)
                link.leave_budget()
                link.expect(_PEER_OR_WELCOME, self._options.peer_payload_bytes_max)
                await self._serve_peer(NodeId(hello.node), link, frames[1:], hello)
            else:
                link.expect(_CLIENT, self._options.client_payload_bytes_max)
                patience_s = self._options.greeting_timeout_s if self.places.is_visiting(link) else math.inf
                with trio.move_on_after(patience_s):
                    await self._serve_client(link, frames[1:])

        try:
            await self._serve(sock, None, _HELLO, HELLO_BYTES_MAX, self._options.client_buffer_bytes_max, greet)
        finally:
            if guest is not None:
                self.places.leave(guest)

    def _seat(self, link: Link, hello: Hello) -> str:
        """Empty, or why there is no place for whoever says this."""
        if hello.node:
            return self._seat_guest(NodeId(hello.node))
        refusal = self.places.seat(link, is_visitor=hello.name == VISITOR_NAME)
        self.counts["connections_max"] += bool(refusal)
        return refusal

    def _seat_guest(self, peer: NodeId) -> str:
        """A member needs nobody's leave; of others as many are heard as the core hears."""
        members = self._dialling.ways.keys()
        if peer in members or peer in self._peers or len(self._peers.keys() - members) < GUESTS_MAX:
            return ""
        return f"{GUESTS_MAX} nodes that are no members are linked already; try again later"

    # --- links in use ---

    async def _serve_peer(self, peer: NodeId, link: Link, first: Frames, greeting: Hello | Welcome) -> None:
        """One peer's link until it ends; a newer link to the same peer replaces an older one."""
        older = self._peers.pop(peer, None)
        if older is not None:
            older.close()
            self._handler.on_peer_closed(peer)
        self._peers[peer] = link
        self._notes.problems[peer] = "the link was lost"
        link.give_up_after(self._options.unacknowledged_timeout_s)
        link.lineage = greeting.lineage
        self._handler.on_peer_opened(peer, greeting.remembered, is_proved=link.principal is not ANONYMOUS)

        def take(frames: Frames) -> None:
            messages: list[Message] = []
            for kind, payload in frames:
                if kind is Kind.PEER:
                    messages += decode_payload(Kind.PEER, payload, list)
                    continue
                welcome = decode_payload(Kind.WELCOME, payload, Welcome)
                if refusal := self._refusal_of(peer, welcome):
                    self._notes.of_peer("refused", peer, refusal, is_warning=True)
                    raise LinkClosed("one end refused the other")
                link.lineage = welcome.lineage
            if messages:
                self._handler.on_peer_messages(peer, messages)

        try:
            await self._read(link, peer, first, take, None)
        finally:
            if self._peers.get(peer) is link:
                del self._peers[peer]
                self._dialling.on_link_ended()
                self._handler.on_peer_closed(peer)

    async def _serve_client(self, link: Link, first: Frames) -> None:
        self._handler.on_client_opened(link)

        def take(frames: Frames) -> None:
            for _, payload in frames:
                self._handler.on_client_messages(link, decode_payload(Kind.CLIENT, payload, list))

        try:
            await self._read(link, None, first, take, self._handler)
        finally:
            self._handler.on_client_closed(link)

    async def _read(
        self,
        link: Link,
        peer: NodeId | None,
        frames: Frames,
        take: Callable[[Frames], None],
        slowed_by: Handler | None,
    ) -> None:
        """Hand over frames until the link ends. A client waits while it or the node has too much to do."""
        other, patience_s = link.peer_address, self._options.frame_timeout_s
        on_arriving = to_nobody if peer is None else partial(self._handler.on_peer_arriving, peer)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(link.drain_forever)
            try:
                while True:
                    if frames:
                        if slowed_by is not None:  # a frame takes far more room once it is decoded
                            await slowed_by.wait_for_room(link)
                        take(frames)
                    if slowed_by is not None and link.unsent_bytes:
                        await link.wait_drained()
                    rest = rest_of_frame(link, patience_s, on_arriving) if link.is_inside_frame else link.receive_some()
                    frames = await rest
            except (FrameError, Untrusted, trio.TooSlowError) as error:
                reason = str(error) or "a frame was begun and not gone on with"
                self._notes.of_end("dropped", peer, other, reason, is_warning=True)
            except LinkClosed as error:
                self._log.debug("link_closed", other=other if peer is None else node_name(peer), reason=str(error))
            except Exception as error:
                self._notes.of_end("failed", peer, other, error_text(error).decode(), is_warning=True)
            link.close()
            nursery.cancel_scope.cancel()


async def _watch_forever(budget: Budget) -> None:
    while True:
        await trio.sleep(_BUDGET_WATCH_S)
        budget.look()


def _places(options: TransportOptions, member_count: int) -> ConnectionLimiter:
    return ConnectionLimiter(
        take_places(options.connections_max, member_count),
        a_name_max=options.name_connections_max,
        an_address_max=options.address_connections_max,
    )


def _mistaken(found: int, sought: int) -> str:
    """Empty, or that an address leads to another node than the one that is looked for there."""
    if found == sought:
        return ""
    return f"{node_name(NodeId(found))} answers at the address of {node_name(NodeId(sought))}"
