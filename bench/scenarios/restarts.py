"""Measure the pauses around nodes that return after a downtime, and must apply what they missed under load."""

import itertools
import signal
from pathlib import Path
from typing import Any

import trio

import replog
from bench.errors import ChildFailed
from bench.load.count_machine import encode_add, key_of, read_count
from bench.node_exits import checked_cluster

from .membership_change import wait_until_healthy

LOAD_SHARE = 0.6
"""The rate of calls, as a share of the measured capacity."""
_SIGNALS = {"kill -9": signal.SIGKILL, "SIGTERM": signal.SIGTERM, "SIGSTOP": signal.SIGSTOP}
RESTART_TRIALS = (*_SIGNALS, "rolling restart")
_COMMAND = encode_add(0, bytes(100))
_BURST = 250
_WAIT_S_MAX = 120.0


class _Load:
    """Sends commands at a steady rate, whether or not the earlier ones are answered."""

    def __init__(self, client: replog.Client) -> None:
        self._client = client
        self.answered_s: list[float] = []
        self.errors = 0
        self.is_running = True

    async def run(self, task_status: trio.TaskStatus[None]) -> None:
        await self._call()
        began_s = trio.current_time()
        async with trio.open_nursery() as calls:
            for _ in range(_BURST):
                calls.start_soon(self._call)
        due_s = trio.current_time()
        gap_s = (due_s - began_s) / _BURST / LOAD_SHARE
        task_status.started()
        async with trio.open_nursery() as calls:
            while self.is_running:
                calls.start_soon(self._call)
                due_s += gap_s
                await trio.sleep_until(due_s)

    async def _call(self) -> None:
        try:
            await self._client.submit(_COMMAND)
            self.answered_s.append(trio.current_time())
        except replog.Unavailable, replog.OutcomeUnknown:
            self.errors += 1


async def measure_restart(trial: str, down_s: float, folder: Path) -> dict[str, Any]:
    """Run one of ``RESTART_TRIALS`` on a new cluster, in which a node that restarts stays down for ``down_s``.

    Raises:
        ChildFailed: A command was lost or applied twice.
    """
    machine = "bench.load.waiting_machine:WaitingMachine"
    async with checked_cluster(state_machine=machine, data_dir=folder) as cluster, cluster.client() as client:
        load = _Load(client)
        async with trio.open_nursery() as nursery:
            await nursery.start(load.run)
            began_s = trio.current_time()
            leader = await cluster.leader()
            followers = sorted(set(cluster.nodes) - {leader}, reverse=True)  # the highest id wins a tie in an election
            for node in (*followers, leader):
                await cluster.stop(node)
                await trio.sleep(down_s)
                await cluster.start(node)
                if trial in _SIGNALS:
                    await _wait_for_log(cluster, node, leader)
                    cluster.kill(leader, _SIGNALS[trial])
                    break
                await wait_until_healthy(cluster)
            await trio.sleep(1.0)
            load.is_running = False
        count = read_count(await client.query(key_of(0), timeout=_WAIT_S_MAX))
        times_s = [began_s, *(at_s for at_s in load.answered_s if at_s > began_s), trio.current_time()]
        for node in list(cluster.pids):
            cluster.kill(node)
    if not 0 <= count - len(load.answered_s) <= load.errors:
        raise ChildFailed(f"{trial}: {len(load.answered_s):,} commands were acknowledged, but {count:,} were applied")
    gap_s = max(later - earlier for earlier, later in itertools.pairwise(times_s))
    return {"trial": trial, "gap_ms": round(1000 * gap_s, 1), "calls": count, "errors": load.errors}


async def _wait_for_log(cluster: replog.LocalCluster, node: str, leader: str) -> None:
    """Wait until ``node`` has fetched the log, which takes far less time than applying it."""
    with trio.fail_after(_WAIT_S_MAX):
        while True:
            goal = (await replog.ask_status(cluster.endpoint(leader))).chosen_through
            await trio.sleep(0.2)
            if (await replog.ask_status(cluster.endpoint(node))).chosen_through >= goal:
                return
