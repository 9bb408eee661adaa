"""Commands, cancellations and other clients arrive between the time slices of a node's own readers."""

import itertools
import random

import msgspec
import pytest

from replog.apply import change_feed
from replog.apply.execution import snapshots
from replog.apply.outcomes import Replies
from replog.apply.timers.failed_timers import FAILED_TIMERS_QUERY, FailedTimer, FailedTimers, record_failure
from replog.node.interface.events import ClientClosed
from replog.wire.client_messages import Query, QueryAnswers
from replog.wire.watch_messages import WatchCancel, WatchChanges, WatchNext, WatchStart
from tests.unit.apply.harness import Machine
from tests.unit.apply.test_space_estimate import edit
from tests.unit.node.drivers import Drivers

KEYS = [b"%s/%02d" % (table, number) for table in (b"a", b"b") for number in range(40)]


class Deterministic(Machine):
    _replog_is_deterministic = True  # so that a long slot is not cut


class SlicedNode:
    """A leader whose readers take one step in each time slice. ``states`` is a dict model of each slot's state."""

    def __init__(self, **options):
        self.cluster = Drivers(1, lambda _clock: Deterministic(self._apply), **options)
        self.node, self.command_s, self.runs = self.cluster.leader(), 0.0, []
        self.applier = self.node.driver.applier
        self.applier._reads.clock = itertools.count().__next__
        self.undo_logs = self.applier._loop.snapshots.opened
        self.rows, self.states = {}, {}
        self.write(dict.fromkeys(KEYS[::2], b"0"))

    def _apply(self, state, command):
        self.cluster.clock.now_s += self.command_s
        self.runs.append(command.payload)
        return edit(state, command)

    def turn_until(self, condition):
        for _ in range(500):
            if condition():
                return
            self.cluster.clock.now_s = max(self.cluster.clock.now_s, self.node.driver.apply_queue.rests_until_s)
            self.node.turn()
        raise AssertionError("the condition does not hold")

    def write(self, rows):
        """Apply one slot. An empty value deletes its key."""
        slot = self.applier.applied_through + 1
        self.node.submit(*map(b"=".join, rows.items()))
        self.turn_until(lambda: self.applier.applied_through == slot)
        self.states[slot] = self.rows = {key: value for key, value in (self.rows | rows).items() if value}

    def watch_both_tables(self):
        self.node.request(WatchStart(1, b"a/"), WatchStart(2, b"b/"))
        self.turn_until(lambda: self.undo_logs)

    def check_watch(self, watch, prefix):
        """Read a watch up to the present. Each complete batch must give the model's state at its slot."""
        copy, taken = {}, 0
        while not taken or copy != under(prefix, self.rows):
            self.cluster.until(lambda taken=taken: self.batches(watch)[taken:])
            batch = self.batches(watch)[taken]
            assert batch.is_reset == (taken == 0)
            copy, taken = {key: value for key, value in (copy | dict(batch.changes)).items() if value}, taken + 1
            assert not batch.is_complete or copy == under(prefix, self.states[batch.slot])
            self.node.request(WatchNext(watch))

    def batches(self, watch):
        return [batch for batch in self.node.received(WatchChanges) if batch.watch == watch]


def under(prefix, rows):
    return {key: value for key, value in rows.items() if key.startswith(prefix)}


@pytest.fixture(autouse=True)
def one_row_in_each_slice(monkeypatch):
    monkeypatch.setattr(change_feed, "_BYTES_PER_CLOCK_CHECK", 1)


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("event", ["writes", "a cancellation", "an expiry", "a full connection"])
def test_first_pages_match_the_model(monkeypatch, event, seed):
    rng, sliced = random.Random(seed), SlicedNode()
    if event == "an expiry":
        monkeypatch.setattr(snapshots, "UNDO_BYTES_MAX", 500)
    sliced.watch_both_tables()
    for step in range(30):
        sliced.write({key: rng.choice([b"", b"%d" % step]) for key in rng.sample(KEYS, 8)})
        if step == seed and event == "a cancellation":
            sliced.node.request(WatchCancel(1))
        sliced.node.link.unsent_bytes = int(event == "a full connection")
    assert event != "a full connection" or not sliced.undo_logs
    sliced.node.link.unsent_bytes = 0
    sliced.node.turn()
    sliced.check_watch(2, b"b/")
    if event != "a cancellation":
        sliced.check_watch(1, b"a/")
    assert not sliced.undo_logs


