"""Simulated log readers, which check that they receive the chosen slots in order and without gaps.

A reader moves between nodes and grants more flow-control credit as it consumes entries. If a node has compacted the
next slot, the reader continues after that node's compaction point.
"""

from collections import Counter

from replog.paxos.ballot import NodeId, Slot, node_name
from replog.paxos.values import genesis_of
from replog.wire.client_messages import Entries, Follow, LogEntry, MembersChanged, NodeMessage, NotLeader, Pong
from tests.simulator.checkers.protocol import ProtocolChecker, Violation, ViolationFound
from tests.simulator.host.host import Host
from tests.simulator.scheduler import Scheduler

from .links import ClientLink, LinkFaultParameters

DELAY_S = 0.0003
RESUBSCRIBE_AFTER_S = 0.3


class Subscriber:
    """A client that tails the log. Implements ``LinkUser``."""

    name = ""

    def __init__(
        self,
        number: int,
        scheduler: Scheduler,
        hosts: dict[NodeId, Host],
        faults: LinkFaultParameters,
        checker: ProtocolChecker,
    ) -> None:
        self._scheduler = scheduler
        self._hosts = hosts
        self._faults = faults
        self._checker = checker
        self._random = scheduler.stream(f"follower {number}")
        self._credit_max = self._random.choice((1, 7, 1024))
        self._credit = 0
        self.link: ClientLink | None = None
        self._node = self._random.choice(sorted(hosts))
        self._received_at_s = 0.0
        self.next_slot = Slot(1)
        self.count: Counter[str] = Counter()
        """The faults and recovery actions of this reader, by kind."""

    def start(self) -> None:
        self._connect()
        self._watch()

    def reach_only(self, nodes: set[NodeId]) -> None:
        """Restrict the reader to ``nodes`` and reconnect to one of them."""
        self._hosts = {node: host for node, host in self._hosts.items() if node in nodes}
        self._move()

    def has_seen(self, last: Slot, members: frozenset[NodeId]) -> bool:
        """Return whether the log reader is finished: it has read past slot ``last``, or cannot be expected to.

        It cannot be expected to continue if only an unreachable member may have its next slot.
        """
        if self.next_slot > last:
            return True
        reached = [host.disk for node, host in self._hosts.items() if node in members]
        return len(reached) < len(members) and not any(
            disk.is_intact(self.next_slot) or disk.compacted_through >= self.next_slot for disk in reached
        )

    def _watch(self) -> None:
        """Switch to a random node if the current one sends nothing although more slots are chosen."""
        is_silent = self._scheduler.now_s - self._received_at_s > RESUBSCRIBE_AFTER_S
        if is_silent and self.next_slot <= self._checker.chosen_through:
            self.count["follower_moved"] += 1
            self._move()
        self._scheduler.after(RESUBSCRIBE_AFTER_S * (0.5 + self._random.random()), self._watch)

    def _move(self) -> None:
        self._node = self._random.choice(sorted(self._hosts))
        self._connect()

    def _connect(self) -> None:
        if self.link is not None:
            self.link.close()
            self.link = None
        self._received_at_s = self._scheduler.now_s
        self._credit = 0
        host = self._hosts[self._node]
        if host.is_up and not host.is_foreign:
            self.link = ClientLink(self._scheduler, self._faults, self._random, self.count, host, self)

    def _ask(self, link: ClientLink, more: int) -> None:
        """Grant the node credit for ``more`` additional entries."""
        self._credit += more
        link.send([Follow(self.next_slot, more, with_deltas=True)])

    # --- LinkUser ---

    def on_greeted(self, link: ClientLink) -> None:
        """Subscribe to the log once the handshake is complete."""
        if link is self.link:
            self._ask(link, self._credit_max)

    def on_lost(self, link: ClientLink) -> None:
        """Reconnect to the same node."""
        if link is self.link:
            self._scheduler.after(DELAY_S, self._connect)

    def on_frame(self, link: ClientLink, messages: list[NodeMessage]) -> None:
        """Check and consume the log entries in a frame."""
        for message in messages:
            if link is self.link and not isinstance(message, Pong | MembersChanged):
                self._receive(link, message)

    def _receive(self, link: ClientLink, message: NodeMessage) -> None:
        if isinstance(message, NotLeader):
            self._move()
            return
        if not isinstance(message, Entries):
            raise ViolationFound(Violation("a follower sees the log", f"a log reader received {message!r}"))
        self._received_at_s = self._scheduler.now_s
        if message.genesis:
            self._check_genesis(message.genesis)
            return
        if not message.entries:
            self._skip_compacted(message.compacted_through)
            return
        for entry in message.entries:
            self._take(entry)
        self._ask(link, len(message.entries))  # return only the used credit: the node may have capped the grant

    def _check_genesis(self, genesis: bytes) -> None:
        chosen = self._checker.chosen
        geneses = (genesis_of(chosen[slot]) for slot in sorted(chosen))
        if genesis != next(filter(None, geneses)):
            what = f"{node_name(self._node)} reports the wrong first batch of the log"
            raise ViolationFound(Violation("a follower sees the log", what))

    def _skip_compacted(self, compacted_through: Slot) -> None:
        if compacted_through < self.next_slot:
            what = f"slot {self.next_slot} is gone, as the log is compacted through {compacted_through}"
            raise ViolationFound(Violation("a follower sees the log", f"{node_name(self._node)} says that {what}"))
        self.count["follower_began_anew"] += 1
        self.next_slot = Slot(compacted_through + 1)
        self._connect()

    def _take(self, entry: LogEntry) -> None:
        """Check that ``entry`` is the next slot, has the chosen value and is within the granted credit."""
        self._credit -= 1
        if entry.slot != self.next_slot or self._checker.chosen.get(entry.slot) != entry.value or self._credit < 0:
            wanted = f"slot {self.next_slot} was next, {self._credit + 1} were asked for"
            raise ViolationFound(
                Violation("a follower sees the log", f"{node_name(self._node)} sends slot {entry.slot}; {wanted}")
            )
        self.next_slot = Slot(self.next_slot + 1)
