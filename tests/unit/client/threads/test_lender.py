"""A lone blocking caller uses the connection itself, and nothing that happens to it or to the node loses a call."""

import asyncio
import itertools
import select
import sys
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any

import attrs
import pytest

from replog import blocking
from replog.client import ClientOptions, io_loop
from replog.client.threads import lender
from replog.errors import CommandFailed, CommandTooLarge, OutcomeUnknown, Unavailable
from replog.net.link import Link
from replog.wire.client_messages import MembersChanged
from tests.call_counts import without_garbage_collection
from tests.polling import DEADLINE_S, wait_until

from ..scripted_nodes import ScriptedConnection
from .leader import Leader

PATIENT = ClientOptions(
    timeout_s=DEADLINE_S, dial_timeout_s=DEADLINE_S, hung_after_s=DEADLINE_S, watch_interval_s=10 * DEADLINE_S
)
"""No timer fires with these options, so a caller that is not woken hangs."""
TICKING = attrs.evolve(PATIENT, watch_interval_s=0.01)


def loan_of(client: blocking.Client) -> lender.Loan | None:
    assert client._runner._lender is not None
    return client._runner._lender.loan


def borrow(client: blocking.Client) -> lender.Loan:
    """Make lone calls until the connection is lent."""
    for _ in range(1000):
        assert client.submit(b"lone").reply == b"lone"
        if loan := loan_of(client):
            return loan
    pytest.fail("the connection was never lent")


@pytest.fixture
def client(leader: Leader) -> Iterator[blocking.Client]:
    with blocking.connect([leader.address], options=PATIENT) as opened:
        borrow(opened)
        yield opened


def once(leader: Leader, payload: bytes, action: Callable[[ScriptedConnection], object]) -> None:
    """Make the leader do ``action`` in place of its first reply to ``payload``."""
    remaining = [action]

    def intercept(connection: ScriptedConnection, seen: bytes) -> bool:
        if seen != payload or not remaining:
            return False
        remaining.pop()(connection)
        return True

    leader.intercept = intercept


@pytest.mark.parametrize("has_poll", [True, False], ids=["poll", "select"])
def test_lone_calls_do_not_involve_the_event_loop(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, has_poll: bool
) -> None:
    if not has_poll:
        monkeypatch.delattr(select, "poll")
    with blocking.connect([leader.address], options=PATIENT) as client:
        loan, first = borrow(client), len(leader.commands) + 1
        for sequence in range(first, first + 20):
            assert client.submit(b"%d" % sequence) == (b"%d" % sequence, 1, 0, None, 1, sequence)
            assert client.read(b"%d" % sequence) == (b"%d" % sequence, 1)
        assert client.query(bytes(600_000)) == bytes(600_000)
        assert loan_of(client) is loan
        assert [receipt.sequence for receipt in client.submit_many([b"a", b"b"])] == [first + 20, first + 21]
    wait_until(lambda: leader.closed == [1])


def test_a_client_that_has_only_read_opens_its_session_on_the_event_loop(leader: Leader) -> None:
    with blocking.connect([leader.address], options=PATIENT) as client:
        wait_until(lambda: client.query(b"q") and loan_of(client))
        assert client.submit(b"a").sequence == 1


def test_errors_are_those_of_the_async_client(client: blocking.Client) -> None:
    with pytest.raises(CommandFailed):
        client.submit(b"fail")
    for call in (client.submit, client.query):
        borrow(client)
        with pytest.raises(CommandTooLarge):
            call(bytes(2**20))


def test_the_event_loop_sends_what_the_socket_did_not_accept(
    leader: Leader, client: blocking.Client, monkeypatch: pytest.MonkeyPatch
) -> None:
    send = Link.send_once
    monkeypatch.setattr(Link, "send_once", lambda link, frame: send(link, frame[:10]))
    assert client.submit(b"a").reply == b"a"
    assert len(leader.connections) == 1


@pytest.mark.parametrize("kind", ["submit", "query"])
def test_a_request_is_resent_after_the_connection_fails(leader: Leader, client: blocking.Client, kind: str) -> None:
    once(leader, b"a", lambda connection: connection.link.close())
    assert (client.submit(b"a").reply if kind == "submit" else client.query(b"a")) == b"a"
    assert (leader.commands.count(b"a"), len(leader.connections)) == (kind == "submit", 2)


@pytest.mark.slow
def test_a_hung_node_is_left(leader: Leader) -> None:
    with blocking.connect([leader.address], options=attrs.evolve(TICKING, hung_after_s=0.15)) as client:
        borrow(client)
        once(leader, b"a", lambda connection: setattr(connection, "send", lambda *_: None))
        assert client.submit(b"a").reply == b"a"
    assert leader.commands.count(b"a") == 1


