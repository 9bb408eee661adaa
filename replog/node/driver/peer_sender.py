"""What leaves for the peers, and when: at once, a moment later, or only when the write that it rests on is durable.

Rule protected: what rests on a write leaves after it (P1, PITFALLS 5, 6).

Never: change what is said, or the order in which one peer hears it.

Sends a lone command at once to as many voters as its quorum needs, and to the others a moment later.

While nothing else is under way, a command waits for its leader's disk and for those of a quorum, and whoever is not
needed for that only competes with them for processors and disks. So what the others are sent is kept for five
milliseconds and leaves with the first turn after that, together with what came till then: one frame, one write; a turn
is taken for it alone only if none has come half as much later. This is the "thrifty" optimization of
Moraru, Andersen and Kaminsky, *There Is More Consensus in Egalitarian Parliaments* (SOSP 2013), but for the others
being sent everything after all.

While one command follows the other and each is chosen in time, the five milliseconds begin anew with each, up to
``KEPT_TIMES_MAX`` times as long in all: the others are disturbed less often, and no command waits longer for them.

It changes when a message leaves, never which messages leave or in what order a peer gets them; so it needs to know
nothing of ballots. If those that were asked first turn out to be slow, nothing is kept for a while, and then others
come first.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Callable, Collection, Iterable

from replog.node.interface.ports import PeerPort
from replog.node.settings import NodeOptions
from replog.paxos.ballot import BEFORE_LOG, NodeId, Slot
from replog.paxos.effects import Effects, LogWrite
from replog.paxos.messages import Message, Outbound
from replog.paxos.replica import Replica
from replog.paxos.shared.outbox import Size

_GENEROUS_TIMES_MAX = 100
"""After those asked first were slow, nothing is kept for a while: twice as long as after the last time, at most so many
times as long as a message is kept otherwise. One pause of a disk is no reason to ask everybody for long."""

KEPT_TIMES_MAX = 5
KEPT_MESSAGES_MAX = 64
"""With so many kept for one peer nobody is spared any more, and what is kept leaves with what comes next."""


class Thrifty:
    """Messages kept for peers that a quorum does not need.

    Parameters
    ----------
    keep_s: how long a message is kept; 0: none is.
    send: sends a frame to a peer.
    is_chosen: whether a slot is known to be chosen.
    """

    def __init__(
        self,
        keep_s: float,
        send: Callable[[NodeId, list[Message]], None],
        is_chosen: Callable[[Slot], bool],
    ) -> None:
        self._order: list[NodeId] = []
        self._keep_s = keep_s
        self._send = send
        self._is_chosen = is_chosen
        self._kept: dict[NodeId, list[Message]] = {}
        self._first_slot = BEFORE_LOG
        """The first one that is kept and was not seen chosen."""
        self._kept_until_s = 0.0
        self._asked: list[NodeId] = []
        self._generous_times = 1
        self._generous_until_s = 0.0
        self.due_s = math.inf
        """From when on ``send_due`` has something to send."""
        self.deadline_s = math.inf
        """Not later than this it ought to be called: a turn for this alone is worth less than one that comes anyway."""

    def follow(self, peers: Iterable[NodeId]) -> None:
        """These are the peers, in the order in which they are asked first; those that were there keep their places."""
        there = dict.fromkeys(peers)
        self._order = list(dict.fromkeys(peer for peer in (*self._order, *there) if peer in there))

    @property
    def kept_count(self) -> int:
        """Messages kept for one peer, at most."""
        return max(map(len, self._kept.values()), default=0)

    def spare(self, slot: Slot, reachable: Collection[NodeId], needed: int, now_s: float) -> Collection[NodeId]:
        """Whom the proposal of ``slot`` need not reach at once.

        Parameters
        ----------
        reachable: the voters that are connected, without this node.
        needed: how many of them make a quorum with this node.
        now_s: monotonic seconds.
        """
        if not self._keep_s or len(reachable) <= needed or now_s < self._generous_until_s:
            return ()
        if self.kept_count >= KEPT_MESSAGES_MAX:
            return ()
        if self.due_s == math.inf:
            self._kept_until_s = now_s + KEPT_TIMES_MAX * self._keep_s
            self._asked = [peer for peer in self._order if peer in reachable][:needed]
            self._watch(slot, now_s)
        elif now_s + self._keep_s <= self._kept_until_s and self._is_chosen(Slot(slot - 1)):
            self._watch(slot, now_s)
        return [peer for peer in reachable if peer not in self._asked]

    def _watch(self, slot: Slot, now_s: float) -> None:
        self._first_slot = slot
        self.due_s = now_s + self._keep_s
        self.deadline_s = self.due_s + self._keep_s / 2

    def keep(self, peer: NodeId, messages: list[Message]) -> None:
        """Keep messages for a peer that is spared."""
        self._kept.setdefault(peer, []).extend(messages)

    def with_kept(self, peer: NodeId, messages: list[Message]) -> list[Message]:
        """What is sent to a peer when it is sent ``messages``: nothing overtakes what was kept for it."""
        kept = self._kept.pop(peer, None)
        return messages if kept is None else kept + messages

    def send_due(self, now_s: float) -> None:
        """Send what was kept for long enough."""
        if now_s < self.due_s:
            return
        self.due_s = self.deadline_s = math.inf
        if self._is_chosen(self._first_slot):
            self._generous_times = max(1, self._generous_times // 2)
        else:
            self._generous_times = min(4 * self._generous_times, _GENEROUS_TIMES_MAX)
            self._generous_until_s = now_s + self._generous_times * self._keep_s
            self._order.sort(key=self._asked.__contains__)  # stable: who was asked goes to the end
        kept, self._kept = self._kept, {}
        for peer, messages in kept.items():
            self._send(peer, messages)


LONE_COMMAND_BYTES = 512


class PeerSender:
    """One frame a peer and turn."""

    def __init__(self, replica: Replica, peers: PeerPort, options: NodeOptions) -> None:
        self._replica = replica
        self._peers = peers
        self._now_s = 0.0
        self._held: deque[tuple[int, list[Outbound]]] = deque()
        self.connected: set[NodeId] = set()
        self.thrifty = Thrifty(
            options.thrift_s,
            peers.send,
            lambda slot: slot <= replica.chosen_through,
        )

    @property
    def voters_connected(self) -> set[NodeId]:
        """Without this node."""
        return self.connected.intersection(self._replica.membership.voters)

    def on_time(self, now_s: float) -> None:
        self._now_s = now_s
        if now_s >= self.thrifty.due_s:
            self.thrifty.send_due(now_s)

    def sizes(self) -> list[Size]:
        """What is held is about slots that a disk writes, at a ballot or two; what is kept leaves within a moment."""
        options = self._replica.options
        held = sum(len(outbounds) for _, outbounds in self._held)
        return [
            Size("messages held for a write", held, 4 * options.open_slots_max),
            Size("messages kept for a spared peer", self.thrifty.kept_count, 2 * KEPT_MESSAGES_MAX),
        ]

    def send_beside(self, effects: Effects) -> bool:
        """Send what may leave beside the write, and hold what rests on it; whether the write is about a lone command
        of a leader."""
        write = effects.write
        assert write is not None
        is_lone = self._replica.is_leading and _is_lone(write)
        if effects.send:
            self.send(effects.send, self._spared(write) if is_lone else ())
        if effects.send_after_write:
            self._held.append((effects.ticket, effects.send_after_write))
        return is_lone

    def let_go(self, ticket: int) -> None:
        """Everything written up to ``ticket`` is durable."""
        held = self._held
        if not held or held[0][0] > ticket:
            return
        ready: list[Outbound] = []
        while held and held[0][0] <= ticket:
            ready += held.popleft()[1]
        self.send(ready)

    def send(self, outbounds: Iterable[Outbound], spared: Collection[NodeId] = ()) -> None:
        """One frame a peer; those to ``spared`` peers a moment later."""
        messages: dict[NodeId, list[Message]] = {}
        for outbound in outbounds:
            messages.setdefault(outbound.target, []).append(outbound.message)
        for peer, batch in messages.items():
            if peer in spared:
                self.thrifty.keep(peer, batch)
            else:
                self._peers.send(peer, self.thrifty.with_kept(peer, batch))

    def _spared(self, write: LogWrite) -> Collection[NodeId]:
        """Whom a lone command need not reach at once."""
        membership = self._replica.membership
        reachable = self.voters_connected
        return self.thrifty.spare(write.slots[0].slot, reachable, membership.quorum_count - 1, self._now_s)


def _is_lone(write: LogWrite) -> bool:
    """Whether a leader's write is about one command, so that nothing is gained by gathering more beside it."""
    return write.promise is None and len(write.slots) == 1 and len(write.slots[0].value) <= LONE_COMMAND_BYTES
