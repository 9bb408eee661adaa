"""``replog restore`` replays the archive of a real cluster whose builds cannot replay each other's calls."""

from functools import partial
from pathlib import Path

import pytest
import trio

from replog import ClientOptions, CommandFailed, Service, Table, command, local_cluster
from tests.system.backup.test_archiver import archived
from tests.unit.cli.conftest import CommandResult, Replog, replog

pytestmark = [pytest.mark.slow, pytest.mark.processes]

__all__ = ["replog"]


class Cents(Service):
    prices = Table[str, int]()

    @command
    def set_odd(self, name: str) -> None:
        self.prices[name] = 105


class Dimes(Service, version=2):
    prices = Table[str, int]()
    prices.migrate(to=2, old=int, up=lambda cents: cents // 10, down=lambda dimes: dimes * 10)

    @command
    def set_odd(self, name: str) -> None:
        self.prices[name] = 10


async def test_a_backup_from_before_a_lossy_down_restores_without_any_build(replog: Replog, quick_path: Path) -> None:
    async def run(*words: object) -> CommandResult:
        return await trio.to_thread.run_sync(partial(replog, *words))

    async def deploy_everywhere(name: str) -> None:
        for node in cluster.nodes:
            await cluster.stop(node, timeout_s=60)
            await cluster.start(node, timeout_s=60, state_machine=f"{__name__}:{name}")

    backup, archive, directory = quick_path / "first.backup", quick_path / "archive", quick_path / "restored"
    async with (
        local_cluster(state_machine=f"{__name__}:Cents", data_dir=quick_path / "nodes") as cluster,
        cluster.client(options=ClientOptions(timeout_s=120.0)) as client,
    ):
        endpoints = ("--endpoints", ",".join(cluster.endpoints))
        await client.call(Cents.set_odd, "tea")
        assert (await run("backup", "create", backup, *endpoints)).code == 0
        await client.call(Cents.set_odd, "tea")
        await deploy_everywhere("Dimes")
        with pytest.raises(CommandFailed, match="would lose"):
            await client.call(Cents.set_odd, "tea")
        assert (await run("upgrade", "activate", "--timeout=120", *endpoints)).code == 0
        await client.call(Dimes.set_odd, "milk")
        async with archived(cluster, archive):
            last = await client.status()
            await client.call(Dimes.set_odd, "bread")

    done = await run("restore", backup, directory, "--archive", archive, "--slot", last.applied_through, "--json")
    assert (done.code, done.fields["digest"]) == (0, last.digest), done