@pytest.mark.slow
def test_a_linearizable_read_waits_for_a_command_that_timed_out(leader: Leader) -> None:
    with blocking.connect([leader.address], options=TICKING) as client:
        borrow(client)
        once(leader, b"a", lambda _: None)
        with pytest.raises(OutcomeUnknown):
            client.submit(b"a", timeout=0.05)
        for _ in range(2 * lender.LONE_CALLS_MIN):
            client.query(b"q", consistency="stale")
        with pytest.raises(Unavailable, match="earlier command"):
            client.query(b"q", timeout=0.05)


def test_a_command_is_not_sent_on_a_connection_that_has_closed(leader: Leader, client: blocking.Client) -> None:
    loan = borrow(client)
    leader.in_thread(leader.connections[0].link.close)
    assert select.select([loan.link], [], [], DEADLINE_S)[0]
    assert client.submit(b"a").reply == b"a"
    assert loan.progress[1] is None


def test_an_idle_client_still_handles_messages(leader: Leader) -> None:
    with blocking.connect([leader.address], options=TICKING) as client:
        borrow(client)
        leader.in_thread(leader.connections[0].send, MembersChanged(2, ((1, leader.address), (2, "127.0.0.1:9"))))
        wait_until(lambda: "127.0.0.1:9" in client._runner.client._endpoints.addresses)


def test_one_check_finds_a_message_on_a_loan_that_was_just_used(leader: Leader, client: blocking.Client) -> None:
    loan, runner = borrow(client), client._runner
    leader.in_thread(leader.connections[0].send, MembersChanged(2, ((1, leader.address), (2, "127.0.0.1:9"))))
    assert select.select([loan.link], [], [], DEADLINE_S)[0]

    async def check() -> None:
        runner._lender.check()

    runner.call(check())
    assert loan.is_recalled


def wait_until_without_timers(client: blocking.Client) -> None:
    """Wait until the client's event loop reads the connection itself, and has no timer that could wake it."""
    loop = client._runner._loop

    async def has_timers() -> bool:
        for _ in range(5):  # a woken task may be about to set one
            await asyncio.sleep(0)
        return any(not timer.cancelled() for timer in loop._scheduled)

    wait_until(lambda: loan_of(client) is None and not client._runner.call(has_timers()))


@pytest.mark.slow
def test_an_idle_client_stops_polling_and_still_handles_messages(leader: Leader) -> None:
    with blocking.connect([leader.address], options=TICKING) as client:
        borrow(client)
        for version in (2, 3):  # each message begins a new loan
            wait_until_without_timers(client)
            other = f"127.0.0.1:{version}"
            leader.in_thread(leader.connections[0].send, MembersChanged(version, ((1, leader.address), (2, other))))
            wait_until(lambda other=other: other in client._runner.client._endpoints.addresses)
        wait_until_without_timers(client)
        once(leader, b"a", lambda _: None)
        with pytest.raises(OutcomeUnknown):
            client.submit(b"a", timeout=0.02)


@pytest.mark.slow
@pytest.mark.parametrize("fault", ["silent", "unreachable", "torn"])
def test_a_call_times_out_without_waiting_for_a_check_of_the_loan(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, fault: str
) -> None:
    monkeypatch.setattr(io_loop, "_LOAN_CHECK_INTERVALS", 10**6)
    options = attrs.evolve(TICKING, watch_interval_s=0.05)
    with blocking.connect([leader.address], options=options) as client, ThreadPoolExecutor(1) as pool:
        wait_until(lambda: borrow(client) and client._runner.client._io_loop._poller.waiter and loan_of(client))
        monkeypatch.setattr(ScriptedConnection, "welcome", lambda _: None)
        once(leader, b"a", lambda connection: fault == "unreachable" and connection.link.close())
        if fault == "torn":
            end = lender.Loan.end
            monkeypatch.setattr(lender.Loan, "end", lambda loan: end(loan) and False)
        call = pool.submit(client.submit, b"a", timeout=0.05)
        try:
            assert isinstance(call.exception(DEADLINE_S), OutcomeUnknown)
        finally:
            client.close()


@pytest.mark.slow
@pytest.mark.parametrize("has_last_message", [False, True])
@pytest.mark.parametrize("is_batch", [False, True])
def test_a_command_after_an_unnoticed_close_has_a_certain_outcome(
    leader: Leader, monkeypatch: pytest.MonkeyPatch, has_last_message: bool, is_batch: bool
) -> None:
    monkeypatch.setattr(lender.Lender, "check", lambda _: None)
    with blocking.connect([leader.address], options=TICKING) as client:
        loan, node = borrow(client), leader.connections[0]
        monkeypatch.setattr(ScriptedConnection, "welcome", lambda _: None)
        if has_last_message:
            leader.in_thread(node.send, MembersChanged(2, ((1, leader.address), (2, "127.0.0.1:9"))))
        leader.in_thread(node.link.close)
        assert select.select([loan.link], [], [], DEADLINE_S)[0]
        with pytest.raises(Unavailable):
            client.submit_many([b"a", b"b"], timeout=0.05) if is_batch else client.submit(b"a", timeout=0.05)
        assert ("127.0.0.1:9" in client._runner.client._endpoints.addresses) == has_last_message


