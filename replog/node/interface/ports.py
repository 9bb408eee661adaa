"""The driver's output ports. A slow operation returns immediately and reports its result as an event.

Production implements the ports with threads, sockets and disks, and the simulator with fault-injecting models.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Protocol

import attrs

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import LogWrite, ReadSlots
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot, Message

from .address_book import Route
from .client_link import ClientLink
from .jobs import Job


class LogPort(Protocol):
    """The driver's interface to the durable log."""

    def write(self, ticket: int, write: LogWrite, *, may_wait: bool) -> bool:
        """Write to the log, in order. Return True if the write is already durable; otherwise ``Written`` follows.

        With ``may_wait`` the node has no other work, so the port may block on a fast disk.
        """

    def read(self, first: Slot, last: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Read slots synchronously, to apply them or send them to a client. Raise ``Damaged`` on corruption."""

    def read_for_peer(self, asked: ReadSlots) -> None:
        """Read slots for a peer's catch-up. ``SlotsRead`` follows, after ``SlotDamaged`` if the first is corrupt."""

    def compact(self, through: Slot) -> None:
        """Remove the slots up to ``through``, except for the retained tail. ``Compacted`` follows."""

    def is_short(self) -> bool:
        """Return whether space is so short that slots which only peers need should be compacted."""

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Drop all slots up to ``through`` and store it as the compaction point. ``FloorInstalled`` follows."""

    def abstain(self, reason: str) -> None:
        """Record durably that no process that starts from this log may vote."""


class StatePort(Protocol):
    """The driver's interface for running background jobs on the state store."""

    def perform(self, job: Job) -> None:
        """Start a job. ``StateJobDone`` follows, and the driver starts no other job until then."""


class PeerPort(Protocol):
    """The driver's interface to the peer connections."""

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        """Send messages to a peer as one frame. They are dropped if the peer is not connected."""

    def bytes_received(self, peer: NodeId) -> int:
        """Return the bytes received on the peer's connection, including partial frames, or -1 if there is none."""

    def reset(self, peer: NodeId) -> None:
        """Close the peer's connection without waiting for the peer. ``PeerClosed`` follows, then a reconnect."""

    def follow(self, routes: Mapping[NodeId, Route]) -> None:
        """Maintain connections to these peers. Others are no longer dialed, but their connections stay open."""


class ClientPort(Protocol):
    """The driver's interface to the client connections."""

    def find(self, client: int) -> ClientLink | None:
        """Return the open connection with this number, or None."""


@attrs.frozen(kw_only=True)
class Ports:
    """All of the driver's output ports."""

    log: LogPort
    state: StatePort
    peers: PeerPort
    clients: ClientPort
