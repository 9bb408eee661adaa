"""Which peers a node connects to, and for how long it retries."""

import socket
from collections.abc import Callable
from unittest.mock import AsyncMock, Mock

import pytest
import structlog
import trio
from trio.testing import MockClock, wait_all_tasks_blocked

from replog.node.interface.address_book import Route
from replog.node.transport import dialer
from replog.node.transport.connection_failure_log import ConnectionFailureLog
from replog.node.transport.dialer import PeerDialer
from replog.paxos.ballot import NodeId
from tests.loop_clock import pass_time
from tests.ports import reserved_ports

N2 = NodeId(2)


async def test_the_dialer_falls_back_to_a_members_second_address() -> None:
    """The dialer tries the second address when the first one is unreachable, and reconnects to it later."""
    reached: list[int] = []
    closed_port, there = reserved_ports(2)

    async def serve(_peer: NodeId, sock: socket.socket, on_greeted: Callable[[], None]) -> None:
        reached.append(sock.getpeername()[1])
        on_greeted()
        sock.close()
        if len(reached) == 2:
            nursery.cancel_scope.cancel()
        await pass_time(0.01)  # much longer than the redial delay

    dialling = PeerDialer(
        ConnectionFailureLog(structlog.get_logger(), trio.current_time),
        dial_timeout_s=1.0,
        redial_first_s=0.001,
        redial_max_s=0.001,
        is_linked=lambda _peer: False,
        serve=serve,
    )
    (listener,) = await trio.open_tcp_listeners(there, host="127.0.0.1")
    with trio.fail_after(5):
        async with listener, trio.open_nursery() as nursery:
            dialling.follow({N2: Route((f"127.0.0.1:{closed_port}", f"127.0.0.1:{there}"))})
            dialling.run_in(nursery)
    assert reached == [there, there]


async def test_a_dial_task_exits_if_its_peer_is_removed_as_it_wakes_up() -> None:
    """If a peer is removed just as its dial task wakes up, the task exits without dialing or raising."""
    linked = {N2}
    served: list[NodeId] = []

    async def serve(peer: NodeId, sock: socket.socket, _on_greeted: Callable[[], None]) -> None:
        served.append(peer)
        sock.close()

    dialling = PeerDialer(
        ConnectionFailureLog(structlog.get_logger(), trio.current_time),
        dial_timeout_s=1.0,
        redial_first_s=0.001,
        redial_max_s=0.001,
        is_linked=linked.__contains__,
        serve=serve,
    )
    async with trio.open_nursery() as nursery:
        dialling.follow({N2: Route((f"127.0.0.1:{reserved_ports(1)[0]}",))})
        dialling.run_in(nursery)
        await wait_all_tasks_blocked()
        linked.clear()
        dialling.on_link_ended()
        dialling.follow({})
    assert not served


@pytest.mark.parametrize("failure", ["refuses connections", "never greets"])
async def test_each_long_outage_of_a_peer_causes_one_warning(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch, failure: str
) -> None:
    log = Mock()
    link_log = ConnectionFailureLog(log, trio.current_time)
    linked: set[NodeId] = set()

    async def serve(peer: NodeId, _sock: socket.socket, _on_greeted: Callable[[], None]) -> None:
        link_log.of_peer("greeting", peer, failure)

    error = OSError(failure) if failure == "refuses connections" else None
    monkeypatch.setattr(dialer, "connected_socket", AsyncMock(side_effect=error))
    dialling = PeerDialer(
        link_log, dial_timeout_s=1.0, redial_first_s=1.0, redial_max_s=1.0, is_linked=linked.__contains__, serve=serve
    )
    counts = []
    async with trio.open_nursery() as nursery:
        dialling.follow({N2: Route(("127.0.0.1:1",))})
        dialling.run_in(nursery)
        for outage_s in (14, 100, 14, 17):
            await trio.sleep(outage_s)
            counts.append(log.warning.call_count)
            linked.add(N2)  # the peer has dialed this node
            await trio.sleep(60)
            linked.clear()
            dialling.on_link_ended()
        nursery.cancel_scope.cancel()
    assert counts == [0, 1, 1, 2]
    log.warning.assert_called_with("peer_unreachable", peer="n2", address="127.0.0.1:1", reason=failure)