def test_a_slow_call_does_not_hold_up_another_thread(leader: Leader, client: blocking.Client) -> None:
    once(leader, b"slow", lambda _: None)
    with ThreadPoolExecutor(1) as pool:
        slow = pool.submit(client.submit, b"slow")
        wait_until(lambda: b"slow" in leader.commands)
        assert client.submit(b"quick").reply == b"quick"
        client.close()
        assert isinstance(slow.exception(DEADLINE_S), OutcomeUnknown)


def test_closing_fails_a_sent_command_as_unknown(leader: Leader, client: blocking.Client) -> None:
    once(leader, b"a", lambda _: threading.Thread(target=client.close).start())
    with pytest.raises(OutcomeUnknown):
        client.submit(b"a")


@pytest.mark.slow
def test_threads_that_call_in_bursts_get_their_own_replies(leader: Leader, client: blocking.Client) -> None:
    def burst(name: int) -> None:
        for number in range(name % 13):
            payload = b"%d.%d" % (name, number)
            assert (client.submit(payload).reply, client.query(payload)) == (payload, payload)

    with ThreadPoolExecutor(3) as pool:
        for first in range(0, 90, 3):
            borrow(client)
            list(pool.map(burst, range(first, first + 3)))
    ran = [payload for payload in leader.commands if payload != b"lone"]
    assert len(ran) == len(set(ran)) == sum(name % 13 for name in range(90))


# --- a signal handler at every line of a call ---


@contextmanager
def at_line(number: int, handler: Callable[[], object]) -> Iterator[list[bool]]:
    """Run ``handler`` before the given line that this thread executes in replog. The list says whether it ran."""
    lines, has_run, previous = itertools.count(), list[bool](), sys.gettrace()

    def trace(frame: Any, event: str, _: object) -> Any:
        if not frame.f_globals["__name__"].startswith("replog."):
            return None
        if event == "line" and next(lines) == number:
            has_run.append(True)
            handler()
        return trace

    with without_garbage_collection():
        sys.settrace(trace)
        try:
            yield has_run
        finally:
            sys.settrace(previous)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("handler", "kind"),
    [("raises", "submit"), ("raises an OSError", "query"), ("calls", "submit"), ("waits for a thread", "query")],
)
def test_a_signal_handler_may_run_at_any_line_of_a_call(
    leader: Leader, client: blocking.Client, monkeypatch: pytest.MonkeyPatch, handler: str, kind: str
) -> None:
    monkeypatch.setattr(lender, "RECALL_S_MAX", 0.001)

    def handle() -> None:
        if handler.startswith("raises"):
            raise KeyboardInterrupt if handler == "raises" else TimeoutError
        if handler == "calls":
            assert client.submit(b"inner %d" % line).reply == b"inner %d" % line
        else:
            with ThreadPoolExecutor(1) as pool:
                assert pool.submit(client.submit, b"inner %d" % line).result().reply == b"inner %d" % line

    for line in itertools.count():
        borrow(client)
        payload, reply = b"outer %d" % line, None
        with suppress(KeyboardInterrupt, TimeoutError), at_line(line, handle) as has_run:
            reply = client.submit(payload).reply if kind == "submit" else client.query(payload)
        if not has_run:
            break
        assert reply == (None if handler.startswith("raises") else payload)
        assert client.query(b"after") == b"after"
    ran = [payload for payload in leader.commands if payload != b"lone"]
    assert len(ran) == len(set(ran))
    assert line > 50
    assert len(leader.connections) > 1


@pytest.mark.slow
def test_a_signal_handler_may_close_the_client_during_a_call(leader: Leader, monkeypatch: pytest.MonkeyPatch) -> None:
    """``Unavailable`` means that the command was not sent."""
    monkeypatch.setattr(lender, "RECALL_S_MAX", 0.001)
    unsent = []
    for line in itertools.count(0, 3):
        with blocking.connect([leader.address], options=PATIENT) as client:
            borrow(client)
            try:
                with suppress(OutcomeUnknown), at_line(line, client.close) as has_run:
                    client.submit(b"%d" % line)
            except Unavailable:
                unsent.append(b"%d" % line)
        if not has_run:
            break
    assert 0 < len(unsent) < line
    assert not set(unsent) & set(leader.commands)