def test_an_earlier_watcher_does_not_get_the_partly_read_page_of_a_later_one():
    sliced = SlicedNode()
    node, watchers = sliced.node, sliced.node.driver.watchers
    other = node.connect_client("other")
    node.link.unsent_bytes = 1
    node.request(WatchStart(1, b"a/"))
    node.turn()
    watchers.start(other, WatchStart(1, b"b/"))
    sliced.turn_until(lambda: sliced.undo_logs)
    node.link.unsent_bytes = 0
    sliced.check_watch(1, b"a/")


def test_a_disconnect_closes_the_undo_log():
    sliced = SlicedNode()
    sliced.watch_both_tables()
    sliced.node.driver.put(ClientClosed(sliced.node.link.number))
    sliced.node.turn()
    assert not sliced.undo_logs


@pytest.mark.parametrize("is_large", [False, True])
def test_a_first_page_continues_inside_a_long_slot(is_large):
    sliced = SlicedNode(watch_page_bytes=4096)
    sliced.write(dict.fromkeys(KEYS[:40:2], b"0" * (300 if is_large else 1)))
    sliced.watch_both_tables()
    sliced.command_s = 0.02
    sliced.write(dict.fromkeys(KEYS, b"1"))
    assert bool(sliced.batches(1)) != is_large
    sliced.check_watch(1, b"a/")
    sliced.check_watch(2, b"b/")


def record_failures(store, slots):
    for slot in slots:
        record_failure(store, FailedTimer(slot, 0, 0, "apply", b"", b"", "failed"))


def count_and_slots(answer):
    failed = msgspec.msgpack.decode(answer, type=FailedTimers)
    return failed.count, [one.slot for one in failed.recent]


def test_the_list_of_failed_timers_skips_those_that_leave_the_ring_meanwhile():
    sliced = SlicedNode()
    node = sliced.node
    record_failures(node.store, range(150))
    node.request(Query(1, True, [FAILED_TIMERS_QUERY]))
    sliced.turn_until(lambda: sliced.undo_logs)
    record_failures(node.store, range(150, 180))
    sliced.turn_until(lambda: node.received(QueryAnswers))
    assert count_and_slots(node.received(QueryAnswers)[0].answers[0]) == (150, list(range(80, 150)))


def test_the_list_of_failed_timers_has_none_from_after_its_slot():
    """A later slot may be partly applied or unverified when the query gets its first time slice."""
    sliced = SlicedNode()
    record_failures(sliced.node.store, range(3))
    sliced.applier.queries.long.begin(1, FAILED_TIMERS_QUERY)
    record_failures(sliced.node.store, [3])
    while (answer := sliced.applier.queries.long.resume(1)) is None:
        pass
    assert count_and_slots(answer) == (3, [0, 1, 2])


@pytest.mark.parametrize("event", ["nothing", "a disconnect"])
def test_the_trial_runs_of_two_tenants_keep_their_order_and_their_quota(monkeypatch, event):
    sliced = SlicedNode()
    node, dispatcher, space = sliced.node, sliced.node.driver.dispatcher, sliced.node.driver.jobs.space
    first, second, third = ([b"%s%d=1" % (name, number) for number in range(8)] for name in (b"x", b"y", b"z"))
    link, other = node.link, node.connect_client("other")
    sliced.cluster.settle()
    monkeypatch.setattr(space, "measure", lambda _now_s: None)
    space.is_short = True
    sliced.runs.clear()
    node.submit(*first)
    node.submit(*second)
    node.turn()
    node.link = other
    node.submit(*third)
    node.turn()
    held_bytes = dispatcher._quota.bytes
    node.turn()
    assert dispatcher._quota.bytes == held_bytes == 3 * dispatcher._quota.weight_min
    link.is_closed = event == "a disconnect"
    sliced.turn_until(lambda: not dispatcher.is_awaited())
    sliced.cluster.settle()
    assert dispatcher._quota.bytes == 0
    if link.is_closed:
        assert first[-1] not in sliced.runs
        assert sliced.runs[-8:] == third
    else:
        assert list(dict.fromkeys(sliced.runs)) == first + second + third
        assert sorted(sliced.runs) == sorted(2 * (first + second + third)), "one trial run and one real run"
        assert node.received(Replies)
