"""The pause between two flushes of the state follows their cost, within its bounds."""

from itertools import pairwise

import pytest

from replog.node.interface.state_store_jobs import Flush
from replog.node.state_jobs.scheduler import CHEAP_FLUSH_KEYS, flush_pause_s

from .drivers import Drivers


@pytest.mark.parametrize(
    ("interval_s", "took_s", "keys", "pause_s"),
    [
        pytest.param(0.25, 0.001, 5000, 0.25, id="quick"),
        pytest.param(0.25, 0.02, 5000, 1.0, id="costly"),
        pytest.param(0.25, 60.0, 3, 0.25, id="a slow fsync of few keys"),
        pytest.param(1.0, 60.0, 5000, 2.0, id="at most two seconds"),
        pytest.param(0.01, 60.0, 5000, 0.08, id="at most eight intervals"),
        pytest.param(10.0, 60.0, 5000, 10.0, id="a long interval"),
        pytest.param(0.0, 60.0, 5000, 0.0, id="shutdown"),
    ],
)
def test_the_pause(interval_s: float, took_s: float, keys: int, pause_s: float) -> None:
    assert flush_pause_s(interval_s, took_s, keys) == pytest.approx(pause_s)


@pytest.mark.parametrize(("reason", "pause_s"), [("", 2.0), ("awaited", 0.25), ("short of space", 0.25)])
def test_a_node_pauses_after_a_costly_flush_unless_it_needs_the_next(reason: str, pause_s: float) -> None:
    cluster = Drivers(count=1, flush_interval_s=0.25, scrub_interval_s=1000.0)
    node = cluster.leader()
    jobs = node.driver.jobs
    cluster.until(lambda: jobs.is_durable)
    node.held_jobs = []
    node.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    cluster.until(lambda: node.held_jobs == [Flush()])
    cluster.clock.now_s += 0.1
    node.submit(b"during the flush")
    cluster.settle()
    if reason == "awaited":
        jobs.flush_soon()
    node.held_jobs, jobs.space.is_short = None, reason == "short of space"
    node.perform(Flush())
    assert cluster.until(lambda: jobs.is_durable) == pytest.approx(pause_s, abs=0.1)  # simulated time


def test_a_quick_flush_on_a_node_that_has_run_for_long_gets_the_shortest_pause() -> None:
    cluster = Drivers(count=1, flush_interval_s=0.25, scrub_interval_s=1000.0)
    node = cluster.leader()
    jobs = node.driver.jobs
    cluster.until(lambda: jobs.is_durable)
    cluster.clock.now_s += 10.0
    node.submit(*[b"%d" % number for number in range(CHEAP_FLUSH_KEYS + 1)])
    cluster.settle()
    cluster.until(lambda: jobs.is_durable)
    node.submit(b"after the flush")
    cluster.settle()
    assert cluster.until(lambda: jobs.is_durable) == pytest.approx(0.25, abs=0.1)  # simulated time


@pytest.mark.slow
@pytest.mark.parametrize(("took_s", "gaps_s"), [(0.3, [2.5 / 3] * 3), (1.5, [0.0, 0.0, 3.5])])
def test_members_take_turns_unless_their_flushes_are_too_long(monkeypatch, took_s, gaps_s) -> None:
    monkeypatch.setattr("replog.node.state_jobs.scheduler.CHEAP_FLUSH_KEYS", 0)
    cluster = Drivers(flush_interval_s=0.25, scrub_interval_s=1000.0)
    leader, starts_s, running = cluster.leader(), [], {}
    for node in cluster.nodes:
        node.held_jobs = []
    while len(starts_s) < 9:
        leader.submit(b"a")
        now_s = cluster.clock.now_s = cluster.clock.now_s + 0.05
        cluster.settle()
        for node in cluster.nodes:
            if node.held_jobs and node not in running:
                running[node] = now_s
                starts_s.append(now_s)
            elif node.held_jobs and now_s >= running[node] + took_s:
                del running[node]
                node.held_jobs = None
                node.perform(Flush())
                node.held_jobs = []
    assert sorted(later - earlier for earlier, later in pairwise(starts_s[-4:])) == pytest.approx(gaps_s, abs=0.4)
