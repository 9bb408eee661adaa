"""The rows of ``bench network``. A trial measures one row on one new cluster, in a process of its own.

    python -m bench.network.trials ROW replog|etcd FOLDER SCALE LIMIT_S

It prints one JSON line, with the times or an ``error``. The parent of ``FOLDER`` has the relay and the certificates.

Plain TCP is one new connection that carries as many bytes over the same link. etcd compacts its log after 6,000 entries
here, so that a new member needs a snapshot.

Each trial has a new cluster, so each round is one sample of a ratio. A trial fails on wrong data, on an election, or
after ``--seconds``. The other trials still run.
"""

import asyncio
import itertools
import json
import os
import random
import statistics
import struct
import sys
import time
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any, NamedTuple

import attrs

from bench.errors import BenchError, WrongResult
from bench.load.log_service import PositionStore
from bench.load.reply_log import emit
from bench.load.rows_service import Rows

from .deployment import Calls, Deployment
from .regions import Region, Regions
from .replog_deployment import ReplogDeployment

_CLOCK_KEY = 10**6
_WRITES_PER_S = 100
_CURRENT_AGE_S = 0.5
"""A voter is current when the newest write that it has applied began at most this long ago."""
_READERS = 16


class _Times(NamedTuple):
    seconds: float
    baseline_s: float


@attrs.frozen
class _Budget:
    """The share of the full sizes that a trial uses, and the time after which it gives up."""

    scale: float
    limit_s: float

    def scaled(self, full: int) -> int:
        return max(1, round(full * self.scale))

    async def timed(self, work: Awaitable[object]) -> float:
        began_s = time.monotonic()
        try:
            await asyncio.wait_for(work, self.limit_s)
        except TimeoutError:
            raise BenchError(f"gave up after {self.limit_s:g} s; --seconds sets this limit") from None
        return time.monotonic() - began_s


def _check(what: str, found: object, expected: object) -> None:
    if found != expected:
        raise WrongResult(f"{what} differs from what was written")


async def _fill(calls: Calls, count: int, size_bytes: int) -> list[bytes]:
    values = [random.randbytes(size_bytes) for _ in range(count)]
    for key, value in enumerate(values):
        await calls.put(key, value)
    return values


async def _check_state(cluster: Deployment, node: str, values: list[bytes]) -> None:
    while (found := await cluster.read_at(node, range(len(values)))) is None:
        await cluster.pause()
    _check(f"the state of {node}", found, values)


async def _catch_up(cluster: Deployment, budget: _Budget) -> _Times:
    """Time a burst of 10 MB until n3 is current again, while steady writes use half of its link."""
    half_bytes_per_s = cluster.regions.bytes_per_s / 2
    padding = random.randbytes(int(half_bytes_per_s / _WRITES_PER_S))
    values = []

    async def write() -> None:
        await calls.put(_CLOCK_KEY, struct.pack("d", time.monotonic()) + padding)

    async def write_steadily() -> None:
        for due_s in itertools.count(time.monotonic(), 1 / _WRITES_PER_S):
            await asyncio.sleep(due_s - time.monotonic())
            tasks.create_task(write())

    async def burst_until_current() -> None:
        values.extend(await _fill(calls, budget.scaled(50), 200_000))
        ended_s = time.monotonic()
        written_s = 0.0
        while written_s < max(ended_s, time.monotonic() - _CURRENT_AGE_S):
            await cluster.pause()
            if (found := await cluster.read_at("n3", [_CLOCK_KEY])) and found[0]:
                (written_s,) = struct.unpack_from("d", found[0])

    async with cluster.connect() as calls, asyncio.TaskGroup() as tasks:
        writer = tasks.create_task(write_steadily())
        await asyncio.sleep(budget.scaled(3))
        seconds = await budget.timed(burst_until_current())
        writer.cancel()
    await _check_state(cluster, "n3", values)
    return _Times(seconds, sum(map(len, values)) / half_bytes_per_s)


async def _snapshot(cluster: Deployment, budget: _Budget) -> _Times:
    """Time a new member from its start until it has installed a state of 80 MB."""

    async def install() -> None:
        while not cluster.has_installed_snapshot("n4"):
            await cluster.pause()

    async with cluster.connect() as calls:
        values = await _fill(calls, 400, budget.scaled(200_000))
    plain_s = cluster.regions.plain_tcp_s(sum(map(len, values)))
    cluster.regions.enter(Region.OBSERVER)
    await cluster.join("n4", Region.FAR)
    cluster.expected_term = await cluster.term()
    seconds = await budget.timed(install())
    await _check_state(cluster, "n4", values)
    return _Times(seconds, plain_s)


async def _reads(cluster: Deployment, budget: _Budget) -> _Times:
    """Time the linearizable reads of independent callers beside the leader."""
    times_s = []
    round_trip_s = cluster.regions.round_trip_s

    async def read() -> None:
        _check("a read's result", await calls.get(0), value)

    async def read_repeatedly() -> None:
        await asyncio.sleep(random.uniform(0, round_trip_s))
        for _ in range(budget.scaled(25)):
            times_s.append(await budget.timed(read()))
            await asyncio.sleep(random.uniform(0, 0.01))  # Callers in lockstep would share one round.

    async with cluster.connect() as calls:
        (value,) = await _fill(calls, 1, 100)
        await asyncio.gather(*(read_repeatedly() for _ in range(_READERS)))
    return _Times(statistics.median(times_s), round_trip_s)


