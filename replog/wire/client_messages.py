"""What clients and nodes say to one another.

Frames between client and node are one ``ClientMessage`` or ``NodeMessage`` each. A node tells a client's frame
from a peer's by the hello that opened the link.

Never: trust a length before checking it.
"""

from __future__ import annotations

from typing import Annotated, Any

import msgspec
from msgspec import Meta

from replog.apply.limits import KEY_BYTES
from replog.apply.outcomes import Replies, SequenceGap, SessionGone, SessionOpened, SubmissionRefused
from replog.apply.submissions import (
    ClientSubmission,
    MalformedSubmission,
    SessionSettings,
    decode_submission,
    session_key,
)
from replog.paxos.ballot import Count, NodeId, Slot
from replog.paxos.membership import Member
from replog.paxos.messages import Name

REQUESTS_MAX = 65_536
"""Reads in one message."""
TRACE_LENGTH = 55
"""Of a ``traceparent``."""
MEMBERS_MAX = 64
"""Voters, or learners, in one change; a cluster has a few."""
NO_STATE = "no_state"
"""Code of a refusal: a witness was asked for what only a state can answer."""
NOT_ALLOWED = "not_allowed"
"""The code of every refusal to who lacks a role."""
REPLACED = "replaced"
"""Code of a refusal: what was asked for had another cluster, whose place this one has taken."""
TOO_LARGE = "too_large"
"""The code of a question that is not even sent, since it is above what the node takes."""

# --- client to node ---------------------------------------------------------------------------------------


class Submit(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=20):
    """One submission, already encoded.

    Parameters
    ----------
    session: comes back in a refusal (0: of what stands before or behind a session's commands).
    secret: whose key the submission names; never printed, logged or proposed.
    is_timed: from here on the leader says where the time of this session's commands went (``SlotTiming``).
    trace: a trace that one of the commands is part of, as the W3C writes it (``traceparent``); of timed ones alone.
    """

    session: int
    submission: bytes
    secret: Annotated[bytes, Meta(max_length=KEY_BYTES)] = b""
    is_timed: bool = False
    trace: Annotated[str, Meta(max_length=TRACE_LENGTH)] = ""

    def __repr__(self) -> str:
        return f"Submit(session={self.session}, submission={self.submission!r}, secret=...)"

    def __rich_repr__(self) -> list[tuple[str, Any]]:
        return [("session", self.session), ("submission", self.submission)]


class Query(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=21):
    """Reads that wait together; ``requests[i]`` has id ``first_id + i``.

    ``is_stale``: answer at once from this node; otherwise linearizable (leader only). Without ``requests`` the answer
    says ``applied_through`` alone, and the state machine is not asked.
    """

    first_id: int
    is_stale: bool
    requests: Annotated[list[bytes], Meta(max_length=REQUESTS_MAX)]


class Follow(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=22):
    """Send chosen slots from ``from_slot`` on, as they are applied; ``credit`` slots may be under way.

    Repeating it raises the credit.
    """

    from_slot: int
    credit: int


STATUS_PARTS = ("history", "debug", "memory")
"""What a node tells of itself beside its ``NodeStatus``; ``wire.status``."""


class StatusRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=23):
    """Asks a node about itself.

    Parameters
    ----------
    part: empty: its ``NodeStatus``. ``history`` and ``debug``: more than is asked for every second (``wire.status``);
        ``memory``: what it had heard of the others, and of its status no more, for a node whose own memory is in doubt
        (P9). A node of an earlier release answers with its ``NodeStatus``.
    """

    request: int
    part: Annotated[str, Meta(max_length=16)] = ""


class TransferRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=24):
    """Asks the leader to hand over to ``target`` (0: to whoever is most up to date)."""

    request: int
    target: int


class ChangeMembersRequest(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=26):
    """Asks the leader for other members, all of them from the change on; see ``Replica.change_members``.

    Parameters
    ----------
    if_version: the version that the asker has seen; 0: whichever is in force.
    described: addresses and incarnations that are new.
    is_dry_run: only whether it would be refused.
    """

    request: int
    voters: Annotated[tuple[NodeId, ...], Meta(max_length=MEMBERS_MAX)]
    learners: Annotated[tuple[NodeId, ...], Meta(max_length=MEMBERS_MAX)] = ()
    if_version: Count = 0
    described: Annotated[tuple[Member, ...], Meta(max_length=2 * MEMBERS_MAX)] = ()
    is_dry_run: bool = False


class FetchState(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=28):
    """Asks any node for a piece of its state, as a backup keeps it; ``StatePiece`` is the answer.

    A node that lacks something for it at the moment says nothing: it is asked again.

    Parameters
    ----------
    snapshot: the one that the pieces before were of; empty: whichever there is.
    position: of the first byte that is wanted.
    """

    snapshot: Annotated[bytes, Meta(max_length=KEY_BYTES)]
    position: Count


class NoteSafe(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=29):
    """Tells a node what of the cluster is kept outside it, so that its status says so; answered with ``Pong``.

    Parameters
    ----------
    backup_time_ms: when a good backup was done, since 1970; 0: nothing new. The node notes its own time for it.
    archived_through: the last slot that is in an archive; 0: nothing new.
    """

    request: int
    backup_time_ms: Count = 0
    archived_through: Count = 0


class Ping(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=25):
    """Answered at once with Pong: how either side finds out that the other hangs."""

    nonce: int


ClientMessage = (
    Submit | Query | Follow | StatusRequest | TransferRequest | ChangeMembersRequest | FetchState | NoteSafe | Ping
)

# --- node to client ---------------------------------------------------------------------------------------


