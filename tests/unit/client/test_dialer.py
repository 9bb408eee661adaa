"""The client's timeout for connecting to a node."""

import random
from contextlib import suppress
from functools import partial
from math import inf
from unittest.mock import AsyncMock, Mock

import anyio
import pytest
import trio
import trio.testing

from replog.client.core.connection_state import Connection
from replog.client.core.endpoints import Endpoints
from replog.client.core.keepalive import Verdict
from replog.client.dialer import LONGER_TIMES_MAX, Dialer
from replog.client.options import ClientOptions
from replog.errors import ClusterReplaced
from replog.net.dial import OtherCluster
from replog.net.dial import dial as dial_node
from replog.net.link import Link
from replog.wire.codec import Welcome
from replog.wire.connection_byte_counters import ConnectionByteCounters

A, B = "127.0.0.1:1", "127.0.0.1:2"
TIMEOUT_S = 0.5


class FakeNetwork:
    """A fake network on which every handshake takes ``takes_s``. It records the timeout of each dial."""

    def __init__(self, takes_s: float) -> None:
        self.takes_s = takes_s
        self.given_s: list[float] = []

    async def dial(self, _address: str, _cluster: bytes, *, timeout_s: float, **_: float) -> tuple[Link, Welcome]:
        self.given_s.append(timeout_s)
        with anyio.fail_after(timeout_s):
            await trio.sleep(self.takes_s)
        return Mock(Link), Welcome(b"", 1, b"")


async def dial(dialler: Dialer, *addresses: str) -> None:
    for address in addresses:
        with suppress(TimeoutError):
            await dialler(address, b"")


@pytest.fixture
def endpoints() -> Endpoints:
    return Endpoints([A, B], ClientOptions(), random.Random(1))


async def test_the_dial_timeout_grows_while_all_nodes_time_out(
    endpoints: Endpoints, autojump_clock: trio.testing.MockClock
) -> None:
    """The dial timeout doubles, up to a limit, while all nodes time out. One fast dial resets it."""
    way = FakeNetwork(takes_s=60.0)
    dialler = Dialer(endpoints, TIMEOUT_S, way.dial)
    await dial(dialler, *(4 * (A, B)))
    assert way.given_s == [TIMEOUT_S * times for times in (1, 1, 2, 2, 4, 4, LONGER_TIMES_MAX, LONGER_TIMES_MAX)]
    way.takes_s = 1.5
    await dial(dialler, A, B)
    assert way.given_s[-1] == LONGER_TIMES_MAX * TIMEOUT_S, "the way to the leader is as slow"
    way.takes_s = 0.1
    await dial(dialler, A, B)
    assert way.given_s[-1] == TIMEOUT_S


async def test_the_dial_timeout_does_not_grow_for_one_unresponsive_node(
    endpoints: Endpoints, autojump_clock: trio.testing.MockClock
) -> None:
    """The dial timeout does not grow for one dead or hung node while another node answers quickly."""
    way = FakeNetwork(takes_s=0.1)
    dialler = Dialer(endpoints, TIMEOUT_S, way.dial)
    for takes_s, address in ((60.0, A), (0.1, B), (60.0, A), (0.1, B), (60.0, A)):
        way.takes_s = takes_s
        await dial(dialler, address)
    assert set(way.given_s) == {TIMEOUT_S}


async def test_an_unknown_host_does_not_stop_the_dial_timeout_from_growing(
    endpoints: Endpoints, autojump_clock: trio.testing.MockClock
) -> None:
    """The dial timeout also grows when the other addresses fail without a timeout, such as an unknown host."""
    given_s: list[float] = []

    async def way(address: str, _cluster: bytes, *, timeout_s: float, **_: float) -> tuple[Link, Welcome]:
        given_s.append(timeout_s)
        raise TimeoutError if address == A else OSError("unknown host")

    dialler = Dialer(endpoints, TIMEOUT_S, way)
    for address in (A, B, A, B):
        with suppress(OSError):
            await dialler(address, b"")
    assert given_s == [TIMEOUT_S * times for times in (1, 1, 2, 2)]


async def test_cluster_replaced_needs_the_same_other_cluster_at_every_address(endpoints: Endpoints) -> None:
    """The dialer raises ``ClusterReplaced`` only if the same other cluster answers at every address.

    A single node may have a wrong address or may have been reformatted while the others are briefly down.
    """
    there: dict[str, Exception | None] = {}

    async def way(address: str, _cluster: bytes, *, timeout_s: float, **_: float) -> tuple[Link, Welcome]:
        if error := there[address]:
            raise error
        return Mock(Link), Welcome(b"", 1, b"")

    dialler = Dialer(endpoints, TIMEOUT_S, way)
    other, third = OtherCluster("belongs to another", b"other"), OtherCluster("belongs to a third", b"third")
    for there[A], there[B] in ((other, OSError()), (other, None), (third, other), (OSError(), other)):
        for address in (A, B):
            with suppress(OSError, OtherCluster):
                await dialler(address, b"mine")
    there[A] = other
    with pytest.raises(ClusterReplaced, match="belongs to another") as caught:
        await dialler(A, b"mine")
    assert caught.value.cluster == b"other"


C = "127.0.0.1:3"


