"""Among hung, leaderless and faulty nodes, the client finds the leader or reports the reason."""

import re

import pytest
import trio

from replog.client import ClientOptions, connect
from replog.client.core.keepalive import AdaptiveTimeout
from replog.errors import OutcomeUnknown, Unavailable
from replog.paxos.ballot import NodeId
from replog.wire.client_messages import NotLeader, Ping, Pong
from tests.loop_clock import pass_time

from .scripted_nodes import CLUSTER, Script, ScriptedConnection, leads, scripted_nodes

TIMEOUT_S = 20.0


async def says_nothing(connection: ScriptedConnection) -> None:
    await trio.sleep_forever()


async def greets_and_hangs(connection: ScriptedConnection) -> None:
    connection.welcome()
    await trio.sleep_forever()


async def speaks_nonsense(connection: ScriptedConnection) -> None:
    connection.link.write(b"HTTP/1.1 400 Bad Request\r\n\r\n")
    await connection.receive()


async def speaks_nonsense_later(connection: ScriptedConnection) -> None:
    connection.welcome()
    await connection.receive()
    connection.link.write(b"\xa7\x01\x05\x00\x00\x00\x00\x00\x01\x00\x00\x00\x00?")
    await connection.receive()


async def hangs_up(connection: ScriptedConnection) -> None:
    connection.welcome()
    await connection.receive()


async def knows_no_leader(connection: ScriptedConnection) -> None:
    connection.welcome()
    while True:
        for message in await connection.receive():
            if not isinstance(message, Ping):
                connection.send(NotLeader(NodeId(0), ""))


async def refuses(connection: ScriptedConnection) -> None:
    connection.welcome(refusal="this is another cluster")


def points_to(number: int) -> Script:
    async def script(connection: ScriptedConnection) -> None:
        connection.welcome()
        await connection.receive()
        target = connection.node.all_nodes[number - 1]
        connection.send(NotLeader(NodeId(number), target.address))
        await trio.sleep_forever()

    return script


@pytest.mark.slow
@pytest.mark.parametrize(
    "script",
    [says_nothing, greets_and_hangs, speaks_nonsense, speaks_nonsense_later, hangs_up, knows_no_leader, refuses],
    ids=lambda script: script.__name__,
)
async def test_the_client_skips_an_unusable_node_and_finds_the_leader(script: Script) -> None:
    """The client moves on from a useless node, finds the leader, and sends its requests there."""
    async with scripted_nodes(script, leads, script) as nodes, connect([node.address for node in nodes]) as client:
        assert (await client.submit(b"a", timeout=TIMEOUT_S)).reply == b"reply"
        assert await client.query(b"a", timeout=TIMEOUT_S) == b"answer"
        assert [commands.payloads for commands in nodes[1].commands] == [[b"a"]]


async def test_the_client_follows_a_redirect_from_its_only_endpoint() -> None:
    """The client follows a redirect from its only endpoint straight to the leader."""
    async with scripted_nodes(points_to(3), says_nothing, leads) as nodes, connect([nodes[0].address]) as client:
        assert (await client.submit(b"a", timeout=TIMEOUT_S)).reply == b"reply"
        assert nodes[1].connections_accepted == 0


@pytest.mark.slow
@pytest.mark.parametrize(
    ("script", "reason"),
    [
        (says_nothing, "no handshake within"),
        (greets_and_hangs, "does not answer|has not answered"),
        (speaks_nonsense, "not a replog frame"),
        (refuses, "another cluster"),
        (knows_no_leader, "knows no leader|waits for a leader"),
    ],
    ids=lambda value: getattr(value, "__name__", ""),
)
async def test_the_error_says_what_is_wrong_with_each_node(script: Script, reason: str) -> None:
    """The error gives each node's address and problem, so the user knows whether to fix something or wait."""
    async with scripted_nodes(script) as (node,), connect([node.address]) as client:
        with pytest.raises((Unavailable, OutcomeUnknown)) as caught:
            await client.query(b"a", timeout=1.3)
        assert node.address in str(caught.value)
        assert re.search(reason, str(caught.value))


