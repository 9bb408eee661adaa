"""Per-client quotas keep one client from starving the others."""

import itertools
from unittest import mock

import msgspec
import pytest

from replog.apply.outcomes import Replies, SubmissionRefused
from replog.apply.submission_format import Commands, OpenSession, session_key
from replog.node.clients.fair_queue import TURN_COST, FairQueue
from replog.node.clients.quotas import BURST_S, MemoryQuota, Rates
from replog.node.interface.events import ClientMessages
from replog.wire.client_messages import (
    ChangeMembersRequest,
    ClientMessage,
    Ping,
    Query,
    QueryAnswers,
    QueryRefused,
    StatusRequest,
    Submit,
)
from tests.unit.node.drivers import DrivenNode, Drivers, FakeClientLink


@pytest.mark.parametrize("count", [1, 2, 5])
def test_each_clients_share_of_the_quota_leaves_room_for_a_new_client(count: int) -> None:
    """One client may use half of the quota, and two may use a third each.

    That leaves room for a new client. Releasing all bytes leaves no entry behind.
    """
    kept = MemoryQuota(1_200, 1_200)
    for client in itertools.cycle(range(count)):
        if kept.is_over_quota(client):
            break
        kept.add(client, 1)
    assert kept.bytes == pytest.approx(count * 1_200 / (count + 1), abs=count + 1)
    assert not kept.is_over_quota(count)
    for client, held in list(kept._bytes_of.items()):
        kept.add(client, -held)
    assert (kept.bytes, kept._bytes_of) == (0, {})


def test_a_client_with_nothing_queued_is_admitted() -> None:
    """A client with nothing queued is admitted, even if another client's frame exceeded the whole quota."""
    kept = MemoryQuota(1_000, 10)
    kept.add("flood", 5_000)
    assert kept.is_over_quota("flood")
    assert not kept.is_over_quota("shop")
    kept.add("shop", 1)
    assert kept.is_over_quota("shop")


def test_a_small_submission_is_charged_a_minimum_weight() -> None:
    """A submission has a minimum weight, because the overhead of many tiny submissions would fill the memory."""
    assert [MemoryQuota(1_000, 10).weight(size) for size in (0, 100, 101)] == [100, 100, 101]


# --- fair queueing ---


@pytest.mark.slow
def test_tenants_are_served_about_the_same_total_cost() -> None:
    """Each tenant is served about the same total cost, regardless of the size and number of its items."""
    turns: FairQueue[tuple[str, int]] = FairQueue()
    for who, cost, count in (("large", 10 * TURN_COST, 1_000), ("small", 100, 100_000), ("middle", 5_000, 10_000)):
        for _ in range(count):
            turns.put(who, (who, cost), cost)
    taken = dict.fromkeys(("large", "small", "middle"), 0)
    for _ in range(50_000):
        who, cost = turns.take()
        taken[who] += cost
    assert max(taken.values()) - min(taken.values()) <= 11 * TURN_COST


def test_large_debts_are_paid_without_a_step_for_each_round() -> None:
    turns: FairQueue[str] = FairQueue()
    for item, megabytes in ("a1", 3), ("b1", 2), ("a2", 1), ("b2", 2), ("b3", 1):
        turns.put(item[0], item, megabytes * 2**20)
    with mock.patch.object(turns._queues, "move_to_end", wraps=turns._queues.move_to_end) as skip:
        assert [turns.take() for _ in range(5)] == ["a1", "b1", "b2", "a2", "b3"]
    assert skip.call_count < 30


def test_tenants_with_one_call_in_flight_are_served_in_turn() -> None:
    turns: FairQueue[int] = FairQueue()
    for tenant in range(80):
        turns.put(tenant, tenant, 100)
    served = [turns.take()]
    while len(served) < 800:
        served.append(turns.take())
        turns.put(served[-2], served[-2], 100)
    assert served == list(range(80)) * 10


