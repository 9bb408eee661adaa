"""After an internal failure, a node repairs the damage or exits with the reason. It never keeps running partially."""

import shutil
import threading
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any, NoReturn

import attrs
import pytest
import trio
from structlog.testing import capture_logs

from replog.errors import (
    AddressSpaceFull,
    ReplogError,
    StateDiverged,
    StorageError,
    StorageFull,
)
from replog.paxos.ballot import Slot
from replog.paxos.effects import LogWrite
from replog.storage.log.space import LogLimits
from tests.polling import eventually

from .in_process_cluster import DEADLINE_S, InProcessCluster, Member, running_cluster
from .machines import AllDivergeLedger, DeterministicLedger, OneDivergesLedger


class Broken(Exception):
    """The exception that tests inject."""


def broken(*_arguments: object, **_named: object) -> NoReturn:
    raise Broken("on purpose")


def within(error: BaseException | None) -> list[BaseException]:
    """Return the leaf exceptions of a possibly nested exception group."""
    if isinstance(error, BaseExceptionGroup):
        return [inner for part in error.exceptions for inner in within(part)]
    return [error] if error is not None else []


TASKS: dict[str, Callable[[Member], Any]] = {
    "turns": lambda member: setattr(member.node, "_turn", broken),
    "alarm": lambda member: setattr(member.node._alarm, "_ring", broken),
    "idle clients": lambda member: setattr(member.node.driver.clients, "idle_links", broken),
    "thrift": lambda member: setattr(member.node.driver.peer_sender.thrifty, "_is_chosen", broken),
    "the log's writer": lambda member: setattr(member.log, "write", broken),
    "compaction": lambda member: setattr(member.log, "compact", broken),
    "the scrub": lambda member: setattr(member.log, "scrub", broken),
    "the watch over the room": lambda member: setattr(member.log, "is_nearly_full", broken),
    "storing a batch": lambda member: setattr(member.node.applier, "store_own", broken),
    "the flush": lambda member: setattr(member.state, "flush", broken),
    "the end of a flush": lambda member: setattr(member.state, "end_flush", broken),
}


