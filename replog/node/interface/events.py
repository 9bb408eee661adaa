"""Everything that can happen to a node, as data: what ``Driver.put`` takes, and all of it.

An event says what happened outside: on a link, on a disk, on the clock of whoever stops the node. Since each is a
value, a node's life can be printed, recorded and lived again, and the simulator and production can't differ in what
they tell the driver.
"""

from __future__ import annotations

from typing import Any

import msgspec

from replog.paxos.ballot import NodeId, Slot
from replog.paxos.membership import Member
from replog.paxos.messages import AcceptedSlot, Message
from replog.paxos.watermark import NO_MEMORY, Watermark
from replog.wire.client_messages import ClientMessage

from .authorization import ALL_ROLES, Role
from .jobs import Job


class PeerOpened(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A link to a peer is greeted and in use. ``remembered``: what this node once had, as was said there (P9);
    ``is_proved``: by nobody else, as its certificate shows."""

    peer: NodeId
    remembered: Watermark = NO_MEMORY
    is_proved: bool = False


class Remembered(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A peer was asked at home what this node once had, by its own words; for ``uptime_s`` it has been running."""

    peer: NodeId
    memory: Watermark
    uptime_s: float


class RefusedByPeer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """Somebody who claims to be ``peer`` has refused a link to this node.

    Attributes:
        address: Where the sender says that it can be reached. Empty if it does not say.
        is_about_incarnation: Whether the sender says that it knows this node by another incarnation.
    """

    peer: NodeId
    address: str
    is_about_incarnation: bool


class IdentityAnswered(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A node at the address of ``peer`` has said what it knows about this node.

    Attributes:
        responder: The node that answered. A member that replaced ``peer`` may have its address.
        incarnation: The incarnation by which the responder knows this node. Empty if it has not met this node.
        is_removed: Whether the responder's membership no longer includes this node.
        genesis: Identifies the first batch of the responder's history. Empty if it has applied none.
        uptime_s: How long the responder has been running.
        is_authenticated: Whether a certificate proves who answered.
    """

    peer: NodeId
    responder: NodeId
    incarnation: bytes
    is_removed: bool
    genesis: bytes
    uptime_s: float
    is_authenticated: bool


class IdentityUnanswered(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """An attempt to ask ``peer`` about this node has failed. ``is_listening``: the peer accepted the connection."""

    peer: NodeId
    is_listening: bool


class PeerClosed(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The link to a peer is gone."""

    peer: NodeId


class PeerArriving(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A part of a long message has come from a peer; told now and then until it is whole."""

    peer: NodeId


class PeerMessages(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """What one frame of a peer holds, checked."""

    peer: NodeId
    messages: list[Message]


class ClientOpened(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A client's link is greeted.

    Parameters
    ----------
    client: the link's number, never used again.
    name: whose certificate the client holds, like ``client/shop-1``; empty if that is not proved.
    roles: what it may do.
    """

    client: int
    name: str = ""
    roles: frozenset[Role] = ALL_ROLES


class ClientClosed(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A client's link is gone."""

    client: int


class ClientMessages(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """What one frame of a client holds, checked."""

    client: int
    messages: list[ClientMessage]


class ClientsLookedAt(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """It is time to let go of clients that have been silent for too long."""


class LinkDrained(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A client's link has taken all that was kept for it: there may be more to say."""

    client: int


class Written(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The writes up to ``ticket`` are durable."""

    ticket: int


class Compacted(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """Slots up to ``through`` have left the log."""

    through: Slot


class FloorInstalled(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The log begins above ``through``, durably: the end of an install."""

    through: Slot


class SlotsRead(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """Old slots for a peer; none if the first one can't be read."""

    target: NodeId
    slots: list[AcceptedSlot]


class SlotDamaged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """A record of the log fails its checksum."""

    slot: Slot


class LogFull(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The log's disk has room for nothing new, or has it again."""

    is_full: bool


class StateJobDone(msgspec.Struct, frozen=True):
    """The state's thread has finished a job: with a result, or with an error."""

    job: Job
    result: Any
    error: Exception | None


class HandOver(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The node is to stop: somebody else should lead."""


class ChangeMembers(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """Somebody asks for other members; see ``Replica.change_members``."""

    voters: tuple[NodeId, ...]
    learners: tuple[NodeId, ...]
    if_version: int | None = None
    described: tuple[Member, ...] = ()


class SlotAwaited(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """This program is to read the state itself: the turn that ends the slot under way begins no other."""


class StopApplying(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=True):
    """The node is about to stop: nothing more is applied, and what is applied becomes durable."""


Event = (
    PeerOpened
    | Remembered
    | RefusedByPeer
    | IdentityAnswered
    | IdentityUnanswered
    | PeerClosed
    | PeerArriving
    | PeerMessages
    | ClientOpened
    | ClientClosed
    | ClientMessages
    | ClientsLookedAt
    | LinkDrained
    | Written
    | Compacted
    | FloorInstalled
    | SlotsRead
    | SlotDamaged
    | LogFull
    | StateJobDone
    | HandOver
    | ChangeMembers
    | SlotAwaited
    | StopApplying
)
