"""Exchanges one request and its reply at a time on an idle client, without a change to the protocol's state (sans-IO).

A blocking caller uses it in its own thread, where a signal handler can raise at any instruction. A half-finished update
would corrupt the session, so an ``IdleExchange`` is immutable. It only builds the request and recognises its successful
reply. In every other case ``ClientProtocol.resume`` adopts the request as if the protocol had sent it, so the rules for
retries, redirects and timeouts exist once.
"""

from collections.abc import Sequence

import attrs

from replog.apply.outcomes import Replies
from replog.client.pending_submits import Call, Receipt
from replog.wire.client_messages import ClientMessage, NodeMessage, Query, QueryAnswers

from .reads import Answer, Read
from .session_identity import Identity

type Request = Call | Read
"""A ``submit`` call with one command, or a query."""


@attrs.frozen(kw_only=True)
class IdleExchange:
    """What an idle client needs to send a request. It is valid until ``ClientProtocol.resume``.

    Attributes:
        identity: The open session, or None if only queries can be sent this way.
        first_sequence: The sequence number of the first command. The user counts on from it.
        read_id: The id of every query. One id is enough, because each query is answered before the next is sent.
        are_reads_local: ``ClientOptions.follower_reads``.
        request_bytes_max: The size limit of a command or query.
    """

    identity: Identity | None
    first_sequence: int
    read_id: int
    are_reads_local: bool
    request_bytes_max: float

    def message(self, request: Request, sequence: int) -> ClientMessage | None:
        """Return the message that carries ``request``, or None if the request cannot be sent this way."""
        if isinstance(request, Read):
            if len(request.request) > self.request_bytes_max:
                return None
            return Query(self.read_id, request.is_stale, [request.request], request.min_slot, self.are_reads_local)
        (payload,) = request.payloads
        if self.identity is None or len(payload) > self.request_bytes_max:
            return None
        return self.identity.commands(sequence, [payload], sequence)

    def result(self, request: Request, sequence: int, messages: Sequence[NodeMessage]) -> Receipt | Answer | None:
        """Return the result of ``request`` if ``messages`` hold its successful reply and nothing else."""
        if len(messages) != 1:
            return None
        reply = messages[0]
        if isinstance(request, Read):
            if (
                isinstance(reply, QueryAnswers)
                and (reply.first_id, len(reply.answers)) == (self.read_id, 1)
                and not reply.failed
            ):
                return Answer(reply.answers[0], reply.applied_through)
        elif (
            isinstance(reply, Replies)
            and self.identity is not None
            and (reply.session, reply.first_sequence, len(reply.replies)) == (self.identity.number, sequence, 1)
            and not reply.failed
        ):
            return Receipt(reply.replies[0], reply.slot, reply.first_offset, None, reply.session, sequence)
        return None
