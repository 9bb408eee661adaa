"""The administrative commands work if only the endpoints reach the nodes, as through ``ssh -L``."""

import pytest
import trio

from replog import ask_status, local_cluster
from replog.net import rpc
from replog.operations.backup.archiver import ArchiveOptions, Archiver
from replog.operations.backup.cluster_log import with_cluster_log
from replog.operations.backup.create import take_backup
from replog.operations.backup.replay_source import ReplaySource
from tests.system.processes.load import DEADLINE_S, MACHINE, STABLE_LEADER
from tests.unit.cli.conftest import replog

__all__ = ["replog"]

pytestmark = [pytest.mark.slow, pytest.mark.processes]


async def test_commands_reach_the_nodes_at_the_endpoints(replog, tmp_path, monkeypatch):
    timed_socket = rpc.timed_socket

    async def forward(host, *arguments):
        if host != "localhost":
            raise ConnectionRefusedError
        return await timed_socket("127.0.0.1", *arguments)

    async def run(*words):
        done = await trio.to_thread.run_sync(replog, *words, "--json", "--endpoints", ",".join(endpoints))
        assert done.code == 0, done.err
        return done.fields

    async with local_cluster(state_machine=MACHINE, settings=STABLE_LEADER) as cluster, cluster.client() as client:
        slot = (await client.submit(b"a")).slot
        endpoints = [address.replace("127.0.0.1", "localhost") for address in cluster.endpoints]
        monkeypatch.setattr(rpc, "timed_socket", forward)
        _, facts = await take_backup(endpoints, tmp_path)
        assert not (await with_cluster_log(ReplaySource(), endpoints, tmp_path)).gap
        async with trio.open_nursery() as nursery:
            nursery.start_soon(Archiver(endpoints, tmp_path / "log", ArchiveOptions(segment_s=0), print, print).run)
            with trio.fail_after(DEADLINE_S):
                while (status := await ask_status(endpoints[0], timeout=DEADLINE_S)).archived_through < slot:  # noqa: ASYNC110 - another process
                    await trio.sleep(0.02)
            nursery.cancel_scope.cancel()
        assert status.backup_time_ms >= facts.made_at_ms
        assert (await run("debug", "bundle", tmp_path / "bundle", "--timeout", 60))["nodes"] == ["n1", "n2", "n3"]
        change = await run("leader", "transfer", "--timeout", 60)
        assert change["leader"] != change["from"]
