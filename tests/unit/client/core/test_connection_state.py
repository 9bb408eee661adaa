"""The connection's state table and its retry delays."""

import random

import pytest

from replog.client.core.connection_state import TRANSITIONS, Connection, Event, Phase
from replog.client.core.endpoints import Endpoints
from replog.client.core.keepalive import PATIENT_S, SLOWER_TIMES, SLOWEST_TIMES, Verdict
from replog.client.core.reads import Read, Reads
from replog.client.core.retry import Backoff
from replog.client.options import ClientOptions
from replog.client.waiters import Parked
from replog.paxos.ballot import NodeId, Slot
from replog.wire.client_messages import NotLeader, Pong, Query, QueryAnswers, QueryRefused
from replog.wire.connection_byte_counters import ConnectionByteCounters

A, B, C = "127.0.0.1:1", "127.0.0.1:2", "127.0.0.1:3"
OPTIONS = ClientOptions()


@pytest.fixture
def connection() -> Connection:
    chance = random.Random(1)
    return Connection(Endpoints([A, B, C], OPTIONS, chance), OPTIONS, chance)


def greeted(connection: Connection, node: int = 1) -> Connection:
    connection.dial(0.0)
    connection.on_greeted(node, 0.0)
    return connection


# --- the state table ---


def test_every_state_is_reachable_and_only_closed_is_terminal() -> None:
    """Every state is reachable, every event is used, and only ``CLOSED`` is terminal."""
    reached = {Phase.IDLE}
    while more := {after for state in reached for after in TRANSITIONS[state].values()} - reached:
        reached |= more
    assert reached == set(Phase) == set(TRANSITIONS)
    assert all(set(moves.values()) - {state} for state, moves in TRANSITIONS.items() if state is not Phase.CLOSED)
    assert {event for moves in TRANSITIONS.values() for event in moves} == set(Event)


def test_the_client_can_be_closed_in_every_state() -> None:
    """The program can close the client in every state."""
    assert all(moves[Event.LEFT] is Phase.CLOSED for moves in TRANSITIONS.values())


@pytest.mark.parametrize("is_reached", [True, False])
def test_pending_operations_may_finish_after_close_but_no_dial_starts(connection: Connection, is_reached: bool) -> None:
    """A dial, a connection or a backoff delay may finish after the client is closed, but no new dial starts."""
    connection.dial(0.0)
    connection.on_left()
    if is_reached:
        connection.on_greeted(1, 0.0)
        connection.on_not_leader(NotLeader(NodeId(2), B), 0.0)
        connection.on_lost(None, 0.0)
    else:
        connection.on_unreached(OSError("gone"), 0.0)
    connection.rest()
    connection.on_rested()
    assert connection.is_closed
    with pytest.raises(AssertionError, match="WANTED"):
        connection.dial(0.0)


def test_an_invalid_transition_fails_an_assertion(connection: Connection) -> None:
    """An event that the table does not allow, such as losing a connection while idle, fails an assertion."""
    with pytest.raises(AssertionError, match="LOST in state IDLE"):
        connection.on_lost(None, 0.0)


# --- choosing a node ---


def test_redirects_are_followed_at_once_up_to_a_limit(connection: Connection) -> None:
    """The client follows ``redirects_max`` redirects at once, and backs off before further ones."""
    pauses = []
    for _ in range(6):
        address = greeted(connection).address
        assert connection.on_not_leader(NotLeader(NodeId(9), B if address != B else A), 0.0)
        connection.on_lost(None, 0.0)
        pauses.append(connection.rest())
        connection.on_rested()
    assert pauses[: OPTIONS.redirects_max] == [0.0] * OPTIONS.redirects_max
    assert all(pause_s > 0.0 for pause_s in pauses[OPTIONS.redirects_max :])


def test_backoff_grows_while_connections_are_short_lived(connection: Connection) -> None:
    """The backoff grows while connections are short-lived, even if they carry replies. A lasting one resets it."""
    pauses: list[float] = []
    now_s = 0.0
    for lasted_s in (0.01,) * 8 + (OPTIONS.redial_max_s,):
        connection.dial(now_s)
        connection.on_greeted(1, now_s)
        connection.on_message(Pong(1))
        now_s += lasted_s
        connection.on_lost(ConnectionResetError(), now_s)
        pauses.append(connection.rest())
        connection.on_rested()
    assert pauses[7] >= OPTIONS.redial_max_s / 2
    assert pauses[8] <= OPTIONS.redial_first_s


