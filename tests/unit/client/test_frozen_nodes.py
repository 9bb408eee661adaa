"""A client's calls and ``follow`` beside nodes that never complete a handshake. Times are simulated."""

from math import inf
from unittest.mock import Mock

import anyio
import pytest
import trio

from replog.client import ClientOptions, connect
from replog.client.core.keepalive import AdaptiveTimeout
from replog.client.io_loop import IoLoop
from replog.client.log_subscription import LogSubscription
from replog.errors import ClusterReplaced, Unavailable
from replog.wire.codec import Welcome

A, B = "127.0.0.1:1", "127.0.0.1:2"
CALLS = {
    "write": lambda client: client.submit(b"a"),
    "stale read": lambda client: client.query(b"a", consistency="stale"),
    "follow": lambda client: anext(client.follow()),
}


class Nodes:
    """Each attempt uses up a handshake duration or an error of its address. The last one repeats."""

    def __init__(self):
        self.handshakes, self.elected_at_s = {A: [inf], B: [inf]}, inf
        self.connected = trio.CancelScope()

    async def dial(self, address, _cluster, *, timeout_s, handshake_s_min, **_):
        script = self.handshakes[address]
        if isinstance(step := script.pop(0) if script[1:] else script[0], Exception):
            raise step
        with anyio.fail_after(max(timeout_s, handshake_s_min)):
            await trio.sleep(step)
        return Mock(), Welcome(b"", 1, b"", is_leading=trio.current_time() >= self.elected_at_s)

    async def use(self, *_):
        self.connected.cancel()
        await trio.sleep_forever()

    async def time_to_connect(self, call):
        """Make a call after a redirect to A."""
        async with connect([A, B]) as client:
            client._endpoints.note_leader(B, A)
            client._endpoints.prefer(A)
            with self.connected:
                await CALLS[call](client)
            return trio.current_time()


@pytest.fixture
def nodes(monkeypatch):
    nodes = Nodes()
    monkeypatch.setattr("replog.client.client.dial", nodes.dial)
    monkeypatch.setattr(IoLoop, "_use", nodes.use)
    monkeypatch.setattr(LogSubscription, "_receive", nodes.use)
    return nodes


@pytest.mark.parametrize("call", ["stale read", "follow"])
async def test_a_follower_replaces_a_frozen_leader_if_it_can_serve_the_call(nodes, autojump_clock, call):
    nodes.handshakes[B] = [0]
    assert await nodes.time_to_connect(call) == pytest.approx(0.5)


@pytest.mark.parametrize("elected_at_s", [0.55, 1.25, 2.05])
async def test_a_write_finds_the_successor_soon_after_its_election(nodes, autojump_clock, elected_at_s):
    nodes.handshakes[B], nodes.elected_at_s = [0], elected_at_s
    assert 0 <= await nodes.time_to_connect("write") - elected_at_s <= 0.1


async def test_a_hedged_attempt_reports_a_replaced_cluster(nodes, autojump_clock):
    nodes.handshakes[B] = [ClusterReplaced("restored"), inf]
    with pytest.raises(ClusterReplaced):
        await nodes.time_to_connect("follow")


async def test_a_failed_repeat_does_not_end_the_first_attempt(nodes, autojump_clock):
    nodes.handshakes = {A: [0.7, OSError()], B: [OSError()]}
    assert await nodes.time_to_connect("write") == pytest.approx(0.7)


@pytest.mark.parametrize("call", ["write", "follow"])
@pytest.mark.parametrize(("handshake_s", "is_slow"), [(0.01, False), (0.9, True)])
async def test_only_its_own_handshake_makes_a_node_count_as_slow(
    nodes, autojump_clock, monkeypatch, call, handshake_s, is_slow
):
    monkeypatch.setattr(AdaptiveTimeout, "on_left", on_left := Mock())
    nodes.handshakes[B], nodes.elected_at_s = [handshake_s], 0
    await nodes.time_to_connect(call)
    assert on_left.called == is_slow


@pytest.mark.parametrize(("timeout_s", "poll_s"), [(0.4, inf), (2, 2.5), (10, 2.5), (10, 0.6)])
async def test_follow_reports_an_outage_after_its_timeout(nodes, autojump_clock, timeout_s, poll_s):
    async with connect([A, B], options=ClientOptions(timeout_s=timeout_s)) as client:
        log = client.follow()

        async def poll():
            for _ in range(50):
                with trio.move_on_after(poll_s):
                    await anext(log)

        with pytest.raises(Unavailable, match="no handshake"):
            await poll()
    assert timeout_s <= trio.current_time() < timeout_s + 0.6


async def test_follow_with_a_short_timeout_reaches_a_distant_node_when_retried(nodes, autojump_clock):
    nodes.handshakes[A] = [0.7]
    async with connect([A], options=ClientOptions(timeout_s=0.2)) as client:
        log = client.follow()
        with pytest.raises(Unavailable), trio.fail_after(60):
            await anext(log)
        with nodes.connected:
            await anext(log)


async def test_closing_the_client_ends_the_handshake_of_follow(nodes, autojump_clock):
    async def read(log):
        with pytest.raises(Unavailable, match="closed"):
            await anext(log)

    async with trio.open_nursery() as nursery, connect([A]) as client:
        nursery.start_soon(read, client.follow())
        await trio.sleep(0.1)
    assert trio.current_time() == pytest.approx(0.1)
