"""After a restore, the new cluster settles a client's commands in flight, and none runs twice."""

import random
from math import inf

import pytest

from replog.apply.applier import Applier
from replog.apply.metadata import begin_new_timeline
from replog.client.core.endpoints import Endpoints
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import AdminRequest, Read
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call
from replog.errors import ClusterReplaced, OutcomeUnknown
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import StatusRequest, TransferRequest

from .sessions import Recorder, SessionHarness


def restore(harness: SessionHarness) -> None:
    """Simulate a restore: keep what was applied so far, and lose the submissions that are still in flight."""
    store = harness.applier._store
    assert harness.applier.begin_flush()
    harness.applier.flush()
    harness.applier.end_flush()
    harness.slot = begin_new_timeline(store, b"c" * 16).applied_through
    harness.applier = Applier(Recorder(), store)


@pytest.fixture
def harness() -> SessionHarness:
    harness = SessionHarness()
    harness.call(b"first")
    harness.run()
    return harness


def test_pending_commands_get_a_reply_or_an_accurate_error_after_a_restore(harness: SessionHarness) -> None:
    """After a restore, each pending command gets its reply or an accurate error, and none runs again.

    ``saved`` was applied before the backup and gets its cached reply. ``late`` was sent but is not in the backup, so
    its outcome is unknown. ``waiting`` was never sent and gets ``ClusterReplaced``.
    """
    saved = harness.call(b"saved")
    harness.commit(*harness.take())
    harness.replies.clear()
    late = harness.call(b"late")
    harness.take()
    restore(harness)
    harness.session.on_disconnected()
    waiting = harness.call(b"waiting")
    harness.session.retire("another cluster has taken its place")
    assert isinstance(waiting.error, ClusterReplaced)
    assert "definitely not done" in str(waiting.error)
    harness.session.on_connected(1)
    harness.run()
    assert saved.error is None
    assert saved.left == 0
    assert isinstance(late.error, OutcomeUnknown)
    assert "taken its place" in str(late.error)
    assert [harness.count(payload) for payload in (b"first", b"saved", b"late", b"waiting")] == [1, 1, 0, 0]
    assert harness.session.sessions_opened == 1


def test_pending_requests_fail_with_cluster_replaced_or_outcome_unknown() -> None:
    """Pending requests fail with ``ClusterReplaced``, or with ``OutcomeUnknown`` if they may have taken effect.

    ``Unavailable`` would invite a retry, but the caller must inspect the new cluster first.
    """
    options, chance = ClientOptions(), random.Random(1)
    conversation = ClientProtocol(
        lambda _: None, lambda: b"s" * 16, Endpoints(["a:1"], options, chance), options, chance
    )
    conversation.connection.dial(0.0)
    conversation.on_greeted(1, 0.0)
    heard = AdminRequest(TransferRequest(1, NodeId(2)), inf)
    conversation.reads.ask(heard)
    conversation.take(0.0)
    conversation.on_lost(None, 0.0)
    call, unheard = Call([b"a"], inf), AdminRequest(TransferRequest(2, NodeId(2)), inf)
    reads = [Read(b"a", inf, is_stale=is_stale) for is_stale in (False, True)]
    looking = AdminRequest(StatusRequest(3), inf)
    conversation.session.add(call)
    for read in reads:
        conversation.reads.add(read)
    for question in (unheard, looking):
        conversation.reads.ask(question)
    conversation.retire("another cluster has taken its place")
    assert type(heard.error) is OutcomeUnknown
    assert type(call.error) is ClusterReplaced
    assert {type(asked.error) for asked in (*reads, unheard, looking)} == {ClusterReplaced}
