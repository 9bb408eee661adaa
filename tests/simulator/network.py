"""The simulated network between nodes, with loss, duplication, delay, reordering and one-way partitions.

Messages are passed as immutable objects and are not encoded. A bit flip in a value simulates memory corruption, which
frame checksums do not cover. Only the value's own checksum can detect it.
"""

from collections import Counter

import attrs
from msgspec.structs import replace

from replog.paxos.ballot import NodeId, node_name
from replog.paxos.messages import Accept, AcceptedSlot, Learn, Message, Promise, SnapshotChunk
from tests.simulator.message_formatting import describe_message

from .scheduler import Scheduler

ARRIVING_S = 0.05
"""The interval at which a receiver is notified that a large message is still arriving."""


@attrs.define(kw_only=True)
class NetworkFaultParameters:
    """The latency and fault rates of the network. Each rate is a probability per message."""

    loss: float = 0.0
    duplication: float = 0.0
    delay_s: float = 0.0005
    queue_s: float = 0.0
    """How long each message occupies an ordered link, delaying the next message."""
    value_bytes_per_s: float = 0.0
    """The bandwidth of an ordered link for log values, which delay all later messages. 0 means unlimited."""
    straggler_rate: float = 0.0
    """The probability that a message takes up to 100 times longer than usual and arrives out of order."""
    piece_loss: float = 0.0
    """The probability of losing one part of a multi-part Promise, whose content may change before it is resent."""
    flip_rate: float = 0.0
    """The probability that one of the values in a message arrives with a flipped bit."""
    is_ordered: bool = True
    """Whether links deliver messages in order, as TCP does. Stragglers are reordered regardless."""


@attrs.define(kw_only=True)
class RemoteSite:
    """A node in another region. The values that its peers send it share one downlink."""

    delay_s: float
    """The additional one-way latency of its links."""
    value_bytes_per_s: float
    busy_until_s: float = 0.0
    received_bytes: int = 0


