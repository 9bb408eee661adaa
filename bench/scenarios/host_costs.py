"""What a node and its host cost each other: latency beside a computing thread, and memory during large writes."""

import os
import random
import signal
import statistics
import tempfile
import time
from pathlib import Path

import trio

import replog
from bench.child_process import memory_mib, python_command
from bench.errors import ChildFailed, WrongResult
from bench.load.computing_host import compute
from bench.load.pacer import Pacer
from bench.load.rows_service import Rows
from bench.node_exits import checked, checked_cluster
from bench.replog_system import HostedReplog, ReplogCluster
from bench.report.medians import Row
from bench.run_options import RunOptions
from bench.systems import LOOPBACK

_SERVICE = f"{Rows.__module__}:Rows"
_COMMANDS_PER_S = 1000
_ROWS = 20_000
_FILL_ROWS = 2000
_VALUE_BYTES = 16_000
_VALUES_PER_COMMAND = 25
_POLL_S = 0.02
_WAIT_S_MAX = 60.0


async def measure_busy_host(folder: Path, rounds: int, options: RunOptions) -> list[Row]:
    """Alternate between an idle host and a computing thread in the leader's host, and return a row for each round."""
    system = HostedReplog("embedded", python_command("bench.load.computing_host", str(options.seconds)), _SERVICE)
    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        async with (
            checked(system.running(Path(scratch), [LOOPBACK] * 3)) as cluster,
            replog.connect(cluster.endpoints) as client,
        ):
            for first in range(0, _ROWS, _FILL_ROWS):
                await client.call(Rows.fill, first, _FILL_ROWS, 100)
            await _wait_for_flush(client)  # Commands then read from LMDB, which releases the GIL.
            await _median_ms(client, options.warmup)
            return [await _busy_round(cluster, client, options.seconds) for _ in range(rounds)]


async def _busy_round(cluster: ReplogCluster, client: replog.Client, seconds: float) -> Row:
    leader = await cluster.leader()
    ballot = (await client.status()).ballot
    alone_per_s = await trio.to_thread.run_sync(compute, seconds)
    idle_ms = await _median_ms(client, seconds)
    report = cluster.folder / f"{leader}.rate"
    report.write_text("")
    os.kill(cluster.servers[leader], signal.SIGUSR1)
    busy_ms = await _median_ms(client, seconds)
    while not (beside_per_s := report.read_text()):
        if leader not in cluster.servers:
            raise ChildFailed("the leader's host ended while it computed")
        await trio.sleep(_POLL_S)
    return {
        "row": "busy-host",
        "idle_p50_ms": idle_ms,
        "busy_p50_ms": busy_ms,
        "busy_to_idle": busy_ms / idle_ms,
        "thread_speed": float(beside_per_s) / alone_per_s,
        "elections": int((await client.status()).ballot != ballot),
    }


async def _median_ms(client: replog.Client, seconds: float) -> float:
    """Change three random rows with each command, in an open loop, and return the median latency of all commands."""
    pacer = Pacer(_COMMANDS_PER_S)
    latencies_s = []

    async def call(due_s: float) -> None:
        await client.call(Rows.reverse, random.sample(range(_ROWS), 3))
        latencies_s.append(time.perf_counter() - due_s)

    async with trio.open_nursery() as calls, trio.open_nursery() as pacing:
        pacing.start_soon(pacer.run)
        for _ in range(max(1, round(seconds * _COMMANDS_PER_S))):
            calls.start_soon(call, await pacer.take())
        pacing.cancel_scope.cancel()
    return 1000 * statistics.median(latencies_s)


async def measure_memory(folder: Path, size_mb: int) -> Row:
    """Let one node store ``size_mb`` as quickly as it can, and return the peak of its memory without mapped files."""
    firsts = range(0, size_mb * 10**6 // _VALUE_BYTES, _VALUES_PER_COMMAND)

    async def sample() -> None:
        while True:
            await trio.sleep(_POLL_S)
            samples_mib.append(memory_mib(cluster.pids["n1"])[1])

    with tempfile.TemporaryDirectory(dir=folder) as scratch:
        async with (
            checked_cluster(replicas=1, state_machine=_SERVICE, data_dir=Path(scratch)) as cluster,
            cluster.client() as client,
        ):
            await client.call(Rows.count)
            samples_mib = [memory_mib(cluster.pids["n1"])[1]]
            began_s = trio.current_time()
            async with trio.open_nursery() as sampling:
                sampling.start_soon(sample)
                for first in firsts:
                    await client.call(Rows.fill, first, _VALUES_PER_COMMAND, _VALUE_BYTES)
                seconds = trio.current_time() - began_s
                await _wait_for_flush(client)
                sampling.cancel_scope.cancel()
            if (count := await client.call(Rows.count)) != len(firsts) * _VALUES_PER_COMMAND:
                raise WrongResult(f"the node has {count} of {len(firsts) * _VALUES_PER_COMMAND} values")
    memory = {"idle_mib": samples_mib[0], "added_mib": max(samples_mib) - samples_mib[0]}
    return {"row": "memory", "mb": size_mb, "mb_per_s": size_mb / seconds, **memory}


async def _wait_for_flush(client: replog.Client) -> None:
    applied = (await client.status()).applied_through
    deadline_s = trio.current_time() + _WAIT_S_MAX
    while (await client.status()).durable_through < applied:
        if trio.current_time() > deadline_s:
            raise ChildFailed(f"the node did not flush its state within {_WAIT_S_MAX:.0f} s")
        await trio.sleep(_POLL_S)