@pytest.mark.slow
async def test_the_client_keeps_waiting_for_a_slow_node_that_answers_pings() -> None:
    """The client keeps waiting for a node that answers pings, and resends nothing."""
    is_late = trio.Event()

    async def answers_late(connection: ScriptedConnection) -> None:
        connection.welcome()
        kept = []
        pings = 0
        while pings < 3:
            for message in await connection.receive():
                if isinstance(message, Ping):
                    pings += 1
                    connection.send(Pong(message.nonce))
                elif is_late.is_set():
                    kept.append(message)
                else:
                    connection.answer(message)
                    is_late.set()
        for message in kept:
            connection.answer(message)
        await connection.serve()

    async with scripted_nodes(answers_late) as (node,), connect([node.address]) as client:
        assert (await client.submit(b"a", timeout=TIMEOUT_S)).reply == b"reply"
        assert node.connections_accepted == 1
        assert len(node.commands) == 1


@pytest.mark.slow
async def test_the_client_backs_off_in_a_redirect_loop() -> None:
    """The client backs off when two nodes redirect to each other, as they briefly may."""
    async with scripted_nodes(points_to(2), points_to(1)) as nodes, connect([node.address for node in nodes]) as client:
        with pytest.raises(Unavailable):
            await client.query(b"a", timeout=1.0)
        assert sum(node.connections_accepted for node in nodes) < 100


async def test_the_client_resends_when_the_connected_node_becomes_leader() -> None:
    """If the connected node becomes leader, the client resends its request on the same connection."""

    async def comes_to_lead(connection: ScriptedConnection) -> None:
        connection.welcome()
        await connection.receive()
        connection.send(NotLeader(NodeId(0), ""))
        connection.send(NotLeader(NodeId(1), connection.node.address))
        await connection.serve()

    async with scripted_nodes(comes_to_lead) as (node,), connect([node.address]) as client:
        assert (await client.submit(b"a", timeout=TIMEOUT_S)).reply == b"reply"
        assert node.connections_accepted == 1


async def test_later_handshakes_carry_the_cluster_id_from_the_first() -> None:
    """Later handshakes carry the cluster id from the first one, so a node of another cluster can refuse them."""
    hellos = []

    async def leads_for_a_while(connection: ScriptedConnection) -> None:
        hellos.append(connection.hello)
        connection.welcome()
        for _ in range(2):
            for message in await connection.receive():
                connection.answer(message)

    async with scripted_nodes(leads_for_a_while) as (node,), connect([node.address], name="me") as client:
        for _ in range(3):
            await client.submit(b"a", timeout=TIMEOUT_S)
    assert [hello.cluster for hello in hellos[:2]] == [b"", CLUSTER]
    assert {hello.name for hello in hellos} == {"me"}


async def test_cancelling_a_call_does_not_affect_the_connection_or_later_calls() -> None:
    """Cancelling a call affects neither the connection nor later calls."""
    async with scripted_nodes(leads) as (node,), connect([node.address]) as client:
        with trio.move_on_after(0.0):
            await client.submit(b"cancelled", timeout=TIMEOUT_S)
        with trio.move_on_after(0.0):
            await client.query(b"cancelled", timeout=TIMEOUT_S)
        assert (await client.submit(b"a", timeout=TIMEOUT_S)).reply == b"reply"
        assert await client.query(b"a", timeout=TIMEOUT_S) == b"answer"
        assert node.connections_accepted == 1


@pytest.mark.slow
async def test_a_patient_client_leaves_a_silent_node_once_another_leads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AdaptiveTimeout, "times", lambda *_: 1000)
    async with scripted_nodes(greets_and_hangs, leads, refuses) as nodes, connect([nodes[0].address]) as client:
        assert (await client.submit(b"command", timeout=TIMEOUT_S)).reply == b"reply"


async def test_a_waiting_client_opens_one_connection_to_a_busy_node(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(AdaptiveTimeout, "times", lambda *_: 1000)
    options = ClientOptions(dial_timeout_s=TIMEOUT_S)
    async with (
        scripted_nodes(greets_and_hangs, says_nothing, refuses) as nodes,
        connect([nodes[0].address], options=options) as client,
        trio.open_nursery() as nursery,
    ):
        nursery.start_soon(client.query, b"a")
        while nodes[2].connections_accepted < 4:
            await pass_time(0.05)
        assert nodes[1].connections_accepted == 1
        nursery.cancel_scope.cancel()