def test_the_rest_of_an_item_neither_blocks_its_tenant_nor_waits_for_the_whole_queue() -> None:
    turns: FairQueue[int] = FairQueue()
    for number in range(100):
        turns.put("reader", number, 100)
    turns.put_rest("reader", turns.take(), 100)
    assert [turns.take() for _ in range(100)] == [1, 2, 3, 4, 0, *range(5, 100)]


def test_a_new_tenant_waits_one_round_and_one_that_overspent_waits_longer() -> None:
    """A new tenant joins the end of the round.

    A tenant that overspent does not regain priority by emptying its queue and adding another item.
    """
    turns: FairQueue[str] = FairQueue()
    for _ in range(100):
        turns.put("flood", "flood", TURN_COST)
        turns.put("other flood", "flood", TURN_COST)
    turns.take()
    turns.put("newcomer", "newcomer", 10 * TURN_COST)
    assert [turns.take(), turns.take()] == ["flood", "newcomer"]
    turns.put("newcomer", "again", 1)
    assert [turns.take() for _ in range(30)].index("again") > 10
    while turns.count:
        turns.take()
    assert not turns._queues


def test_a_flood_is_reported_only_if_one_tenant_queues_far_more_than_another() -> None:
    """The queue reports a flood only if one tenant has queued far more than another waiting tenant."""
    turns: FairQueue[str] = FairQueue()
    assert not turns.is_flooded
    for _ in range(100):
        turns.put("flood", "flood", TURN_COST)
    assert not turns.is_flooded
    turns.put("small", "small", 100)
    assert turns.is_flooded
    assert [turns.take(), turns.take()] == ["flood", "small"]
    assert not turns.is_flooded
    for _ in range(90):
        turns.put("other flood", "flood", TURN_COST)
    assert not turns.is_flooded


def test_a_requeued_item_stays_first_for_its_tenant_but_yields_to_others() -> None:
    """A requeued item stays first in its tenant's queue, but other tenants are served before it.

    The item is counted once, however often it is requeued.
    """
    turns: FairQueue[str] = FairQueue()
    for who in ("one", "other"):
        for number in range(3):
            turns.put(who, f"{who} {number}", TURN_COST)
    first = turns.take()
    whose = first.split()[0]
    for _ in range(5):
        turns.put_back(whose, first, TURN_COST)
        taken = turns.take()
        assert taken.split()[0] != whose
        turns.put_back(taken.split()[0], taken, TURN_COST)
        assert turns.take() == first
    assert turns.count == 5


# --- rates ---


def test_each_tenant_has_its_own_command_and_byte_rate_limits() -> None:
    """The command limit and the byte limit both apply, and each tenant has its own allowance."""
    rates = Rates(1_000, 50_000)
    now_s, taken = 10.0, 0
    while now_s < 20.0:
        taken += 10 * rates.take("shop", 10, 1, now_s)
        now_s += 0.001
    assert taken == pytest.approx(1_000 * (10 + BURST_S), rel=0.02)
    assert rates.debt_s("shop", now_s) > 0
    assert rates.take("other", 1, 10_000_000, now_s)
    assert not rates.take("other", 1, 1, now_s + 100)
    assert rates.debt_s("other", now_s) == pytest.approx(200 - BURST_S / 2)
    assert rates.take("other", 1, 1, now_s + 200)
    assert not rates.debt_s("nobody", now_s)


def test_the_rate_limit_table_stays_bounded() -> None:
    """The table of rate limits stays bounded, however many tenant names it has seen."""
    rates = Rates(1_000, 0)
    for number in range(20_000):
        rates.take(number, 1, 0, float(number))
    assert len(rates._full_at_s) <= 4_096


# --- in a node ---


