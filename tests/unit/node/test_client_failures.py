"""Failures while a node serves clients: corrupt state, failing queries and broken connections."""

import contextlib
import socket
from collections.abc import Iterator
from typing import cast

import pytest
import structlog
import trio

from replog.apply.applier import Applier
from replog.apply.outcomes import Replies
from replog.apply.submission_format import OpenSession, session_key
from replog.errors import Damaged, StorageError, error_text
from replog.net.link import Link
from replog.node.clients.position import NodePosition
from replog.node.clients.queries import answer_query
from replog.node.clients.quotas import MemoryQuota
from replog.node.clients.registry import Clients
from replog.node.interface.authorization import ALL_ROLES, ConnectedClient
from replog.node.interface.client_link import ClientLink
from replog.paxos.ballot import NodeId, Slot
from replog.paxos.effects import ReadReady, Refusal
from replog.state_machine import StateView
from replog.storage.state.memory_store import MemoryStateStore
from replog.storage.state.write_buffer import Window
from replog.wire.client_messages import NodeMessage, NotLeader, Pong, Query, QueryAnswers, QueryRefused, Submit
from replog.wire.codec import Kind, encode_frame

from .drivers import SECRET, FakeClientLink
from .machines import Ledger


class EmptyNode:
    """A node that has applied nothing and knows of no leader."""

    applied_through = Slot(0)
    applier = Applier(Ledger(), MemoryStateStore())
    can_answer = True

    def gone_through(self, _slot: Slot) -> Slot:
        return Slot(0)

    def leader_address(self) -> tuple[NodeId, str]:
        return NodeId(0), ""


@pytest.fixture
def link() -> Iterator[Link]:
    """Yield a client connection whose other end is open but never reads."""
    here, there = socket.socketpair()
    with here, there:
        yield Link(here, frozenset({Kind.CLIENT}))


class UnreadableState(MemoryStateStore):
    """A state whose rows can't be read."""

    def __init__(self, error: StorageError) -> None:
        super().__init__()
        self._error = error

    def get(self, key: bytes) -> bytes | None:
        raise self._error

    def window(self, start: bytes, *_: object) -> Window:
        if not start:
            return [(b"key", b"value")], b"key"
        raise self._error


class QueryLedger(Ledger):
    """A ledger whose query scans, reads, raises or swallows errors, depending on the request."""

    def query(self, view: StateView, request: bytes) -> bytes:
        if request == b"scan":
            return b"".join(value for _, value in view.scan())
        if request == b"silent scan":
            with contextlib.suppress(Exception):
                list(view.scan())
        if request == b"silent":
            with contextlib.suppress(Exception):
                view.get(b"total")
        if request in MISTAKES:
            raise MISTAKES[request]
        return view.get(b"total", b"0")


class UnprintableError(Exception):
    """An exception whose ``__str__`` raises."""

    def __str__(self) -> str:
        raise KeyError("no text")


def kept_cancellation() -> trio.Cancelled:
    """Return a real ``trio.Cancelled`` instance, as user code might have caught and kept it."""
    kept: list[trio.Cancelled] = []

    async def cancelled() -> None:
        with trio.CancelScope() as scope:
            scope.cancel()
            try:
                await trio.lowlevel.checkpoint()
            except trio.Cancelled as error:
                kept.append(error)
                raise

    trio.run(cancelled)
    return kept[0]


MISTAKES: dict[bytes, BaseException] = {
    b"key": KeyError("total"),
    b"storage of its own": StorageError("not this node's"),
    b"memory": MemoryError(),
    b"depth": RecursionError("too deep"),
    b"exit": SystemExit(3),
    b"interrupt": KeyboardInterrupt(),
    b"generator": GeneratorExit(),
    b"cancelled": kept_cancellation(),
    b"surrogate": ValueError("\ud800"),
    b"long": ValueError("x" * 10**8),
    b"untold": UnprintableError(),
}


def new_clients() -> Clients:
    return Clients(cast("NodePosition", EmptyNode()), structlog.get_logger(), MemoryQuota(2**20, 100))


def caller(link: ClientLink) -> ConnectedClient:
    """Return a caller that has all roles."""
    return ConnectedClient(link, "", ALL_ROLES)


def answered(link: Link, store: MemoryStateStore, request: bytes) -> list[NodeMessage]:
    """Run ``request`` and a valid query for one client, and return the reply messages before they are encoded."""
    applier = Applier(QueryLedger(), store)
    clients = new_clients()
    clients.open(link)
    clients.reads.answer_soon(caller(link), Query(1, True, [request, b"good"]))
    assert clients.reads.answer(lambda *asked: answer_query(applier, *asked), lambda: False) is False
    out = list(clients._outboxes[link].messages)
    clients.send()
    assert not link.is_closed
    return out


@pytest.mark.parametrize("request_", [b"get", b"scan", b"silent", b"silent scan"])
@pytest.mark.parametrize("error", [Damaged("a row fails its checksum"), StorageError("the file can't be read")])
def test_a_storage_error_during_a_query_stops_the_node(link: Link, error: StorageError, request_: bytes) -> None:
    """A storage error during a query is fatal even if the query swallows it, because the answer could be wrong."""
    with pytest.raises(StorageError) as raised:
        answered(link, UnreadableState(error), request_)
    assert raised.value is error


