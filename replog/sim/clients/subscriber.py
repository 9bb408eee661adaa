"""Simulated followers of the log: what one is told is the chosen log, slot after slot, without a gap.

A follower reads at one node after the other and asks for more as it takes what it is given. Where a node has let go of
the slot that is next, it goes on above that node's floor.
"""

from __future__ import annotations

from collections import Counter

from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.values import genesis_of
from replog.sim.checkers.protocol import ProtocolChecker, Violation, ViolationFound
from replog.sim.host.host import Host
from replog.sim.scheduler import World
from replog.wire.client_messages import Entries, Follow, LogEntry, MembersChanged, NodeMessage, NotLeader, Pong

from .links import ClientLink, LinkWeather

DELAY_S = 0.0003
PATIENCE_S = 0.3


class Follower:
    """Reads the log as it grows; satisfies ``client_links.LinkUser``."""

    name = ""

    def __init__(
        self, number: int, world: World, hosts: dict[NodeId, Host], weather: LinkWeather, checker: ProtocolChecker
    ) -> None:
        self._world = world
        self._hosts = hosts
        self._weather = weather
        self._checker = checker
        self._random = world.stream(f"follower {number}")
        self._credit_max = self._random.choice((1, 7, 1024))
        self._credit = 0
        self.link: ClientLink | None = None
        self._node = self._random.choice(sorted(hosts))
        self._heard_at_s = 0.0
        self.next_slot = Slot(1)
        self.count: Counter[str] = Counter()
        """What happened to it, by kind."""

    def start(self) -> None:
        self._connect()
        self._watch()

    def reach_only(self, nodes: set[NodeId]) -> None:
        """From here on only these nodes can be reached."""
        self._hosts = {node: host for node, host in self._hosts.items() if node in nodes}
        self._move()

    def has_seen(self, last: Slot, members: frozenset[NodeId]) -> bool:
        """Whether it has read up to ``last``, or waits for a slot that only a member that stays away may still have."""
        if self.next_slot > last:
            return True
        reached = [host.disk for node, host in self._hosts.items() if node in members]
        return len(reached) < len(members) and not any(
            disk.is_intact(self.next_slot) or disk.compacted_through >= self.next_slot for disk in reached
        )

    def _watch(self) -> None:
        """Whoever is silent although there is more may be gone, or behind."""
        is_silent = self._world.now_s - self._heard_at_s > PATIENCE_S
        if is_silent and self.next_slot <= self._checker.chosen_through:
            self.count["follower_moved"] += 1
            self._move()
        self._world.after(PATIENCE_S * (0.5 + self._random.random()), self._watch)

    def _move(self) -> None:
        self._node = self._random.choice(sorted(self._hosts))
        self._connect()

    def _connect(self) -> None:
        if self.link is not None:
            self.link.close()
            self.link = None
        self._heard_at_s = self._world.now_s
        self._credit = 0
        host = self._hosts[self._node]
        if host.is_up and not host.is_foreign:
            self.link = ClientLink(self._world, self._weather, self._random, self.count, host, self)

    def _ask(self, link: ClientLink, more: int) -> None:
        """So many may be under way beside those that are."""
        self._credit += more
        link.send([Follow(self.next_slot, more)])

    # --- ``client_links.LinkUser`` ---

    def on_greeted(self, link: ClientLink) -> None:
        """The node can be asked."""
        if link is self.link:
            self._ask(link, self._credit_max)

    def on_lost(self, link: ClientLink) -> None:
        """At the same node, over another link."""
        if link is self.link:
            self._world.after(DELAY_S, self._connect)

    def on_frame(self, link: ClientLink, messages: list[NodeMessage]) -> None:
        """What a node tells of the log."""
        for message in messages:
            if link is self.link and not isinstance(message, Pong | MembersChanged):
                self._receive(link, message)

    def _receive(self, link: ClientLink, message: NodeMessage) -> None:
        if isinstance(message, NotLeader):
            self._move()
            return
        if not isinstance(message, Entries):
            raise ViolationFound(Violation("a follower sees the log", f"a follower was told {message!r}"))
        self._heard_at_s = self._world.now_s
        if message.genesis:
            self._check_began(message.genesis)
            return
        if not message.entries:
            self._begin_anew(message.compacted_through)
            return
        for entry in message.entries:
            self._take(entry)
        self._ask(link, len(message.entries))  # what it has taken: the node may have promised less

    def _check_began(self, genesis: bytes) -> None:
        chosen = self._checker.chosen
        if genesis != next(filter(None, (genesis_of(chosen[slot]) for slot in sorted(chosen)))):
            what = f"{node_name(self._node)} says that the log began with another batch than it did"
            raise ViolationFound(Violation("a follower sees the log", what))

    def _begin_anew(self, compacted_through: Slot) -> None:
        if compacted_through < self.next_slot:
            what = f"slot {self.next_slot} is gone, as the log is compacted through {compacted_through}"
            raise ViolationFound(Violation("a follower sees the log", f"{node_name(self._node)} says that {what}"))
        self.count["follower_began_anew"] += 1
        self.next_slot = Slot(compacted_through + 1)
        self._connect()

    def _take(self, entry: LogEntry) -> None:
        """The next slot, as it was chosen."""
        self._credit -= 1
        if entry.slot != self.next_slot or self._checker.chosen.get(entry.slot) != entry.value or self._credit < 0:
            wanted = f"slot {self.next_slot} was next, {self._credit + 1} were asked for"
            raise ViolationFound(
                Violation("a follower sees the log", f"{node_name(self._node)} tells slot {entry.slot}; {wanted}")
            )
        self.next_slot = Slot(self.next_slot + 1)
