"""Measure how a backup and log archiving affect the example shop's clients, and how long a restore takes.

Backup, restore and archiving run through the ``replog`` command line in separate processes, as an operator runs them.
"""

import signal
import subprocess
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import trio

import replog
from bench.child_process import python_command, run_replog
from bench.cluster_pool import wait_until_settled
from bench.load.migration_service import People
from bench.load.plan import LoadPlan
from bench.load.window_results import Measurement
from bench.node_exits import checked_cluster

from .membership_change import measured_by, rate, wait_until_healthy

_BEFORE_S = 8.0
_BEHIND_S = 4.0
_STARTS_S = 2.0
_POLL_S = 0.1
_PEOPLE = "bench.load.migration_service:People"
_ROWS = 1_000
_CALLERS = 64


@attrs.define(kw_only=True)
class Saving:
    """Timings and sizes of one backup and archiving run. Times are seconds since the start of the measurement."""

    begun_s: float = 0.0
    done_s: float = 0.0
    rested_s: float = 0.0
    backup_mib: float = 0.0
    archive_begun_s: float = 0.0
    archive_ended_s: float = 0.0
    behind_slots: int = 0
    log_mib: float = 0.0


@asynccontextmanager
async def _archiving(cluster: replog.LocalCluster, folder: Path) -> AsyncIterator[None]:
    command = python_command(
        "replog", "archive", str(folder), "--every", "1", "--endpoints", ",".join(cluster.endpoints)
    )
    process = await trio.lowlevel.open_process(command, stdout=subprocess.DEVNULL)
    try:
        yield
    finally:
        process.send_signal(signal.SIGTERM)
        await process.wait()


async def _a_follower(cluster: replog.LocalCluster) -> str:
    """Return the name of a node that is not the leader."""
    found = [await replog.ask_status(endpoint) for endpoint in cluster.endpoints]
    return next(status.node for status in found if status.role != "leader")


async def measure_backup(plan: LoadPlan, shop: Path, folder: Path, *, is_asked: bool) -> tuple[Saving, Measurement]:
    """Back up the shop and then archive its log, while clients place orders.

    Args:
        plan: The client load.
        shop: The data directory of the shop's cluster.
        folder: An empty directory for the backup and the archive.
        is_asked: Fetch the state from a node over the network instead of reading its data directory.
    """
    found = Saving()
    async with checked_cluster(state_machine="shop_sm:Shop", data_dir=shop) as cluster:
        await wait_until_healthy(cluster)
        under_load = measured_by(cluster)
        await wait_until_settled(under_load, 1.0)
        endpoints = ",".join(cluster.endpoints)

        async def save() -> None:
            began_s = trio.current_time()
            await trio.sleep(_BEFORE_S)
            found.begun_s = trio.current_time() - began_s
            where = () if is_asked else ("--directory", shop / await _a_follower(cluster))
            facts = await run_replog("backup", "create", folder / "shop.backup", "--endpoints", endpoints, *where)
            found.done_s = trio.current_time() - began_s
            found.backup_mib = facts["stream_bytes"] / 2**20
            await trio.sleep(_BEHIND_S)
            found.rested_s = trio.current_time() - began_s
            async with _archiving(cluster, folder / "archive"):
                await trio.sleep(_STARTS_S)
                found.archive_begun_s = trio.current_time() - began_s
                await trio.sleep(_BEFORE_S)
                found.archive_ended_s = trio.current_time() - began_s
                found.behind_slots = await _behind_slots(cluster)

        measured = await under_load.measure(attrs.evolve(plan, work="order", has_timeline=True), during=save)
    segments = (await run_replog("archive", folder / "archive", "--check"))["segments"]
    found.log_mib = sum(one["value_bytes"] for one in segments) / 2**20
    return found, measured


async def measure_restore(folder: Path) -> float:
    """Restore the backup in ``folder`` into a new data directory, and return the seconds that this took."""
    began_s = trio.current_time()
    await run_replog("restore", folder / "shop.backup", folder / "n1", "--member", "n1=127.0.0.1:7101")
    return trio.current_time() - began_s


async def archive_calls(folder: Path, calls: int) -> None:
    """Write a backup of a typed service to ``folder``, and an archive of that many later calls."""
    async with (
        checked_cluster(state_machine=_PEOPLE, data_dir=folder / "nodes") as cluster,
        cluster.client() as client,
    ):

        async def send(first: int) -> None:
            for number in range(first, calls, _CALLERS):
                await client.call(People.add, number % _ROWS, number % _ROWS + 1)

        await client.call(People.add, 0, _ROWS)
        await run_replog("backup", "create", folder / "people.backup", "--endpoints", ",".join(cluster.endpoints))
        async with _archiving(cluster, folder / "archive"):
            async with trio.open_nursery() as nursery:
                for first in range(_CALLERS):
                    nursery.start_soon(send, first)
            while await _behind_slots(cluster):  # noqa: ASYNC110 - another process
                await trio.sleep(_POLL_S)


async def measure_replays(folder: Path) -> tuple[float, float]:
    """Return the seconds that a restore and the history of one row take on the files of ``archive_calls``."""
    backup = folder / "people.backup"
    replayed = ("--archive", folder / "archive", "--state-machine", _PEOPLE)
    began_s = trio.current_time()
    await run_replog("restore", backup, tempfile.mkdtemp(dir=folder), "--member", "n1=127.0.0.1:7101", *replayed)
    restored_s = trio.current_time()
    await run_replog("history", "people", 7, "--backup", backup, *replayed)
    return restored_s - began_s, trio.current_time() - restored_s


async def _behind_slots(cluster: replog.LocalCluster) -> int:
    """Return the number of applied slots that are not yet archived. The archiver closes a segment every second."""
    found = [await replog.ask_status(endpoint) for endpoint in cluster.endpoints]
    return max(status.applied_through for status in found) - max(status.archived_through for status in found)


def backup_row(found: Saving, measured: Measurement, folder: Path) -> dict[str, Any]:
    """Return the table row that compares throughput at baseline, during the backup and during archiving."""
    archiving = rate(measured, found.archive_begun_s, found.archive_ended_s)
    rest_s = found.rested_s - found.done_s
    usual = (
        rate(measured, 0.0, found.begun_s) * found.begun_s + rate(measured, found.done_s, found.rested_s) * rest_s
    ) / (found.begun_s + rest_s)
    meanwhile = rate(measured, found.begun_s, found.done_s)
    archive_bytes = sum(path.stat().st_size for path in (folder / "archive").iterdir())
    archive_mib = archive_bytes / 2**20
    return {
        "backup_mib": round(found.backup_mib),
        "backup_s": round(found.done_s - found.begun_s, 1),
        "usual_per_s": round(usual),
        "meanwhile_per_s": round(meanwhile),
        "kept_percent": round(100 * meanwhile / usual) if usual else 0,
        "archiving_per_s": round(archiving),
        "behind_slots": found.behind_slots,
        "log_mib": round(found.log_mib, 1),
        "archive_mib": round(archive_mib, 1),
        "errors": measured.errors,
    }
