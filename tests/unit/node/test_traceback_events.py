"""Which node of a cluster logs the traceback of a failed command or query."""

from pathlib import Path

import pytest

from replog.errors import CommandFailed

from .in_process_cluster import running_cluster


@pytest.mark.slow
async def test_followers_do_not_log_a_failed_command(tmp_path: Path) -> None:
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:

        def counts() -> list[int]:
            return sorted(member.node.log.counts["apply_failed"] for member in cluster.members)

        for _ in range(20):  # nobody logs a command if the leader changes before it is applied
            with pytest.raises(CommandFailed):
                await client.submit(b"!")
            await cluster.wait_until_converged()
            if any(counts()):
                break
        assert counts() == [0, 0, 1]


async def test_a_replay_does_not_log_a_failed_command_again(tmp_path: Path) -> None:
    async with (
        running_cluster(tmp_path, count=1, node={"flush_interval_s": 3600}) as cluster,
        cluster.client() as client,
    ):
        with pytest.raises(CommandFailed):
            await client.submit(b"!")
        assert cluster[1].node.log.counts["apply_failed"] == 1
        await cluster[1].crash()
        await cluster[1].start()
        await client.submit(b"a")
        node = cluster[1].node
        assert (node.applier.counters.commands_failed, node.log.counts["apply_failed"]) == (1, 0)
        assert node.query_between_turns(b"!") == (b"ValueError: !", True, node.applied_through)
        assert node.log.counts["query_failed"] == 1
