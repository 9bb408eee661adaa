"""``replog compact --erase`` on real nodes. The oracle is a byte search of their directories and of a new backup.

A byte search cannot see into a compressed delta. So the deltas are read and decompressed before and after the erasure.
"""

import itertools
import os
import random
import re
import shutil
from collections.abc import Awaitable, Callable
from contextlib import aclosing, suppress
from functools import partial
from pathlib import Path

import pytest
import trio

from replog import local_cluster
from replog.apply.deltas.delta import decompress
from replog.apply.deltas.parts import Joiner
from replog.client import Client
from replog.client.admin.requests import ask_status
from replog.errors import Compacted
from replog.local_cluster import LocalCluster
from replog.operations.admin.file_compaction import ask_erasure_report
from replog.operations.backup.archiver import ArchiveOptions, Archiver, Segment
from replog.operations.backup.create import take_backup
from replog.operations.data.data_reader import DataReader
from replog.paxos.values import Batch, decode_value
from replog.storage.datadir.inspection import verify
from tests.unit.cli.conftest import CommandResult, Replog, replog
from tests.unit.storage.test_erasure import marker, markers_in, markers_under

from .people import People

__all__ = ["replog"]

pytestmark = pytest.mark.processes

MACHINE = f"{People.__module__}:People"
PATIENT = ("--timeout", 240)
SEEDS = range(int(os.environ.get("ERASURE_SEEDS", "3")))
Run = Callable[..., Awaitable[CommandResult]]


def runner(replog: Replog, cluster: LocalCluster) -> Run:
    return lambda *words: trio.to_thread.run_sync(partial(replog, *words, "--endpoints", ",".join(cluster.endpoints)))


class Workload:
    """Stores, overwrites and deletes rows whose keys, index entries and values are markers, and keeps a model."""

    def __init__(self, client: Client, seed: int) -> None:
        self.client, self._chance, self._numbers = (
            client.with_options(timeout=240),
            random.Random(seed),
            itertools.count(),
        )
        self.rows: dict[str, tuple[str, str]] = {}
        self.last_number = 0

    def text(self) -> str:
        self.last_number = next(self._numbers)
        return marker(self.last_number).decode()

    async def change(self) -> None:
        chance = self._chance
        name = chance.choice(sorted(self.rows)) if self.rows and chance.random() < 0.5 else self.text().ljust(200)
        if name in self.rows and chance.random() < 0.6:
            await self.client.call(People.forget, name)
            del self.rows[name]
        else:
            row = self.text(), self.text() * chance.choice((1, 1, 30, 400))
            await self.client.call(People.put, name, *row)
            self.rows[name] = row

    async def fill(self, count: int, run: Run) -> set[int]:
        """Make changes, cancel a timer that has failed, and return the markers that an erasure must remove."""
        await self.client.call(People.echo, self.text())
        await self.client.call(People.fail_later, self.text(), 0)
        for _ in range(count):
            await self.change()
        cancelled = await run("timer", "cancel", "--all-parked", *PATIENT)
        assert "Cancelled timers: 1." in cancelled.out, cancelled.err
        return set(range(self.last_number + 1)) - markers_in(repr(self.rows).encode())


def places(folder: Path, wanted: set[int]) -> dict[str, set[int]]:
    """Return the wanted markers in the files under ``folder``, except in the nodes' text logs."""
    found = {name: numbers & wanted for name, numbers in markers_under(folder).items() if not name.endswith(".log")}
    return {name: numbers for name, numbers in found.items() if numbers}


async def deltas_with(client: Client, wanted: set[int]) -> list[bytes]:
    """Return the compressed deltas in the cluster's log that hold one of the wanted markers."""
    last = (await client.status(timeout=240)).applied_through
    first = 1
    joiner = Joiner()
    found = []
    while first <= last:
        try:
            async with aclosing(client.follow(first, with_deltas=True)) as log:
                while first <= last:
                    value = decode_value((await anext(log)).value)
                    joiner.drop_if_broken(value)
                    joined = joiner.add(first, value) if isinstance(value, Batch) and value.delta else None
                    if joined and markers_in(decompress(joined.data, joined.submissions)) & wanted:
                        found.append(joined.data)
                    first += 1
        except Compacted as error:
            first = error.first_slot
    return found


def files_with(folder: Path, deltas: list[bytes]) -> list[Path]:
    """Return the files under ``folder`` that hold one of the compressed deltas."""
    found = []
    for path in folder.rglob("*"):
        with suppress(FileNotFoundError, IsADirectoryError):
            data = path.read_bytes()
            if any(delta in data for delta in deltas):
                found.append(path)
    return found


async def kill_and_start(cluster: LocalCluster, name: str) -> None:
    cluster.kill(name)
    await cluster.wait_ended(name)
    await cluster.start(name, timeout_s=240)


async def wait_for_step(cluster: LocalCluster, name: str, step: str) -> None:
    """Wait until a node logs that it has begun one more such step of an erasure."""

    def count() -> int:
        return len(re.findall(rf"step\W+{step}\b", cluster.log_path(name).read_text()))

    before = count()
    while count() == before:  # noqa: ASYNC110 - another process
        await trio.sleep(0.01)


async def wait_for_archiver(address: str) -> None:
    status = await ask_status(address, timeout=240)
    while not (await ask_erasure_report(address, status, timeout_s=240)).has_new_archiver:  # noqa: ASYNC110 - as above
        await trio.sleep(0.05)


