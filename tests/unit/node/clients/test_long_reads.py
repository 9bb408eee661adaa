"""The node serves other requests during a long query, limits such queries, and ends them when nobody can use them."""

from collections.abc import Callable
from typing import Any

import pytest

from replog.apply.outcomes import Replies
from replog.errors import Damaged
from replog.node.clients.long_reads import RUNNING_MAX, RUNNING_PER_CLIENT_MAX
from replog.node.clients.reads import ANSWERS_BYTES_MAX
from replog.node.interface.events import ClientClosed, ClientMessages, StopApplying
from replog.paxos.messages import Accept
from replog.storage.datadir.create import FOUNDING_VERSION
from replog.wire.client_messages import Ping, Pong, Query, QueryAnswers, QueryCancel, QueryRefused
from tests.unit.apply.long_query_kit import ROWS, Accounts, make_every_slice_short, request, result
from tests.unit.node.drivers import DrivenNode, Drivers, FakeClientLink

TOTAL, ENDLESS, ONE = request(Accounts.total), request(Accounts.endless), request(Accounts.one, 0)


@pytest.fixture(autouse=True)
def _short_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    make_every_slice_short(monkeypatch)


def filled(count: int = 1, **options: Any) -> tuple[Drivers, DrivenNode]:
    cluster = Drivers(count, lambda _clock: Accounts(), FOUNDING_VERSION, **options)
    leader = cluster.leader()
    commit(cluster, leader, 1)
    return cluster, leader


def commit(cluster: Drivers, leader: DrivenNode, balance: int) -> None:
    before = len(leader.received(Replies))
    leader.submit(request(Accounts.fill, balance))
    cluster.until(lambda: len(leader.received(Replies)) > before)


def turn_until(node: DrivenNode, condition: Callable[[], object]) -> None:
    """Run turns of one node, which never settles while it has an endless query."""
    for _ in range(1000):
        if condition():
            return
        node.turn()
    pytest.fail("the condition never held")


def running(node: DrivenNode) -> int:
    return len(node.driver.applier._loop.snapshots.opened)


def suspended_query(node: DrivenNode, min_slot: int = 0) -> FakeClientLink:
    """Start a long query for a new client, which then stops reading. The query pauses until ``resume``."""
    link = node.connect_client("")
    node.driver.put(ClientMessages(link.number, [Query(1, True, [TOTAL], min_slot)]))
    turn_until(node, lambda: running(node))
    link.unsent_bytes = ANSWERS_BYTES_MAX
    return link


def resume(cluster: Drivers, node: DrivenNode, link: FakeClientLink) -> None:
    link.unsent_bytes, node.driver.is_due = 0, True
    cluster.settle()


def answers(link: FakeClientLink) -> list[tuple[int, int]]:
    messages = [message for message in link.received if isinstance(message, QueryAnswers)]
    return [pair for one in messages for pair in enumerate(map(result, one.answers), one.first_id)]


def is_refused(link: FakeClientLink) -> bool:
    return any(isinstance(message, QueryRefused) for message in link.received)


def test_writes_pings_and_short_reads_overtake_a_long_query() -> None:
    cluster, leader = filled()
    slot = leader.driver.applied_through
    leader.request(Query(1, False, [ONE, TOTAL, ONE]))
    turn_until(leader, lambda: running(leader))
    leader.request(Ping(9))
    leader.submit(request(Accounts.fill, 2))
    turn_until(leader, lambda: len(leader.received(Replies)) == 2 and leader.received(Pong))
    assert [read_id for read_id, _ in answers(leader.link)] == [1, 3]
    cluster.settle()
    assert answers(leader.link)[2:] == [(2, ROWS)]
    assert leader.received(QueryAnswers)[-1].applied_through == slot


@pytest.mark.parametrize("way", ["scan", "get"])
def test_a_long_query_does_not_see_later_writes(way: str) -> None:
    cluster, leader = filled()
    leader.request(Query(1, False, [request(Accounts.total, way)]))
    turn_until(leader, lambda: running(leader))
    leader.submit(request(Accounts.fill, 2))
    turn_until(leader, lambda: len(leader.received(Replies)) == 2)
    assert not answers(leader.link)
    cluster.settle()
    assert answers(leader.link) == [(1, ROWS)]


def test_a_client_that_waits_for_a_long_query_is_not_idle() -> None:
    """``ask_query`` sends no pings. A client that no longer reads its answers is still disconnected."""
    _, leader = filled()
    stalled = suspended_query(leader)
    leader.request(Query(1, True, [ENDLESS]))
    turn_until(leader, lambda: running(leader) == 2)
    assert leader.driver.clients.idle_links(0, 1) == []
    assert leader.driver.clients.idle_links(2, 3) == [stalled]
    leader.driver.clients.reads.long.stop()