class Writer:
    """A client that has a session at the leader."""

    def __init__(self, cluster: Drivers, leader: DrivenNode, name: str) -> None:
        self.link: FakeClientLink = leader.connect_client(name)
        self._leader = leader
        self._secret = name.encode().ljust(16)[:16]
        self._key = session_key(self._secret, name)
        self._next = 1
        self._say(Submit(0, msgspec.msgpack.encode(OpenSession(self._key)), self._secret))
        cluster.until(lambda: bool(self.link.received))
        self._session: int = self.link.received[0].session  # type: ignore[union-attr]

    def _say(self, *messages: Submit) -> None:
        self._leader.driver.put(ClientMessages(self.link.number, list(messages)))

    def submit(self, count: int, payload: bytes = b"a") -> None:
        commands = Commands(self._session, self._next, self._next, [payload] * count, self._key)
        self._next += count
        self._say(Submit(self._session, msgspec.msgpack.encode(commands), self._secret))

    @property
    def slots(self) -> list[int]:
        """The slots in which this client's commands were committed."""
        return [told.slot for told in self.link.received if isinstance(told, Replies)]


@pytest.mark.slow
def test_a_command_is_not_starved_by_another_clients_flood() -> None:
    """A command that arrives behind a flood of 10,000 commands is committed within the next few slots.

    All commands of the flood are applied too.
    """
    cluster = Drivers()
    leader = cluster.leader()
    flood, other = Writer(cluster, leader, "client/flood"), Writer(cluster, leader, "client/shop")
    for _ in range(1_000):
        flood.submit(10, bytes(2_000))
    while len(flood.slots) < 3:
        for node in cluster.nodes:
            node.turn()
    before = leader.driver.replica.chosen_through
    other.submit(1)
    cluster.settle()
    assert len(flood.slots) > 10
    assert other.slots[0] <= before + 4
    assert leader.driver.dispatcher._quota.bytes == 0
    assert leader.driver.applier.counters.commands_applied == 10_001


@pytest.mark.slow
def test_a_read_is_not_starved_by_another_clients_flood() -> None:
    """Reads are also queued fairly between clients."""
    cluster = Drivers()
    leader = cluster.leader()
    flood, other = leader.connect_client("client/flood"), leader.connect_client("client/shop")
    order: list[str] = []
    leader.driver.clients.reads._send = lambda link, message, _weight=0: order.append(
        "other" if link is other else "flood"
    )
    leader.driver.put(ClientMessages(flood.number, [Query(number, True, [b"total"] * 100) for number in range(1_000)]))
    leader.driver.put(ClientMessages(other.number, [Query(1, True, [b"total"])]))
    cluster.settle()
    assert len(order) == 1_001
    assert order.index("other") < 10


def test_empty_reads_are_queued_fairly_with_other_reads() -> None:
    """Empty reads have a cost, so they are interleaved with another client's ordinary reads."""
    cluster = Drivers()
    leader = cluster.leader()
    order: list[str] = []
    leader.driver.clients.reads._send = lambda link, _message, _weight=0: order.append(link.peer_address)
    for requests in ([], [b"a"]):
        link = leader.connect_client("client/" + "shop" * len(requests))
        leader.driver.put(ClientMessages(link.number, [Query(number, True, requests) for number in range(250)]))
    cluster.settle()
    assert len(order) == 500
    assert len({*order[:200]}) == 2


def test_an_empty_read_counts_against_the_rate_limit() -> None:
    """An empty read counts against the tenant's rate limit, because the node still has to answer it."""
    cluster = Drivers(tenant_commands_per_s_max=100)
    leader = cluster.leader()
    greedy = leader.connect_client("client/greedy")
    leader.driver.put(ClientMessages(greedy.number, [Query(number, True, []) for number in range(1_000)]))
    cluster.settle()
    assert sum(isinstance(told, QueryAnswers) for told in greedy.received) <= 101


