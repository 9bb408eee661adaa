"""The simulated links of one process to its peers: the driver's port for them, with weather.

A link stands until one end closes it. The other end hears of that, unless packets vanish on the way; then it is told
so the next time that something from it gets through, as a closed socket would, or has to notice for itself. Whoever is
to dial (``node.interface.address_book``) does so again and again, and is answered where packets go both ways, the other process runs at
that address, and neither end refuses the other.

Never: decide anything that the driver decides.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Mapping
from typing import TYPE_CHECKING

from replog.node.driver.identity_check import RETRY_INTERVAL_S
from replog.node.interface.address_book import Route
from replog.node.interface.events import (
    IdentityAnswered,
    IdentityUnanswered,
    PeerArriving,
    PeerMessages,
    RefusedByPeer,
    Remembered,
)
from replog.node.interface.validation import BallotBound
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.cluster_identity import Lineage
from replog.paxos.messages import Message
from replog.paxos.watermark import Watermark
from replog.sim.network import ARRIVING_S

if TYPE_CHECKING:
    from .host import Host

REDIAL_S = 0.3
ASKED_EACH_S = 0.25


class SimPeers:
    """Satisfies ``driver.PeerPort``."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._random = host.world.stream(f"dials {host.node} {host.life}")
        self._greeted: set[NodeId] = set()
        """Whom this end has had a link to: before that it says nothing there."""
        self._closed: set[NodeId] = set()
        """Whose link this end has closed, or knows closed, and that is not made anew."""
        self._ways: dict[NodeId, Route] = {}
        """Whom this end dials, at once or after a while."""
        self._received: defaultdict[NodeId, int] = defaultdict(int)
        self._horizon: BallotBound | None = None
        self._identity_requests: set[NodeId] = set()

    # --- ``driver.PeerPort`` ---

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        """Each message by itself, so that one may be lost or overtaken where a frame could not: that is worse."""
        host, target = self._host, self._host.peers[peer]
        is_closed = peer in self._closed or peer not in self._greeted
        for message in messages:
            host.messages_sent += 1
            host.checker.on_sent(host.node, host.life, host.disk, message)
            delays = [] if is_closed else host.network.delays(host.node, peer, message)
            if host.world.trace is not None:
                host.network.say_sent(host.node, peer, message, is_lost=not delays)
            if delays and target.is_up and host.network.weather.value_bytes_per_s:
                carried_s = host.network.carried_s(message)
                for number in range(1, math.ceil(carried_s / ARRIVING_S)):
                    part_s = delays[0] - carried_s + number * ARRIVING_S
                    target.later(part_s, target.peer_links.receive_part, host.node)
            for delay_s in delays:
                arriving = host.network.arriving(message)
                incarnation = host.disk.identity.incarnation
                host.world.after(delay_s, target.receive, target.life, host.node, incarnation, arriving)

    def bytes_received(self, peer: NodeId) -> int:
        """Messages, here."""
        return -1 if peer in self._closed else self._received[peer]

    def reset(self, peer: NodeId) -> None:
        self._host.count["link_reset"] += 1
        self._close(peer)
        self._tell_closed(peer)

    def follow(self, ways: Mapping[NodeId, Route]) -> None:
        before = self._ways
        self._ways = dict(ways)
        for peer in self._ways:
            if peer not in before and peer in self._closed:
                self._host.later(self._ways[peer].patience_s, self._dial, peer)

    # --- what comes ---

    def receive(self, sender: NodeId, message: Message) -> None:
        """At the door of the receiver. What an honest node says is never refused there: raises ``FrameError``."""
        if sender in self._closed:
            self._tell_closed(sender)
            return
        host = self._host
        if self._horizon is None:
            self._horizon = BallotBound(host.driver.replica)
        self._horizon.check(sender, [message])
        self._received[sender] += 1
        host.put(PeerMessages(sender, [message]))

    def receive_part(self, sender: NodeId) -> None:
        """Something of a long message has come."""
        if sender not in self._closed and not self._host.network.is_cut(sender, self._host.node):
            self._received[sender] += 1
            self._host.put(PeerArriving(sender))

    # --- a link's end, and the next one ---

    def _tell_closed(self, peer: NodeId) -> None:
        host, far = self._host, self._host.peers[peer]
        if far.is_up and not host.network.is_cut(host.node, peer):
            far.later(host.network.weather.delay_s, far.peer_links.on_closed_by, host.node, self)

    def on_closed_by(self, peer: NodeId, far_end: SimPeers) -> None:
        """The other end says so; of a link that is not this one any more, it says nothing."""
        if far_end is self._host.peers[peer].peer_links and far_end.has_closed(self._host.node):
            self._close(peer)

    def has_closed(self, peer: NodeId) -> bool:
        return peer in self._closed

    def _close(self, peer: NodeId) -> None:
        if peer in self._closed:
            return
        self._host.later(0.0, self._host.on_link_closed, peer)
        self.have_none(peer)

    def have_none(self, peer: NodeId) -> None:
        """There is no link; whoever is to dial does so."""
        if peer not in self._closed:
            self._closed.add(peer)
            if peer in self._ways:
                self._dial_later(peer)

    def _dial_later(self, peer: NodeId) -> None:
        delay_s = REDIAL_S * (0.1 + self._random.random()) + self._ways[peer].patience_s
        self._host.later(delay_s, self._dial, peer)

    def meet_all(self) -> None:
        """Its process starts: it is linked with whoever runs and can be reached."""
        host = self._host
        for peer in host.peers.values():
            if not peer.is_up:
                continue
            if self.meets(peer):
                host.later(host.network.weather.delay_s, host.on_link_opened, peer.node)
                peer.later(host.network.weather.delay_s, peer.on_link_opened, host.node)
            else:
                self.have_none(peer.node)
                peer.peer_links.have_none(host.node)

    def meets(self, far: Host) -> bool:
        """Whether a link comes about when both ends can be reached."""
        host = self._host
        is_wanted = far.node in self._ways or far.peer_links.dials(host.node)
        return is_wanted and not self.refuses(far) and not far.peer_links.refuses(host)

    def dials(self, peer: NodeId) -> bool:
        return peer in self._ways

    def refuses(self, far: Host) -> bool:
        own, version = self._host, far.driver.following.reach.version
        lineage, theirs = (Lineage.of(one.driver.applier.genesis, one.driver.replica.membership) for one in (own, far))
        return bool(
            own.driver.following.reach.refusal_of(far.node, far.disk.identity.incarnation, version)
            or lineage.refusal_of(own.node, far.node, theirs)
        )

    def _dial(self, peer: NodeId) -> None:
        host, far = self._host, self._host.peers[peer]
        if peer not in self._closed or peer not in self._ways:
            return
        is_there = far.is_up and not far.is_paused and far.address in self._ways[peer].addresses
        is_answered = is_there and host.network.can_connect(host.node, peer) and self.meets(far)
        if is_there and not host.is_paused and host.network.can_connect(host.node, peer):
            for one, other in ((host, far), (far, host)):
                if other.incarnation_of(one.node) != one.disk.identity.incarnation:
                    one.put(RefusedByPeer(other.node, other.address, is_about_incarnation=True))
        if not is_answered or host.is_paused or not host.knows(peer, far.disk.identity.incarnation):
            self._dial_later(peer)
            return
        host.say(lambda: f"-- {node_name(host.node)} dials {node_name(peer)}")
        if not far.peer_links.has_closed(host.node):
            far.on_link_closed(host.node)  # a newer link replaces an older one
        for one, other in ((host, far), (far, host)):
            one.on_link_opened(other.node)

    def remembered_by(self, peer: NodeId) -> Watermark:
        """What the other end tells in its greeting."""
        host = self._host
        return host.peers[peer].driver.replica.peers.remembered(host.node, host.first_incarnation)

    def ask_back(self, peer: NodeId) -> None:
        """At home, as often as it takes: a question is lost where packets do not go both ways."""
        host, far = self._host, self._host.peers[peer]
        if far.is_up and not far.is_paused and host.network.can_connect(host.node, peer):
            host.put(Remembered(peer, self.remembered_by(peer), host.world.now_s - far.started_at_s))
        else:
            host.later(ASKED_EACH_S, self.ask_back, peer)

    def ask_identity(self) -> None:
        """Send a request for each open inquiry that has none in flight, as ``node.runtime.identity_requests`` does."""
        host = self._host
        for peer in host.driver.identity_check.inquiries:
            if peer not in self._identity_requests:
                self._identity_requests.add(peer)
                host.later(host.network.weather.delay_s, self._answer_identity, peer)

    def _answer_identity(self, peer: NodeId) -> None:
        host, far = self._host, self._host.peers[peer]
        is_listening = far.is_up and host.network.can_connect(host.node, peer)
        if is_listening and not far.is_paused:
            host.put(
                IdentityAnswered(
                    peer,
                    responder=peer,
                    incarnation=far.incarnation_of(host.node),
                    is_removed=far.driver.replica.membership.was_removed(host.node),
                    genesis=far.driver.genesis,
                    uptime_s=host.world.now_s - far.started_at_s,
                    is_authenticated=False,
                )
            )
        else:
            host.put(IdentityUnanswered(peer, is_listening))
        host.later(RETRY_INTERVAL_S, self._identity_requests.discard, peer)

    def on_opened(self, peer: NodeId) -> None:
        """There is a new link."""
        self._closed.discard(peer)
        self._greeted.add(peer)
        self._host.network.renew(self._host.node, peer)
