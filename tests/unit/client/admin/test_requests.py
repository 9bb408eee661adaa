"""Requests to one specific node, under trio and asyncio."""

import asyncio
import socket
from collections.abc import Awaitable, Callable

import pytest
import trio

import replog
from replog.client.admin.requests import ask_cluster
from replog.errors import CommandFailed, CommandTooLarge, OutcomeUnknown, Refused, Unavailable
from replog.net import rpc
from replog.net.dial import connected_socket
from replog.paxos.ballot import NodeId, Slot
from replog.wire.client_messages import (
    ClientMessage,
    NodeMessage,
    NotLeader,
    Query,
    QueryAnswers,
    RequestRefused,
    Status,
    StatusRequest,
    TransferAnswer,
    TransferRequest,
)
from replog.wire.status import NodeStatus, encode_status
from tests.unit.client.scripted_nodes import Script, ScriptedConnection, scripted_nodes
from tests.unit.client.test_finding_the_leader import greets_and_hangs, refuses


def answers(*replies: NodeMessage) -> Script:
    async def script(connection: ScriptedConnection) -> None:
        connection.welcome()
        await connection.receive()
        connection.send(*replies)
        await connection.receive()

    return script


async def follows(connection: ScriptedConnection) -> None:
    """A node that does not lead."""
    connection.welcome()
    for message in await connection.receive():
        connection.send(*_follower_replies(message))
    await connection.receive()


def _follower_replies(message: ClientMessage) -> tuple[NodeMessage, ...]:
    match message:
        case StatusRequest():
            return (Status(message.request, encode_status(NodeStatus(node="n1", cluster_id=""))),)
        case Query(is_stale=True):
            return (QueryAnswers(message.first_id, Slot(7), [b"answer"]),)
        case TransferRequest():
            refused = RequestRefused(message.request, "not_leader", "this node does not lead")
            return refused, NotLeader(NodeId(2), "127.0.0.1:2")
    raise AssertionError(message)


async def test_a_follower_answers_status_and_stale_queries_but_refuses_a_transfer() -> None:
    """A follower answers status requests and stale queries, and refuses a leadership transfer."""
    async with scripted_nodes(follows) as (node,):
        assert (await replog.ask_status(node.address)).node == "n1"
        assert await replog.ask_query(node.address, b"a") == (b"answer", 7)
        with pytest.raises(Refused, match="the leader is n2"):
            await replog.ask_transfer(node.address, "n3")


async def test_ask_cluster_keeps_only_the_cluster_of_the_given_addresses() -> None:
    """``ask_cluster`` keeps only the cluster of the given addresses. Another may have reused a member's address."""

    def belongs_to(cluster_id: str) -> Script:
        async def script(connection: ScriptedConnection) -> None:
            members = {f"n{node.number}": node.address for node in connection.node.all_nodes}
            status = NodeStatus(node=f"n{connection.node.number}", cluster_id=cluster_id, members=members)
            await answers(Status(1, encode_status(status)))(connection)

        return script

    async with scripted_nodes(belongs_to("aa"), belongs_to("aa"), belongs_to("bb")) as nodes:
        own, other, foreign = [node.address for node in nodes]
        assert set(await ask_cluster([own])) == {own, other}
        assert set(await ask_cluster([foreign])) == {foreign}
        with pytest.raises(Refused, match="nodes of 2 clusters answer"):
            await ask_cluster([own, foreign])


async def test_ask_status_works_under_asyncio() -> None:
    """``ask_status`` also works under asyncio."""
    async with scripted_nodes(follows) as (node,):

        async def program() -> str:
            return (await replog.ask_status(node.address)).node

        assert await trio.to_thread.run_sync(asyncio.run, program()) == "n1"


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "error"),
    [
        (answers(TransferAnswer(1, False, "it is far behind")), Refused),
        (answers(TransferAnswer(1, True, "")), None),
        (greets_and_hangs, OutcomeUnknown),
        (refuses, Unavailable),
    ],
    ids=["no", "yes", "hangs", "refuses"],
)
async def test_ask_transfer_distinguishes_its_outcomes(script: Script, error: type[Exception] | None) -> None:
    """``ask_transfer`` distinguishes success, refusal, an unknown outcome and an unavailable node."""
    async with scripted_nodes(script) as (node,):
        if error is None:
            await replog.ask_transfer(node.address, timeout=0.3)
        else:
            with pytest.raises(error):
                await replog.ask_transfer(node.address, timeout=0.3)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("ask", "error"),
    [
        (lambda address: replog.ask_status(address, timeout=0.3), Unavailable),
        (lambda address: replog.ask_query(address, b"a", timeout=0.3), Unavailable),
        (lambda address: replog.ask_query(address, "a"), TypeError),  # type: ignore[arg-type]
        (lambda address: replog.ask_status(address, timeout=-1.0), ValueError),
        (lambda address: replog.ask_transfer(address, "me"), ValueError),
        (lambda address: replog.ask_query(address, bytes(2**20)), CommandTooLarge),
        (lambda _: replog.ask_status("nonsense"), ValueError),
        (lambda _: replog.ask_query("a..b:1", b"a"), ValueError),
        (lambda _: replog.ask_transfer("node:99999"), ValueError),
        (lambda _: replog.ask_status("127.0.0.1:9"), Unavailable),
    ],
)
async def test_a_hung_or_unreachable_node_or_an_invalid_argument_raises(
    ask: Callable[[str], Awaitable[object]], error: type[Exception]
) -> None:
    """A hung or unreachable node raises a replog error, and an invalid argument raises before any waiting."""
    async with scripted_nodes(greets_and_hangs) as (node,):
        with pytest.raises(error):
            await ask(node.address)


async def test_a_query_that_raises_on_the_node_becomes_command_failed() -> None:
    """A query that raises on the node becomes ``CommandFailed`` with the node's error text."""
    async with scripted_nodes(answers(QueryAnswers(1, Slot(7), [b"ValueError: no"], [0]))) as (node,):
        with pytest.raises(CommandFailed) as caught:
            await replog.ask_query(node.address, b"a")
        assert caught.value.text == "ValueError: no"


async def test_a_request_larger_than_the_send_buffer_is_sent_completely(monkeypatch: pytest.MonkeyPatch) -> None:
    """A request that exceeds the socket's send buffer is sent completely."""
    request = bytes(2**20 - 2**10)

    async def narrow(host: str, port: int, _timeout_s: float) -> tuple[socket.socket, float]:
        sock = await connected_socket(host, port)
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2**14)
        return sock, 0.0

    async def counts(connection: ScriptedConnection) -> None:
        connection.welcome()
        (question,) = await connection.receive()
        assert isinstance(question, Query)
        connection.send(QueryAnswers(question.first_id, Slot(7), [b"%d" % len(question.requests[0])]))
        await connection.receive()

    monkeypatch.setattr(rpc, "timed_socket", narrow)
    async with scripted_nodes(counts) as (node,):
        assert (await replog.ask_query(node.address, request)).reply == b"%d" % len(request)
