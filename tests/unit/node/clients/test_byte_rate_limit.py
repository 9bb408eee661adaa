"""``tenant_bytes_per_s_max`` limits the request bytes of each client identity, with no limit on commands set."""

from collections.abc import Callable

import msgspec
import pytest

from replog.apply.outcomes import SubmissionRefused
from replog.apply.submission_format import Commands, session_key
from replog.node.interface.events import ClientMessages
from replog.wire.client_messages import ClientMessage, Query, QueryRefused, RequestRefused, Submit
from replog.wire.watch_messages import WatchStart
from tests.unit.node.drivers import SECRET, Drivers, FakeClientLink

BYTES_PER_S = 4_100
REQUEST_BYTES = 400
BURST = 11
"""The number of requests that one second's allowance admits. The last of them overdraws it."""
NAME = "client/greedy"

MakeRequest = Callable[[int], ClientMessage]


def command(number: int) -> Submit:
    """Return a submission of ``REQUEST_BYTES``. Its session does not exist, which the rate limit does not look at."""

    def encoded(payload_bytes: int) -> bytes:
        return msgspec.msgpack.encode(Commands(1, number, number, [bytes(payload_bytes)], session_key(SECRET, NAME)))

    overhead_bytes = len(encoded(REQUEST_BYTES)) - REQUEST_BYTES
    return Submit(1, encoded(REQUEST_BYTES - overhead_bytes), SECRET)


def reads(number: int) -> Query:
    return Query(4 * number, False, [bytes(REQUEST_BYTES // 4)] * 4)


def stale_read(number: int) -> Query:
    return Query(number, True, [bytes(REQUEST_BYTES)])


def watch(number: int) -> WatchStart:
    return WatchStart(number, bytes(REQUEST_BYTES))


class LimitedLeader:
    """The leader of a cluster that has a byte limit."""

    def __init__(self, **node: int) -> None:
        self.cluster = Drivers(tenant_bytes_per_s_max=BYTES_PER_S, **node)  # type: ignore[arg-type]
        self.node = self.cluster.wait_for_leader()
        self._sent = 0

    def admitted(self, link: FakeClientLink, request: MakeRequest, count: int) -> int:
        """Send ``count`` requests at one instant, and return how many of them the rate limit lets through."""
        link.received.clear()
        first, self._sent = self._sent + 1, self._sent + count
        self.node.driver.put(ClientMessages(link.number, [request(number) for number in range(first, first + count)]))
        self.cluster.settle()
        refusals = [
            told for told in link.received if isinstance(told, SubmissionRefused | QueryRefused | RequestRefused)
        ]
        return count - sum(told.code == "overloaded" and "tenant_bytes_per_s_max" in told.reason for told in refusals)

    def wait(self, seconds: float) -> None:
        end_s = self.cluster.clock.now_s + seconds
        self.cluster.until(lambda: self.cluster.clock.now_s >= end_s)

    def held_up_s(self, link: FakeClientLink) -> float:
        return self.node.driver.dispatcher.held_up_s(link.number, self.cluster.clock.now_s)


@pytest.mark.slow
@pytest.mark.parametrize("request_of", [command, reads, stale_read, watch])
def test_every_kind_of_request_is_charged_its_bytes(request_of: MakeRequest) -> None:
    leader = LimitedLeader()
    assert leader.admitted(leader.node.connect_client(NAME), request_of, 30) == BURST


@pytest.mark.slow
def test_the_allowance_returns_at_the_configured_rate_up_to_one_burst() -> None:
    """Refused requests cost nothing, and an idle client saves up no more than one second's allowance."""
    leader = LimitedLeader()
    link = leader.node.connect_client(NAME)
    assert leader.admitted(link, stale_read, 100) == BURST
    leader.wait(0.5)
    assert leader.admitted(link, stale_read, 100) == 5
    leader.wait(3.0)
    assert leader.admitted(link, stale_read, 100) == BURST


def test_connections_share_an_allowance_only_if_they_have_one_identity() -> None:
    leader = LimitedLeader()
    links = [leader.node.connect_client(name) for name in (NAME, NAME, "client/shop", "", "")]
    assert [leader.admitted(link, stale_read, 30) for link in links] == [BURST, 0, BURST, BURST, BURST]


@pytest.mark.parametrize(("commands_per_s", "admitted"), [(4, 4), (20, BURST)])
def test_the_stricter_of_the_two_limits_decides(commands_per_s: int, admitted: int) -> None:
    leader = LimitedLeader(tenant_commands_per_s_max=commands_per_s)
    assert leader.admitted(leader.node.connect_client(NAME), stale_read, 30) == admitted


def test_the_node_stops_reading_from_a_client_before_it_refuses_requests() -> None:
    """Backpressure begins when half of the allowance is used, and lasts until that half has returned."""
    leader = LimitedLeader()
    link, other = leader.node.connect_client(NAME), leader.node.connect_client("client/shop")
    assert (leader.admitted(link, stale_read, 5), leader.held_up_s(link)) == (5, 0)
    assert leader.admitted(link, stale_read, 5) == 5
    assert leader.held_up_s(link) == pytest.approx(10 * REQUEST_BYTES / BYTES_PER_S - 0.5)
    assert leader.held_up_s(other) == 0
    leader.wait(0.5)
    assert leader.held_up_s(link) == 0
