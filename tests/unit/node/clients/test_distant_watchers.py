"""The client's and the node's side of a watch, joined by a link with a delay."""

import math
import random
from collections import deque

import pytest

from replog.client.core.watches import Watches, WatchState
from replog.client.options import ClientOptions
from replog.wire import flow_control
from replog.wire.watch_messages import WatchChanges, WatchProgress
from tests.unit.node.feed_machine import script

from .test_watchers import WatchHarness

STEP_S, PAGE_BYTES = 0.05, 100


class Distant(WatchHarness):
    """A request takes three steps to reach the node."""

    def __init__(self, rows, round_trip_ms=150):
        super().__init__(1, watch_page_bytes=PAGE_BYTES)
        self.write(script(*((f"{number:03}", "x" * 65) for number in range(rows))))
        self.watches = Watches(id, iter(range(1, 1000)).__next__, ClientOptions(), random.Random(0))
        self.watches.round_trip_ms, self.state, self.taken = round_trip_ms, WatchState(b""), []
        self.watches.want(self.state, math.inf)
        self.on_the_way = deque([[], []])

    def step(self, takes=100):
        self.on_the_way.append(self.watches.take(0, is_accepting=True))
        for message in self.on_the_way.popleft():
            self.leader.request(message)
        self.leader.driver.is_due |= self.leader.driver.deadline_s <= self.cluster.clock.now_s
        self.cluster.settle()
        for message in self.leader.link.received:
            if isinstance(message, WatchChanges | WatchProgress):
                self.watches.on_message(message)
        self.leader.link.received.clear()
        for _ in range(takes):
            if batch := self.state.batch:
                self.taken = ([] if batch.is_reset else self.taken) + batch.changes
                self.state.on_taken(batch)
                self.watches.want(self.state, math.inf)
        self.cluster.clock.now_s += STEP_S


@pytest.mark.parametrize(("round_trip_ms", "pages"), [(0, 7), (2, 7), (150, 100)])
def test_only_a_distant_watcher_gets_several_pages_in_a_round_trip(round_trip_ms, pages):
    link = Distant(100, round_trip_ms)
    for _ in range(21):
        link.step()
    assert len(link.taken) == pages


def test_a_watcher_that_stops_reading_gets_no_more_than_a_window(monkeypatch):
    monkeypatch.setattr(flow_control, "BULK_BYTES_MAX", 6 * PAGE_BYTES)
    link = Distant(100)
    for number in range(40):
        link.step(takes=100 * (number < 15))
    assert 1 + len(link.state.queued) == 6


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(8))
def test_each_change_arrives_once_despite_pauses_and_lost_connections(seed):
    rng, link, written, most = random.Random(seed), Distant(0), [], 0
    for number in range(150):
        if 10 < number < 100 and rng.random() < 0.7:
            link.write(script((key := str(number), value := "x" * rng.choice((1, 1, 200)))))
            written.append((key.encode(), value.encode()))
        if 10 < number < 100 and rng.random() < 0.04:
            link.watches.on_disconnected()
        link.step(takes=rng.choice((0, 0, 1, 5)))
        most = max(most, len(link.state.queued))
    assert link.taken == written
    assert most
