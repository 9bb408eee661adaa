"""Collects the messages, log writes and other effects of one event-loop iteration (a *turn*).

The Paxos roles add to the outbox, and ``Replica.take_effects`` empties it. A message that depends on a log write is
never sent before that write is durable (P1). A node's messages to itself follow the same rule, but never leave the
core.
"""

from collections import deque
from typing import Any

import msgspec

from replog.paxos.ballot import Ballot, NodeId, Slot
from replog.paxos.effects import (
    Effects,
    LogWrite,
    Notice,
    NoticeKind,
    ReadReady,
    ReadSlots,
    ReceivedChunk,
    SendChunk,
)
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot, Message, Outbound


class Size(msgspec.Struct, frozen=True, gc=False):
    """The current size and the limit of one in-memory collection."""

    what: str
    count: int
    count_max: int


class Outbox:
    """A mutable buffer for the messages, log writes and other effects of the current event-loop iteration."""

    def __init__(self, node: NodeId, membership_version: int = 0) -> None:
        self.node = node
        self._membership_version = membership_version
        self.local: deque[Message] = deque()
        """This node's messages to itself that depend on no write. ``Replica`` handles them in the same iteration."""
        self.chosen_through: Slot | None = None
        """A commit position to store with the next log write. It is kept across iterations that have no write."""
        self.clear()

    def clear(self) -> None:
        self.sends: list[Outbound] = []
        self.after_write: list[Outbound] = []
        self.promise: Ballot | None = None
        self.membership: Membership | None = None
        self.records: list[AcceptedSlot] = []
        self.needs_write = False
        """Whether a promise, a membership or a record was stored. A new commit position alone can wait."""
        self.release: list[AcceptedSlot] = []
        self.reads: list[ReadReady] = []
        self.reads_refused: list[int] = []
        self.slot_reads: list[ReadSlots] = []
        self.chunks_to_send: list[SendChunk] = []
        self.chunks_received: list[ReceivedChunk] = []
        self.notices: list[Notice] = []

    def send(self, target: NodeId, message: Message) -> None:
        """Queue a message that need not wait for a log write. A message to self is delivered in this iteration."""
        if target == self.node:
            self.local.append(message)
        else:
            self.sends.append(Outbound(target, message))

    def send_after_write(self, target: NodeId, message: Message) -> None:
        """Queue a message to be sent once all log writes so far, including this iteration's, are durable (P1)."""
        self.after_write.append(Outbound(target, message))

    def take_own(self) -> list[Message]:
        """Remove and return the messages that this node addressed to itself for delivery after its earlier log writes.

        Call this only if no log write is pending or needed, because the messages would have to wait for it.
        """
        own = [outbound.message for outbound in self.after_write if outbound.target == self.node]
        if own:
            self.after_write = [outbound for outbound in self.after_write if outbound.target != self.node]
        return own

    def store_promise(self, promise: Ballot) -> None:
        assert self.promise is None or promise > self.promise, (promise, self.promise)
        self.promise = promise
        self.needs_write = True

    def store(self, record: AcceptedSlot) -> None:
        self.records.append(record)
        self.needs_write = True

    def store_chosen_through(self, chosen_through: Slot) -> None:
        if self.chosen_through is None or chosen_through > self.chosen_through:
            self.chosen_through = chosen_through

    def store_membership(self, membership: Membership) -> None:
        """Add a chosen membership to the next log write, if it is newer than all that were stored before."""
        if membership.version > self._membership_version:
            self._membership_version = membership.version
            self.membership = membership
            self.needs_write = True

    def notice(self, kind: NoticeKind, **facts: Any) -> None:
        self.notices.append(Notice(kind, facts))

    def take(self, ticket: int, write: LogWrite | None, after_write: list[Outbound], deadline_s: float) -> Effects:
        """Return the collected effects and clear the outbox."""
        effects = Effects(  # positional, because twelve keyword arguments would dominate this method's time
            ticket,
            self.sends,
            write,
            after_write,
            self.release,
            self.reads,
            self.reads_refused,
            self.slot_reads,
            self.chunks_to_send,
            self.chunks_received,
            self.notices,
            deadline_s,
        )
        self.clear()
        return effects

    def has_work(self) -> bool:
        """Return whether the outbox has work for the driver. A new commit position alone does not count as work."""
        return bool(
            self.sends
            or self.release
            or self.notices
            or self.after_write
            or self.needs_write
            or self.reads
            or self.reads_refused
            or self.slot_reads
            or self.chunks_to_send
            or self.chunks_received
        )

    def take_write(self) -> LogWrite:
        write = LogWrite(self.promise, tuple(self.records), self.chosen_through, self.membership)
        self.chosen_through = None
        return write
