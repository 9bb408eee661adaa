"""A node rebuilds its state after the operator deletes the corrupt one."""

from pathlib import Path

import pytest

from tests.polling import eventually

from .in_process_cluster import MemoryState, running_cluster


@pytest.mark.slow
@pytest.mark.parametrize("tail_slots", [2, 1000])
async def test_a_node_rebuilds_a_deleted_state_from_its_log_or_a_snapshot(tmp_path: Path, tail_slots: int) -> None:
    """The node replays its own log if that starts at slot 1, and otherwise installs a snapshot from a peer."""
    async with running_cluster(tmp_path, node={"log_tail_slots": tail_slots}) as cluster, cluster.client() as client:
        for number in range(30):
            await client.submit(b"line %d" % number)
        (member, _other) = await cluster.followers()
        through = member.node.applied_through
        await eventually(lambda: member.state.durable_through >= through)
        if tail_slots < 30:
            await eventually(lambda: member.log.compacted_through > 10)
        await member.stop()
        member.state = MemoryState()
        await member.start()
        await client.submit(b"one more")
        await cluster.wait_until_converged()
        assert member.node.applied_through > through
        assert (
            member.node.driver.jobs.chunks_stored > 0 if tail_slots < 30 else member.node.driver.jobs.chunks_stored == 0
        )
