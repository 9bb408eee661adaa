"""A flood of TLS handshakes from one host does not starve other hosts."""

import socket

import attrs
import trio
import trio.testing

from replog.net.tls.handshake_scheduler import HandshakeScheduler
from replog.node.transport.transport import AT_ONCE_MAX, accepted


@attrs.define(eq=False)
class FakeConnection:
    peer_address: str
    is_closed: bool = False


async def test_handshake_steps_are_scheduled_fairly_and_skip_closed_connections() -> None:
    """Handshake steps run one at a time, and a connection from another host waits for at most one step."""
    turns, seen = HandshakeScheduler(), list[str]()
    flood = [FakeConnection(f"10.0.0.9:{port}") for port in range(100)]

    async def shake(guest: FakeConnection) -> None:
        async with turns.turn(guest):
            if not guest.is_closed:
                seen.append(guest.peer_address)
                await trio.testing.wait_all_tasks_blocked()
                assert seen[-1] == guest.peer_address

    async with trio.open_nursery() as nursery, turns.turn(FakeConnection("10.0.0.9:999")):
        for guest in [*flood, FakeConnection("10.0.0.1:1")]:
            nursery.start_soon(shake, guest)
            await trio.testing.wait_all_tasks_blocked()
        for guest in flood[:90]:
            guest.is_closed = True
    assert len(seen) == 11
    assert "10.0.0.1:1" in seen[:2]


async def test_a_cancelled_handshake_does_not_block_the_next_one() -> None:
    """A connection that is cancelled while it waits, as by a handshake timeout, does not block the next one."""
    turns, is_done = HandshakeScheduler(), trio.Event()

    async def give_up(scope: trio.CancelScope) -> None:
        with scope:
            async with turns.turn(FakeConnection("10.0.0.2:1")):
                raise AssertionError("it was cancelled")

    async def shake() -> None:
        async with turns.turn(FakeConnection("10.0.0.3:1")):
            is_done.set()

    with trio.fail_after(5):
        async with trio.open_nursery() as nursery:
            async with turns.turn(FakeConnection("10.0.0.1:1")):
                scope = trio.CancelScope()
                nursery.start_soon(give_up, scope)
                await trio.testing.wait_all_tasks_blocked()
                nursery.start_soon(shake)
                await trio.testing.wait_all_tasks_blocked()
                scope.cancel()
                await trio.testing.wait_all_tasks_blocked()
            await is_done.wait()


async def test_pending_connections_are_accepted_in_bounded_batches() -> None:
    """One call accepts up to ``AT_ONCE_MAX`` pending connections, and the next call accepts the rest."""
    (listener,) = await trio.open_tcp_listeners(0, host="127.0.0.1")
    there = [socket.create_connection(listener.socket.getsockname()) for _ in range(AT_ONCE_MAX + 3)]
    found = [await accepted(listener), await accepted(listener)]
    assert [len(some) for some in found] == [AT_ONCE_MAX, 3]
    assert not any(sock.getblocking() for some in found for sock in some)
    for sock in (*there, *found[0], *found[1]):
        sock.close()
    await listener.aclose()
