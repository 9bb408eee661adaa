"""Builders for the unit tests of the Paxos roles."""

import zlib

from msgspec.structs import replace

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, Ballot, NodeId, Slot
from replog.paxos.membership import Membership
from replog.paxos.messages import Accept, AcceptedSlot, FetchSnapshot, LearnRequest, Message
from replog.paxos.options import PaxosOptions
from replog.paxos.recovered_state import RecoveredState
from replog.paxos.replication.acceptor import Acceptor
from replog.paxos.shared.local_state import LocalState
from replog.paxos.shared.outbox import Outbox
from replog.paxos.shared.peers import Peers

N1, N2, N3, N4, N5 = (NodeId(n) for n in range(1, 6))
THREE = Membership(1, (N1, N2, N3))
FIVE = Membership(1, (N1, N2, N3, N4, N5))
checksum = zlib.crc32
"""The core works with any checksum function."""


def ballot(round_: int, node: int = 1) -> Ballot:
    return Ballot(round_, NodeId(node))


def recovered(
    *,
    promise: Ballot = BALLOT_ZERO,
    chosen_through: int = 0,
    compacted_through: int = 0,
    accepted: tuple[AcceptedSlot, ...] = (),
    damaged_chosen: tuple[Slot, ...] = (),
    damaged_reason: str = "",
    membership: Membership = THREE,
) -> RecoveredState:
    return RecoveredState(
        promise, Slot(chosen_through), Slot(compacted_through), accepted, damaged_chosen, damaged_reason, membership
    )


def record(slot: int, at: Ballot, value: bytes = b"v") -> AcceptedSlot:
    return AcceptedSlot(Slot(slot), at, checksum(value), value)


def accept(slot: int, at: Ballot, value: bytes = b"v", chosen_through: int = 0) -> Accept:
    return Accept(at, Slot(slot), checksum(value), value, Slot(chosen_through))


def local_state(start: RecoveredState | None = None, *, node: NodeId = N1) -> LocalState:
    return LocalState(node, start or recovered())


def members(membership: Membership = THREE, node: NodeId = N1) -> tuple[LocalState, Peers]:
    """Return the local state and the peer records of a new node."""
    return local_state(recovered(membership=membership), node=node), Peers(node, membership)


def acceptor(turn: Outbox, start: RecoveredState | None = None, options: PaxosOptions | None = None) -> Acceptor:
    start = start or recovered()
    return Acceptor(options or PaxosOptions(), start, turn, local_state(start, node=turn.node), checksum)


def sent(turn: Outbox) -> list[Message]:
    """Return the messages that may be sent before the log write, without their stream numbers."""
    return [unnumbered(outbound.message) for outbound in turn.sends]


def unnumbered(message: Message) -> Message:
    return replace(message, stream=0) if isinstance(message, LearnRequest | FetchSnapshot) else message


def sent_after_write(turn: Outbox) -> list[Message]:
    return [outbound.message for outbound in turn.after_write]


__all__ = ["BEFORE_LOG", "FIVE", "N1", "N2", "N3", "N4", "N5", "THREE"]