@pytest.mark.parametrize("mistake", MISTAKES)
def test_an_exception_in_a_query_becomes_an_error_reply(link: Link, mistake: bytes) -> None:
    """Any exception from a query becomes an error reply of bounded length, and the next query is answered."""
    (answers,) = answered(link, MemoryStateStore(), mistake)
    assert isinstance(answers, QueryAnswers)
    assert answers.failed == [0]
    assert answers.answers[0].decode().startswith(type(MISTAKES[mistake]).__name__ + ": ")
    assert len(answers.answers[0]) <= 1000
    assert answers.answers[1] == b"0"


async def test_an_unencodable_reply_closes_only_its_connection(link: Link) -> None:
    """A reply that cannot be encoded closes its own connection. Other clients still receive their replies."""
    here, there = socket.socketpair()
    with here, there:
        other = Link(here, frozenset({Kind.CLIENT}))
        clients = new_clients()
        for each in (link, other):
            clients.open(each)
        for message in (Pong(2**64), NotLeader(NodeId(1), "\ud800")):
            clients.open(link)
            clients.enqueue(link, message)
            clients.enqueue(other, Pong(1))
            clients.send()
            assert link.is_closed
            assert there.recv(100) == encode_frame(Kind.NODE, [Pong(1)])


@pytest.mark.parametrize("error", MISTAKES.values(), ids=lambda error: type(error).__name__)
@pytest.mark.parametrize("bytes_max", [0, 1, 7, 1000])
def test_the_text_of_an_error_is_short_and_valid(error: BaseException, bytes_max: int) -> None:
    """``error_text`` returns valid UTF-8 within the byte limit for any exception."""
    text = error_text(error, bytes_max)
    assert len(text) <= bytes_max
    text.decode()


# --- a client's previous connection ---

REPLY = Replies(7, 1, Slot(1), 0, [b"done"], [])


def present_secret(clients: Clients, link: FakeClientLink) -> None:
    """Present the session's secret on this connection."""
    clients.on_submit(link, Submit(0, b"", SECRET), OpenSession(session_key(SECRET)), None)


def deliver_reply(clients: Clients, *links: FakeClientLink) -> list[int]:
    """Deliver a reply for the session, and return the numbers of the connections that have received one."""
    clients.on_outcomes([(session_key(SECRET), REPLY, 0)])
    clients.send()
    return [link.number for link in links if link.received]


@pytest.mark.parametrize("order", [(1, 2), (2, 1), (1, 2, 1)])
def test_replies_go_to_a_clients_newest_connection(order: tuple[int, ...]) -> None:
    """Replies go to a client's newest connection, even if the old one delivers data or closes afterwards."""
    clients = new_clients()
    links = {1: FakeClientLink(1), 2: FakeClientLink(2)}
    for link in links.values():
        clients.open(link)
    for number in order:
        present_secret(clients, links[number])
    assert deliver_reply(clients, *links.values()) == [2]
    clients.close(links[1])
    assert deliver_reply(clients, *links.values()) == [2]


def test_replies_to_a_closed_connection_are_dropped() -> None:
    """The node drops a session's replies after a disconnect, until the client presents the secret again."""
    clients = new_clients()
    first, second = FakeClientLink(1), FakeClientLink(2)
    clients.open(first)
    present_secret(clients, first)
    clients.close(first)
    clients.open(second)
    assert deliver_reply(clients, first, second) == []
    present_secret(clients, second)
    assert deliver_reply(clients, first, second) == [2]


# --- pending reads ---


def test_pending_reads_of_a_disconnected_client_are_discarded() -> None:
    """The node discards the pending reads of a disconnected client.

    They would otherwise hold quota until their read index is applied, which may never happen.
    """
    clients, link = new_clients(), FakeClientLink(1)
    clients.open(link)
    first, second = (clients.reads.begin(caller(link), Query(number, False, [b"r"]), 1.0) for number in (1, 2))
    clients.close(link)
    assert clients.reads.under_way == clients.reads._quota.bytes == 0
    clients.reads.on_confirmed([ReadReady(Slot(0), (first,))], 1.5)
    assert clients.reads.answer(lambda _: (b"", False), lambda: False) is False
    clients.reads.refuse(second, Refusal.NOT_LEADER)
    assert link.received == []


def test_a_read_that_waits_to_be_applied_is_refused_when_its_leader_steps_down() -> None:
    """A leader that steps down refuses confirmed reads that still wait for their read index.

    The node may never apply that slot, for example because its disk is full.
    """
    clients, link = new_clients(), FakeClientLink(1)
    clients.open(link)
    clients.reads.on_confirmed(
        [ReadReady(Slot(5), (clients.reads.begin(caller(link), Query(1, False, [b"r"]), 1.0),))], 1.5
    )
    assert clients.reads.confirming_us.total == 500_000
    assert clients.reads.answer(lambda _: (b"", False), lambda: False) is False
    clients.reads.refuse_waiting()
    clients.send()
    assert [type(message) for message in link.received] == [QueryRefused, NotLeader]
    assert clients.reads.under_way == 0