@pytest.mark.slow
@pytest.mark.parametrize("task", TASKS)
async def test_an_exception_in_a_task_stops_the_node_with_that_error(tmp_path: Path, task: str) -> None:
    """An exception in any task stops the node. The others keep serving, and the node catches up after a restart."""
    options = {"log_tail_slots": 0, "idle_timeout_s": 0.1}
    async with running_cluster(tmp_path, node=options) as cluster, cluster.client() as client:
        await client.submit(b"a")
        victim = await cluster.leader()
        TASKS[task](victim)
        async with trio.open_nursery() as nursery:

            async def keep_submitting() -> None:
                while True:
                    await client.submit(b"b", timeout=DEADLINE_S)

            nursery.start_soon(keep_submitting)
            error = await victim.ended()
            nursery.cancel_scope.cancel()
        assert any(isinstance(inner, Broken) for inner in within(error)), error
        assert (await client.submit(b"c", timeout=DEADLINE_S)).reply == b"1"
        for name in ("write", "compact", "scrub", "is_nearly_full"):
            victim.log.__dict__.pop(name, None)
        for name in ("flush", "end_flush"):
            victim.state.__dict__.pop(name, None)
        victim.state.crash()
        await victim.start()
        await client.submit(b"d", timeout=DEADLINE_S)
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_disk_stalled_is_logged_while_a_write_blocks_the_event_loop(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A follower logs ``disk_stalled`` while a write blocks its event loop.

    It writes on the event loop while the disk is fast, so the loop itself cannot report a write that hangs.
    """
    options = {"wait_for_commit_s_max": DEADLINE_S}
    async with (
        running_cluster(tmp_path, paxos={"disk_stall_s": 0.05}, node=options) as cluster,
        cluster.client() as client,
    ):
        await client.submit(b"a", timeout=DEADLINE_S)
        follower = (await cluster.followers())[0]
        write, loop, told = follower.log.write, threading.get_ident(), list[bool]()

        def hanging(writes: list[LogWrite]) -> None:
            deadline_s = time.monotonic() + DEADLINE_S
            while threading.get_ident() == loop and not told and time.monotonic() < deadline_s:
                time.sleep(0.01)
                told.extend([True] * follower.node.log.counts["disk_stalled"])
            write(writes)

        monkeypatch.setattr(follower.log, "write", hanging)
        for _ in range(100):  # a write goes to the log's writer thread if that thread is already busy
            await client.submit(b"b", timeout=DEADLINE_S)
            if told:
                return
        pytest.fail("no write was made on the event loop")


async def test_a_failure_to_write_the_peers_file_stops_the_node(tmp_path: Path) -> None:
    """A node stops if it cannot write its file of known peers, because it must not forget a peer it has met (P9)."""
    async with running_cluster(tmp_path, starts=False) as cluster:
        (tmp_path / "n1").mkdir()
        cluster[1].new_node()
        shutil.rmtree(tmp_path / "n1")
        await cluster[1].run()
        await cluster[2].start()
        error = await cluster[1].ended()
        assert any(isinstance(inner, StorageError) for inner in within(error)), error


@pytest.mark.slow
async def test_a_failure_to_open_a_snapshot_stops_the_sender(tmp_path: Path) -> None:
    """An exception while opening a snapshot stops the sending node, like an exception in any other task."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2}) as cluster, cluster.client() as client:
        behind = (await cluster.followers())[0]
        await behind.crash()
        await leave_behind(cluster, client)
        for member in cluster.running:
            member.state.open_snapshot = broken  # type: ignore[method-assign]
        await behind.start()
        await eventually(lambda: len(cluster.running) < 3)
        (sender,) = [member for member in cluster.members if not member.is_running]
        assert any(isinstance(inner, Broken) for inner in within(await sender.ended()))


@pytest.mark.slow
async def test_a_failure_to_store_a_snapshot_chunk_stops_the_receiver(tmp_path: Path) -> None:
    """An exception while storing a snapshot chunk stops the receiving node."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2}) as cluster, cluster.client() as client:
        behind = (await cluster.followers())[0]
        await behind.crash()
        await leave_behind(cluster, client)
        behind.state.install_chunk = broken  # type: ignore[method-assign]
        await behind.start()
        assert any(isinstance(inner, Broken) for inner in within(await behind.ended()))


async def leave_behind(cluster: InProcessCluster, client: Any) -> None:
    """Submit commands until every running node has compacted the start of its log."""
    for number in range(60):
        await client.submit(b"%d" % number, timeout=DEADLINE_S)
    await eventually(lambda: all(member.node.replica.compacted_through > 30 for member in cluster.running))


async def store_as_chosen(cluster: InProcessCluster, member: Member, slot: int) -> None:
    """Make ``member`` record in its log that ``slot`` is chosen.

    A new ``chosen_through`` is not worth an fsync of its own, so a node stores it with its next write. A follower
    that wrote its last slots in one batch keeps an old value for as long as the cluster is idle.
    """
    await eventually(lambda: member.node.applied_through >= slot)
    async with cluster.client() as client:
        await client.submit(b"next write", timeout=DEADLINE_S)
    await eventually(lambda: member.log.chosen_through >= slot)
    await cluster.wait_until_converged()


# --- recovery and repair ---


@pytest.mark.slow
@pytest.mark.parametrize("piece_bytes", [100, 2**20])
async def test_a_node_behind_the_compaction_point_catches_up_from_a_snapshot(tmp_path: Path, piece_bytes: int) -> None:
    """A node behind the compaction point catches up from a snapshot of one or many chunks while commands continue."""
    options = {"log_tail_slots": 2, "state_piece_bytes": piece_bytes}
    async with running_cluster(tmp_path, node=options) as cluster, cluster.client() as client:
        behind = (await cluster.followers())[0]
        await behind.crash()
        await leave_behind(cluster, client)
        await behind.start()
        for number in range(100):
            await client.submit(b"more%d" % number, timeout=DEADLINE_S)
        await cluster.wait_until_converged()
        assert behind.node.driver.jobs.chunks_stored >= 1
        assert behind.node.replica.status().is_voting
        async with cluster.client(behind.number) as reader:
            assert await reader.query(b"59", consistency="stale") == b"1"


@pytest.mark.slow
async def test_a_snapshot_transfer_survives_a_crash_of_its_sender(tmp_path: Path) -> None:
    """A snapshot transfer survives a crash of its sender. Some node sends the rest or a new snapshot."""
    options = {"log_tail_slots": 2, "state_piece_bytes": 50}
    async with running_cluster(tmp_path, node=options) as cluster, cluster.client() as client:
        behind = (await cluster.followers())[0]
        await behind.crash()
        await leave_behind(cluster, client)
        await behind.start()
        await eventually(lambda: behind.node.driver.jobs.chunks_stored > 3)
        senders = [member for member in cluster.members if member.node.driver.jobs.chunks_sent and member is not behind]
        for sender in senders:
            await sender.crash()
            await sender.start()
        await client.submit(b"more", timeout=DEADLINE_S)
        await cluster.wait_until_converged()
        assert senders
        async with cluster.client(behind.number) as reader:
            assert await reader.query(b"59", consistency="stale") == b"1"


@pytest.mark.slow
async def test_a_corrupt_chosen_slot_is_repaired_before_it_is_applied(tmp_path: Path) -> None:
    """A node that finds a corrupt slot while replaying its log fetches the slot from a peer and continues (P10)."""
    async with running_cluster(tmp_path, node={"flush_interval_s": 60.0, "scrub_interval_s": 60.0}) as cluster:
        async with cluster.client() as client:
            receipts = [await client.submit(b"%d" % number) for number in range(30)]
        victim = (await cluster.followers())[0]
        await store_as_chosen(cluster, victim, receipts[21].slot)
        await victim.crash()
        for receipt in (receipts[5], receipts[6], receipts[15]):
            victim.log.damage(Slot(receipt.slot))
        with capture_logs() as lines:
            await victim.start()
            await cluster.wait_until_converged()
        assert not victim.log.damaged
        assert "damage_repaired" in {line["event"] for line in lines}


@pytest.mark.slow
async def test_the_scrub_repairs_a_corrupt_slot_that_nothing_reads(tmp_path: Path) -> None:
    """The scrub finds and repairs a corrupt slot that nothing reads, while the peers still have a copy."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        receipts = [await client.submit(b"%d" % number) for number in range(10)]
        victim = (await cluster.followers())[0]
        await store_as_chosen(cluster, victim, receipts[5].slot)
        victim.log.damage(Slot(receipts[3].slot))
        assert victim.log.damaged
        await eventually(lambda: not victim.log.damaged)
        assert victim.is_running


@pytest.mark.slow
async def test_a_corrupt_promise_makes_a_node_abstain(tmp_path: Path) -> None:
    """A node with a corrupt promise stops voting and reports that in its status. The others keep serving (P9)."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        victim = (await cluster.followers())[0]
        await victim.crash()
        victim.log.damage_promise()
        await victim.start()
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"2"
        await cluster.wait_until_converged()
        status = victim.node.status()
        assert not status.is_voting
        assert "promise" in status.problem


@pytest.mark.slow
async def test_a_node_whose_state_diverges_from_the_majority_stops(tmp_path: Path) -> None:
    """A node whose state diverges from the majority stops and reports the slot. The others keep serving."""
    async with (
        running_cluster(
            tmp_path,
            machine=lambda number: OneDivergesLedger(is_different=number == 2),
            sessions={"digest_interval_slots": 1},
        ) as cluster,
        cluster.client() as client,
    ):
        await client.submit(b"a")
        await cluster.wait_until_converged()
        await client.submit(b"odd", timeout=DEADLINE_S)
        error = await cluster[2].ended()
        (told,) = [str(inner) for inner in within(error) if isinstance(inner, StateDiverged)]
        for cause in ("slot", "corrupt", "rolled back"):
            assert cause in told
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"2"
        assert len(cluster.running) == 2


@pytest.mark.slow
async def test_results_that_differ_between_the_nodes_stop_nobody(tmp_path: Path) -> None:
    class Named(AllDivergeLedger):
        """A subclass runs only on the leader."""

    async with (
        running_cluster(tmp_path, machine=Named, sessions={"digest_interval_slots": 1}) as cluster,
        cluster.client() as client,
    ):
        leader = await cluster.leader()
        assert (await client.submit(b"a")).reply == b"1 n%d" % leader.number
        await cluster.wait_until_converged()
        assert not any(member.node.status().is_contradicted for member in cluster.running)


@pytest.mark.slow
async def test_all_nodes_keep_running_and_report_when_all_digests_differ(tmp_path: Path) -> None:
    """If all digests differ, no majority is right. Every node keeps running and reports it in its status and log."""
    with capture_logs() as logs:
        async with (
            running_cluster(tmp_path, machine=AllDivergeLedger, sessions={"digest_interval_slots": 1}) as cluster,
            cluster.client() as client,
        ):
            await client.submit(b"a")
            await eventually(
                lambda: all(member.node.status().is_contradicted for member in cluster.running), "all three say so"
            )
            assert (await client.submit(b"a", timeout=DEADLINE_S)).reply.startswith(b"2")
            assert len(cluster.running) == 3
            status = cluster[1].node.status()
            assert "its state differs from" in status.problem
            assert status.is_clock_right
            assert abs(status.clock_offset_ms or 0) < 5_000

            def levels() -> set[str]:
                return {line["log_level"] for line in logs if line["event"] == "state_contradicted"}

            await eventually(lambda: levels() == {"warning"}, "it is told at the end of a round")


@pytest.mark.slow
@pytest.mark.parametrize("error", [StorageFull, AddressSpaceFull])
async def test_a_flush_that_lacks_space_is_retried(tmp_path: Path, error: type[ReplogError]) -> None:
    """A node retries a flush that lacks space, and keeps the unflushed state in memory until it succeeds.

    The status distinguishes a full disk from exhausted address space, so that the operator fixes the right one.
    """
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        member = (await cluster.followers())[0]
        whole_flush = member.state.flush

        def full() -> NoReturn:
            raise error("no room")

        member.state.flush = full  # type: ignore[method-assign]
        await client.submit(b"b")
        await eventually(lambda: member.node.status().is_storage_full)
        assert member.node.status().is_address_space_full == (error is AddressSpaceFull)
        member.state.flush = whole_flush  # type: ignore[method-assign]
        await eventually(lambda: not member.node.status().is_storage_full)
        assert not member.node.status().is_address_space_full
        await eventually(lambda: member.state.durable_through == member.node.applied_through)


async def test_status_distinguishes_the_log_quota_from_a_full_disk(tmp_path: Path) -> None:
    """The status distinguishes a log at its quota from a full disk, because the disk itself still has free space."""
    async with running_cluster(tmp_path, count=2, starts=False) as cluster:
        with_quota, without = cluster.members
        with_quota.config = attrs.evolve(with_quota.config, log=LogLimits(bytes_max=4 * 2**20))
        for member in cluster.members:
            member.log.is_full = True
            (member.config.data_dir / "log").mkdir(parents=True)
            await member.start()
            await eventually(lambda member=member: member.node.status().is_storage_full)  # type: ignore[misc]
        assert with_quota.node.status().is_quota_full
        assert not without.node.status().is_quota_full
        with_quota.log.is_full = False
        await eventually(lambda: not with_quota.node.status().is_quota_full)


@pytest.mark.slow
async def test_a_graceful_stop_transfers_leadership_and_flushes(tmp_path: Path) -> None:
    """A graceful stop transfers leadership and flushes, so clients wait for no timeout and no replay is needed."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        leader = await cluster.leader()
        await leader.stop()
        assert leader.state.durable_through == leader.node.applied_through
        others = [member for member in cluster.members if member is not leader]
        assert any(member.node.replica.is_leading for member in others)
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"2"


@pytest.mark.slow
async def test_acknowledged_commands_survive_a_crash_of_all_nodes(tmp_path: Path) -> None:
    """Acknowledged commands survive a crash of all nodes, because a quorum logged them even if no state was flushed."""
    async with running_cluster(tmp_path, node={"flush_interval_s": 60.0}) as cluster, cluster.client() as client:
        for _ in range(3):
            await client.submit_many([b"a"] * 10, timeout=DEADLINE_S)
            for member in cluster.members:
                await member.crash()
            for member in cluster.members:
                await member.start()
        assert await client.query(b"a", timeout=DEADLINE_S) == b"30"
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_applying_waits_for_a_flush_at_the_limit_of_unflushed_keys(tmp_path: Path) -> None:
    """Unflushed keys are bounded: reaching the limit starts a flush early, and applying waits for that flush."""
    keys_max, commands = 8, 60
    gate = threading.Event()
    options = {"flush_interval_s": 60.0, "unflushed_keys_max": keys_max}
    async with (
        running_cluster(tmp_path, node=options, machine=lambda _: DeterministicLedger()) as cluster,
        cluster.client() as client,
        trio.open_nursery() as nursery,
    ):
        await client.submit(b"first")
        leader, followers = await cluster.leader(), await cluster.followers()
        state = leader.state
        flush, answered = state.flush, 0

        def flush_when_let() -> None:
            assert gate.wait(DEADLINE_S)
            flush()

        async def submit() -> None:
            nonlocal answered
            for number in range(commands):
                await client.submit(b"%d" % number)
                answered += 1

        state.flush = flush_when_let  # type: ignore[method-assign]
        nursery.start_soon(submit)
        await eventually(lambda: answered >= keys_max and state.unflushed_keys >= keys_max)
        await eventually(
            lambda: all(follower.node.applied_through > leader.node.applied_through for follower in followers),
            "the followers apply a chosen slot that the leader holds back",
        )
        assert state.unflushed_keys < 2 * keys_max
        assert answered < commands
        gate.set()
        await eventually(lambda: answered == commands)
