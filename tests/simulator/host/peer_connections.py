"""The driver's connections to other nodes, implemented on the simulated network.

A connection stays open until one end closes it. The other end is notified unless a partition drops the notification. In
that case it finds out when one of its messages next gets through, as with a TCP reset, or through its own timeout.

The node that is responsible for connecting (see ``node.interface.address_book``) retries until packets flow in both
directions, the peer is running at the expected address, and neither end refuses the handshake. Both ends run the
production ``HandshakeDecision``.
"""

import math
from collections import defaultdict
from collections.abc import Mapping
from typing import Protocol

from msgspec.structs import replace

from replog.node.disk_guards.wiped_disk_detector import RETRY_INTERVAL_S, absence_from
from replog.node.handshake_decision import HandshakeDecision, incarnation_refusal, own_hello
from replog.node.interface.address_book import Route
from replog.node.interface.events import (
    IdentityAnswered,
    IdentityUnanswered,
    PeerArriving,
    PeerMessages,
    PeerProfileChanged,
    RefusedByPeer,
    WatermarkReported,
)
from replog.node.interface.validation import BallotBound
from replog.paxos.ballot import NodeId, node_name
from replog.paxos.disk_rollback import Watermark
from replog.paxos.messages import Message
from replog.wire.codec import Hello
from replog.wire.version_negotiation import Profile
from tests.simulator.network import ARRIVING_S, Network

from .context import HostContext
from .version_selection import PREVIOUS_RELEASE

REDIAL_S = 0.3
WATERMARK_RETRY_S = 0.25


class PeerHost(HostContext, Protocol):
    """The additional interface that ``SimPeers`` needs from the hosts at both ends of a connection."""

    address: str
    first_incarnation: bytes
    later_members: set[NodeId]
    started_at_s: float
    messages_sent: int
    network: Network
    peer_links: SimPeers

    @property
    def peers(self) -> Mapping[NodeId, PeerHost]:
        """All other hosts of the simulation."""

    @property
    def is_foreign(self) -> bool: ...

    def incarnation_of(self, peer: NodeId) -> bytes: ...

    def receive(self, run_number: int, sender: NodeId, incarnation: bytes, message: Message) -> None: ...

    def on_link_opened(self, peer: NodeId) -> None: ...

    def on_link_closed(self, peer: NodeId) -> None: ...


def _profile(host: PeerHost) -> Profile:
    profile = host.driver.upgrades.profile
    if host.release.is_previous:
        return replace(profile, release=PREVIOUS_RELEASE)
    return profile


def _hello(host: PeerHost) -> Hello:
    """Return what ``host`` says about itself in a handshake.

    It announces its first session options even if it runs with ``sessions_later``. So nodes with different limits stay
    connected, which is harsher than production and tests that only the limits in the log take effect.
    """
    return own_hello(host.disk.identity, host.options.sessions, host.driver, _profile(host))