@pytest.mark.slow
def test_queries_beyond_the_limits_wait_and_are_answered() -> None:
    _, leader = filled()
    links = [leader.connect_client("") for _ in range(3)]
    most = []
    for link in links:
        leader.driver.put(ClientMessages(link.number, [Query(1, True, [TOTAL] * 6)]))
        for _ in range(8):
            leader.turn()
        most.append(running(leader))
    assert most == [RUNNING_PER_CLIENT_MAX, RUNNING_MAX, RUNNING_MAX]
    while leader.driver.is_due:
        leader.turn()
        assert running(leader) <= RUNNING_MAX
    assert [sorted(answers(link)) for link in links] == 3 * [[(read_id, ROWS) for read_id in range(1, 7)]]
    assert leader.driver.clients.reads._quota.bytes == 0


@pytest.mark.parametrize("ending", ["cancel", "disconnect", "shutdown"])
def test_running_and_waiting_queries_end(ending: str) -> None:
    cluster, leader = filled()
    reads, read_ids = leader.driver.clients.reads, list(range(1, 7))
    leader.request(Query(1, True, [ENDLESS] * 6))
    turn_until(leader, lambda: reads.long.count == 6)
    events = {"cancel": ClientMessages(1, [QueryCancel(read_ids)]), "disconnect": ClientClosed(1)}
    leader.driver.put(events.get(ending, StopApplying()))
    turn_until(leader, lambda: not leader.driver.is_due)
    assert (running(leader), reads.long.count, reads._quota.bytes) == (0, 0, 0)
    assert [one.first_id for one in leader.received(QueryRefused)] == (read_ids if ending == "shutdown" else [])
    cluster.settle()


def test_a_cancellation_may_arrive_before_the_query_has_run() -> None:
    _, leader = filled()
    leader.request(Query(1, False, [ENDLESS]), QueryCancel([1]))
    leader.turn()
    turn_until(leader, lambda: not leader.driver.is_due)
    assert running(leader) == 0


def test_a_client_that_does_not_read_pauses_only_its_own_query() -> None:
    cluster, leader = filled()
    link = suspended_query(leader)
    commit(cluster, leader, 2)
    leader.request(Query(1, False, [TOTAL]))
    cluster.settle()
    assert (answers(leader.link), answers(link)) == ([(1, 2 * ROWS)], [])
    resume(cluster, leader, link)
    assert answers(link) == [(1, ROWS)]


def test_a_snapshot_install_sends_a_long_query_elsewhere() -> None:
    cluster, leader = filled(3, flush_interval_s=0.05, log_tail_slots=0)
    follower = next(node for node in cluster.nodes if node is not leader)
    cluster.until(lambda: follower.driver.applier.counters.commands_applied)
    link = suspended_query(follower)
    old_snapshots = follower.driver.applier._loop.snapshots
    follower.is_partitioned = True
    for node in cluster.nodes:
        node.is_compacting = True
    commit(cluster, leader, 2)
    slot = leader.driver.applied_through
    cluster.until(lambda: all(node.log.compacted_through >= slot for node in cluster.nodes if node is not follower))
    follower.is_partitioned = False
    cluster.until(lambda: follower.snapshots_installed)
    resume(cluster, follower, link)
    assert (answers(link), is_refused(link), old_snapshots.opened) == ([], True, [])


@pytest.mark.slow
def test_a_long_query_sees_a_slot_only_once_it_is_chosen() -> None:
    cluster, leader = filled(3)
    for node in cluster.nodes:
        node.drops = lambda message: isinstance(message, Accept)
    leader.submit(request(Accounts.fill, 2))
    cluster.until(lambda: leader.driver.batches.has_unchosen)
    link = suspended_query(leader)
    resume(cluster, leader, link)
    assert (running(leader), answers(link)) == (0, [(1, ROWS)])  # a stale read skips the slot
    for node in cluster.nodes:
        node.drops = lambda _message: False
    cluster.until(lambda: not leader.driver.batches.has_unchosen)
    link = suspended_query(leader)
    resume(cluster, leader, link)
    assert answers(link) == [(1, 2 * ROWS)]


def test_a_corrupt_row_in_a_long_query_stops_the_node_with_its_own_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise Damaged("a row fails its checksum")

    cluster, node = filled()
    link = suspended_query(node)
    monkeypatch.setattr(node.store, "window", fail)
    with pytest.raises(Damaged):
        resume(cluster, node, link)
    node.driver.clients.reads.long.stop()
    assert (running(node), node.driver.clients.reads.long.count, answers(link)) == (0, 0, [])
