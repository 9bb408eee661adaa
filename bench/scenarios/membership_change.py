"""Measure how membership changes affect clients: the pause per change, and the replacement of a dead node.

A separate process generates the load, while this process requests the changes as an operator would.
"""

import json
import shutil
import statistics
from collections.abc import Sequence
from pathlib import Path
from typing import Any

import attrs
import trio

import replog
from bench.child_process import python_command
from bench.cluster_pool import wait_until_settled
from bench.errors import BenchError
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.node_exits import checked_cluster
from bench.replog_system import ReplogCluster

from .prefill import fill_orders

APART_S = 0.5
"""Seconds between the end of one membership change and the start of the next."""
_SLACK_S = 0.05
"""Tolerance for the timing offset between this process and the load generator when matching pauses to changes."""
_BEFORE_S = 5.0
_POLL_INTERVAL_S = 0.1
_CATCH_UP_S = 120.0


@attrs.frozen(kw_only=True)
class Change:
    """The timings of one membership change under load.

    Attributes:
        at_s: When the change was requested, in seconds since the start of the measurement.
        done_s: When the request returned, on the same scale.
        was_leader: Whether the demoted voter was the leader.
        pause_ms: The longest gap between replies during the change.
        usual_ms: The longest gap in an equally long period before the change, as a baseline.
    """

    at_s: float
    done_s: float
    was_leader: bool
    pause_ms: float = 0.0
    usual_ms: float = 0.0


def measured_by(cluster: replog.LocalCluster) -> ReplogCluster:
    """Wrap a local cluster for the load generator. Clients discover nodes that join later by themselves."""
    endpoints = {name: cluster.endpoint(name) for name in cluster.nodes}
    pids = dict(cluster.pids)
    return ReplogCluster(endpoints, lambda: pids, cluster.folder, "replog")


async def measure_pauses(plan: LoadPlan, changes: int, folder: Path) -> tuple[list[Change], Measurement]:
    """Repeatedly swap a learner with one of three voters under load, and measure the pause of each change."""
    async with checked_cluster(state_machine="bench.load.put_machine:PutMachine", data_dir=folder) as cluster:
        await cluster.join(is_learner=True)
        under_load = measured_by(cluster)
        await wait_until_settled(under_load, 1.0)
        found: list[Change] = []

        async def change_repeatedly() -> None:
            began_s = trio.current_time()
            async with cluster.client(name="changes") as client:
                while len(found) < changes:
                    await trio.sleep(APART_S)
                    found.append(await _exchange(client, began_s))

        plan = attrs.evolve(plan, seconds=changes * (APART_S + 0.1) + 1.0, has_timeline=True)
        measured = await under_load.measure(plan, during=change_repeatedly)
    return [
        attrs.evolve(change, pause_ms=_pause_ms(change, measured), usual_ms=_pause_ms(change, measured, APART_S / 2))
        for change in found
    ], measured


async def _exchange(client: replog.Client, began_s: float) -> Change:
    """Promote the learner and demote one voter in a single membership change, and time that change.

    Successive calls rotate through the list of voters to choose the one to demote.
    """
    members = await client.members()
    leader = (await client.status()).leader
    leaves = members.voters[members.version % len(members.voters)]
    comes = members.learners[0]
    at_s = trio.current_time() - began_s
    await client.change_members([*(name for name in members.voters if name != leaves), comes], [leaves])
    return Change(at_s=at_s, done_s=trio.current_time() - began_s, was_leader=leaves == leader)


def _pause_ms(change: Change, measured: Measurement, earlier_s: float = 0.0) -> float:
    first_s = change.at_s - earlier_s - _SLACK_S
    last_s = change.done_s - earlier_s + _SLACK_S
    return 1e3 * max(
        (seconds for seconds, from_s in measured.gaps if from_s < last_s and from_s + seconds > first_s), default=0.0
    )


def pause_rows(changes: Sequence[Change], measured: Measurement) -> list[dict[str, Any]]:
    """Return two table rows: one for all membership changes, and one for those that demoted the leader."""
    groups = {"any voter": list(changes), "of them the leader": [change for change in changes if change.was_leader]}
    return [
        {
            "replaced": title,
            "changes": len(group),
            "pause_ms": round(statistics.median(change.pause_ms for change in group), 1),
            "usual_ms": round(statistics.median(change.usual_ms for change in group), 1),
            "longest_ms": round(max(change.pause_ms for change in group), 1),
            "told_after_ms": round(1e3 * statistics.median(change.done_s - change.at_s for change in group), 1),
            "commands_per_s": round(measured.per_s),
            "errors": measured.errors,
        }
        for title, group in groups.items()
        if group
    ]


@attrs.define(kw_only=True)
class Replacement:
    """Timings of replacing a dead node, in seconds since the start of the measurement; 0 for a step not reached."""

    killed_s: float = 0.0
    answers_s: float = 0.0
    votes_s: float = 0.0
    healthy_s: float = 0.0
    state_mib: float = 0.0