class PausedNodes:
    """Nodes that accept connections, and answer from the given times on. None refuses, and a list is used up."""

    def __init__(self, awake_at_s, leader="", named=""):
        self.awake_at_s, self.leader, self.links, self.attempts = awake_at_s, leader, [], 0
        endpoints = Endpoints(list(awake_at_s), ClientOptions(), random.Random(1))
        endpoints.note_leader(B, named)
        self.dialer = Dialer(endpoints, TIMEOUT_S, self.dial)

    async def dial(self, address, _cluster, *, timeout_s, handshake_s_min, **_):
        self.attempts += 1
        if (at_s := self.awake_at_s[address]) is None:
            raise ConnectionRefusedError
        with anyio.fail_after(max(timeout_s, handshake_s_min)):
            await trio.sleep_until(at_s.pop(0) if isinstance(at_s, list) else at_s)
        self.links.append(link := Mock())
        return link, Welcome(b"", 1, b"", is_leading=address == self.leader)


HEDGES = {
    "a prompt node gets the only attempt": ({A: 0.1, B: 0}, B, "", (A, 0.1, 1)),
    "a busy node keeps its attempt": ({A: 0.9, B: 1.4}, "", "", (A, 0.9, 2)),
    "a frozen node costs one timeout": ({A: inf, B: 0}, "", "", (B, 0.5, 2)),
    "a dead node costs nothing more": ({A: inf, B: None, C: 0}, "", "", (C, 0.5, 3)),
    "a follower does not replace a busy leader": ({A: 0.85, B: 0}, A, A, (A, 0.85, 6)),
    "a late follower does not either": ({A: 1.35, B: 1.1}, A, A, (A, 1.35, 5)),
    "a successor replaces a frozen leader": ({A: inf, B: 0, C: 0}, C, A, (C, 0.5, 3)),
    "a load balancer gets a second attempt": ({A: [inf, 0]}, "", "", (A, 0.5, 2)),
}


@pytest.mark.parametrize("case", HEDGES)
async def test_a_hedged_connection_goes_to_the_first_useful_node(case, autojump_clock):
    *arguments, expected = HEDGES[case]
    nodes = PausedNodes(*arguments)
    address, link, *_ = await nodes.dialer.connect(A, b"", accepts_follower=lambda: False)
    assert (address, trio.current_time(), nodes.attempts) == expected
    assert [one for one in nodes.links if not one.close.called] == [link]


async def test_a_hedged_connection_gives_up_on_a_frozen_node(autojump_clock):
    nodes = PausedNodes({A: inf, B: None})
    with pytest.raises(TimeoutError):
        await nodes.dialer.connect(A, b"", accepts_follower=lambda: False)
    assert (trio.current_time(), nodes.attempts <= 13) == (3.0, True)


async def test_an_accepted_connection_gets_six_timeouts_for_its_handshake(endpoints, autojump_clock, monkeypatch):
    monkeypatch.setattr("replog.net.dial.timed_socket", AsyncMock(return_value=(None, 0.0)))
    monkeypatch.setattr("replog.net.dial.greet", lambda *_: trio.Event().wait())
    with pytest.raises(TimeoutError):
        await Dialer(endpoints, TIMEOUT_S, partial(dial_node, name=""))(A, b"")
    assert trio.current_time() == 6 * TIMEOUT_S


@pytest.mark.parametrize(("handshake_s", "reached"), [(0.9, A), (1.3, B)])
async def test_a_distant_node_is_late_only_after_four_round_trips(
    endpoints, autojump_clock, monkeypatch, handshake_s, reached
):
    """Otherwise a near node would always win, even if only the distant one leads or still has the wanted slots."""

    async def timed_socket(_host, port, _timeout_s):
        await trio.sleep(round_trip_s := 0.3 if port == 1 else 0.0)
        return port, round_trip_s

    async def greet(port, *_):
        await trio.sleep(handshake_s if port == 1 else 0.0)
        return Mock(), Welcome(b"", port, b"")

    for name, fake in {"timed_socket": timed_socket, "greet": greet, "NAMES": Mock()}.items():
        monkeypatch.setattr(f"replog.net.dial.{name}", fake)
    dialer = Dialer(endpoints, TIMEOUT_S, partial(dial_node, name=""))
    assert (await dialer.connect(A, b"", accepts_follower=lambda: True)).address == reached
    assert endpoints.failed_since(A, 0.0) == (reached != A)


async def test_a_bug_in_a_hedged_attempt_is_not_taken_for_an_unreachable_node(autojump_clock):
    nodes = PausedNodes({A: inf, B: 0})
    nodes.dialer.refusal_of = Mock(side_effect=ZeroDivisionError)
    with pytest.raises(ZeroDivisionError):
        await nodes.dialer.connect(A, b"", accepts_follower=lambda: False)


async def test_a_cancelled_hedged_connection_leaves_no_link_open(autojump_clock):
    nodes = PausedNodes({A: 0.9, B: inf})
    with trio.CancelScope() as scope:
        nodes.dialer.refusal_of = lambda _: scope.cancel()
        await nodes.dialer.connect(A, b"", accepts_follower=lambda: False)
    assert [link.close.called for link in nodes.links] == [True]


@pytest.mark.parametrize(("handshake_s", "is_left"), [(0.01, True), (0.9, False)])
def test_a_node_that_was_late_with_the_handshake_may_be_late_with_a_reply(endpoints, handshake_s, is_left):
    connection = Connection(endpoints, ClientOptions(), random.Random(1))
    connection.dial(0.0)
    connection.on_reached(C, handshake_s)
    connection.on_greeted(3, handshake_s)
    flow = ConnectionByteCounters(0, 0, 0)
    verdicts = {connection.judge(flow, handshake_s + step / 20, is_waiting=True) for step in range(20)}
    assert (connection.address, Verdict.LEAVE in verdicts) == (C, is_left)