class NotLeader(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=45):
    """This node does not lead (any more); ``address`` (empty: unknown) is where the client should go.

    What it sent here and has no reply to may have been done or not: it sends it again, under the same numbers. A node
    that said "unknown" says so again as soon as it knows; if it has come to lead itself, it names itself. Whoever
    follows the log is told "unknown" where that lasts: the log may go on elsewhere.
    """

    leader: NodeId
    address: str


class QueryAnswers(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=46):
    """Answers to ``first_id``, ``first_id + 1``, ...; all from the state at ``applied_through``."""

    first_id: int
    applied_through: Slot
    answers: list[bytes]
    failed: list[int] = []


class QueryRefused(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=47):
    """Reads ``first_id .. first_id + count - 1`` were not answered; ``code`` as in SubmissionRefused, or not_leader."""

    first_id: int
    count: Annotated[int, Meta(le=REQUESTS_MAX)]
    code: str
    reason: str


class LogEntry(msgspec.Struct, array_like=True, frozen=True, gc=False):
    """One chosen slot as a follower of the log sees it.

    Parameters
    ----------
    slot: its number, from 1.
    value: an encoded ``SlotValue`` (``paxos.values``).
    """

    slot: Slot
    value: bytes


class Entries(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=48):
    """Chosen slots, ascending, without gaps. ``compacted_through`` > 0 and no entries: the start is gone.

    ``genesis``: with which batch this log began (``values.genesis_of``), said once a link and by itself, before any
    batch; empty: the node has applied none, or a release before did not remember it.
    """

    entries: list[LogEntry]
    compacted_through: Slot = Slot(0)
    genesis: Name = b""


class Status(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=49):
    """A node's answer about itself: ``report`` is JSON of ``replog.wire.status.NodeStatus``."""

    request: int
    report: bytes


class SlotTiming(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=55):
    """Where the time of a slot went at the leader, in microseconds; comes before the replies from that slot.

    Parameters
    ----------
    queue_us: from the first command's arrival until it was proposed.
    log_write_us: from there until it was durable in the leader's own log.
    quorum_us: from there until it was chosen.
    apply_us: from there until the state machine had run all of it.
    decisive: whose vote made it chosen.
    """

    slot: Slot
    queue_us: Count
    log_write_us: Count
    quorum_us: Count
    apply_us: Count
    decisive: NodeId


class TransferAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=50):
    """A leader's answer: whether a hand-over was begun, and if not, why. Who does not lead says ``NotLeader``.

    With ``may_pass`` the reason may be gone in a moment, so that asking again makes sense.
    """

    request: int
    is_accepted: bool
    reason: str
    may_pass: bool = False


class ChangeMembersAnswer(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=52):
    """A leader's answer: which version it has proposed, or why it has not. Who does not lead says ``NotLeader``.

    The change is done when the Membership that is released with this version is the one that was asked for.

    Parameters
    ----------
    version: proposed; of what was refused or only tried, the one in force.
    code: empty, or ``paxos.effects.NoChangeCode``.
    reason: in words.
    may_pass: the reason may be gone in a moment, so that asking again makes sense.
    """

    request: int
    version: Count
    code: str = ""
    reason: str = ""
    may_pass: bool = False


class Pong(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=51):
    nonce: int


class MembersChanged(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=53):
    """Others are members, and where they are reached; said to every client when the node has heard of it.

    So a client that has stayed at one node knows whom to ask when that one is gone.
    """

    version: Count
    members: tuple[tuple[NodeId, str], ...]


class RequestRefused(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=56):
    """What was asked under this number is not done (0: it had none); ``code`` and ``reason`` as in SubmissionRefused.

    Submissions and reads have refusals of their own.
    """

    request: int
    code: str
    reason: str


class StatePiece(msgspec.Struct, array_like=True, frozen=True, gc=False, tag=54):
    """A piece of a snapshot of the state (``storage.state.snapshot_stream``).

    Parameters
    ----------
    snapshot: which one; where it is not the one that was asked for, that one is gone and this is another's beginning.
    applied_through: the slot that it stands at.
    position: of the piece's first byte.
    """

    snapshot: bytes
    applied_through: Slot
    position: int
    is_last: bool
    data: bytes


NodeMessage = (
    Replies
    | SessionOpened
    | SessionGone
    | SequenceGap
    | SubmissionRefused
    | NotLeader
    | QueryAnswers
    | QueryRefused
    | Entries
    | Status
    | TransferAnswer
    | ChangeMembersAnswer
    | Pong
    | MembersChanged
    | StatePiece
    | SlotTiming
    | RequestRefused
)

# --- the door ---------------------------------------------------------------------------------------------


def admit(message: Submit, name: str = "") -> ClientSubmission | SubmissionRefused:
    """What a client may have proposed: a ``ClientSubmission`` of this version, by whoever holds its secret.

    A session that was opened under a name is that client's alone; one that was not is of whoever shows the secret, so
    that it goes on while a cluster is changed to TLS.

    Parameters
    ----------
    name: whose certificate the client holds, like ``client/shop-1``; empty if that is not proved.
    """
    try:
        submission = decode_submission(message.submission)
    except MalformedSubmission as error:
        return SubmissionRefused(
            message.session, 0, "malformed", f"these bytes are no submission of this version: {error}"
        )
    if isinstance(submission, SessionSettings):
        return SubmissionRefused(message.session, 0, "not_yours", "what holds for all sessions only a leader says")
    key = submission.key  # no secret, so how long this takes tells nothing
    if session_key(message.secret, name) != key and (not name or session_key(message.secret) != key):
        return SubmissionRefused(message.session, 0, "not_yours", "the session has another secret, or another owner")
    return submission
