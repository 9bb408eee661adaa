"""Measure the CPU cost of collecting metrics on three replicas under load.

Run it by hand: ``python -m tests.unit.admin_http.collection_cost``.

Each replica is a separate process that imports this module for its state machine. The import wraps every metrics-only
method in a timer. A replica answers any query with the time spent in those methods and its total CPU time.
"""

from __future__ import annotations

import json
import statistics
import subprocess
import sys
import time
import urllib.request
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import trio

import replog
from bench.load.put_machine import PutMachine
from bench.scenarios.membership_change import wait_until_healthy
from replog.client import ask_query, ask_status
from replog.node.clients.registry import Clients
from replog.node.driver.driver import Driver
from replog.node.driver.stage_latency import StageLatency
from replog.node.monitoring.event_loop_stalls import EventLoopStalls
from replog.node.monitoring.sampler import Sampler
from replog.state_machine import StateView

CALLERS, CONNECTIONS = 256, 16
SCRAPES, SCRAPED_EACH_S = 200, 15
WARM_UP_S, SPAN_S, SPANS = 4.0, 5.0, 5
INTERRUPTED_S = 2e-4
"""A longer sample means that the thread was preempted, because no per-slot work takes this long. It is discarded."""
EACH_SLOT = ("on_arrived", "on_proposed", "on_written", "on_chosen", "on_applied", "on_inbox_empty")
EACH_SPAN = ("_sample_apply_lag", "_sample_disk", "_counts", "_between")

spent_s = {"slots": 0.0, "turns": 0.0, "pulse": 0.0, "events": 0.0}
drivers: list[Driver] = []


def _timed(owner: type, name: str, part: str, clock: Callable[[], float], longest_s: float) -> None:
    """Wrap a method so that its duration, minus the cost of reading the clock, is added to ``spent_s[part]``."""
    work = getattr(owner, name)
    empty_s = min(-clock() + clock() for _ in range(1000))

    def measured(*arguments: Any, **named: Any) -> Any:
        began_s = clock()
        result = work(*arguments, **named)
        took_s = clock() - began_s - empty_s
        if took_s < longest_s:
            spent_s[part] += took_s
        return result

    setattr(owner, name, measured)


def _excluded(owner: type, name: str, part: str) -> None:
    """Subtract a method's duration from ``spent_s[part]``, because a timed method calls it for non-metrics work."""
    work, clock = getattr(owner, name), time.perf_counter

    def excluded(*arguments: Any) -> Any:
        began_s = clock()
        result = work(*arguments)
        took_s = clock() - began_s + around_s
        if took_s < INTERRUPTED_S:
            spent_s[part] -= took_s
        return result

    around_s, work, before_s = 0.0, lambda *_arguments: None, spent_s[part]
    for _ in range(1000):
        excluded(None, None, None)
    inside_s, began_s = before_s - spent_s[part], clock()
    for _ in range(1000):
        excluded(None, None, None)
    around_s, work = (clock() - began_s - inside_s) / 1000, getattr(owner, name)
    spent_s[part] = before_s
    setattr(owner, name, excluded)


class Measured(PutMachine):
    """The benchmark's put machine, which answers any query with the node's measured times."""

    def query(self, view: StateView, request: bytes) -> bytes:
        spent_s["events"] = (
            sum(drivers[-1].events_received.values()) * _addition_s
        )  # estimated; too short to time directly
        return json.dumps({**spent_s, "cpu": time.process_time()}).encode()


def _time_of_an_addition() -> float:
    """Return the time that counting one driver event takes."""
    counts, began_s = defaultdict[type, int](int), time.perf_counter()
    for _ in range(100_000):
        counts[type(began_s)] += 1
    return (time.perf_counter() - began_s) / 100_000


_addition_s = _time_of_an_addition()