async def check_erased(cluster: LocalCluster, run: Run, workload: Workload, gone: set[int], folder: Path) -> None:
    assert await workload.client.call(People.everybody) == workload.rows
    backup, _facts = await take_backup(cluster.endpoints, folder / "backups")
    assert markers_in(backup.read_bytes()) >= markers_in(repr(workload.rows).encode())
    assert places(folder, gone) == {}
    async with cluster.client() as client:
        assert await deltas_with(client, gone) == []
    for words in (("log", "tail", "--lines", 10_000), ("timer", "list")):
        shown = await run(*words)
        assert (shown.code, markers_in(shown.out.encode()) & gone) == (0, set()), shown.err


@pytest.mark.slow
@pytest.mark.timeout(600)
async def test_an_erasure_leaves_no_marker_although_a_node_is_killed(replog: Replog, quick_path: Path) -> None:
    folder = quick_path / "searched"
    async with (
        local_cluster(replicas=1, state_machine=MACHINE, data_dir=folder / "nodes") as cluster,
        cluster.client() as client,
    ):
        await cluster.join(is_learner=True, is_witness=True, timeout_s=240)
        run, workload = runner(replog, cluster), Workload(client, 0)
        gone = await workload.fill(40, run)
        kept = [workload.text() for _ in range(3)]
        await workload.client.with_options(idempotency_key="once").call(People.echo, kept[0])
        await workload.client.call(People.fail_later, kept[1], 10**6)
        await workload.client.call(People.mail.push, kept[2])
        ending_job = await workload.client.call(People.mail.push, "ends during the erasure")
        shutil.copy(folder / "nodes/n1.toml", cluster.data_dir("n1"))
        deltas = await deltas_with(client, gone)
        assert files_with(cluster.data_dir("n1"), deltas)
        assert "log/journal" in places(cluster.data_dir("n1"), gone)
        assert (await DataReader(client, timeout_s=240).failed_timers()).count == 1

        async def end_a_job_during_the_erasure() -> None:
            await wait_for_step(cluster, "n2", "log")
            assert await workload.client.call(People.mail.discard, ending_job)

        async def kill_during_the_erasure() -> None:
            await wait_for_step(cluster, "n1", "log")
            await kill_and_start(cluster, "n1")

        segments: list[Segment] = []
        troubles: list[str] = []  # such as the outage; printed, they would end up in the command's output
        archiver = Archiver(
            cluster.endpoints, quick_path / "log", ArchiveOptions(segment_s=10**6), segments.append, troubles.append
        )
        async with trio.open_nursery() as archiving:
            archiving.start_soon(archiver.run)
            await wait_for_archiver(cluster.endpoints[0])
            async with trio.open_nursery() as killing:
                killing.start_soon(end_a_job_during_the_erasure)
                killing.start_soon(kill_during_the_erasure)
                done = await run("compact", "--erase", "--json", *PATIENT)
                assert done.code == 0, done.err
            assert done.fields["erased_through"] in [segment.facts.last_slot for segment in segments], troubles
            archiving.cancel_scope.cancel()

        await check_erased(cluster, run, workload, gone, folder)
        assert files_with(folder, deltas) == []
        left = done.fields["left"]
        assert (left["idempotency_keys"], left["sessions"], left["timers"], left["jobs"]) == (1, 1, 1, {"mail": 2})
        assert (left["unchecked_files"], "replog history" in done.err) == ({}, True)
        assert markers_in(" ".join(kept).encode()) <= markers_under(cluster.data_dir("n1"))["state/data.mdb"]

        copy = shutil.copytree(cluster.data_dir("n1") / "state", cluster.data_dir("n1") / "state.old")
        done = await run("compact", "--erase", "--abandon-archive", "--json", *PATIENT)
        named = [node["node"] for node in done.fields["nodes"] if "state.old" in str(node["problems"])]
        assert (done.code, done.fields["erased_through"], named, copy.exists()) == (4, None, ["n1"], True)


@pytest.mark.long
@pytest.mark.timeout(1200)
@pytest.mark.parametrize("seed", SEEDS)
async def test_erasures_under_load_and_kills_leave_no_marker(seed: int, replog: Replog, quick_path: Path) -> None:
    chance = random.Random(seed)
    settings = {"log": {"journal": seed % 4 != 3}}
    async with (
        local_cluster(state_machine=MACHINE, data_dir=quick_path / "nodes", settings=settings) as cluster,
        cluster.client() as client,
    ):
        run, workload = runner(replog, cluster), Workload(client, seed)
        await workload.fill(50, run)
        await cluster.join(is_learner=True, is_witness=seed % 2 == 1, timeout_s=240)

        async def write_forever() -> None:
            while is_erasing:
                await workload.change()
                await trio.sleep(0.02)

        async def kill(names: list[str], step: str) -> None:
            await wait_for_step(cluster, names[0], step)
            await trio.sleep(chance.choice((0, 0.02, 0.1)))
            with trio.CancelScope(shield=True):
                for name in names:
                    cluster.kill(name)
                for name in names:
                    await cluster.wait_ended(name)
                    assert not verify(cluster.data_dir(name)).findings
                    await cluster.start(name, timeout_s=240)

        for _round in range(2):
            gone, is_erasing = await workload.fill(150, run), True
            assert places(quick_path, gone)
            async with trio.open_nursery() as writing:
                writing.start_soon(write_forever)
                async with trio.open_nursery() as killing:
                    names = chance.sample(cluster.nodes, chance.choice((1, 2, 4)))
                    killing.start_soon(kill, names, chance.choice(("log", "state")))
                    done = await run("compact", "--erase", *PATIENT)
                    killing.cancel_scope.cancel()
                is_erasing = False
            assert (done.code, "sessions with unacknowledged replies: 1" in done.out) == (0, True), done
            await check_erased(cluster, run, workload, gone, quick_path)
            for backup in (quick_path / "backups").iterdir():
                backup.unlink()
