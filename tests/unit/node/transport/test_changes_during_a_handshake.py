"""P9: a handshake can take a second, because the called node checks for a copy. Either end may change meanwhile.

The transport of n1 is real and has a mock for its node. The test plays n2.
"""

import socket
from contextlib import asynccontextmanager
from unittest.mock import AsyncMock, Mock

import pytest
import trio
from msgspec.structs import replace

from replog.apply.execution.incidents import Incidents
from replog.net.dial import connected_socket
from replog.net.link import Link
from replog.net.memory_budget import MemoryBudget
from replog.net.tls.credentials import TLS_OFF
from replog.node.disk_guards import copy_guard
from replog.node.interface.address_book import Route
from replog.node.settings import TransportOptions
from replog.node.tls_policy import TlsPolicy
from replog.node.transport.connection_failure_log import ConnectionFailureLog
from replog.node.transport.transport import Transport, accepted
from replog.paxos.ballot import NodeId
from replog.paxos.cluster_identity import Lineage
from replog.wire.codec import Kind, Welcome, decode_payload, encode_frame, hello_of
from replog.wire.version_negotiation import Profile
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S

N1 = Welcome(b"cluster", NodeId(1), b"first disk", process=b"first")
N2 = Welcome(b"cluster", NodeId(2), b"second disk", process=b"second")
NEVER_S = 3_600.0


@pytest.fixture
def node():
    made = Mock()
    made.admit.return_value = ""
    made.welcome.side_effect = lambda refusal, *_others, **_named: replace(made.own, refusal=refusal)
    made.own = N1
    return made


@asynccontextmanager
async def listening():
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    async with listener:
        yield listener


@asynccontextmanager
async def running_transport(node, route):
    """Run the transport of n1 with ``route`` to n2. Yield it and its port."""
    options = TransportOptions(greeting_timeout_s=DEADLINE_S)
    log = ConnectionFailureLog(Mock(), trio.current_time)
    transport = Transport(
        N1.node, node, options, log, MemoryBudget(10**9), TlsPolicy(TLS_OFF), Incidents(), member_count=2
    )
    transport.follow({N2.node: route})
    with trio.fail_after(DEADLINE_S):
        async with listening() as listener, trio.open_nursery() as nursery:
            await nursery.start(transport.run, [listener])
            yield transport, listener.socket.getsockname()[1]
            nursery.cancel_scope.cancel()


def link_on(sock: socket.socket) -> Link:
    return Link(sock, frozenset(Kind))


async def reply_to_n2(port):
    """Call n1 as n2, and return its reply."""
    link = link_on(await connected_socket("127.0.0.1", port))
    link.write(encode_frame(Kind.HELLO, hello_of(N2, N1.node)))
    frames = await link.receive()
    link.close()
    return decode_payload(Kind.WELCOME, frames[0][1], Welcome)


@pytest.mark.parametrize("change", [{}, {"lineage": Lineage(b"genesis")}, {"profile": Profile(cluster_version=99)}])
async def test_a_dialer_repeats_its_handshake_if_it_has_changed_while_it_waited(node, change):
    async with listening() as listener:
        address = f"127.0.0.1:{listener.socket.getsockname()[1]}"
        async with running_transport(node, Route((address,))) as (transport, _):
            (sock,) = await accepted(listener)
            link = link_on(sock)
            await link.receive()
            node.own = replace(N1, **change)
            link.write(encode_frame(Kind.WELCOME, N2))
            await eventually(lambda: transport.peer_links)
            transport.send(N2.node, [])
            frames = await link.receive()
            link.close()
    kind, payload = frames[0]
    if change:
        assert kind is Kind.WELCOME
        assert decode_payload(kind, payload, Welcome) == node.own
    else:
        assert kind is Kind.PEER


async def test_a_caller_is_refused_for_a_reason_that_arises_during_the_check_for_a_copy(node, monkeypatch):
    async def occupant_at(*_arguments, timeout_s):
        node.admit.return_value = "the two logs begin with different commands"

    monkeypatch.setattr(copy_guard, "occupant_at", occupant_at)
    async with running_transport(node, Route(("n2:1",), NEVER_S)) as (_, port):
        reply = await reply_to_n2(port)
    assert reply.refusal == "the two logs begin with different commands"
    node.on_peer_opened.assert_not_called()


async def test_a_caller_that_is_refused_anyway_is_not_checked_for_being_a_copy(node, monkeypatch):
    node.admit.return_value = "n2 has another incarnation"
    monkeypatch.setattr(copy_guard, "occupant_at", AsyncMock(return_value=None))
    async with running_transport(node, Route(("n2:1",), NEVER_S)) as (_, port):
        reply = await reply_to_n2(port)
    assert reply.refusal == "n2 has another incarnation"
    copy_guard.occupant_at.assert_not_called()
