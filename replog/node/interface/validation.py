"""What the other end of a link may say, beyond what the types of the messages check when they are decoded.

Decoding refuses every number that the log's records can't hold (see ``paxos.ballot``). Here are the rules over several
fields, over who sends a message and over where this node stands: a message that breaks one ends its link, before the
core or ``clients`` hears of it. They are few and cheap, since they are looked at for each message, before it is known
what its sender may ask: a rule that costs more has its place behind the role.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final, assert_never

from replog.paxos.ballot import BALLOT_ZERO, BEFORE_LOG, ERA_ROUNDS, Ballot, NodeId
from replog.paxos.messages import (
    Accept,
    Accepted,
    BelowFloor,
    Confirm,
    Confirmed,
    FetchSnapshot,
    Heartbeat,
    HeartbeatReply,
    Learn,
    LearnRequest,
    Message,
    Nack,
    Prepare,
    Promise,
    Removed,
    SnapshotChunk,
    TransferLeadership,
)
from replog.paxos.replica import Replica
from replog.wire.client_messages import MEMBERS_MAX, ChangeMembersRequest, ClientMessage, Query
from replog.wire.codec import FrameError

ROUNDS_AHEAD_MAX: Final = 2**32
"""No cluster begins so many ballots while one of its nodes looks away. A ballot further on is a mistake, and following
it would use the rounds up: there must always be one above. In a later era, whose ballots are not followed before its
membership is learned, as many from its beginning on; and half of an era's rounds are never used."""
SLOTS_AHEAD_MAX: Final = 2**16
"""Of what is accepted beyond what is chosen; far above ``accept_ahead_slots_max``, which differs between nodes."""
TIME_MS_MAX: Final = 2**48
"""Of a wall clock, milliseconds since the Unix epoch: some thousand years from now."""
ID_MAX: Final = 2**64 - 1
DESCRIBED_MAX: Final = 16 * MEMBERS_MAX
"""Members that the changes in one frame describe: looking at one takes long, and a client asks for one change at a
time."""


def check_client_messages(messages: Iterable[ClientMessage]) -> None:
    """Raises ``FrameError`` at a frame that can't be answered, or would take too long."""
    described = 0
    for message in messages:
        if type(message) is Query:
            check_query(message)
        elif type(message) is ChangeMembersRequest:
            described += len(message.described)
    if described > DESCRIBED_MAX:
        raise FrameError(f"a frame describes {described:,} members, and {DESCRIBED_MAX:,} are taken at a time")


def check_query(query: Query) -> None:
    """Raises ``FrameError`` at a read that can't be answered."""
    if query.first_id > ID_MAX - len(query.requests):
        raise FrameError("the ids of a read do not fit 64 bits, so it can't be answered")


class BallotBound:
    """Up to which round a ballot is believed: ``ROUNDS_AHEAD_MAX`` above this node's own promise.

    One mistaken ballot that another member has followed takes the cluster as far at once, and then this node is behind
    all of them. So where a quorum of the others speaks of such rounds, theirs count, too.
    """

    def __init__(self, replica: Replica) -> None:
        self._replica = replica
        self._heard: dict[NodeId, int] = {}
        """The highest round that each member spoke of beyond what was believed."""
        self._agreed = 0
        self._round_max = (BALLOT_ZERO, _round_max(BALLOT_ZERO, 0))
        """At which promise it was worked out last; it only grows with what is agreed."""

    def check(self, sender: NodeId, messages: Sequence[Message]) -> None:
        """Raises what ``check_peer_messages`` raises."""
        promise = self._replica.promise
        if promise is not self._round_max[0]:
            self._round_max = (promise, _round_max(promise, self._agreed))
        for message in messages:
            if not _is_possible(message, sender, self._round_max[1]):
                self._look_closer(sender, messages, promise)
                return

    def _look_closer(self, sender: NodeId, messages: Sequence[Message], promise: Ballot) -> None:
        try:
            check_peer_messages(sender, messages, promise, self._agreed)
        except FrameError:
            self._heard[sender] = max(_ballot_of(message).round for message in messages)
            membership = self._replica.membership
            rounds = sorted((self._heard.get(voter, 0) for voter in membership.voters), reverse=True)
            if (agreed := rounds[membership.quorum_count - 1]) <= max(self._agreed, promise.round):
                raise
            self._agreed = agreed
            check_peer_messages(sender, messages, promise, agreed)


