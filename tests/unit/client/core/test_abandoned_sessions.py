"""After ``OutcomeUnknown``, a query's answer about the command is final."""

import random

import pytest

from replog.apply.outcomes import Replies, SessionGone, SessionOpened, SubmissionRefused
from replog.apply.submission_format import CloseSession
from replog.client.core.endpoints import Endpoints
from replog.client.core.protocol import ClientProtocol
from replog.client.core.reads import Read
from replog.client.options import ClientOptions
from replog.client.pending_submits import Call
from replog.errors import OutcomeUnknown, Refused
from replog.paxos.ballot import Slot
from replog.wire.client_messages import Query, Submit
from tests.unit.client.sessions import decoded


def _client_with_call(
    options: ClientOptions, call: Call, *, submission_bytes_max: int = 2**20, submissions: int = 1
) -> ClientProtocol:
    """Return a client that has sent this call to a leader."""
    generator = random.Random(1)
    endpoints = Endpoints(["127.0.0.1:7101"], options, generator)
    client = ClientProtocol(lambda _over: None, lambda: bytes(16), endpoints, options, generator)
    client.connection.dial(0.0)
    client.on_greeted(1, 0.0)
    client.limit(submission_bytes_max)
    client.session.add(call)
    (opening,) = client.take(0.0)
    client.on_messages([SessionOpened(decoded(opening).key, 7)], 0.0)  # type: ignore[arg-type]
    assert len(client.take(0.0)) == submissions
    return client


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_a_linearizable_read_waits_for_an_abandoned_command_in_flight(is_cancelled: bool) -> None:
    """A linearizable read waits for an abandoned command that is still in flight. A stale read does not.

    Otherwise the read could show the command as not applied, and the command could be applied afterwards.
    """
    call = Call((b"a",), 1.0)
    client = _client_with_call(ClientOptions(), call)
    if is_cancelled:
        client.session.abandon_call(call)
    else:
        client.end_overdue(2.0)
        assert isinstance(call.error, OutcomeUnknown)
    client.read(Read(b"was it done?", 9.0, is_stale=False))
    client.read(Read(b"roughly?", 9.0, is_stale=True))
    assert [message.is_stale for message in client.take(2.0) if isinstance(message, Query)] == [True]
    client.on_messages([Replies(7, 1, Slot(2), 0, [b"done"])], 2.0)
    assert [message.is_stale for message in client.take(2.0) if isinstance(message, Query)] == [False]


def test_a_read_does_not_wait_for_a_concurrent_command() -> None:
    """A read does not wait for a command whose caller is still waiting, because the two calls are concurrent."""
    client = _client_with_call(ClientOptions(), Call((b"a",), 9.0))
    client.read(Read(b"what is there?", 9.0, is_stale=False))
    assert len(client.take(0.0)) == 1


def test_a_read_does_not_wait_for_commands_abandoned_after_it() -> None:
    """A read waits only for commands that were abandoned before it, so later ones cannot starve it."""
    first, second = Call((b"a",), 9.0), Call((b"b",), 9.0)
    client = _client_with_call(ClientOptions(), first)
    client.session.abandon_call(first)
    client.read(Read(b"was a done?", 9.0, is_stale=False))
    client.session.add(second)
    client.take(1.0)
    client.session.abandon_call(second)
    client.read(Read(b"was b done?", 9.0, is_stale=False))
    client.on_messages([Replies(7, 1, Slot(2), 0, [b"done"])], 2.0)
    assert [message.requests for message in client.take(2.0) if isinstance(message, Query)] == [[b"was a done?"]]


def test_abandoning_a_finished_call_delays_no_read() -> None:
    """Abandoning a finished call delays no read. Its sequence number would mean nothing in the next session."""
    call = Call((b"a",), 9.0)
    client = _client_with_call(ClientOptions(), call)
    client.on_messages([Replies(7, 1, Slot(2), 0, [b"done"])], 1.0)
    client.session.abandon_call(call)
    client.read(Read(b"what is there?", 9.0, is_stale=False))
    assert len(client.take(1.0)) == 1