def fill_shop(folder: Path, orders: int) -> Path:
    """Return the data directory of a shop cluster with ``orders`` orders, creating it under ``folder`` if necessary.

    The directory gets its final name only when it is full, so that a later run never reuses a partly filled shop.
    """
    shop = folder / f"shop-{orders}"
    if not shop.exists():
        partial = shop.with_suffix(".partial")
        shutil.rmtree(partial, ignore_errors=True)
        trio.run(_fill_shop, partial, orders)
        partial.rename(shop)
    return shop


async def _fill_shop(folder: Path, orders: int) -> None:
    async with checked_cluster(state_machine="shop_sm:Shop", data_dir=folder) as cluster:
        await fill_orders(cluster.endpoints, orders)


async def measure_replacements(plan: LoadPlan, folder: Path, orders: int, load_percent: int) -> list[dict[str, Any]]:
    """Replace a follower of the cluster in ``folder``, first idle and then beside orders. Return a row for each.

    Orders arrive at ``load_percent`` of the rate that ``plan`` reaches. With 100, its callers never pause.
    """
    async with checked_cluster(state_machine="shop_sm:Shop", data_dir=folder) as cluster:
        async with cluster.client(name="before") as client:
            for name in (await client.members()).learners:
                await cluster.remove(name)  # left over from an interrupted run
        await wait_until_healthy(cluster)
        await wait_until_settled(measured_by(cluster), 1.0)
        idle = Replacement()
        busy = Replacement()
        await _replace(cluster, idle, 0.0)
        under_load = measured_by(cluster)
        plan = attrs.evolve(plan, work="order", has_timeline=True)
        if load_percent < 100:
            capacity = await under_load.measure(attrs.evolve(plan, seconds=_BEFORE_S))
            plan = attrs.evolve(plan, rate_per_s=capacity.per_s * load_percent / 100)
        measured = await under_load.measure(plan, during=lambda: _replace(cluster, busy, _BEFORE_S))
    return [_times(idle, orders, 0), _times(busy, orders, load_percent) | _effects(busy, measured)]


async def _replace(cluster: replog.LocalCluster, found: Replacement, after_s: float) -> None:
    """Kill a follower, replace it with a new node, and record the time of each step in ``found``."""
    began_s = trio.current_time()
    await trio.sleep(after_s)
    leader = await cluster.leader()
    dead = next(name for name in cluster.nodes if name != leader)
    cluster.kill(dead)
    found.killed_s = trio.current_time() - began_s
    new = await cluster.join(is_learner=True, timeout_s=_CATCH_UP_S)
    found.answers_s = trio.current_time() - began_s
    words = ["member", "replace", dead, new, "--endpoints", cluster.endpoint(leader)]
    done = await trio.run_process(
        python_command("replog", *words), capture_stdout=True, capture_stderr=True, check=False
    )
    if done.returncode:
        raise BenchError(f"{new} did not replace {dead}: {done.stderr.decode().strip()}")
    found.votes_s = trio.current_time() - began_s
    await cluster.forget(dead)
    found.state_mib = await wait_until_healthy(cluster)
    found.healthy_s = trio.current_time() - began_s


async def wait_until_healthy(cluster: replog.LocalCluster) -> float:
    """Wait until ``replog status`` reports a healthy cluster, and return the first member's disk usage in MiB."""
    words = ["status", "--json", "--endpoints", ",".join(cluster.endpoints)]
    while True:
        done = await trio.run_process(python_command("replog", *words), capture_stdout=True, check=False)
        report = json.loads(done.stdout)
        if report["verdict"] == "healthy":
            return float(report["members"][0]["disk_bytes"]) / 2**20
        await trio.sleep(_POLL_INTERVAL_S)


def _times(found: Replacement, orders: int, load_percent: int) -> dict[str, Any]:
    """Return the table cells with a replacement's times since the kill."""
    return {
        "orders": orders,
        "load_percent": load_percent,
        "disk_mib": round(found.state_mib),
        "starts_s": round(found.answers_s - found.killed_s, 1),
        "votes_s": round(found.votes_s - found.killed_s, 1),
        "healthy_s": round(found.healthy_s - found.killed_s, 1),
    }


def _effects(found: Replacement, measured: Measurement) -> dict[str, Any]:
    """Return the table cells with the throughput before and during a replacement."""
    meanwhile = rate(measured, found.killed_s, found.healthy_s)
    before = rate(measured, 0.0, found.killed_s)
    return {
        "before_per_s": round(before),
        "meanwhile_per_s": round(meanwhile),
        "kept_percent": round(100 * meanwhile / before) if before else 0,
        "longest_gap_ms": round(measured.longest_gap_ms),
        "errors": measured.errors - measured.unsent,  # the load ends long after the replacement
    }


def rate(measured: Measurement, first_s: float, last_s: float) -> float:
    """Return the replies per second between two times. Raise ``BenchError`` if the measurement ended earlier."""
    if last_s > measured.seconds:
        raise BenchError(
            f"the load ended after {measured.seconds:.0f} s, but the operation being measured lasted until "
            f"{last_s:.0f} s; give more --seconds."
        )
    steps = measured.answers_per_10_ms[int(first_s * 100) : int(last_s * 100)]
    return sum(steps) / (len(steps) / 100) if steps else 0.0