def check_peer_messages(sender: NodeId, messages: Iterable[Message], promise: Ballot, agreed: int = 0) -> None:
    """Raises ``FrameError`` at a message that ``sender`` can't have meant, while this node stands at ``promise``.

    ``agreed``: a round that a quorum of the others has come to.
    """
    round_max = _round_max(promise, agreed)
    for message in messages:
        if not _is_possible(message, sender, round_max) and not _is_of_later_era(message, sender, promise):
            raise FrameError(f"a {type(message).__name__} that can't be meant")


def _round_max(promise: Ballot, agreed: int) -> int:
    return min(max(promise.round, agreed) + ROUNDS_AHEAD_MAX, promise.era * ERA_ROUNDS + ERA_ROUNDS // 2)


def _is_of_later_era(message: Message, sender: NodeId, promise: Ballot) -> bool:
    told = _ballot_of(message)
    return (
        told.era > promise.era
        and told.round % ERA_ROUNDS <= ROUNDS_AHEAD_MAX
        and _is_possible(message, sender, told.round)
    )


def _ballot_of(message: Message) -> Ballot:
    """The highest ballot that it speaks of in its own name."""
    match message:
        case HeartbeatReply() | Nack():
            return message.promise
        case (
            Accept() | Accepted() | Heartbeat() | Confirm() | Confirmed() | Prepare() | Promise() | TransferLeadership()
        ):
            return message.ballot
        case _:
            return BALLOT_ZERO


def _is_possible(message: Message, sender: NodeId, round_max: int) -> bool:
    match message:
        case Accept():
            return _is_of(sender, message.ballot, round_max) and message.slot > BEFORE_LOG
        case Accepted():
            return message.ballot.round <= round_max and BEFORE_LOG < message.first_slot <= message.last_slot
        case Heartbeat():
            return message.ballot == BALLOT_ZERO or _is_of(sender, message.ballot, round_max)
        case HeartbeatReply():
            return message.promise.round <= round_max and 0 <= message.time_ms < TIME_MS_MAX
        case Confirm() | TransferLeadership():
            return _is_of(sender, message.ballot, round_max)
        case Confirmed():
            return message.ballot.round <= round_max
        case Prepare():
            return _is_of(sender, message.ballot, round_max) and message.from_slot > BEFORE_LOG
        case Nack():
            return message.ballot < message.promise and message.promise.round <= round_max
        case Promise():
            is_possible = message.ballot.round <= round_max and 0 <= message.time_ms < TIME_MS_MAX
            return is_possible and _is_whole(message)
        case LearnRequest():
            return BEFORE_LOG < message.from_slot <= message.through
        case Learn():
            return all(record.slot > BEFORE_LOG for record in message.slots)
        case SnapshotChunk():
            return len(message.snapshot) > 0
        case BelowFloor() | FetchSnapshot() | Removed():
            return True
        case _:
            assert_never(message)


def _is_of(sender: NodeId, ballot: Ballot, round_max: int) -> bool:
    """Only a ballot's own proposer asks anything in its name."""
    return ballot.node == sender and 0 < ballot.round <= round_max


def _is_whole(promise: Promise) -> bool:
    """A piece of those it counts, with acceptances that can have been made above what it says is chosen (P3)."""
    first, last = promise.chosen_through + 1, promise.chosen_through + SLOTS_AHEAD_MAX
    return promise.piece < promise.piece_count <= SLOTS_AHEAD_MAX and all(
        first <= record.slot <= last and record.ballot <= promise.ballot for record in promise.accepted
    )
