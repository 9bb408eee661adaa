"""The doors of a running node: what its links bring becomes events, checked; what is too much waits outside.

Never: let in bytes that can't be meant; look into what a message says beyond that.
"""

from __future__ import annotations

from typing import Protocol

import trio

from replog.net.link import Link
from replog.node.driver.driver import Driver
from replog.node.event_log import EventLog
from replog.node.interface.events import (
    ClientClosed,
    ClientMessages,
    ClientsLookedAt,
    Event,
    LinkDrained,
    PeerArriving,
    PeerClosed,
    PeerMessages,
    PeerOpened,
    RefusedByPeer,
)
from replog.node.interface.validation import BallotBound, check_client_messages
from replog.node.settings import ReplicaConfig
from replog.node.transport.transport import Transport
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.membership import ADDRESS_CHARACTERS_MAX
from replog.paxos.messages import Message
from replog.paxos.watermark import Watermark
from replog.storage.log.interface import Identity
from replog.wire.client_messages import ClientMessage, Pong
from replog.wire.codec import Hello, Kind, Welcome, encode_frame
from replog.wire.principal import ANONYMOUS, Principal

from .handshake import Handshake

_BUSY_WORD_INTERVAL_S = 0.1


class Inside(Protocol):
    """The node behind the doors."""

    driver: Driver
    identity: Identity
    config: ReplicaConfig
    transport: Transport

    @property
    def log(self) -> EventLog: ...

    def put(self, event: Event) -> None: ...

    def put_at_once(self, event: Event) -> None: ...


class LinkHandler:
    """Satisfies ``links.Handler`` and ``ports.ClientPort``."""

    def __init__(self, node: Inside) -> None:
        self._node = node
        self.admission: Handshake
        self._horizon: BallotBound
        self._genesis = b""
        self._clients: dict[int, Link] = {}
        self._clients_met = 0
        self._held_up: dict[int, trio.Event] = {}

    def open(self, admission: Handshake) -> None:
        """From here on somebody may knock."""
        self.admission = admission
        self._note_genesis()
        self._horizon = BallotBound(self._node.driver.replica)

    # --- ``ports.ClientPort`` ---

    def find(self, client: int) -> Link | None:
        return self._clients.get(client)

    # --- ``links.Handler`` ---

    def admit(self, hello: Hello) -> str:
        return self.admission.refusal_of(hello)

    def welcome(self, refusal: str, principal: Principal = ANONYMOUS, node: int = 0) -> Welcome:
        return self.admission.welcome(refusal, principal, node)

    def on_peer_opened(self, peer: NodeId, remembered: Watermark, *, is_proved: bool) -> None:
        self._node.log.info("peer_connected", peer=node_name(peer))
        self._node.put(PeerOpened(peer, remembered, is_proved))

    def on_peer_refusal(self, peer: NodeId, welcome: Welcome) -> None:
        if welcome.cluster != self._node.identity.cluster:
            return
        # Earlier releases send no refusal code. The text only starts an inquiry and decides nothing.
        is_about_incarnation = welcome.refusal.startswith(
            f"{node_name(self._node.identity.node)} has another incarnation"
        )
        address = dict(welcome.members).get(peer, "")[:ADDRESS_CHARACTERS_MAX]
        self._node.put(RefusedByPeer(peer, address, is_about_incarnation))

    def on_peer_messages(self, peer: NodeId, messages: list[Message]) -> None:
        """A peer waits for what comes of this, so the turn is taken at once; what clients send gathers.

        Raises ``FrameError`` at a message that can't be meant; nothing of its frame is taken.
        """
        self._horizon.check(peer, messages)
        self._node.put_at_once(PeerMessages(peer, messages))

    def on_peer_arriving(self, peer: NodeId) -> None:
        self._node.put(PeerArriving(peer))

    def on_peer_closed(self, peer: NodeId) -> None:
        self._node.log.info("peer_disconnected", peer=node_name(peer))
        self._node.put(PeerClosed(peer))

    def on_client_opened(self, link: Link) -> None:
        self._clients_met += 1
        link.number = self._clients_met
        self._clients[link.number] = link
        link.on_drained = lambda: self._node.put(LinkDrained(link.number))
        self._node.put(self.admission.opened(link.number, link.principal))

    def on_client_closed(self, link: Link) -> None:
        del self._clients[link.number]
        self._node.put(ClientClosed(link.number))

    def on_client_messages(self, link: Link, messages: list[ClientMessage]) -> None:
        """Raises ``FrameError`` at a message that can't be answered; nothing of its frame is taken."""
        check_client_messages(messages)
        event = ClientMessages(link.number, messages)
        if len(self._clients) == 1:
            self._node.put_at_once(event)  # there is nobody to wait for
        else:
            self._node.put(event)

    def _note_genesis(self) -> None:
        """A state that was removed can't tell it any more."""
        self._genesis = self._node.driver.applier.genesis
        self.admission.memory.note_genesis(self._genesis)

    def _greet_again(self) -> None:
        """Whoever is of another cluster with the same name hears it, and is heard no more."""
        self._note_genesis()
        for peer, link in tuple(self._node.transport.peer_links.items()):
            refusal = self.admission.stranger(peer, link.lineage)
            link.write(encode_frame(Kind.WELCOME, self.welcome(refusal, node=peer)))
            if refusal:
                self._node.transport.reset(peer)

    # --- too much ---

    def on_turn_taken(self) -> None:
        """There may be room again, and the node may know now with which command its cluster began."""
        if self._node.driver.applier.genesis != self._genesis:
            self._greet_again()
        if not self._held_up:
            return
        serving, now_s = self._node.driver.serving, trio.current_time()
        for client, event in self._held_up.items():
            if not serving.held_up_s(client, now_s):
                event.set()

    async def wait_for_room(self, link: Link) -> None:
        """The client hears now and then that this node lives: it must not take one that is busy for one that hangs."""
        serving = self._node.driver.serving
        if not serving.held_up_s(link.number, self._node.driver.now_s):
            return
        word_s = trio.current_time() + _BUSY_WORD_INTERVAL_S
        while (wait_s := serving.held_up_s(link.number, now_s := trio.current_time())) > 0:
            if now_s >= word_s:
                link.write(encode_frame(Kind.NODE, [Pong(0)]))
                word_s = now_s + _BUSY_WORD_INTERVAL_S
            event = self._held_up[link.number] = trio.Event()
            try:
                with trio.move_on_after(min(wait_s, word_s - now_s)):
                    await event.wait()
            finally:
                del self._held_up[link.number]

    async def look_at_clients_forever(self) -> None:
        while True:
            await trio.sleep(self._node.config.node.idle_timeout_s / 4)
            self._node.put(ClientsLookedAt())
