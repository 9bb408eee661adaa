"""The interfaces (ports) through which the driver requests disk and network I/O.

A slow operation returns immediately and reports its result as an event. Production implements the ports with threads,
sockets and disks, and the simulator with fault-injecting models.
"""

from collections.abc import Mapping
from typing import Protocol

import attrs

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import LogWrite, ReadSlots
from replog.paxos.membership import Membership
from replog.paxos.messages import AcceptedSlot, Message

from .address_book import Route
from .client_link import ClientLink
from .state_store_jobs import Job


class LogPort(Protocol):
    """The driver's interface to the durable log."""

    def write(self, ticket: int, write: LogWrite, *, may_wait: bool) -> bool:
        """Write to the log, in order. Return True if the write is already durable; otherwise ``Written`` follows.

        The port may block on a fast disk. With ``may_wait`` the node has no other work, so it may block for longer.
        """

    def read(self, first: Slot, last: Slot, *, slots_max: int, bytes_max: int) -> list[AcceptedSlot]:
        """Read slots synchronously, to apply them or send them to a client. Raise ``Damaged`` on corruption."""

    def read_for_peer(self, asked: ReadSlots) -> None:
        """Start reading slots for a peer's catch-up.

        The result arrives as a ``SlotsRead`` event, preceded by ``SlotDamaged`` if the first slot is corrupt.
        """

    def compact(self, through: Slot) -> None:
        """Start compacting the log: remove the slots up to ``through``. A ``Compacted`` event reports completion."""

    def shrink(self, through: Slot, erase_through: Slot) -> None:
        """Start deleting the slots up to ``through`` except for a short tail, then shrink the log's file.

        The tail begins after ``erase_through``, and no file keeps a byte of the slots up to that one.
        """

    def is_short(self) -> bool:
        """Return whether the log is so short of space that slots retained for lagging peers should be compacted too."""

    def install_floor(self, through: Slot, membership: Membership) -> None:
        """Drop all slots up to an installed snapshot's last slot, ``through``, and store it as the compaction point.

        A ``FloorInstalled`` event reports completion.
        """

    def abstain(self, reason: str) -> None:
        """Record durably in the log that this node must not vote, even after a restart."""


class StatePort(Protocol):
    """The driver's interface for running background jobs on the state store."""

    def perform(self, job: Job) -> None:
        """Start a background job. The driver starts no other job until a ``StateJobDone`` event reports the result."""


class PeerPort(Protocol):
    """The driver's interface to the peer connections."""

    def send(self, peer: NodeId, messages: list[Message]) -> None:
        """Send messages to a peer as one frame. They are dropped if the peer is not connected."""

    def bytes_received(self, peer: NodeId) -> int:
        """Return the bytes received on the peer's connection, including partial frames, or -1 if there is none."""

    def reset(self, peer: NodeId) -> None:
        """Close the peer's connection without waiting for the peer. ``PeerClosed`` follows, then a reconnect."""

    def follow(self, routes: Mapping[NodeId, Route]) -> None:
        """Maintain connections to the given peers. Other peers are no longer dialed, but stay connected."""


class ClientPort(Protocol):
    """The driver's interface to the client connections."""

    def find(self, client: int) -> ClientLink | None:
        """Return the open connection with this number, or None."""


@attrs.frozen(kw_only=True)
class Ports:
    """The interfaces through which the driver does all its I/O: log, state jobs, peers and clients."""

    log: LogPort
    state: StatePort
    peers: PeerPort
    clients: ClientPort
