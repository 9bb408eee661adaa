"""``replog history`` on the log of a running cluster, and on the archive of an idle one."""

from decimal import Decimal
from functools import partial
from pathlib import Path

import pytest
import trio
from attrs import evolve

from replog import local_cluster
from replog.errors import Refused
from replog.operations.backup.cluster_log import _newest, with_cluster_log
from replog.operations.backup.create import take_backup
from replog.operations.backup.replay_source import ReplaySource
from tests.system.backup.test_archiver import archived
from tests.unit.backup.billing import Billing
from tests.unit.cli.conftest import CommandResult, Replog, replog

__all__ = ["replog"]

pytestmark = [pytest.mark.slow, pytest.mark.processes]

MODULE = "tests.unit.backup.billing"


async def test_history_reads_the_archive_and_the_retained_log(replog: Replog, quick_path: Path) -> None:
    async def history(*words: object, machine: str = "Billing") -> CommandResult:
        start = ("history", "invoices", 1, "--json", "--state-machine", f"{MODULE}:{machine}")
        return await trio.to_thread.run_sync(partial(replog, *start, *words))

    async def methods(*words: object) -> list[str]:
        done = await history(*words)
        assert done.code == 0, done.err
        return [write["method"] for write in done.fields["writes"]]

    archive = ("--archive", quick_path / "archive")
    async with (
        local_cluster(state_machine=f"{MODULE}:Billing", data_dir=quick_path / "nodes") as cluster,
        cluster.client() as client,
    ):
        endpoints = ("--endpoints", ",".join(cluster.endpoints))
        await client.call(Billing.create, 1, "ann", Decimal(10))
        async with archived(cluster, quick_path / "archive"):
            pass
        await client.call(Billing.add, 1, Decimal("0.25"))
        assert await methods(*archive) == ["create"]
        assert await methods(*endpoints) == await methods(*archive, *endpoints) == ["create", "add"]
        sound = await client.status()
        ahead = evolve(sound, applied_through=sound.applied_through + 1)
        for doubted in (
            evolve(ahead, is_contradicted=True),
            evolve(ahead, versions=evolve(sound.versions, is_refuted=True)),
        ):
            assert _newest({"doubted": doubted, "sound": sound})[0] == "sound"
        other_code = await history(*endpoints, machine="Rounding")
        assert (other_code.code, other_code.fields["writes"][-1]["after"]["amount"]) == (0, "10.25")
        for other in (ReplaySource(cluster_id="00" * 16), ReplaySource(genesis="00" * 16)):
            with pytest.raises(Refused, match="another cluster"):
                await with_cluster_log(other, cluster.endpoints, quick_path)
    ended = await history(*archive, *endpoints)
    assert (ended.code, len(ended.fields["writes"]), "left out" in ended.err) == (4, 1, True)


async def test_a_compacted_log_needs_a_backup_that_it_continues(replog: Replog, quick_path: Path) -> None:
    settings = {"node": {"log_tail_slots": 8, "flush_interval_s": 0.01}}
    machine = f"{MODULE}:Billing"
    async with (
        local_cluster(state_machine=machine, replicas=1, data_dir=quick_path / "nodes", settings=settings) as cluster,
        cluster.client() as client,
    ):
        run = partial(trio.to_thread.run_sync, replog)
        words = ("history", "invoices", 1, "--state-machine", machine, "--endpoints", *cluster.endpoints)
        await client.call(Billing.create, 1, "ann", Decimal(10))
        old, facts = await take_backup(cluster.endpoints, quick_path / "old.backup")
        with trio.fail_after(60):
            while (await client.status()).compacted_through <= facts.slot:
                for _ in range(20):
                    await client.call(Billing.create, 2, "bob", Decimal(10))
                await run("compact", "--endpoints", *cluster.endpoints)
        for more in ((), ("--backup", old)):
            done = await run(*words, *more)
            assert (done.code, done.out, "the cluster's log begins at slot" in done.err) == (4, "", True)
        new, _ = await take_backup(cluster.endpoints, quick_path / "new.backup")
        await client.call(Billing.add, 1, Decimal(1))
        assert len((await run(*words, "--backup", new, "--json")).fields["writes"]) == 1
