"""The limits on one client's sessions, leadership transfers, replies and unfinished frames."""

import tracemalloc

import msgspec
import pytest

from replog.apply.outcomes import SessionOpened, SubmissionRefused
from replog.apply.submission_format import CloseSession, OpenSession, session_key
from replog.errors import Lacking
from replog.node.clients.registry import SESSIONS_A_LINK_MAX
from replog.node.driver.client_dispatcher import HAND_OVER_INTERVAL_S
from replog.node.interface.authorization import Role
from replog.node.interface.events import ClientMessages, PeerMessages
from replog.node.interface.state_store_jobs import Flush, Scrub
from replog.paxos.ballot import BALLOT_ZERO, NodeId, Slot
from replog.paxos.messages import Heartbeat, HeartbeatReply
from replog.state_machine import Command, State, StateMachine, StateView
from replog.wire.client_messages import (
    MEMBERS_MAX,
    ChangeMembersRequest,
    ClientMessage,
    Ping,
    Pong,
    Query,
    QueryAnswers,
    Status,
    StatusRequest,
    Submit,
    TransferAnswer,
    TransferRequest,
)
from replog.wire.codec import HEADER_BYTES, MESSAGES_MAX, FrameError, Kind, decode_payload, encode_frame

from .drivers import Drivers, FakeClientLink


def open_session_request(number: int) -> Submit:
    secret = number.to_bytes(16, "big")
    return Submit(0, msgspec.msgpack.encode(OpenSession(session_key(secret))), secret)


def test_sessions_per_connection_are_limited() -> None:
    """The leader refuses sessions beyond a connection's limit before proposing them. Open sessions keep working."""
    cluster = Drivers()
    leader = cluster.leader()
    leader.request(*(open_session_request(number) for number in range(200)))
    cluster.settle()
    assert len(leader.received(SessionOpened)) == SESSIONS_A_LINK_MAX
    refused = leader.received(SubmissionRefused)
    assert len(refused) == 201 - SESSIONS_A_LINK_MAX
    assert {message.code for message in refused} == {"overloaded"}
    leader.submit(b"a")
    leader.request(open_session_request(3))
    cluster.until(lambda: leader.driver.applier.counters.commands_applied == 1)
    assert leader.driver.applier.summary().sessions_open == SESSIONS_A_LINK_MAX


@pytest.mark.slow
def test_closed_sessions_do_not_count_towards_the_connections_limit() -> None:
    """Closed sessions do not count towards a connection's limit, so a client can keep opening new ones on it."""
    cluster = Drivers()
    leader = cluster.leader()
    before = len(leader.received(SessionOpened))
    for number in range(SESSIONS_A_LINK_MAX + 5):
        leader.request(open_session_request(number))
        cluster.settle()
        session = leader.received(SessionOpened)[-1]
        secret = number.to_bytes(16, "big")
        leader.request(Submit(0, msgspec.msgpack.encode(CloseSession(session.session, session.key)), secret))
        cluster.settle()
    assert len(leader.received(SessionOpened)) == before + SESSIONS_A_LINK_MAX + 5
    assert not leader.received(SubmissionRefused)


def test_leadership_transfers_are_rate_limited() -> None:
    """Leadership transfers are rate-limited.

    The leader refuses repeated requests as retryable. A request succeeds again after ``HAND_OVER_INTERVAL_S``.
    """
    cluster = Drivers()
    leader = cluster.leader()
    for number in range(100):
        leader.request(TransferRequest(number, 0))
        leader.turn()
    answers = leader.received(TransferAnswer)
    assert [answer.is_accepted for answer in answers][:2] == [True, False]
    assert sum(answer.is_accepted for answer in answers) == 1
    assert all(answer.may_pass and "a moment ago" in answer.reason for answer in answers[1:])
    cluster.until(lambda: not leader.is_leading)
    cluster.until(lambda: any(node.is_leading for node in cluster.nodes))
    cluster.clock.now_s += HAND_OVER_INTERVAL_S
    (other,) = [node for node in cluster.nodes if node.is_leading]
    other.request(TransferRequest(1, int(leader.number)))
    other.turn()
    assert other.received(TransferAnswer)[-1].is_accepted