class Network:
    """Links between all pairs of nodes."""

    def __init__(self, scheduler: Scheduler, faults: NetworkFaultParameters) -> None:
        self._scheduler = scheduler
        self.faults = faults
        self._random = scheduler.stream("network")
        self._flips = scheduler.stream("flips")
        self._cut: set[tuple[NodeId, NodeId]] = set()
        self._swallowing: set[tuple[NodeId, NodeId]] = set()
        self._held_until_s: dict[tuple[NodeId, NodeId], float] = {}
        self._last_arrival_s: dict[tuple[NodeId, NodeId], float] = {}
        self.lost_slots: set[tuple[NodeId, int]] = set()
        """The leaders and slots for which every ``Accept`` is lost."""
        self.remote_sites: dict[NodeId, RemoteSite] = {}
        self.count: Counter[str] = Counter()
        """The network faults that occurred, by kind."""

    def cut(self, sender: NodeId, target: NodeId) -> None:
        """Drop all messages from ``sender`` to ``target`` until the partition is healed."""
        self._cut.add((sender, target))

    def heal(self, sender: NodeId, target: NodeId) -> None:
        self._cut.discard((sender, target))

    def swallow(self, sender: NodeId, target: NodeId) -> None:
        """Silently drop messages from ``sender`` to ``target`` until the two nodes reconnect (a black hole)."""
        self._swallowing.add((sender, target))

    def renew(self, one: NodeId, other: NodeId) -> None:
        """Record a new connection between two nodes, which ends any black hole between them."""
        self._swallowing -= {(one, other), (other, one)}
        if self.faults.value_bytes_per_s:
            for pair in ((one, other), (other, one)):
                self._last_arrival_s.pop(pair, None)  # the old connection's backlog does not delay the new one

    def hold(self, sender: NodeId, target: NodeId, seconds: float) -> None:
        """Buffer the messages from ``sender`` to ``target`` for ``seconds``, then deliver them in order."""
        self._held_until_s[sender, target] = self._scheduler.now_s + seconds

    def heal_all(self) -> None:
        """End all partitions and holds. Black holes remain, because the nodes must detect those themselves."""
        self._cut.clear()
        self._held_until_s.clear()

    def is_cut(self, sender: NodeId, target: NodeId) -> bool:
        way = (sender, target)
        return way in self._cut or way in self._swallowing

    def can_connect(self, one: NodeId, other: NodeId) -> bool:
        """Return whether packets flow in both directions, as a new connection requires."""
        return self._cut.isdisjoint({(one, other), (other, one)})

    @property
    def cuts(self) -> int:
        return len(self._cut)

    def delays(self, sender: NodeId, target: NodeId, message: Message) -> list[float]:
        """Return the delay of each delivered copy of ``message``. The list is empty if the message is lost."""
        faults = self.faults
        random = self._random.random
        if (self._cut or self._swallowing) and self.is_cut(sender, target):
            return []
        if type(message) is Accept and (sender, message.slot) in self.lost_slots:
            return []
        if faults.loss and random() < faults.loss:
            self.count["message_lost"] += 1
            return []
        if faults.piece_loss and type(message) is Promise and self._is_piece_lost(message):
            return []
        delay_s = faults.delay_s * (0.5 + random())
        if site := self.remote_sites.get(target) or self.remote_sites.get(sender):
            delay_s += site.delay_s + self._downlink_wait_s(target, message)
        if self._held_until_s:
            delay_s = max(delay_s, self._held_until_s.get((sender, target), 0.0) - self._scheduler.now_s)
        if faults.straggler_rate and random() < faults.straggler_rate:
            self.count["message_overtaken"] += 1
            return [delay_s * (1 + 99 * random())]
        if faults.is_ordered:
            delay_s = self._ordered_delay_s(sender, target, delay_s, self.carried_s(target, message))
        if faults.duplication and random() < faults.duplication:
            self.count["message_doubled"] += 1
            return [delay_s, delay_s * (1 + 3 * random())]
        return [delay_s]

    def _downlink_wait_s(self, target: NodeId, message: Message) -> float:
        """Reserve a remote site's downlink for the values in ``message``, and return how long they wait for it."""
        site = self.remote_sites.get(target)
        now_s = self._scheduler.now_s
        if site is None or not (size := _value_bytes(message)):
            return 0.0
        wait_s = max(0.0, site.busy_until_s - now_s)
        site.busy_until_s = now_s + wait_s + size / site.value_bytes_per_s
        site.received_bytes += size
        return wait_s

    def carried_s(self, target: NodeId, message: Message) -> float:
        """Return the transmission time of the values in ``message``."""
        rate = self.remote_sites.get(target, self.faults).value_bytes_per_s
        return _value_bytes(message) / rate if rate and self.faults.is_ordered else 0.0

    def _ordered_delay_s(self, sender: NodeId, target: NodeId, delay_s: float, carried_s: float) -> float:
        now_s = self._scheduler.now_s
        queue_s = self.faults.queue_s + carried_s
        free_s = self._last_arrival_s.get((sender, target), 0.0) + (queue_s or 1e-9)
        if queue_s:
            self.count["message_queued"] += free_s > now_s + delay_s
            self.count["message_long"] += carried_s > ARRIVING_S
        arrival_s = self._last_arrival_s[sender, target] = max(now_s + delay_s + carried_s, free_s)
        return arrival_s - now_s

    def _is_piece_lost(self, message: Promise) -> bool:
        is_lost = message.piece_count > 1 and self._flips.random() < self.faults.piece_loss
        self.count["piece_lost"] += is_lost
        return is_lost

    def arriving(self, message: Message) -> Message:
        """Return ``message`` as the receiver gets it, possibly with a flipped bit."""
        rate = self.faults.flip_rate
        if not rate or self._flips.random() >= rate:
            return message
        match message:
            case Accept() if message.value:
                message = replace(message, value=self._flipped(message.value))
            case Learn() if message.slots:
                message = replace(message, slots=self._with_flip(message.slots))
            case Promise() if message.accepted:
                message = replace(message, accepted=self._with_flip(message.accepted))
            case SnapshotChunk() if message.data:
                message = replace(message, data=self._flipped(message.data))
            case _:
                return message
        self.count["value_flipped"] += 1
        return message

    def _with_flip(self, records: tuple[AcceptedSlot, ...]) -> tuple[AcceptedSlot, ...]:
        place = self._flips.randrange(len(records))
        record = records[place]
        damaged = (
            replace(record, value=self._flipped(record.value)) if record.value else replace(record, crc=record.crc ^ 1)
        )
        return (*records[:place], damaged, *records[place + 1 :])

    def _flipped(self, value: bytes) -> bytes:
        place = self._flips.randrange(len(value))
        flipped = value[place] ^ (1 << self._flips.randrange(8))
        return value[:place] + bytes([flipped]) + value[place + 1 :]

    def say_sent(self, sender: NodeId, target: NodeId, message: Message, *, is_lost: bool) -> None:
        lost = "   (lost)" if is_lost else ""
        self._scheduler.trace_line(describe_message(sender, target, message) + lost)

    def say_cut(self, sender: NodeId, target: NodeId, *, is_cut: bool) -> None:
        word = "cut" if is_cut else "heal"
        self._scheduler.trace_line(f"-- {word} {node_name(sender)} -> {node_name(target)}")


def _value_bytes(message: Message) -> int:
    if type(message) is Accept:
        return len(message.value)
    if type(message) is Promise:
        return sum(len(record.value) for record in message.accepted)
    if type(message) is Learn:
        return sum(len(record.value) for record in message.slots)
    return len(message.data) if type(message) is SnapshotChunk else 0
