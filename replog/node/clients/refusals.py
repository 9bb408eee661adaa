"""Build the refusal for each type of client request. Every refusal has a code and a readable reason."""

from typing import Final, assert_never

from replog.apply.outcomes import SubmissionRefused
from replog.apply.submission_format import MalformedSubmission, decode_submission, first_sequence_of
from replog.node.interface.authorization import GIVEN, ConnectedClient, Role
from replog.paxos.effects import Refusal
from replog.wire.client_messages import (
    ChangeMembersRequest,
    ClientMessage,
    CompactRequest,
    FetchState,
    Follow,
    NodeMessage,
    NoteSafe,
    Ping,
    Query,
    QueryCancel,
    QueryRefused,
    RequestRefused,
    StatusRequest,
    Submit,
    TransferRequest,
)
from replog.wire.erasure_messages import EraseRequest
from replog.wire.upgrade_messages import UpgradeRequest
from replog.wire.watch_messages import WatchAwait, WatchCancel, WatchNext, WatchStart

REASONS: Final = {
    Refusal.OVERLOADED: "the leader's queue is full; send less at a time",
    Refusal.TOO_LARGE: "the submission is above batch_bytes_max and was not proposed",
    Refusal.STORAGE_FULL: "the disk, [log] bytes_max or address space of the leader or a quorum is nearly used up; run "
    "`replog status` to see which, and free some space. Commands that only delete data use an emergency reserve",
    Refusal.NOT_LEADER: "this node is not the leader",
}


def refusal_of(message: ClientMessage, code: str, reason: str) -> NodeMessage:
    """Return the reply that refuses ``message``, in the type that the client expects for that request."""
    match message:
        case Submit():
            return SubmissionRefused(message.session, _first_sequence_in(message), code, reason)
        case Query():
            return QueryRefused(message.first_id, len(message.requests), code, reason)
        case (
            StatusRequest()
            | TransferRequest()
            | ChangeMembersRequest()
            | NoteSafe()
            | UpgradeRequest()
            | CompactRequest()
            | EraseRequest()
        ):
            return RequestRefused(message.request, code, reason)
        case WatchStart() | WatchNext() | WatchCancel() | WatchAwait():
            return RequestRefused(message.watch, code, reason)
        case Follow() | FetchState() | Ping() | QueryCancel():
            return RequestRefused(0, code, reason)
        case _:
            assert_never(message)


def lacking(caller: ConnectedClient, role: Role | None) -> str:
    """Return an error text that names the role that the caller needs."""
    giver = "[access] in the nodes' configuration" if role in GIVEN else "a node's certificate"
    return f"{caller.who} lacks the role {role}, which {giver} gives"


def _first_sequence_in(message: Submit) -> int:
    try:
        return first_sequence_of(decode_submission(message.submission))
    except MalformedSubmission:
        return 0
