"""The errors of requests that a node never answers."""

import random

import pytest

from replog.client.core.reads import AdminRequest, Asking, Read, Reads
from replog.client.options import ClientOptions
from replog.errors import ChangeRefused, OutcomeUnknown, ReplogError, Unavailable
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import (
    ChangeMembersRequest,
    Query,
    QueryRefused,
    RequestRefused,
    StatusRequest,
    TransferRequest,
)


def test_a_request_refused_only_by_non_leaders_raises_unavailable() -> None:
    """A request that only non-leaders refused waits for a leader, then fails with ``Unavailable``."""
    woken: list[object] = []
    reads = Reads(woken.append, ClientOptions(), random.Random(1))
    question = AdminRequest(TransferRequest(1, NodeId(2)), deadline_s=1.0)
    reads.ask(question)
    assert reads.take(0.0, is_accepting=True) == [question.message]
    reads.on_reply(RequestRefused(1, "not_leader", "this node does not lead"))
    assert reads.take(0.0, is_accepting=False) == []
    reads.end_overdue(2.0, lambda: "Nobody leads.")
    assert woken == [question]
    assert type(question.error) is Unavailable


def test_a_refused_stale_read_is_retried_with_backoff() -> None:
    """A refused stale read is retried with backoff, because a witness has no state and refuses every retry."""
    reads = Reads(lambda _asked: None, ClientOptions(), random.Random(1))
    reads.add(Read(b"a", 9.0, is_stale=True))
    (query,) = reads.take(0.0, is_accepting=False)
    assert isinstance(query, Query)
    reads.on_refused(QueryRefused(query.first_id, 1, "no_state", "a witness"), 0.0)
    assert reads.take(0.0, is_accepting=False) == []
    assert 0.0 < reads.deadline_s < 1.0
    assert len(reads.take(reads.deadline_s, is_accepting=False)) == 1


@pytest.mark.parametrize(
    ("message", "is_sent", "kind"),
    [
        (TransferRequest(1, NodeId(2)), True, OutcomeUnknown),
        (TransferRequest(1, NodeId(2)), False, Unavailable),
        (StatusRequest(1), True, Unavailable),
    ],
)
def test_only_a_sent_mutating_request_times_out_with_outcome_unknown(
    message: Asking, is_sent: bool, kind: type[ReplogError]
) -> None:
    """A mutating request that was sent before a disconnect times out with ``OutcomeUnknown``.

    An unsent request and a read-only request time out with ``Unavailable``.
    """
    woken: list[object] = []
    reads = Reads(woken.append, ClientOptions(), random.Random(1))
    question = AdminRequest(message, deadline_s=1.0)
    reads.ask(question)
    if is_sent:
        assert reads.take(0.0, is_accepting=True) == [message]
        reads.on_disconnected()
    reads.end_overdue(2.0, lambda: "Nobody was there.")
    assert woken == [question]
    assert type(question.error) is kind


def test_a_refusal_after_a_lost_connection_becomes_outcome_unknown() -> None:
    """A refusal becomes ``OutcomeUnknown`` if the request was first sent on a connection that was lost.

    The earlier leader may have started the change. The doubt carries over to a resubmission.
    """
    reads = Reads(lambda _asked: None, ClientOptions(), random.Random(1))
    question = AdminRequest(ChangeMembersRequest(1, (1, 2, 3)), 9.0)
    refusal = ChangeRefused("no", code="behind")
    assert question.refused(refusal) is refusal
    reads.ask(question)
    reads.take(0.0, is_accepting=True)
    reads.on_disconnected()
    reads.take(0.0, is_accepting=True)
    assert type(question.refused(refusal)) is OutcomeUnknown
    assert (
        type(AdminRequest(ChangeMembersRequest(2, (1, 2, 3)), 9.0, after=question).refused(refusal)) is OutcomeUnknown
    )
