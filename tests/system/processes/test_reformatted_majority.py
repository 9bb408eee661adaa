"""Real replica processes whose majority is wiped and formatted again under the old node ids."""

import shutil
import signal
from pathlib import Path

import pytest
import trio

from replog import LocalCluster, connect, local_cluster
from replog.cli.cluster.status import exit_code
from replog.client.admin.status_poll import poll_cluster, survey
from replog.operations.backup.create import take_backup
from replog.storage.datadir.inspection import is_sound
from replog.storage.datadir.layout import format_directory, read_identity
from replog.wire.status import NodeStatus

from .load import DEADLINE_S, MACHINE, load, status_of

pytestmark = pytest.mark.processes


async def kill(cluster: LocalCluster, names: list[str]) -> None:
    for name in names:
        cluster.kill(name)
        await cluster.wait_ended(name)


def reformat(path: Path) -> None:
    identity = read_identity(path)
    assert identity is not None
    shutil.rmtree(path)
    format_directory(path, node=identity.node, cluster=identity.cluster, membership=identity.membership)


async def abstaining(cluster: LocalCluster, names: list[str]) -> list[NodeStatus]:
    """Wait until these nodes say that they were reformatted. None of them may vote meanwhile."""
    with trio.fail_after(DEADLINE_S):
        while True:
            sight = await poll_cluster(
                [cluster.endpoint(name) for name in names], timeout_s=DEADLINE_S, tls=cluster.tls
            )
            found = [sight.statuses[name] for name in names if name in sight.statuses]
            assert not any(status.is_voting for status in found)
            if len(found) == len(names) and all("reformatted" in status.problem for status in found):
                return found
            await trio.sleep(0.05)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("wiped", "is_paused", "tls"),
    [(["n2", "n3"], False, False), (["n1", "n2"], True, True)],
    ids=["plain", "paused-tls"],
)
async def test_a_reformatted_majority_never_votes(tmp_path: Path, wiped: list[str], is_paused: bool, tls: bool) -> None:
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path, tls=tls) as cluster:
        (survivor,) = set(cluster.nodes) - set(wiped)
        async with load(cluster) as the_load:
            await the_load.goes_on(20)
        with trio.fail_after(DEADLINE_S):
            while True:
                if (await survey(cluster.endpoints, timeout_s=DEADLINE_S, tls=cluster.tls)).verdict == "healthy":
                    break
                await trio.sleep(0.05)
        await kill(cluster, wiped)
        if is_paused:
            cluster.kill(survivor, signal.SIGSTOP)
        async with trio.open_nursery() as nursery:
            for name in wiped:
                reformat(cluster.data_dir(name))
                nursery.start_soon(cluster.start, name)
            if is_paused:
                await trio.sleep(5.0)
                cluster.kill(survivor, signal.SIGCONT)
        assert [status.ballot for status in await abstaining(cluster, wiped)] == ["0.n0", "0.n0"]

        report = await survey(cluster.endpoints, timeout_s=DEADLINE_S, tls=cluster.tls)
        assert exit_code(report)
        assert f"keep the data directory of {survivor}" in report.next_steps[0]
        assert "replace" not in " ".join(report.next_steps)

        for name in wiped:
            cluster.kill(name, signal.SIGTERM)
            await cluster.wait_ended(name)
            assert not is_sound(cluster.data_dir(name))
        await kill(cluster, [survivor])
        for name in wiped:
            await cluster.start(name)
        await abstaining(cluster, wiped)


@pytest.mark.slow
async def test_a_reformatted_sole_founder_stops_while_the_later_members_have_a_leader(tmp_path: Path) -> None:
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path / "data", replicas=1, tls=True) as cluster:
        first = [cluster.endpoint("n1")]
        others = [await cluster.join(), await cluster.join()]
        await kill(cluster, ["n1"])
        await cluster.leader()
        for name in others:
            cluster.kill(name, signal.SIGSTOP)
        reformat(cluster.data_dir("n1"))

        async def start_and_write() -> None:
            await cluster.start("n1")
            async with connect(first, tls=cluster.tls) as client:
                await client.submit(b"a", timeout=DEADLINE_S)

        await start_and_write()
        for name in others:
            cluster.kill(name, signal.SIGCONT)
        with trio.fail_after(DEADLINE_S):
            while (await status_of(cluster, "n1")).is_voting:  # noqa: ASYNC110 - another process
                await trio.sleep(0.05)
        for endpoints in (first, cluster.endpoints):
            report = await survey(endpoints, timeout_s=DEADLINE_S, tls=cluster.tls)
            assert report.verdict != "healthy"
            assert "stop them and restart n1" in report.next_steps[0], report
        await take_backup(first, tmp_path / "second.backup", is_compared=False, tls=cluster.tls)
        await kill(cluster, ["n1", *others])
        await start_and_write()
