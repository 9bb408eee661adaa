"""Calls that share a group have the same outcomes as calls that do not."""

import pytest

from replog.apply.outcomes import SessionGone
from replog.client.options import ClientOptions
from replog.client.pending_submits import Receipt
from replog.errors import CommandFailed, CommandTooLarge, OutcomeUnknown, Overloaded, Unavailable
from tests.unit.client.sessions import SessionHarness, commands


def opened(options: ClientOptions | None = None) -> SessionHarness:
    harness = SessionHarness(client_options=options)
    harness.call(b"first")
    harness.run()
    harness.woken.clear()
    return harness


def test_calls_that_succeed_together_are_never_split() -> None:
    harness = opened()
    group = harness.group(b"a", b"b", b"a")
    harness.run()
    assert harness.woken == [group]
    assert not group.calls
    assert group.receipts == [
        Receipt(reply, harness.slot, offset, None, harness.session.number, 2 + offset)
        for offset, reply in enumerate([b"a=1", b"b=1", b"a=2"])
    ]
    assert not harness.session.has_work


def test_a_failed_command_fails_only_its_own_caller() -> None:
    harness = opened()
    group = harness.group(b"a", b"!no", b"b")
    harness.run()
    assert harness.woken == group.calls
    assert [type(call.error) for call in group.calls] == [type(None), CommandFailed, type(None)]


def test_a_caller_that_is_cancelled_before_the_send_is_left_out() -> None:
    harness = opened()
    group = harness.group(b"a", b"b", b"c")
    group.leave(1)
    later = harness.group(b"d")
    assert later is not group
    assert [commands(each).payloads for each in harness.take()] == [[b"a", b"c", b"d"]]
    harness.session.abandon_call(group.calls[1])
    assert harness.session._backlog.commands == 0


def test_a_caller_that_is_cancelled_after_the_send_is_not_woken_and_delays_reads() -> None:
    harness = opened()
    group = harness.group(b"a", b"b", b"c")
    sent = harness.take()
    harness.session.abandon_call(group.split()[1])
    assert harness.session.abandoned_through >= harness.session.answered_below
    harness.commit(*sent)
    harness.deliver_replies()
    assert harness.woken == [group.calls[0], group.calls[2]]
    assert harness.session.abandoned_through < harness.session.answered_below


@pytest.mark.parametrize(("is_sent", "error"), [(False, Unavailable), (True, OutcomeUnknown)])
def test_each_caller_has_its_own_deadline(is_sent: bool, error: type[Exception]) -> None:
    harness = opened()
    harness.group(b"patient", deadline_s=2.0)
    group = harness.group(b"hasty", deadline_s=1.0)
    sent = harness.take() if is_sent else []
    harness.session.end_overdue(1.5)
    patient, hasty = group.calls
    assert (harness.woken, type(hasty.error)) == ([hasty], error)
    harness.commit(*sent)
    harness.run()
    assert (harness.woken, patient.error) == ([hasty, patient], None)
    assert harness.count(b"hasty") == is_sent


@pytest.mark.parametrize("options", [ClientOptions(in_flight_commands_max=2), ClientOptions(in_flight_bytes_max=2)])
def test_a_group_does_not_exceed_the_in_flight_limits(options: ClientOptions) -> None:
    harness = opened(options)
    harness.group(b"a", b"b", b"c")
    assert [commands(each).payloads for each in harness.take()] == [[b"a", b"b"]]


def test_each_caller_counts_towards_the_queue_limit() -> None:
    harness = opened(ClientOptions(waiting_commands_max=2))
    harness.group(b"a", b"b")
    with pytest.raises(Overloaded):
        harness.group(b"c")
    harness.run()
    harness.group(b"c", b"d")


def test_a_new_size_limit_fails_only_the_large_command() -> None:
    harness = opened()
    group = harness.group(b"a", bytes(1000))
    harness.session.limit(500)
    harness.run()
    assert [type(call.error) for call in group.calls] == [type(None), CommandTooLarge]


def test_a_group_moves_to_a_new_session_in_order() -> None:
    harness = opened()
    group = harness.group(b"a", b"a")
    harness.take()
    harness.session.on_message(SessionGone(harness.session.number), 0.0)
    harness.run()
    assert [call.results[0].reply for call in group.calls if isinstance(call.results[0], Receipt)] == [b"a=1", b"a=2"]