@pytest.mark.slow
def test_connections_of_one_identity_share_one_fair_queue() -> None:
    """All connections of one client identity share one fair queue.

    Another client does not wait for each of those connections, even if their requests are denied.
    """
    cluster = Drivers()
    leader = cluster.leader()
    flood = [leader.connect_client("client/nobody", frozenset()) for _ in range(50)]
    other = leader.connect_client("client/shop")
    order: list[object] = []
    leader.driver.clients.enqueue = lambda link, _message, _weight=0: order.append(link)  # type: ignore[method-assign]
    leader.driver.clients.reads._send = leader.driver.clients.enqueue
    for _ in range(2):
        for link in flood:
            leader.driver.put(ClientMessages(link.number, [Query(0, True, []), Ping(0)] * 128))
        leader.driver.put(ClientMessages(other.number, [Ping(7)]))
    cluster.settle()
    assert len(order) == 2 * (50 * 256 + 1)
    assert max(place for place, link in enumerate(order) if link is other) <= 2 * 256


@pytest.mark.parametrize(
    "message",
    [Ping(1), Query(0, True, []), Query(0, False, [b""]), StatusRequest(1), ChangeMembersRequest(1, (), (), 0, ())],
    ids=str,
)
def test_every_queued_message_is_charged_to_its_senders_quota(message: ClientMessage) -> None:
    """Every queued message is charged to its sender's quota, across all of the sender's connections.

    Backpressure also applies to a client that has no role.
    """
    cluster = Drivers(inbox_submissions_max=1_000)
    leader = cluster.leader()
    one, same, other = (
        leader.connect_client(name, frozenset()) for name in ("client/nobody", "client/nobody", "client/shop")
    )
    cluster.settle()
    serving = leader.driver.dispatcher
    leader.driver.put(ClientMessages(one.number, [message] * 501))
    held = [serving.held_up_s(link.number, cluster.clock.now_s) > 0 for link in (one, same, other)]
    assert held == [True, True, False]
    cluster.settle()
    assert serving._quota.bytes == 0
    assert not serving.held_up_s(one.number, cluster.clock.now_s)


def test_empty_reads_are_charged_until_they_are_answered() -> None:
    """Empty reads are charged until they are answered, because a node receives them faster than it answers them."""
    cluster = Drivers(inbox_submissions_max=1_000)
    leader = cluster.leader()
    for node in cluster.nodes:
        node.is_partitioned = True  # the leader cannot confirm its leadership
    leader.request(*[Query(0, False, [])] * 501)
    leader.turn()
    assert leader.driver.dispatcher.held_up_s(leader.link.number, cluster.clock.now_s)


def test_a_request_above_the_rate_limit_is_refused_as_overloaded() -> None:
    """A request above the rate limit gets the code ``overloaded``, on which clients back off and retry.

    A client with another identity is unaffected.
    """
    cluster = Drivers(tenant_commands_per_s_max=100)
    leader = cluster.leader()
    greedy, other = Writer(cluster, leader, "client/greedy"), Writer(cluster, leader, "client/shop")
    for writer in (greedy, greedy, greedy, other):
        writer.submit(60)
    for link in (greedy.link, other.link):
        leader.driver.put(ClientMessages(link.number, [Query(1, True, [b"total"])]))
    cluster.settle()
    refused = [told for told in greedy.link.received if isinstance(told, SubmissionRefused)]
    assert [(told.first_sequence, told.code) for told in refused] == [(121, "overloaded")]
    assert "client/greedy exceeds the rate limit ([node] tenant_commands_per_s_max" in refused[0].reason
    assert [told.code for told in greedy.link.received if isinstance(told, QueryRefused)] == ["overloaded"]
    assert {type(told) for told in other.link.received[1:]} == {Replies, QueryAnswers}
    assert leader.driver.dispatcher.held_up_s(greedy.link.number, cluster.clock.now_s) > 0
    assert leader.driver.dispatcher.held_up_s(other.link.number, cluster.clock.now_s + 1) == 0
    cluster.clock.now_s += 5
    assert leader.driver.dispatcher.held_up_s(greedy.link.number, cluster.clock.now_s) == 0
