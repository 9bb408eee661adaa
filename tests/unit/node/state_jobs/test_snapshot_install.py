"""A node's behaviour while it installs a snapshot, and after a crash during the install."""

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import crc32c
import pytest
import trio

from replog.client import Client
from replog.errors import StorageFull
from replog.paxos.ballot import Ballot, Slot, node_name
from replog.paxos.effects import LogWrite
from replog.paxos.messages import AcceptedSlot
from replog.paxos.values import Batch, encode_value
from tests.polling import eventually
from tests.unit.node.in_process_cluster import DEADLINE_S, Crashed, InProcessCluster, Member, running_cluster

pytestmark = pytest.mark.slow


async def fill(client: Client, count: int, name: bytes = b"line") -> None:
    """Submit ``count`` commands, retrying while a leader with a full disk refuses them before its handover."""
    for number in range(count):
        await submit_with_retries(client, b"%s %d" % (name, number))


async def submit_with_retries(client: Client, payload: bytes) -> None:
    with trio.fail_after(DEADLINE_S):
        while True:
            try:
                await client.submit(payload, timeout=DEADLINE_S)
            except StorageFull:
                await trio.sleep(0.02)
            else:
                return


async def leave_behind(cluster: InProcessCluster, client: Client) -> Member:
    """Crash a follower, and write until the running nodes have compacted the slots that it lacks."""
    behind = (await cluster.followers())[0]
    await fill(client, 10)
    await behind.crash()
    await fill(client, 80)
    await eventually(lambda: all(member.node.replica.compacted_through > 60 for member in cluster.running))
    return behind


def raise_crashed(*_arguments: object) -> None:
    raise Crashed


async def test_a_crash_during_an_install_discards_unchosen_values_in_covered_slots(tmp_path: Path) -> None:
    """P6: after a crash during an install, the node discards the unchosen values that its new snapshot covers."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2}) as cluster, cluster.client() as client:
        behind = await leave_behind(cluster, client)
        log, low = behind.log, Ballot(0, behind.number)
        value = encode_value(Batch(0, [b"lost"]))
        lost = [AcceptedSlot(Slot(n), low, crc32c.crc32c(value), value) for n in range(log.chosen_through + 1, 200)]
        log.write([LogWrite(None, tuple(lost), None)])
        log.install_floor = raise_crashed  # type: ignore[method-assign]
        await behind.start()
        behind.is_error_checked = True
        await behind.ended()
        del log.__dict__["install_floor"]
        behind.state.crash()
        installed = behind.state.durable_through
        assert installed > 60
        assert log.compacted_through < installed
        behind.new_node()
        assert (behind.node.replica.chosen_through, log.compacted_through) == (installed, installed)
        await behind.run()
        await client.submit(b"one more")
        await cluster.wait_until_converged()


async def test_applying_resumes_after_a_snapshot_covers_a_damaged_slot(tmp_path: Path) -> None:
    """A snapshot that covers a damaged slot ends the wait for that slot's repair, so the node applies again."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2}) as cluster, cluster.client() as client:
        await client.submit(b"first")
        victim = (await cluster.followers())[0]
        await eventually(lambda: victim.node.driver.jobs.is_durable)
        victim.state.begin_flush = lambda *_: False  # type: ignore[method-assign]
        await fill(client, 20)
        await eventually(lambda: victim.log.chosen_through > victim.state.durable_through + 1)
        await victim.crash()
        del victim.state.__dict__["begin_flush"]
        await fill(client, 80)
        await eventually(lambda: all(member.node.replica.compacted_through > 60 for member in cluster.running))
        victim.log.damage(Slot(victim.state.durable_through + 1))
        await victim.start()
        await fill(client, 20)
        await cluster.wait_until_converged()
        await client.transfer_leadership(node_name(victim.number))
        await eventually(lambda: victim.node.replica.is_leading)
        await client.submit(b"last", timeout=DEADLINE_S)


async def test_a_compaction_concurrent_with_an_install_does_not_stop_the_node(tmp_path: Path) -> None:
    """The log writer thread reports the installed floor before any later compaction, so the node keeps running."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2, "wait_for_commit_s_max": 0.0}) as cluster:
        async with cluster.client() as client, trio.open_nursery() as nursery:
            behind = await leave_behind(cluster, client)
            write: Callable[[list[LogWrite]], None] = behind.log.write

            def slow(writes: list[LogWrite]) -> None:
                time.sleep(0.03)
                write(writes)

            behind.log.write = slow  # type: ignore[method-assign]

            async def load() -> None:
                while True:
                    await client.submit(b"more", timeout=DEADLINE_S)

            for _ in range(3):
                nursery.start_soon(load)
            await behind.start()
            jobs = behind.node.driver.jobs
            await eventually(lambda: jobs.chunks_stored and behind.node.replica.compacted_through > 90)
            installed_through = behind.node.replica.compacted_through
            await eventually(lambda: behind.node.replica.compacted_through > installed_through + 50 or behind.error)
            nursery.cancel_scope.cancel()
        assert behind.is_running, behind.error
        del behind.log.__dict__["write"]


def full(*_arguments: object) -> Any:
    raise StorageFull("no room for the state")


@pytest.mark.parametrize("is_full", [False, True])
async def test_a_leader_that_cannot_flush_reports_it_and_transfers_leadership(tmp_path: Path, *, is_full: bool) -> None:
    """A leader that cannot flush its state stops applying, hands over its leadership and reports the problem.

    The flush fails because the disk is full or hangs, and applying stops at the limit of unflushed keys.
    """
    options = {"unflushed_keys_max": 8, "flush_interval_s": 0.02}
    async with (
        running_cluster(tmp_path, node=options, paxos={"apply_stall_rounds": 6}) as cluster,
        cluster.client() as client,
    ):
        leader = await cluster.leader()
        await client.submit(b"first")
        if is_full:
            leader.state.flush = full  # type: ignore[method-assign]
        else:
            leader.state.begin_flush = lambda *_: False  # type: ignore[method-assign]
        await fill(client, 40)
        await eventually(lambda: not leader.node.replica.is_leading)
        await fill(client, 40)
        await eventually(lambda: "nothing was applied" in leader.node.status().problem)
        assert (await cluster.leader()).number != leader.number
        leader.state.__dict__.pop("flush", None)
        leader.state.__dict__.pop("begin_flush", None)
        await cluster.wait_until_converged()
        await eventually(lambda: leader.node.status().problem == "")


async def test_leadership_moves_from_a_full_disk_to_a_follower_that_regains_space(tmp_path: Path) -> None:
    """If all disks are full, the first follower that has space again becomes the leader and accepts commands."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        leader = await cluster.leader()
        for member in cluster.members:
            member.log.is_full = True
        await eventually(lambda: all(member.node.replica.is_storage_full for member in cluster.members))
        elections = [member.node.replica._election for member in cluster.members]
        last_round = max(election.round for election in elections) + 6
        await eventually(lambda: all(election.round >= last_round for election in elections), "heartbeats spread it")
        leader = await cluster.leader()
        spare = next(member for member in cluster.members if member is not leader)
        spare.log.is_full = False
        await eventually(lambda: spare.node.replica.is_leading)
        await client.submit(b"a", timeout=DEADLINE_S)