def test_a_not_leader_refusal_of_a_read_does_not_reset_the_backoff(connection: Connection) -> None:
    """A ``not_leader`` refusal of a read does not reset the backoff between nodes that redirect to each other."""
    pauses = []
    for _ in range(4 * OPTIONS.redirects_max):
        address = greeted(connection).address
        connection.on_message(QueryRefused(1, 1, "not_leader", "this node does not lead"))
        assert connection.on_not_leader(NotLeader(NodeId(9), B if address != B else A), 0.0)
        connection.on_lost(None, 0.0)
        pauses.append(connection.rest())
        connection.on_rested()
    assert all(pause_s > 0.0 for pause_s in pauses[OPTIONS.redirects_max :])


def test_a_redirect_to_a_node_that_just_failed_is_ignored(connection: Connection) -> None:
    """The client ignores a redirect to a node that has just failed, and waits at the redirecting node.

    That node may not have noticed the failure yet.
    """
    connection.dial(0.0)
    failed = connection.address
    connection.on_unreached(OSError("gone"), 0.0)
    connection.on_rested()
    greeted(connection)
    assert not connection.on_not_leader(NotLeader(NodeId(9), failed), 0.1)
    assert connection.state is Phase.LEADERLESS
    assert connection.on_not_leader(NotLeader(NodeId(9), failed), 0.1 + OPTIONS.avoid_failed_s)


def test_a_failed_leader_that_others_still_name_is_retried_later(connection: Connection) -> None:
    """After ``avoid_failed_s``, the client retries a failed leader that others still name, before any other node.

    Only the connection may have failed.
    """
    greeted(connection)
    leader = next(address for address in (A, B, C) if address != connection.address)
    connection._endpoints.note_failure(leader, "reset", 0.0)
    assert not connection.on_not_leader(NotLeader(NodeId(9), leader), 0.0)
    assert connection.judge(ConnectionByteCounters(0), OPTIONS.avoid_failed_s / 2, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(0), OPTIONS.avoid_failed_s, is_waiting=True) is Verdict.LEAVE
    connection.on_lost(None, OPTIONS.avoid_failed_s)
    assert connection.rest() == 0.0
    connection.on_rested()
    assert connection.dial(OPTIONS.avoid_failed_s) == leader


def test_no_node_is_avoided_after_an_outage_of_all_nodes() -> None:
    """If all nodes failed and one answers again, the client avoids none: the network was the likely cause."""
    endpoints = Endpoints([A, B, C], OPTIONS, random.Random(1))
    for address in (A, B):
        endpoints.note_failure(address, "timed out", 10.0)
    endpoints.note_answer(C)
    assert endpoints.failed_lately(A, 10.0)
    for address in (A, B, C):
        endpoints.note_failure(address, "timed out", 10.1)
    endpoints.note_answer(C)
    assert not any(endpoints.failed_lately(address, 10.1) for address in (A, B, C))
    endpoints.note_failure(A, "refused", 10.1)
    assert endpoints.failed_lately(A, 10.1)


def test_the_client_leaves_a_leaderless_node_after_a_timeout(connection: Connection) -> None:
    """The client leaves a leaderless node after ``leader_patience_s``. Repeated replies do not extend that time."""
    greeted(connection)
    for tenth in range(10):
        connection.on_not_leader(NotLeader(NodeId(0), ""), tenth / 10)
    assert connection.judge(ConnectionByteCounters(0), 0.4, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(0), OPTIONS.leader_patience_s, is_waiting=True) is Verdict.LEAVE


def test_a_silent_node_is_pinged_and_then_disconnected(connection: Connection) -> None:
    """The client pings a silent node and then leaves it, unless bytes arrive or no request is pending."""
    greeted(connection)
    assert connection.judge(ConnectionByteCounters(10), 0.0, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(10), OPTIONS.ping_after_s, is_waiting=True) is Verdict.PING
    assert connection.judge(ConnectionByteCounters(10), OPTIONS.ping_after_s, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(25), OPTIONS.hung_after_s, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(25), 5.0, is_waiting=False) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(25), 6.0, is_waiting=True) is Verdict.PING
    assert connection.judge(ConnectionByteCounters(25), 6.1, is_waiting=True) is Verdict.WAIT
    assert connection.judge(ConnectionByteCounters(25), 6.2, is_waiting=True) is Verdict.LEAVE


