"""What a client is told of a request that is not done: an answer to each kind, with a code and a sentence.

Never: leave a refusal without its reason.
"""

from __future__ import annotations

from typing import Final

from replog.apply.outcomes import SubmissionRefused
from replog.apply.submissions import MalformedSubmission, decode_submission, first_sequence_of
from replog.node.interface.authorization import GIVEN, Caller, role_for
from replog.paxos.effects import Refusal
from replog.wire.client_messages import (
    ChangeMembersRequest,
    ClientMessage,
    FetchState,
    Follow,
    NodeMessage,
    NoteSafe,
    Ping,
    Query,
    QueryRefused,
    RequestRefused,
    StatusRequest,
    Submit,
    TransferRequest,
)

REASONS: Final = {
    Refusal.OVERLOADED: "the leader's queue is full; send less at a time",
    Refusal.TOO_LARGE: "the submission is above batch_bytes_max and was not proposed",
    Refusal.STORAGE_FULL: "the leader's disk, [log] bytes_max or address space is nearly used up; make room, as "
    "`replog status` says",
    Refusal.NOT_LEADER: "this node does not lead",
}


def refusal_of(message: ClientMessage, code: str, reason: str) -> NodeMessage:
    """The answer to what is not done."""
    match message:
        case Submit():
            return SubmissionRefused(message.session, _first_sequence_in(message), code, reason)
        case Query():
            return QueryRefused(message.first_id, len(message.requests), code, reason)
        case StatusRequest() | TransferRequest() | ChangeMembersRequest() | NoteSafe():
            return RequestRefused(message.request, code, reason)
        case Follow() | FetchState() | Ping():
            return RequestRefused(0, code, reason)


def lacking(caller: Caller, message: ClientMessage) -> str:
    """Why somebody may not ask this."""
    role = role_for(message)
    giver = "[access] in the nodes' configuration" if role in GIVEN else "a node's certificate"
    return f"{caller.who} lacks the role {role}, which {giver} gives"


def _first_sequence_in(message: Submit) -> int:
    try:
        return first_sequence_of(decode_submission(message.submission))
    except MalformedSubmission:
        return 0