def test_the_rest_of_a_frame_is_dropped_once_its_connection_is_closed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The driver drops the rest of a frame once its connection is closed, because nobody would get the replies."""
    leader = Drivers().leader()
    said = 0

    def say(link: FakeClientLink, _message: object) -> None:
        nonlocal said
        said += 1
        link.is_closed = said >= 3

    monkeypatch.setattr(leader.driver.clients, "enqueue", say)
    leader.request(*(Ping(number) for number in range(10_000)))
    leader.turn()
    assert said == 4  # the driver checks for a closed connection every few messages
    assert not leader.driver.is_due


def test_slow_requests_from_one_client_do_not_starve_peers_or_other_clients() -> None:
    """Many slow requests from one client do not starve peers or other clients.

    The driver still handles that client's requests in order.
    """
    cluster = Drivers()
    leader = cluster.leader()
    other = leader.connect_client("")
    nonces = iter(range(10_000))

    def slow_status(_part: str) -> bytes:
        cluster.clock.now_s += 0.03
        return b"{}"

    leader.driver.dispatcher._status = slow_status
    for _ in range(100):
        leader.request(StatusRequest(0), *(Ping(next(nonces)) for _ in range(10)))
    leader.driver.put(ClientMessages(other.number, [Ping(7)]))
    leader.driver.put(PeerMessages(NodeId(2), [Heartbeat(1, BALLOT_ZERO, Slot(0))]))
    leader.sent.clear()
    leader.turn()
    assert any(isinstance(message, HeartbeatReply) for _, message in leader.sent)
    leader.turn()
    assert other.received == [Pong(7)]
    cluster.settle()
    assert [pong.nonce for pong in leader.received(Pong)] == list(range(1_000))


def test_status_requests_in_one_turn_share_one_report() -> None:
    """Status requests in one turn share one report, because it is the most expensive reply to build."""
    leader = Drivers().leader()
    made = iter(range(100))
    leader.driver.dispatcher._status = lambda _part: b"%d" % next(made)
    leader.request(*(StatusRequest(number) for number in range(1_000)))
    leader.turn()
    assert leader.received(Status) == [Status(number, b"0") for number in range(1_000)]


@pytest.mark.parametrize("kind", [Kind.CLIENT, Kind.PEER])
def test_the_decoder_rejects_a_frame_with_too_many_messages(kind: Kind) -> None:
    """The decoder rejects a frame with more than ``MESSAGES_MAX`` messages before it builds any of them."""
    with pytest.raises(FrameError, match="length"):
        decode_payload(kind, msgspec.msgpack.encode([[25, 1]] * (MESSAGES_MAX + 1)), list)


@pytest.mark.slow
@pytest.mark.parametrize(
    "message",
    [Query(1, True, [b""] * 60_000), ChangeMembersRequest(1, (NodeId(1),) * MEMBERS_MAX, (NodeId(2),) * MEMBERS_MAX)],
)
def test_the_decoder_rejects_a_frame_with_too_many_reads_or_members(message: ClientMessage) -> None:
    """The decoder rejects a frame with too many reads or members before it has built them all.

    Each item takes far more memory when decoded than it takes in the frame.
    """
    size = len(message.requests) if isinstance(message, Query) else 2 * MEMBERS_MAX
    enough, far_more = (
        encode_frame(Kind.CLIENT, [message] * count)[HEADER_BYTES:] for count in (MESSAGES_MAX // size, 2**22 // size)
    )
    assert decode_payload(Kind.CLIENT, enough, list) == [message] * (MESSAGES_MAX // size)
    tracemalloc.start()
    try:
        with pytest.raises(FrameError, match="more than 65,536 reads or members"):
            decode_payload(Kind.CLIENT, far_more, list)
        assert tracemalloc.get_traced_memory()[1] < 2**23
    finally:
        tracemalloc.stop()


def test_the_decoder_limits_the_reads_in_one_message() -> None:
    """The decoder limits the reads in one message, because each takes two bytes on the wire but many in memory."""
    with pytest.raises(FrameError, match="length"):
        decode_payload(Kind.CLIENT, msgspec.msgpack.encode([[21, 1, True, [b""] * 65_537]]), list)


class LargeReplyMachine(StateMachine):
    """A state machine that answers every query with 1 MiB."""

    def apply(self, state: State, command: Command) -> bytes:
        return b""

    def query(self, view: StateView, request: bytes) -> bytes:
        return bytes(2**20)


@pytest.mark.slow
def test_query_answer_bytes_per_turn_are_limited_and_the_rest_follow() -> None:
    """One turn builds a limited volume of query answers and sends them. Later turns deliver the rest in order."""
    cluster = Drivers(machine=lambda _clock: LargeReplyMachine())
    leader = cluster.leader()
    for first in range(40):
        leader.request(Query(first, True, [b""]))
    leader.turn()
    made = len(leader.received(QueryAnswers))
    assert 4 <= made <= 9
    cluster.settle()
    assert [answer.first_id for answer in leader.received(QueryAnswers)] == list(range(40))
    assert leader.driver.dispatcher._quota.bytes == 0


def test_pending_reads_count_towards_the_byte_quota() -> None:
    """Pending reads count towards the byte quota and cause backpressure. Stepping down releases the quota."""
    cluster = Drivers(inbox_bytes_max=1_000_000)
    leader = cluster.leader()
    for other in cluster.nodes:
        other.is_partitioned = True  # so the leader cannot confirm any read
    for first in range(3):
        leader.request(Query(first, False, [bytes(500_000)]))
    leader.turn()
    assert leader.driver.dispatcher.held_up_s(1, 0.0)
    cluster.until(lambda: not leader.is_leading)
    assert leader.driver.dispatcher._quota.bytes == 0
    assert not leader.driver.dispatcher.held_up_s(1, 0.0)


def test_total_unsent_bytes_for_all_clients_are_bounded() -> None:
    """When unsent replies exceed ``clients_bytes_max``, the node closes only the connection with the most bytes."""
    cluster = Drivers(clients_bytes_max=2**20)
    leader = cluster.leader()
    clients = leader.driver.clients

    links = [FakeClientLink(number) for number in range(2, 6)]
    for number, link in enumerate(links, 1):
        clients.open(link)
        link.unsent_bytes = 1  # the client is not reading
        clients.enqueue(link, TransferAnswer(1, False, ""), number * 150_000)
    clients.send()
    assert [link.is_closed for link in links] == [False, False, False, True]


def test_a_state_job_that_runs_out_of_a_resource_is_retried() -> None:
    """A state job that runs out of a resource is retried later.

    A failed flush raises instead, because it is unknown how much of it reached the state file.
    """
    cluster = Drivers()
    leader = cluster.leader()
    jobs = leader.driver.jobs
    jobs._job = Scrub(b"")
    jobs.on_done(Scrub(b""), None, Lacking("no descriptor"), cluster.clock.now_s)
    assert cluster.clock.now_s < jobs._next_due_s()
    jobs._job = Flush()
    with pytest.raises(Lacking):
        jobs.on_done(Flush(), None, Lacking("no memory"), cluster.clock.now_s)


@pytest.mark.slow
def test_the_role_check_does_not_rescan_a_long_frame_in_each_turn() -> None:
    """The role check for a restricted client does not rescan the rest of a long frame in every turn."""
    looked_at = 0

    class Roles(frozenset[Role]):
        def __contains__(self, role: object) -> bool:
            nonlocal looked_at
            looked_at += 1
            return super().__contains__(role)

    leader = Drivers().leader()
    link = leader.connect_client("client/shop", Roles({Role.READ}))
    count = 4096
    leader.driver.dispatcher.inbox.put(ClientMessages(link.number, [Ping(number) for number in range(count)]))
    while leader.driver.dispatcher.is_awaited():
        leader.driver.dispatcher.serve(lambda: True, 0.0)
    leader.turn()
    assert link.received == [Pong(number) for number in range(count)]
    assert looked_at < 100 * count
