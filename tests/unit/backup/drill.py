"""The restore drill: back up a shop under load, destroy it, restore it to a point in time, and compare the totals.

``python -m tests.unit.backup.drill`` (``make drill``) uses 6,919 real orders, and the tests use a few. The drill runs
the same commands as an operator, on untidy files: two archivers have written them, and some uploads were cut off.
The archive is pruned while the first archiver runs.
"""

import itertools
import json
import shutil
import signal
import subprocess
import sys
import tempfile
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import attrs
import trio

from replog import LocalCluster, ask_status, connect, local_cluster
from replog.local_cluster.workdir import CLUSTER_ID_FILE
from shop_sm import ShopClient
from shop_sm.answers import Totals, decode_answer
from shop_sm.cli.audit import audit_all
from shop_sm.queries import TotalsQuery, encode_query
from shop_sm.tools.cdnow_dataset import Import, read_purchases, sample_file
from shop_sm.tools.cdnow_import import Loader, Progress
from tests.polling import eventually

MACHINE = "shop_sm:Shop"
DEADLINE_S = 120.0


@attrs.frozen
class Counted:
    """The shop's totals at one slot."""

    slot: int
    totals: Totals


async def replog(*words: object) -> dict[str, Any]:
    """Run a command, and return its JSON output."""
    command = [sys.executable, "-m", "replog", *map(str, words), "--json"]
    done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
    assert done.returncode == 0, done.stderr.decode()
    fields: dict[str, Any] = json.loads(done.stdout)
    return fields


@asynccontextmanager
async def archived(cluster: LocalCluster, folder: Path) -> AsyncIterator[None]:
    """Archive the log during the block, up to its last slot."""
    words = ["archive", folder, "--endpoints", ",".join(cluster.endpoints), "--every", "1"]
    process = await trio.lowlevel.open_process(
        [sys.executable, "-m", "replog", *map(str, words)], stdout=subprocess.DEVNULL
    )
    try:
        yield
        last = (await ask_status(cluster.endpoints[0])).applied_through
        with trio.fail_after(DEADLINE_S):
            while (await ask_status(cluster.endpoints[0])).archived_through < last:  # noqa: ASYNC110 - another process
                await trio.sleep(0.1)
    finally:
        process.send_signal(signal.SIGTERM)
        assert await process.wait() == 0


async def count(cluster: LocalCluster) -> Counted:
    """Read the shop's totals, with the slot at which they were read."""
    async with connect(cluster.endpoints) as client:
        answer = await client.read(encode_query(TotalsQuery()))
        totals = decode_answer(answer.reply)
        assert isinstance(totals, Totals)
        return Counted(answer.applied_through, totals)


class Customers:
    """Places the sample's orders repeatedly until the block ends."""

    def __init__(self, cluster: LocalCluster, orders: int | None) -> None:
        self._cluster = cluster
        with sample_file() as path:
            self._purchases = read_purchases(path)[:orders]
        self._before = 0
        self._progress = Progress(0)

    @property
    def placed(self) -> int:
        """The number of orders placed so far."""
        return self._before + self._progress.done

    def _watch(self, now: Progress) -> None:
        self._progress = now

    async def buy(self) -> None:
        async with connect(self._cluster.endpoints) as client:
            for number in itertools.count():
                imported = Import(f"sample-{number}", self._purchases)
                await Loader(ShopClient(client), imported, outstanding=16, watch=self._watch).load()
                self._before, self._progress = self.placed, Progress(0)

    async def wait_for_more_orders(self) -> None:
        """Wait until another third of the sample is placed."""
        goal = self.placed + len(self._purchases) // 3
        await eventually(lambda: self.placed >= goal, deadline_s=DEADLINE_S, interval_s=0.002)


def make_untidy(archive: Path, second: Path, last_slot: int) -> None:
    """Add the segments of a second archiver, an upload that has only begun, a temporary copy and another file."""
    shutil.copytree(second, archive, dirs_exist_ok=True)
    first = min(archive.glob("*.segment"))
    shutil.copy(first, first.with_suffix(".segment.tmp"))
    (archive / f"{last_slot + 1:020}-{last_slot + 999:020}.segment").write_bytes(b"replog seg")
    (archive / "notes.txt").write_text("moved the archiver")


async def drill(folder: Path, *, orders: int | None = None, say: Callable[[str], None] = lambda _text: None) -> Counted:
    """Run the drill and return the totals. Raise ``AssertionError`` if the restored shop differs.

    Args:
        folder: The working directory.
        orders: How many orders of the sample to place, or None for all.
        say: Called with a description of each step.
    """
    async with local_cluster(state_machine=MACHINE, data_dir=folder / "shop") as cluster:
        customers = Customers(cluster, orders)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(customers.buy)
            async with archived(cluster, folder / "archive"):
                await customers.wait_for_more_orders()
                await eventually(lambda: len(list(folder.glob("archive/*.segment"))) > 1, deadline_s=DEADLINE_S)
                say(f"{customers.placed:,} orders placed so far; taking a backup")
                backup = await replog("backup", "create", folder, "--endpoints", ",".join(cluster.endpoints))
                pruned = await replog("backup", "prune", folder, "--keep", "7d", "--archive", folder / "archive")
                assert pruned["deleted_segments"], pruned
                assert not pruned["warnings"], pruned
                say(f"pruned {len(pruned['deleted_segments'])} of the archive's segments")
            say("the archiver's host is lost")
            await customers.wait_for_more_orders()
            expected = await count(cluster)
            say(f"counted the money at slot {expected.slot:,}; the backup is at slot {backup['slot']:,}")
            await customers.wait_for_more_orders()
            nursery.cancel_scope.cancel()
        async with archived(cluster, folder / "other host"):
            later = await count(cluster)
    make_untidy(folder / "archive", folder / "other host", later.slot)
    shutil.rmtree(folder / "shop")
    say(f"{customers.placed:,} orders are placed, and every data directory is destroyed")
    assert later.totals != expected.totals, "no order was placed after the restored time"

    words = ["--member", "n1=127.0.0.1:7101", "--archive", folder / "archive", "--state-machine", MACHINE]
    new = folder / "new"
    new.mkdir()
    restored = await replog("restore", backup["path"], new / "n1", *words, "--slot", expected.slot)
    assert len(restored["warnings"]) == 2, restored["warnings"]
    for warning in restored["warnings"]:
        say(f"warning: {warning}")
    (new / CLUSTER_ID_FILE).write_text(restored["cluster_id"])
    async with local_cluster(state_machine=MACHINE, data_dir=new) as cluster:
        say(f"restored to slot {restored['slot']:,}; two more nodes join")
        for _ in range(2):
            await cluster.join()
        found = await count(cluster)
        audit = await audit_all(cluster.endpoints, 10.0)
    assert found.totals == expected.totals, (found.totals, expected.totals)
    assert audit.is_consistent, audit
    assert not audit.unreachable, audit.unreachable
    assert len(audit.audits) == 3
    return expected


def main() -> None:
    """Run the drill with the whole sample."""
    with tempfile.TemporaryDirectory(prefix="replog-drill-", dir="/var/tmp") as folder:
        counted = trio.run(lambda: drill(Path(folder), say=print))
    for row in counted.totals.currencies:
        print(f"{row.orders:,} orders, {row.revenue_minor / 100:,.2f} {row.currency}: right to the cent")


if __name__ == "__main__":
    main()