def silence_tolerated_s(connection: Connection, begins_s: float) -> float:
    """Return how long the client tolerates silence before it leaves the node."""
    for step in range(10_000):
        passed_s = step * OPTIONS.watch_interval_s
        if connection.judge(ConnectionByteCounters(10), begins_s + passed_s, is_waiting=True) is Verdict.LEAVE:
            return passed_s
    raise AssertionError("it is never left")


def reconnected(connection: Connection, now_s: float) -> Connection:
    connection.on_lost(None, now_s)
    connection.on_rested()
    while connection.dial(now_s) != A:
        connection.on_unreached(OSError("gone"), now_s)
        connection.on_rested()
    connection.on_greeted(1, now_s)
    return connection


@pytest.fixture
def single_node_connection() -> Connection:
    """Return a connection that knows only one node and is connected to it."""
    chance = random.Random(1)
    return greeted(Connection(Endpoints([A], OPTIONS, chance), OPTIONS, chance))


def test_the_silence_timeout_grows_for_a_slow_but_live_node(single_node_connection: Connection) -> None:
    """The silence timeout grows, up to a limit, for a node that timed out but accepts a new connection.

    The node may be running a slow query, whose answer would never arrive with a fixed timeout.
    """
    borne_s = [silence_tolerated_s(single_node_connection, 0.0)]
    for now_s in (1.0, 3.0, 9.0):
        borne_s.append(silence_tolerated_s(reconnected(single_node_connection, now_s), now_s))
    assert borne_s == [pytest.approx(OPTIONS.hung_after_s * times, abs=0.051) for times in (1, 4, 16, 16)]
    assert (SLOWER_TIMES, SLOWEST_TIMES) == (4, 16)


def test_the_extended_silence_timeout_expires(single_node_connection: Connection) -> None:
    """The longer timeout expires ``PATIENT_S`` after it was last needed."""
    silence_tolerated_s(single_node_connection, 0.0)
    reconnected(single_node_connection, 1.0)
    needed_s = 1.0 + PATIENT_S - 0.1
    for passed_s, heard in ((0.0, 20), (OPTIONS.ping_after_s, 20), (2 * OPTIONS.hung_after_s, 21)):
        assert (
            single_node_connection.judge(
                ConnectionByteCounters(heard), needed_s - 2 * OPTIONS.hung_after_s + passed_s, is_waiting=True
            )
            is not Verdict.LEAVE
        )
    assert silence_tolerated_s(single_node_connection, 1.0 + PATIENT_S) > 2 * OPTIONS.hung_after_s
    reconnected(single_node_connection, needed_s + 3 * PATIENT_S)
    again_s = needed_s + 5 * PATIENT_S
    assert silence_tolerated_s(reconnected(single_node_connection, again_s), again_s) < 2 * OPTIONS.hung_after_s


def test_a_hung_node_does_not_extend_another_nodes_timeout(connection: Connection) -> None:
    """One hung node does not lengthen the timeout for another node."""
    greeted(connection)
    silence_tolerated_s(connection, 0.0)
    left = connection.address
    connection.on_lost(None, 1.0)
    connection.on_rested()
    assert connection.dial(1.0) != left
    connection.on_greeted(2, 1.0)
    assert silence_tolerated_s(connection, 1.0) < 2 * OPTIONS.hung_after_s


def test_an_invalid_member_address_is_ignored() -> None:
    """The client learns only those member addresses that are valid."""
    endpoints = Endpoints([A], OPTIONS, random.Random(1))
    endpoints.learn(["", B, "nonsense", A])
    assert endpoints.addresses == [A, B]


# --- backoff ---


def test_backoff_doubles_up_to_a_limit_and_can_be_reset() -> None:
    """The delay doubles up to a limit and can be reset. Jitter shortens each delay by at most half."""
    backoff = Backoff(0.1, 0.5, random.Random(1))
    for whole_s in (0.1, 0.2, 0.4, 0.5, 0.5):
        assert whole_s / 2 <= backoff.next_s() <= whole_s
    backoff.reset()
    assert backoff.next_s() <= 0.1


# --- reads ---