def test_a_read_waits_for_the_accepted_part_of_a_partly_refused_call() -> None:
    """A read waits for the accepted part of a partly refused call, because that part may still be applied."""
    call = Call((b"a" * 600, b"b" * 600), 9.0)
    client = _client_with_call(ClientOptions(), call, submission_bytes_max=1_000, submissions=2)
    client.on_messages([SubmissionRefused(7, 2, "overloaded", "no room")], 1.0)
    assert isinstance(call.error, OutcomeUnknown)
    client.read(Read(b"was a done?", 9.0, is_stale=False))
    assert [message for message in client.take(3.0) if isinstance(message, Query)] == []
    client.end_overdue(9.5)
    client.on_messages([Replies(7, 1, Slot(2), 0, [b"done"])], 10.0)


def test_a_read_that_was_already_sent_is_resent_at_once_after_a_reconnect() -> None:
    """After a reconnect, a read that was already sent is resent at once, even if later reads must wait."""
    call = Call((b"a",), 9.0)
    client = _client_with_call(ClientOptions(), call)
    client.read(Read(b"what is there?", 9.0, is_stale=False))
    client.take(0.0)
    client.session.abandon_call(call)
    client.read(Read(b"was it done?", 9.0, is_stale=False))
    client.on_lost(None, 1.0)
    client.connection.rest()
    client.connection.on_rested()
    client.connection.dial(1.0)
    client.on_greeted(1, 1.0)
    queries = [message.requests for message in client.take(1.0) if isinstance(message, Query)]
    assert queries == [[b"what is there?"]]


def _resent_submissions(client: ClientProtocol, now_s: float) -> list[Submit]:
    """Reconnect, queue a linearizable read, and return the submissions that the client resends."""
    client.on_lost(None, now_s)
    client.connection.rest()
    client.connection.on_rested()
    client.connection.dial(now_s)
    client.on_greeted(1, now_s)
    client.read(Read(b"was it done?", 99.0, is_stale=False))
    return [message for message in client.take(now_s) if isinstance(message, Submit)]


@pytest.mark.parametrize("code", ["overloaded", "storage_full", "malformed"])
@pytest.mark.parametrize("is_asked_late", [False, True])
def test_a_read_waits_for_session_close_if_an_abandoned_resend_is_refused(code: str, is_asked_late: bool) -> None:
    """If an abandoned command's resend is refused, reads wait until its session is closed in the log.

    An earlier leader has the command and may still commit it.
    """
    call = Call((b"a",), 1.0)
    client = _client_with_call(ClientOptions(), call)
    client.end_overdue(2.0)
    (again,) = _resent_submissions(client, 2.0)
    client.on_messages([SubmissionRefused(again.session, 1, code, "no")], 2.0)
    closings: list[Submit] = []
    for now_s in (10.0, 20.0, 30.0):
        if is_asked_late:
            client.read(Read(b"and now?", 99.0, is_stale=False))
        (closing,) = client.take(now_s)
        assert isinstance(closing, Submit)
        assert decoded(closing) == CloseSession(7, decoded(again).key)
        closings.append(closing)
        client.on_messages([SubmissionRefused(closing.session, 0, code, "no")], now_s)
    assert client.take(40.0) == closings[:1]
    assert client.take(50.0) == []
    client.on_messages([SessionGone(7)], 50.0)
    assert [type(message) for message in client.take(50.0)] == [Query]


def test_reads_fail_if_the_abandoned_session_cannot_be_closed() -> None:
    """Linearizable reads fail with ``Refused`` if the client may not close the abandoned command's session.

    This happens when the client's identity has changed. Under its old identity, the client can close the session.
    """
    client = _client_with_call(ClientOptions(), Call((b"a",), 1.0))
    client.end_overdue(2.0)
    (again,) = _resent_submissions(client, 2.0)
    client.on_messages([SubmissionRefused(again.session, 1, "not_yours", "another owner")], 2.0)
    (closing,) = client.take(10.0)
    assert isinstance(closing, Submit)
    client.on_messages([SubmissionRefused(closing.session, 0, "not_yours", "another owner")], 10.0)
    read, stale = Read(b"and now?", 99.0, is_stale=False), Read(b"roughly?", 99.0, is_stale=True)
    client.read(read)
    client.read(stale)
    assert [type(message) for message in client.take(10.0)] == [Query]
    assert isinstance(read.error, Refused)
    assert "Create a new client" in str(read.error)
    assert _resent_submissions(client, 20.0) == [closing]
    client.on_messages([SessionGone(7)], 20.0)
    assert [type(message) for message in client.take(20.0)] == [Query]