def _install_timers() -> None:
    begin = Driver.__init__

    def remembered(driver: Driver, *arguments: Any, **named: Any) -> None:
        begin(driver, *arguments, **named)
        drivers.append(driver)

    Driver.__init__ = remembered  # type: ignore[method-assign]
    for name in EACH_SLOT:
        _timed(StageLatency, name, "slots", time.perf_counter, INTERRUPTED_S)
    _excluded(Clients, "on_outcomes", "slots")
    _timed(EventLoopStalls, "on_turn", "turns", time.perf_counter, INTERRUPTED_S)
    for name in EACH_SPAN:
        _timed(Sampler, name, "pulse", time.thread_time, 1.0)


def _load(endpoints: list[str], seconds: float) -> subprocess.Popen[bytes]:
    load = [sys.executable, "-m", "bench.load.generator", "--endpoints", ",".join(endpoints)]
    load += ["--outstanding", str(CALLERS), "--connections", str(CONNECTIONS), "--value-bytes", "175"]
    load += ["--keys", "10000", "--warmup-s", "1", "--deadline-s", "10", "--seconds", str(seconds)]
    return subprocess.Popen(load, stdout=subprocess.DEVNULL)


async def _measured_times(cluster: replog.LocalCluster) -> dict[str, dict[str, float]]:
    """Return the measured times by node. ``cpu`` is the CPU time of the whole process."""
    return {name: json.loads((await ask_query(cluster.endpoint(name), b"")).reply) for name in cluster.nodes}


async def _scrape_s(cluster: replog.LocalCluster, name: str) -> float:
    """Return the CPU time that one HTTP request for ``/metrics`` costs the node."""
    address = (await ask_status(cluster.endpoint(name))).admin_address
    idle_s = (await _measured_times(cluster))[name]["cpu"]
    await trio.sleep(1.0)
    began_s = (await _measured_times(cluster))[name]["cpu"]
    began_at_s = trio.current_time()
    for _ in range(SCRAPES):
        await trio.to_thread.run_sync(lambda: urllib.request.urlopen(f"http://{address}/metrics").read())
    seconds = trio.current_time() - began_at_s
    return ((await _measured_times(cluster))[name]["cpu"] - began_s - seconds * (began_s - idle_s)) / SCRAPES


async def main() -> None:
    shares: dict[str, list[float]] = {}
    settings = {"admin": {"address": "127.0.0.1:0"}}
    async with replog.local_cluster(state_machine=f"{__spec__.name}:Measured", settings=settings) as cluster:
        await wait_until_healthy(cluster)
        leader = await cluster.leader()
        scrape_s = await _scrape_s(cluster, leader)
        with _load(cluster.endpoints, WARM_UP_S + SPAN_S * (SPANS + 1)) as callers:
            await trio.sleep(WARM_UP_S)
            before = await _measured_times(cluster)
            for _ in range(SPANS):
                await trio.sleep(SPAN_S)
                after = await _measured_times(cluster)
                cpu_s = sum(after[name]["cpu"] - before[name]["cpu"] for name in after)
                for part in spent_s:
                    part_s = {name: after[name][part] - before[name][part] for name in after}
                    shares.setdefault(f"{part}, the leader", []).append(part_s.pop(leader) / cpu_s)
                    shares.setdefault(f"{part}, its followers", []).append(sum(part_s.values()) / cpu_s)
                scrapes_s = len(after) * scrape_s * SPAN_S / SCRAPED_EACH_S
                shares.setdefault(f"a scrape of each node every {SCRAPED_EACH_S} s", []).append(scrapes_s / cpu_s)
                before = after
            callers.kill()
    shares["everything"] = [sum(span) for span in zip(*shares.values(), strict=True)]
    print(f"A scrape takes {1000 * scrape_s:.1f} ms of CPU.\n")
    print("| for | % of the CPU of all replicas, median | spans |\n|---|---|---|")
    for what, found in shares.items():
        print(f"| {what} | {100 * statistics.median(found):.2f} | {' '.join(f'{100 * one:.2f}' for one in found)} |")


if __name__ == "__main__":
    trio.run(main)
else:
    _install_timers()