@pytest.fixture
def woken() -> list[Parked]:
    return []


@pytest.fixture
def reads(woken: list[Parked]) -> Reads:
    reads = Reads(woken.append, OPTIONS, random.Random(1))
    reads.add(Read(b"a", 10.0, is_stale=False))
    return reads


def asked(reads: Reads, now_s: float) -> list[Query]:
    return [message for message in reads.take(now_s, is_accepting=True) if isinstance(message, Query)]


def test_a_linearizable_read_waits_for_a_leader_but_a_stale_read_does_not(reads: Reads) -> None:
    """A stale read is sent to any node at once, and a linearizable read waits for a leader."""
    reads.add(Read(b"b", 10.0, is_stale=True))
    (query,) = reads.take(0.0, is_accepting=False)
    assert isinstance(query, Query)
    assert (query.is_stale, query.requests) == (True, [b"b"])


def test_the_bytes_of_reads_in_flight_are_limited(reads: Reads, woken: list[Parked]) -> None:
    """The bytes of reads in flight are limited, and more reads are sent as answers arrive.

    Sending all at once would overload the connection, and again after every reconnect.
    """
    for _ in range(99):
        reads.add(Read(bytes(2**20), 10.0, is_stale=False))
    answered = 0
    while queries := asked(reads, 0.0):
        assert sum(len(request) for query in queries for request in query.requests) < 2 * OPTIONS.in_flight_bytes_max
        for query in queries:
            answered += len(query.requests)
            reads.on_answers(QueryAnswers(query.first_id, Slot(1), [b""] * len(query.requests)))
    assert answered == len(woken) == 100


def test_reads_back_off_if_a_self_declared_leader_refuses_them(reads: Reads) -> None:
    """Reads back off, like commands, if a node claims to lead but refuses them. A deposed leader may do that."""
    now_s, attempts = 0.0, 0
    while now_s < 5.0:
        for query in asked(reads, now_s):
            attempts += 1
            reads.on_refused(QueryRefused(query.first_id, 1, "not_leader", "because"), now_s)
        reads.on_leads(now_s)
        now_s += 0.001
    assert 1 < attempts < 20


def test_a_read_refused_as_overloaded_is_retried_after_a_delay(reads: Reads, woken: list[Parked]) -> None:
    """A read that is refused as ``overloaded`` is retried automatically after a delay."""
    (query,) = asked(reads, 0.0)
    reads.on_refused(QueryRefused(query.first_id, 1, "overloaded", "because"), 0.0)
    assert asked(reads, 0.0) == []
    (query,) = asked(reads, reads.deadline_s)
    reads.on_answers(QueryAnswers(query.first_id, Slot(7), [b"answer"]))
    (read,) = woken
    assert isinstance(read, Read)
    assert read.answer == (b"answer", 7)
    assert not reads.has_work


def test_a_cancelled_read_is_never_sent(reads: Reads) -> None:
    """The read of a cancelled caller is dropped and never sent."""
    read = Read(b"b", 10.0, is_stale=False)
    reads.add(read)
    read.leave()
    reads.abandon_call()
    reads.end_overdue(0.0, lambda: "")
    (query,) = asked(reads, 0.0)
    assert query.requests == [b"a"]


@pytest.mark.parametrize("end", ["the leader answers", "the follower fails", "the follower loses it too"])
def test_a_timeout_names_the_link_to_a_leader_that_only_another_node_reaches(connection: Connection, end: str) -> None:
    """A leads, B follows it, and C shares the client's site."""

    def visit(address: str, leader: str | None) -> str:
        connection._endpoints.prefer(address)
        connection.dial(0.0)
        if leader is None:
            connection.on_unreached("timed out", 0.0)
        else:
            connection.on_greeted(2, 0.0)
            connection.on_not_leader(NotLeader(NodeId(bool(leader)), leader), 0.0)
        situation = connection.situation()
        if connection.is_linked:
            connection.on_lost(None, 0.0)
        connection.on_rested()
        return situation

    visit(B, A)
    for situation in (visit(A, None), visit(C, ""), visit(B, A)):
        assert f"{B} follows the leader at {A}, which cannot be reached from here (timed out)" in situation
        assert "elect" not in situation
    visit(A if end == "the leader answers" else B, None if end == "the follower fails" else "")
    assert "follows" not in visit(A, None)
