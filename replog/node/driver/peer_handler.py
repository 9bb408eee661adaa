"""What a node does about its members beside the core: it tells a change where they are, and links follow what it says.

Never: decide who is a member.

Links that are dead without having been closed: packets vanish, and nobody says so.

The kernel tries for minutes before it gives such a link up, so it is judged here, by what comes over it: a peer asks
and answers in every heartbeat round, and where the core has missed both for so many rounds and not one byte has come
meanwhile, the link is closed. Bytes count, not heartbeats alone, since those wait behind a large message on a slow
link; rounds of this node's own count, not seconds, so that whoever was held up or frozen closes nothing for it.

Both ends judge for themselves: the one that dials dials again, and the other one lets go of what it had to say over a
link that nobody reads. Closing a link that was not dead costs a new connection, and no promise rests on it.

Never: work per message or turn; read a clock.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from replog.errors import SetBack
from replog.node.event_log import EventLog
from replog.node.interface.address_book import AddressBook
from replog.node.interface.events import ChangeMembers, PeerClosed, PeerMessages, PeerOpened, Remembered
from replog.node.interface.ports import PeerPort
from replog.paxos.ballot import NODE_MAX, NodeId, node_name
from replog.paxos.effects import NoChange, NoChangeCode
from replog.paxos.membership import ADDRESS_CHARACTERS_MAX, INCARNATION_BYTES_MAX, Member
from replog.paxos.replica import Replica
from replog.paxos.watermark import Watermark
from replog.wire.addresses import split_address

from .peer_sender import PeerSender


def why_impossible(asked: ChangeMembers) -> str:
    """Empty, or why there can't be such members: what the core is asked, it could propose.

    An address may take a millisecond, so this is looked at for those alone who may ask for a change.
    """
    nodes = {*asked.voters, *asked.learners, *(member.node for member in asked.described)}
    if not all(0 < node < NODE_MAX for node in nodes):
        return "it names a node that there can't be"
    for member in asked.described:
        if len(member.address) > ADDRESS_CHARACTERS_MAX or len(member.incarnation) > INCARNATION_BYTES_MAX:
            return f"the address or the incarnation of {node_name(member.node)} is too long"
        try:
            if member.address:
                split_address(member.address)
        except ValueError as error:
            return str(error)
    return ""


class SuspectedRollback(NamedTuple):
    """What this node had when it last could say anything to a peer that remembers more, and when the peer said so last,
    in monotonic seconds."""

    had: Watermark
    at_s: float


class PeerHandler:
    """One node's members, as its driver sees them."""

    def __init__(self, replica: Replica, seeds: Mapping[NodeId, str], peers: PeerPort, sending: PeerSender) -> None:
        self._replica = replica
        self._peers = peers
        self._sending = sending
        self.reach = AddressBook(replica.node, seeds, replica.membership)
        self._found = replica.memory
        """With what this life began."""
        self._greeted: set[NodeId] = set()
        self.doubts: dict[NodeId, SuspectedRollback] = {}
        """By who remembers more of this node than it had. Until each was asked at home this node votes for nothing, and
        hears nobody: what it was taught would hide what it has forgotten (P9)."""
        self._tell()

    def change(self, asked: ChangeMembers, *, is_dry_run: bool = False) -> NoChange | None:
        """A change says where every member is: where the log does not yet, it is as this node knows it.

        Returns why it is refused, or None.
        """
        if problem := why_impossible(asked):
            return NoChange(NoChangeCode.IMPOSSIBLE, problem)
        membership = self._replica.membership
        told = {member.node for member in (*membership.described, *asked.described) if member.address}
        seeds = [Member(node, address) for node, address in self.reach.addresses.items() if address]
        described = [*(member for member in seeds if member.node not in told), *asked.described]
        addressed, unused_from = {member.node for member in described if member.address}, membership.unused_from
        if lost := [node_name(node) for node in asked.learners if node >= unused_from and node not in addressed]:
            return NoChange(NoChangeCode.NO_ADDRESS, f"nobody knows where {', '.join(lost)} is reached")
        return self._replica.change_members(
            asked.voters, asked.learners, asked.if_version, described, is_dry_run=is_dry_run
        )

    @property
    def problem(self) -> str:
        """Empty, or why this node is not fully at work."""
        if awaited := self._replica.standing.awaited_peers:
            return f"it started with an empty log and does not vote before it has tried {_names(awaited)}"
        if not self.doubts:
            return self._replica.problem
        unknown = _names(self.doubts.keys() - self.reach.ways)
        step = f"knows no address of {unknown} to ask at" if unknown else "asks there"
        return f"it may have forgotten what {_names(self.doubts)} heard from it, and {step}"

    def on_messages(self, event: PeerMessages) -> None:
        if not self.doubts:
            for message in event.messages:
                self._replica.on_message(event.peer, message)

    def on_remembered(self, event: Remembered, now_s: float) -> None:
        """Raises ``SetBack``, before anything that this turn leads to is said or written.

        A peer that was started again since it greeted has forgotten what it said, and can take nothing back.
        """
        doubt = self.doubts.get(event.peer)
        if doubt is not None:
            self._check(doubt.had, event.peer, event.memory)
            if now_s - event.uptime_s <= doubt.at_s:
                del self.doubts[event.peer]
                self._replica.on_doubted(is_doubted=bool(self.doubts))

    def _check(self, had: Watermark, peer: NodeId, remembered: Watermark) -> None:
        if lack := had.lack_of(remembered):
            raise SetBack(
                f"{node_name(self._replica.node)} has forgotten what {node_name(peer)} heard from it: {lack}. So "
                "its disk was set back, by a snapshot or an older copy, and its votes must not count any more. Run "
                "`replog rejoin DIR`: it comes back with its state, under a new name. That takes a quorum of the "
                "others; if they were set back, too, see `replog recover survey`.",
                lack=lack,
            )

    def on_opened(self, event: PeerOpened, now_s: float) -> None:
        """What a peer remembers is held against what this node had when it last could say anything to him: one that has
        forgotten something catches up at once. Raises ``SetBack`` if it is proved who says so."""
        doubt = self.doubts.get(event.peer)
        had = doubt.had if doubt else self._replica.memory if event.peer in self._greeted else self._found
        self._greeted.add(event.peer)
        if event.is_proved:
            self._check(had, event.peer, event.remembered)
        elif had.lack_of(event.remembered):
            self.doubts[event.peer] = SuspectedRollback(had, now_s)
        self._replica.on_doubted(is_doubted=bool(self.doubts))
        self._sending.connected.add(event.peer)
        self._replica.on_link_opened(event.peer)

    def on_closed(self, event: PeerClosed) -> None:
        self._sending.connected.discard(event.peer)
        self._replica.on_link_closed(event.peer)

    def on_changed(self) -> None:
        """Who is reached where is what the newest membership says."""
        self.reach.follow(self._replica.membership)
        self._tell()

    def _tell(self) -> None:
        self._sending.thrifty.follow(node for node in self.reach.addresses if node != self._replica.node)
        self._peers.follow(self.reach.ways)


def _names(nodes: Iterable[NodeId]) -> str:
    return ", ".join(map(node_name, sorted(nodes)))


class SilentLinks:
    """Closes those over which nothing comes.

    Parameters
    ----------
    rounds_max: of silence.
    """

    def __init__(self, peers: PeerPort, rounds_max: int, log: EventLog) -> None:
        self._peers = peers
        self._rounds_max = rounds_max
        self._log = log
        self._heard: dict[NodeId, tuple[int, int]] = {}
        """How many bytes had come, and after which silent round that was first seen."""

    def on_silence(self, peer: NodeId, rounds: int) -> None:
        """Another round without a heartbeat or an answer, the ``rounds``-th in a row; told from the first one on."""
        received = self._peers.bytes_received(peer)
        if received < 0:
            return
        before, since = self._heard.get(peer, (-1, 0))
        if rounds == 1 or received != before:
            self._heard[peer] = received, rounds
        elif rounds - since >= self._rounds_max:
            self._log.warning("peer_silent", peer=node_name(peer), rounds=rounds - since)
            self._peers.reset(peer)