async def _watch(cluster: Deployment, budget: _Budget) -> _Times:
    """Time a far client until it has the 10 MB with which a watch begins."""

    async def scan() -> None:
        _check("the watch's snapshot", await calls.scan(), values)

    values = [random.randbytes(50_000) for _ in range(budget.scaled(200))]
    async with cluster.connect() as calls:
        await asyncio.gather(*itertools.starmap(calls.put, enumerate(values)))
        seconds = await budget.timed(scan())
    return _Times(seconds, cluster.regions.plain_tcp_s(sum(map(len, values))))


async def _import_and_export(cluster: ReplogDeployment, budget: _Budget, importer: Region, exporter: Region) -> _Times:
    """Import 20,000 rows and export them again. Time the command that runs in the far region."""
    rows = [{"key": key, "row": f"{key:041}"} for key in range(budget.scaled(20_000))]
    source = cluster.folder / "source.jsonl"
    copy = cluster.folder / "copy.jsonl"
    source.write_text("".join(f"{json.dumps(row)}\n" for row in rows))
    times_s = {
        importer: await budget.timed(cluster.run_command(importer, "table", "import", "names", source)),
        exporter: await budget.timed(cluster.run_command(exporter, "table", "export", "names", "--output", copy)),
    }
    _check("the export", list(map(json.loads, copy.read_text().splitlines())), rows)
    return _Times(times_s[Region.FAR], cluster.regions.plain_tcp_s(source.stat().st_size))


async def _export(cluster: ReplogDeployment, budget: _Budget) -> _Times:
    return await _import_and_export(cluster, budget, Region.HOME, Region.FAR)


async def _import(cluster: ReplogDeployment, budget: _Budget) -> _Times:
    return await _import_and_export(cluster, budget, Region.FAR, Region.HOME)


async def _submit(cluster: ReplogDeployment, budget: _Budget) -> _Times:
    """Time a store's ``submit`` and a plain write in the host of the follower n3."""
    value = random.randbytes(175)
    positions = itertools.count(1)

    async def submit() -> None:
        _check("a record's position", await replicated.submit(value), next(positions))

    async def median_s(call: Callable[[], Awaitable[object]]) -> float:
        await call()
        return statistics.median([await budget.timed(call()) for _ in range(budget.scaled(20))])

    async with cluster.embed("n3") as replica:
        write_s = await median_s(lambda: replica.call(Rows.put, 0, value))
        async with Rows.events.replicate(replica, PositionStore()) as replicated:
            return _Times(await median_s(submit), write_s)


@attrs.frozen
class Trial:
    """One row.

    Attributes:
        places: The regions of the voters. The first one leads.
        baseline: What the measured time is divided by.
        client: The region of the trial's own process.
    """

    measure: Callable[[Any, _Budget], Awaitable[_Times]]
    places: tuple[Region, ...]
    round_trip_ms: int
    baseline: str
    mbit_per_s: int = 200
    client: Region = Region.OBSERVER
    has_etcd: bool = False


_TOGETHER = (Region.HOME,) * 3
_ONE_FAR = (Region.HOME, Region.HOME, Region.FAR)
_APART = (Region.HOME, Region.THIRD, Region.FAR)
TRIALS = {
    "catch-up": Trial(_catch_up, _ONE_FAR, 70, "half of the link", mbit_per_s=20, has_etcd=True),
    "snapshot": Trial(_snapshot, _TOGETHER, 180, "plain TCP", has_etcd=True),
    "reads": Trial(_reads, _APART, 70, "a round trip", has_etcd=True),
    "watch": Trial(_watch, _TOGETHER, 150, "plain TCP", client=Region.FAR, has_etcd=True),
    "export": Trial(_export, _TOGETHER, 150, "plain TCP"),
    "import": Trial(_import, _TOGETHER, 150, "plain TCP"),
    "submit": Trial(_submit, _ONE_FAR, 70, "a plain write"),
    "submit-apart": Trial(_submit, _APART, 70, "a plain write"),
}


async def _run(trial: Trial, system: str, folder: Path, budget: _Budget) -> dict[str, float]:
    regions = Regions(folder.parent / "relay", trial.round_trip_ms / 1000, trial.mbit_per_s * 10**6 / 8)
    regions.enter(trial.client)
    if system == "etcd":
        from .etcd_deployment import EtcdDeployment  # gRPC is optional, and its threads must start in the region.

        cluster: Deployment = EtcdDeployment(regions, trial.places, folder)
    else:
        cluster = ReplogDeployment(regions, trial.places, folder)
    try:
        await cluster.start()
        cluster.expected_term = await cluster.term()
        times = await trial.measure(cluster, budget)
    finally:
        await cluster.pause()  # fails if a node has ended, which explains any other error
    return times._asdict() | {"elections": int(await cluster.term() != cluster.expected_term)}


async def _main(row: str, system: str, folder: str, scale: str, limit_s: str) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[name]  # etcd would send its peers' traffic to a proxy, which no region reaches.
    try:
        trial = TRIALS[row]
        budget = _Budget(float(scale), float(limit_s))
        emit(await _run(trial, system, Path(folder), budget))
    except* Exception as errors:
        emit({"error": str(errors.exceptions[0]) or repr(errors.exceptions[0])})
    await asyncio.to_thread(sys.stdin.read)  # The parent ends this process and its children.


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
