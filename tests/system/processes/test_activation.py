"""``replog upgrade activate`` and ``abort`` against three replica processes."""

import json
import sys
from pathlib import Path

import pytest
import trio

import replog
from tests.unit.service import test_index_repair as indexed
from tests.unit.service import test_process_comparison as compared
from tests.unit.service.awkward_rows import First, Second

from .test_deploys import PATIENT, SETTINGS, deploy, until_deployed

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_a_bad_row_is_named_and_the_old_code_returns_without_an_abort(tmp_path: Path) -> None:
    async def upgrade(*words: object) -> tuple[int, str]:
        command = [sys.executable, "-m", "replog", "upgrade", *map(str, words), "--timeout=120"]
        command += ["--endpoints", ",".join(cluster.endpoints)]
        done = await trio.run_process(command, capture_stdout=True, capture_stderr=True, check=False)
        return done.returncode, " ".join((done.stderr if done.returncode else done.stdout).decode().split())

    async def deploy_everywhere(cls: type) -> None:
        for node in cluster.nodes:
            await deploy(cluster, node, f"{cls.__module__}:{cls.__name__}")
        await until_deployed(cluster)

    async with (
        replog.local_cluster(
            state_machine=f"{First.__module__}:First", data_dir=tmp_path, settings=SETTINGS
        ) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        for key, number in enumerate((1, 5)):
            await client.call(First.save, key, number)
        await deploy_everywhere(Second)
        code, said = await upgrade("activate")
        assert (code, "rows[1]: ValueError" in said) == (4, True), said
        assert not json.loads((await upgrade("abort", "--json"))[1])["has_changed"]
        await deploy_everywhere(First)
        await client.call(First.save, 1, 7)

        await deploy_everywhere(Second)
        code, said = await upgrade("activate", "--dry-run", "--json")
        assert json.loads(said)["samples"][1] == {"table": "rows", "key": 1, "before": "7", "after": 7}
        status = await client.upgrade_status()
        assert status.machine_version == 1

        backup = tmp_path / "before.backup"
        assert json.loads((await upgrade("activate", "--backup", backup, "--json"))[1])["machine_version"] == 2
        taken = backup.read_bytes()
        assert (await upgrade("activate", "--backup", backup))[0] == 0
        assert backup.read_bytes() == taken


async def test_a_changed_index_is_built_before_a_reindex_and_an_erasure(tmp_path: Path) -> None:
    async def run(*words: str) -> str:
        command = [sys.executable, "-m", "replog", *words, "--endpoints", ",".join(cluster.endpoints), "--timeout=120"]
        return " ".join((await trio.run_process(command, capture_stdout=True)).stdout.decode().split())

    machine = f"{indexed.__name__}:First"
    async with (
        replog.local_cluster(replicas=1, state_machine=machine, data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        for key in range(20):
            await client.call(indexed.First.put, key, -key if key == 19 else key)
        await deploy(cluster, "n1", f"{indexed.__name__}:Signed")
        await client.call(indexed.First.put, 0, 0)
        assert "corrected" in await run("upgrade", "reindex")
        await run("compact", "--erase")
        await run("schema", "check", "--state-machine", f"{indexed.__name__}:Signed")


async def test_a_single_node_refuses_a_conversion_that_depends_on_the_order_of_a_set() -> None:
    async with (
        replog.local_cluster(replicas=1, state_machine=f"{compared.__name__}:First", settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        await client.call(compared.First.fill)
        await deploy(cluster, "n1", f"{compared.__name__}:Unordered")
        with pytest.raises(replog.Refused, match="two processes get different results"):
            await client.activate_version(2)
        assert (await client.upgrade_status()).machine_version == 1


class Mailing(replog.Service):
    addresses = replog.Table[int, str]()
    orders = replog.Table[int, int]()
    by_address = orders.index(lambda user: Mailing.addresses.get(user, ""))  # impure, so a delete misses the entry

    @replog.command
    def add(self) -> None:
        self.addresses[1], self.orders[1] = "ann@example.org", 1

    @replog.command
    def forget(self) -> None:
        del self.addresses[1], self.orders[1]


async def test_an_erasure_finds_an_entry_that_became_stale_after_the_last_comparison(tmp_path: Path) -> None:
    """The leader then rebuilds the index. An erasure that looks before it has finished is refused."""

    def is_stored() -> bool:
        return any(b"ann@example.org" in path.read_bytes() for path in tmp_path.rglob("*.mdb"))

    machine = f"{__name__}:Mailing"
    async with (
        replog.local_cluster(replicas=1, state_machine=machine, data_dir=tmp_path, settings=SETTINGS) as cluster,
        cluster.client(options=PATIENT) as client,
    ):
        erase = [
            sys.executable,
            "-m",
            "replog",
            "compact",
            "--erase",
            "--timeout=120",
            "--endpoints",
            *cluster.endpoints,
        ]
        await client.call(Mailing.add)
        await trio.run_process(erase, capture_stdout=True)
        assert is_stored()
        await client.call(Mailing.forget)
        while (done := await trio.run_process(erase, capture_stdout=True, capture_stderr=True, check=False)).returncode:
            assert (done.returncode, b"index" in done.stderr) == (4, True)
        assert not is_stored()