class SimPeers:
    """One simulated process's connections to other nodes, from its start until it stops. Implements ``PeerPort``."""

    def __init__(self, host: PeerHost) -> None:
        self._host = host
        self._random = host.scheduler.stream(f"dials {host.node} {host.run_number}")
        self._handshaken: dict[NodeId, int] = {}
        """The peers that have completed a handshake, each with its run number then. Messages to others are dropped."""
        self._closed: set[NodeId] = set()
        """The peers whose connection this end knows to be closed and not yet reopened."""
        self._routes: dict[NodeId, Route] = {}
        """The peers that this node connects to, with their addresses and connect delays."""
        self._received: defaultdict[NodeId, int] = defaultdict(int)
        self._ballot_bound: BallotBound | None = None
        self._wiped_disk_probe: set[NodeId] = set()
        self._announced: Profile | None = None

    # --- PeerPort ---

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        """Send each message separately, so that it can be lost or reordered. This is harsher than TCP."""
        host = self._host
        for message in messages:
            host.messages_sent += 1
            host.checker.on_sent(host.node, host.run_number, host.disk, message)
            host.after_work(self._transmit, peer, message)

    def _transmit(self, peer: NodeId, message: Message) -> None:
        host = self._host
        target = self._host.peers[peer]
        is_closed = peer in self._closed or peer not in self._handshaken
        delays = [] if is_closed else host.network.delays(host.node, peer, message)
        if host.scheduler.trace is not None:
            host.network.say_sent(host.node, peer, message, is_lost=not delays)
        if delays and target.is_up and (carried_s := host.network.carried_s(peer, message)):
            for number in range(1, math.ceil(carried_s / ARRIVING_S)):
                part_s = delays[0] - carried_s + number * ARRIVING_S
                target.later(part_s, target.peer_links.receive_part, host.node)
        for delay_s in delays:
            arriving = host.network.arriving(message)
            incarnation = host.disk.identity.incarnation
            host.scheduler.after(delay_s, target.receive, target.run_number, host.node, incarnation, arriving)

    def bytes_received(self, peer: NodeId) -> int:
        """Return a counter that grows as data arrives from ``peer``, or -1 if the peer is disconnected.

        The simulator counts messages instead of bytes.
        """
        return -1 if peer in self._closed else self._received[peer]

    def reset(self, peer: NodeId) -> None:
        self._host.count["link_reset"] += 1
        self._close(peer)
        self._notify_closed(peer)

    def follow(self, ways: Mapping[NodeId, Route]) -> None:
        before = self._routes
        self._routes = dict(ways)
        for peer in self._routes:
            if peer not in before and peer in self._closed:
                self._host.later(self._routes[peer].patience_s, self._dial, peer)

    # --- receiving ---

    def receive(self, sender: NodeId, message: Message) -> None:
        """Validate a message and pass it to the driver. A ``FrameError`` here is a bug in the sending node."""
        if sender in self._closed:
            self._notify_closed(sender)
            return
        host = self._host
        if self._ballot_bound is None:
            self._ballot_bound = BallotBound(host.driver.replica)
        self._ballot_bound.check(sender, [message])
        self._received[sender] += 1
        host.put(PeerMessages(sender, [message]))

    def receive_part(self, sender: NodeId) -> None:
        """Notify the driver that part of a large message has arrived from ``sender``."""
        if sender not in self._closed and not self._host.network.is_cut(sender, self._host.node):
            self._received[sender] += 1
            self._host.put(PeerArriving(sender))

    # --- the handshake ---

    def _decision(self, incarnations: Mapping[NodeId, bytes]) -> HandshakeDecision:
        host = self._host
        connected = (host.peers[peer] for peer in self._handshaken if peer not in self._closed)
        return HandshakeDecision(
            own=_hello(host),
            address_book=host.driver.peer_handler.address_book,
            restored=host.driver.applier.restored,
            incarnations=incarnations,
            lineages={far.node: _hello(far).lineage for far in connected if far.is_up},
        )

    def _would_connect(self, far: PeerHost, *, checks_incarnations: bool = True) -> bool:
        """Return whether one of the two nodes connects to the other and neither refuses the handshake."""
        host = self._host
        if far.node not in self._routes and host.node not in far.peer_links._routes:
            return False
        if host.release.is_refused_by_today != far.release.is_refused_by_today:
            return False
        for one, other in ((host, far), (far, host)):
            incarnations = {other.node: one.incarnation_of(other.node)} if checks_incarnations else {}
            if one.peer_links._decision(incarnations).refusal_of(_hello(other)):
                return False
        return True

    def _refuses_release_of(self, peer: NodeId) -> bool:
        return bool(self._decision({}).release_refusal(peer, self.profile_of(peer)))

    def is_either_reformatted(self, peer: NodeId, incarnation: bytes) -> bool:
        """Return whether this node refuses ``incarnation`` as the id of ``peer``, or ``peer`` refuses this node's."""
        host = self._host
        return bool(
            incarnation_refusal(peer, incarnation, host.incarnation_of(peer))
            or incarnation_refusal(
                host.node, host.disk.identity.incarnation, host.peers[peer].incarnation_of(host.node)
            )
        )

    # --- closing and reconnecting ---

    def _notify_closed(self, peer: NodeId) -> None:
        host = self._host
        far = self._host.peers[peer]
        if far.is_up and not host.network.is_cut(host.node, peer):
            far.later(host.network.faults.delay_s, far.peer_links.on_closed_by, host.node, self)

    def on_closed_by(self, peer: NodeId, far_end: SimPeers) -> None:
        """Close the connection because ``peer`` closed its end, unless that was an older connection."""
        if far_end is self._host.peers[peer].peer_links and far_end.has_closed(self._host.node):
            self._close(peer)

    def on_exit_of(self, peer: NodeId, run_number: int) -> None:
        """Report the connection to a process that has ended as closed, unless one to its successor has replaced it."""
        if self._handshaken.get(peer, run_number) <= run_number:
            self._host.on_link_closed(peer)

    def has_closed(self, peer: NodeId) -> bool:
        return peer in self._closed

    def _close(self, peer: NodeId) -> None:
        if peer in self._closed:
            return
        self._host.later(0.0, self._host.on_link_closed, peer)
        self.mark_disconnected(peer)

    def mark_disconnected(self, peer: NodeId) -> None:
        """Mark ``peer`` as disconnected, and schedule a reconnect if this node is responsible for connecting."""
        if peer not in self._closed:
            self._closed.add(peer)
            if peer in self._routes:
                self._dial_later(peer)

    def _dial_later(self, peer: NodeId) -> None:
        delay_s = REDIAL_S * (0.1 + self._random.random()) + self._routes[peer].patience_s
        self._host.later(delay_s, self._dial, peer)

    def connect_all(self) -> None:
        """At startup, connect to every running peer with which a handshake would succeed.

        A reformatted node is connected too. ``Host.receive`` checks the incarnations of every message instead.
        """
        host = self._host
        for peer in host.peers.values():
            if not peer.is_up:
                continue
            if self._would_connect(peer, checks_incarnations=False):
                host.later(host.network.faults.delay_s, host.on_link_opened, peer.node)
                peer.later(host.network.faults.delay_s, peer.on_link_opened, host.node)
            else:
                self.mark_disconnected(peer.node)
                peer.peer_links.mark_disconnected(host.node)

    def _dial(self, peer: NodeId) -> None:
        host = self._host
        far = host.peers[peer]
        if peer not in self._closed or peer not in self._routes:
            return
        is_there = far.is_up and not far.is_paused and far.address in self._routes[peer].addresses
        is_answered = is_there and host.network.can_connect(host.node, peer) and self._would_connect(far)
        if is_there and not host.is_paused and host.network.can_connect(host.node, peer):
            for one, other in ((host, far), (far, host)):
                if incarnation_refusal(one.node, one.disk.identity.incarnation, other.incarnation_of(one.node)):
                    one.put(RefusedByPeer(other.node, other.address, is_about_incarnation=True))
        if not is_answered or host.is_paused:
            self._dial_later(peer)
            return
        host.trace_line(lambda: f"-- {node_name(host.node)} dials {node_name(peer)}")
        if not far.peer_links.has_closed(host.node):
            far.on_link_closed(host.node)  # a newer link replaces an older one
        for one, other in ((host, far), (far, host)):
            one.on_link_opened(other.node)

    def profile_of(self, peer: NodeId) -> Profile:
        """Return the profile that ``peer`` sends in its handshake."""
        return _profile(self._host.peers[peer])

    def announce_profile(self) -> None:
        """Send this node's profile to its peers if it has changed, and disconnect those that it now refuses."""
        host = self._host
        profile = self._host.driver.upgrades.profile
        if profile is not self._announced:
            self._announced = profile
            for far in host.peers.values():
                if far.is_up and not self.has_closed(far.node) and self._refuses_release_of(far.node):
                    self.reset(far.node)
                far.later(host.network.faults.delay_s, self._deliver_profile, far, host.run_number)

    def _deliver_profile(self, far: PeerHost, run_number: int) -> None:
        """Deliver this node's profile to ``far``. Like TCP, retry until the connection works or is closed."""
        host = self._host
        if not host.is_up or host.run_number != run_number or far.peer_links.has_closed(host.node):
            return
        if host.network.is_cut(host.node, far.node):
            far.later(REDIAL_S, self._deliver_profile, far, run_number)
        elif host.node in far.peer_links._handshaken:
            far.put(PeerProfileChanged(host.node, _profile(host)))

    def remembered_by(self, peer: NodeId) -> Watermark:
        """Return the highest slot and promise that ``peer`` has seen from this node, to detect a disk rollback."""
        host = self._host
        return host.peers[peer].driver.replica.peers.remembered(host.node, host.first_incarnation)

    def request_watermark(self, peer: NodeId) -> None:
        """Ask ``peer`` for the highest slot and promise it has seen from this node, to detect a disk rollback.

        The request is retried while the peer is unreachable.
        """
        host = self._host
        far = self._host.peers[peer]
        if far.is_up and not far.is_paused and host.network.can_connect(host.node, peer):
            host.put(WatermarkReported(peer, self.remembered_by(peer), host.scheduler.now_s - far.started_at_s))
        else:
            host.later(WATERMARK_RETRY_S, self.request_watermark, peer)

    def ask_identity(self) -> None:
        """Ask peers which data directory id they know this node by, so that it can detect that it was reformatted (P9).

        Only the peers that the driver wants to ask get a request, and each has at most one in flight.
        """
        host = self._host
        for peer in host.driver.wiped_disk_detector.inquiries:
            if peer not in self._wiped_disk_probe:
                self._wiped_disk_probe.add(peer)
                host.later(host.network.faults.delay_s, self._answer_identity, peer)

    def _answer_identity(self, peer: NodeId) -> None:
        host = self._host
        far = host.peers.get(peer)  # None for a sole founder's wait, which is an inquiry about its own id
        running = [node for node in host.later_members if host.peers[node].is_up and not host.peers[node].is_paused]
        reaches_a_member = any(host.network.can_connect(host.node, node) for node in running)
        if host.is_foreign and peer in host.later_members and not reaches_a_member:
            host.crash("a sole founder cannot detect its wiped disk while it reaches no listed member")
            return
        if far is None or not far.is_up or not host.network.can_connect(host.node, peer):
            host.put(IdentityUnanswered(peer, is_listening=False))
        elif far.is_paused:
            host.put(IdentityUnanswered(peer, is_listening=True))
        else:
            host.put(
                IdentityAnswered(
                    peer,
                    responder=peer,
                    incarnation=far.incarnation_of(host.node),
                    genesis=far.driver.genesis,
                    uptime_s=host.scheduler.now_s - far.started_at_s,
                    is_authenticated=False,
                    has_leader=bool(far.driver.replica.status().leader),
                    is_stranger=host.incarnation_of(peer) not in (b"", far.driver.replica.local_state.incarnation),
                    **absence_from(far.driver.replica.membership, host.node),
                )
            )
        host.later(RETRY_INTERVAL_S, self._wiped_disk_probe.discard, peer)

    def on_opened(self, peer: NodeId) -> None:
        """Record that a new connection to ``peer`` is open."""
        self._closed.discard(peer)
        self._handshaken[peer] = self._host.peers[peer].run_number
        if self._refuses_release_of(peer):  # the profile changed during the simulated handshake
            self.reset(peer)
        self._host.network.renew(self._host.node, peer)
