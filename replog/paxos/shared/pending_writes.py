"""Tracks the log writes that are not durable yet, and the messages that wait for each of them.

A message can depend on a write of an earlier event-loop iteration. It is then held here until that write is durable
(P1). The node's own vote waits in the same way as a vote for a peer.
"""

from collections import deque
from itertools import pairwise

import msgspec

from replog.paxos.ballot import NodeId
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot, Message, Outbound

from .outbox import Outbox


class Written(msgspec.Struct):
    """One log write: its records, and the messages to deliver locally or send to peers once it is durable."""

    ticket: int
    asked_at_s: float
    records: tuple[AcceptedSlot, ...]
    local: list[Message]
    held: list[Outbound]


class PendingWrites:
    """The log writes that were given to the driver and are not durable yet, oldest first."""

    def __init__(self, node: NodeId) -> None:
        self._node = node
        self._last_ticket = 0
        """The ticket of the newest write. It only rises."""
        self.queue: deque[Written] = deque()
        """Oldest first. Only this class modifies the queue."""
        self.last_took_s = 0.0
        """How long the most recently completed write took."""

    def oldest_age_s(self, now_s: float) -> float:
        """Return the age of the oldest pending write, or 0 if there is none."""
        return now_s - self.queue[0].asked_at_s if self.queue else 0.0

    def enter(self, outbox: Outbox, now_s: float) -> tuple[int, LogWrite | None, list[Outbound]]:
        """Register this event-loop iteration's log write as awaiting its fsync.

        Return its ticket (a serial number, or 0), the write, and the messages that may be sent only once it is durable.
        """
        if not outbox.needs_write and not outbox.after_write:
            return 0, None, []
        peers: list[Outbound] = []
        local: list[Message] = []
        for outbound in outbox.after_write:
            if outbound.target == self._node:
                local.append(outbound.message)
            else:
                peers.append(outbound)
        if outbox.needs_write:
            write = outbox.take_write()
            self._last_ticket += 1
            self.queue.append(Written(self._last_ticket, now_s, write.slots, local, []))
            return self._last_ticket, write, peers
        if self.queue:
            # This turn writes nothing, but these messages depend on earlier writes that are still pending (P1).
            self.queue[-1].held.extend(peers)
            self.queue[-1].local.extend(local)
        else:
            assert not local, local
            outbox.sends.extend(peers)
        return 0, None, []

    def check_invariants(self) -> None:
        """Assert that the pending writes are ordered by ticket and time, and end with the latest ticket."""
        if not self.queue:
            return
        for older, newer in pairwise(self.queue):
            assert older.ticket < newer.ticket, (older.ticket, newer.ticket)
            assert older.asked_at_s <= newer.asked_at_s, (older.asked_at_s, newer.asked_at_s)
        assert self.queue[-1].ticket == self._last_ticket, (self.queue[-1].ticket, self._last_ticket)

    def settle(self, ticket: int, now_s: float) -> list[Written]:
        """Mark all writes up to ``ticket`` as durable, and return them in order."""
        settled: list[Written] = []
        while self.queue and self.queue[0].ticket <= ticket:
            written = self.queue.popleft()
            settled.append(written)
            self.last_took_s = now_s - written.asked_at_s
        return settled
