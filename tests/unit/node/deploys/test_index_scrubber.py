"""A node compares its indexes with their rows by itself, and no error of the application's code stops it."""

import itertools

import msgspec
import pytest

import replog
from replog.errors import StorageError
from replog.node.deploys.index_scrubber import HURRIED_STEPS_MAX
from replog.wire.erasure_messages import EraseRequest
from tests.unit.node.drivers import Drivers


def numbers_of(value_of, row=-1):
    class Numbers(replog.Service):
        numbers = replog.Table[int, type(row)]()
        by_value = numbers.index(value_of)

        @replog.command
        def put(self) -> None:
            self.numbers[7] = row

    return Numbers


def node_with_one_row(value_of):
    """Return a cluster and its node, whose index function becomes ``value_of`` once it has stored a row."""
    functions = [abs]

    cluster = Drivers(1, machine=lambda _clock: numbers_of(lambda number: functions[-1](number))())
    node = cluster.leader()
    node.submit(msgspec.msgpack.encode(("put", {})))
    cluster.settle()
    functions.append(value_of)
    return cluster, node


def test_a_node_reports_an_index_that_still_differs_after_its_rebuild():
    calls = itertools.count()
    cluster, node = node_with_one_row(lambda _number: -next(calls))
    cluster.until(lambda: "does not match numbers[7]" in node.driver.index_scrubber.problem)


def test_a_new_leader_checks_its_indexes_again():
    cluster = Drivers(3, machine=lambda _clock: numbers_of(int)())
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    cluster.until(lambda: all(node.driver.applier.upkeep.are_indexes_checked for node in cluster.nodes))
    type(leader.driver.applier._machine).by_value._value_of = abs
    leader.submit(msgspec.msgpack.encode(("put", {})))
    cluster.until(lambda: all(any(node.store.scan(b"", None)) for node in followers))
    assert not any(node.driver.index_scrubber.problem for node in followers)
    cluster.stop(leader.number)
    successor = cluster.wait_for_leader()
    wrong = list(successor.store.scan(b"", None))
    cluster.until(lambda: list(successor.store.scan(b"", None)) != wrong)
    cluster.until(lambda: successor.driver.applier.upkeep.are_indexes_checked)


def test_a_node_that_would_misread_the_rows_reports_no_mismatch():
    builds = iter([numbers_of(abs), *[numbers_of(len, "text")] * 2])
    cluster = Drivers(3, machine=lambda _clock: next(builds)())
    follower = cluster[1]
    cluster.leader().submit(msgspec.msgpack.encode(("put", {})))
    cluster.until(lambda: follower.driver.applier.code_fit.would_misread)
    ends_s = cluster.clock.now_s + 5
    cluster.until(lambda: cluster.clock.now_s > ends_s)
    assert any(follower.store.scan(b"", None))
    assert follower.driver.index_scrubber.problem == ""


@pytest.mark.parametrize("error", [OSError, RecursionError, MemoryError, SystemExit])
def test_an_error_of_an_index_function_is_reported_and_does_not_stop_the_node(error):
    def fail(_number):
        raise error

    cluster, node = node_with_one_row(fail)
    cluster.until(lambda: error.__name__ in node.driver.index_scrubber.problem)


def test_a_state_that_cannot_be_read_stops_the_scrubbing(monkeypatch):
    def fail(*_):
        raise StorageError("a page is corrupt")

    applier = node_with_one_row(abs)[1].driver.applier
    monkeypatch.setattr(type(applier._store), "get", fail)
    with pytest.raises(StorageError):
        applier.upkeep.scrub_indexes()


def test_the_comparison_takes_no_pause_while_an_erasure_waits():
    cluster, node = node_with_one_row(abs)
    assert not node.driver.applier.upkeep.are_indexes_checked
    node.request(EraseRequest(1, "indexes"))
    cluster.settle()
    assert node.driver.applier.upkeep.are_indexes_checked


def test_an_erasure_restarts_the_comparison_once_and_only_counts_one_after_its_slot():
    cluster, node = node_with_one_row(abs)
    scrubber, applier = node.driver.index_scrubber, node.driver.applier

    def passes(through):
        cluster.until(lambda: applier.upkeep.are_indexes_checked)
        return scrubber.hurry(through, 0.0)

    slot = applier.applied_through
    assert [passes(through) for through in (slot, slot, slot + 1000, slot + 1000)] == [False, True, False, False]


@pytest.mark.slow
@pytest.mark.parametrize(("tenant", "batch"), [("a", 300), ("z", 2500)], ids=["inside the table", "at its end"])
def test_an_erasures_comparison_ends_beside_a_bulk_writer(tenant, batch):
    class Events(replog.Service):
        events = replog.Table[tuple[str, int], int]()
        by_value = events.index(abs)

        @replog.command
        def append(self, tenant: str, first: int, count: int) -> None:
            self.events.update({(tenant, number): 0 for number in range(first, first + count)})

    def append(tenant, first, count):
        node.submit(msgspec.msgpack.encode(("append", {"tenant": tenant, "first": first, "count": count})))

    cluster = Drivers(1, machine=lambda _clock: Events())
    node = cluster.leader()
    node.driver.applier._reads.clock = cluster.clock
    append("z", -1, 1)
    append(tenant, -3000, 2999)
    cluster.settle()
    node.request(EraseRequest(1, "indexes", node.driver.applier.applied_through))
    for turn in range(12):
        append(tenant, turn * batch, batch)
        node.turn()
        if node.driver.applier.upkeep.are_indexes_checked:
            break
    assert node.driver.applier.upkeep.are_indexes_checked


def test_a_turn_beside_a_bulk_writer_has_a_limited_number_of_steps(monkeypatch):
    node = node_with_one_row(abs)[1]
    scrubber, applier, steps = node.driver.index_scrubber, node.driver.applier, []
    monkeypatch.setattr(type(applier.buffer), "keys", 100_000)
    monkeypatch.setattr(type(applier.upkeep), "scrub_indexes", lambda _self: steps.append(1) or "")
    scrubber.hurry(0, 0.0)
    scrubber.step(0.0)
    assert len(steps) == 1 + HURRIED_STEPS_MAX


@pytest.mark.parametrize(("is_busy", "count"), [(False, 1), (True, 7)])
def test_an_erasures_comparison_gets_more_time_beside_slow_commands(monkeypatch, is_busy, count):
    def slow_step(upkeep):
        upkeep.index_check_s += 0.006
        return ""

    cluster, node = node_with_one_row(abs)
    monkeypatch.setattr(type(node.driver.applier.upkeep), "scrub_indexes", slow_step)
    cluster.clock.now_s += is_busy
    node.driver.index_scrubber.hurry(0, 0.0)
    node.driver.index_scrubber.step(0.0)
    assert node.driver.applier.upkeep.index_check_s == pytest.approx(0.006 * count)
