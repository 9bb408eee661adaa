"""Each client request and the guarantee of each reply, with nodes and clients in one process."""

import time
from contextlib import AsyncExitStack, aclosing
from functools import partial
from pathlib import Path

import pytest
import trio

from replog.apply.metadata import BackupProgress
from replog.client import Client, Consistency, ask_status, ask_transfer, decode_entry
from replog.client.admin.requests import report_backup_progress
from replog.errors import CommandFailed, CommandTooLarge, OutcomeUnknown, Overloaded, Refused, StorageFull, Unavailable
from tests.loop_clock import pass_time
from tests.polling import eventually

from .in_process_cluster import DEADLINE_S, InProcessCluster, running_cluster, shorten_founder_wait


async def submit_all(client: Client, payloads: list[bytes]) -> dict[bytes, bytes]:
    """Submit each payload from its own task, and return the replies by payload."""
    replies: dict[bytes, bytes] = {}

    async def submit(payload: bytes) -> None:
        replies[payload] = (await client.submit(payload, timeout=DEADLINE_S)).reply

    async with trio.open_nursery() as nursery:
        for payload in payloads:
            nursery.start_soon(submit, payload)
    return replies


@pytest.mark.slow
async def test_a_command_is_run_on_every_replica(tmp_path: Path) -> None:
    """A receipt has the reply and the log position, and all replicas reach the same digest."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        first = await client.submit(b"a")
        second = await client.submit(b"a")
        assert (first.reply, second.reply) == (b"1", b"2")
        assert (first.slot, first.offset) < (second.slot, second.offset)
        await cluster.wait_until_converged()


async def test_a_single_node_cluster_commits_commands(tmp_path: Path) -> None:
    """A single node is a quorum by itself and commits commands."""
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        assert (await client.submit(b"a")).reply == b"1"


@pytest.mark.slow
async def test_a_node_dates_a_backup_by_its_own_clock(tmp_path: Path) -> None:
    """The node dates a backup by its own clock, because the reporter's clock may differ.

    The node ignores a stored backup time that lies in the future, and a report for another cluster.
    """
    async with running_cluster(tmp_path, count=1) as cluster:
        (member,) = cluster.members
        cluster_id = member.node.identity.cluster.hex()
        began_ms, in_five_years_ms = time.time_ns() // 10**6, time.time_ns() // 10**6 + 5 * 365 * 86_400_000
        for made_at_ms in (1, in_five_years_ms):
            await report_backup_progress([member.address], cluster_id, backup_time_ms=made_at_ms)
            assert began_ms <= (await ask_status(member.address)).backup_time_ms < began_ms + 60_000
        member.node.driver.applier.note_backup_progress(BackupProgress(in_five_years_ms))
        assert (await ask_status(member.address)).backup_time_ms == 0
        await report_backup_progress([member.address], cluster_id, backup_time_ms=began_ms)
        assert (await ask_status(member.address)).backup_time_ms >= began_ms
        await report_backup_progress([member.address], "00" * 16, archived_through=1)
        assert (await ask_status(member.address)).archived_through == 0


@pytest.mark.slow
async def test_many_callers_share_frames_and_slots(tmp_path: Path) -> None:
    """The client batches concurrent commands into few submissions, so the network cost is not per command."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"first")
        before = (await cluster.leader()).node.driver.dispatcher.submissions
        replies = await submit_all(client, [b"%d" % number for number in range(500)])
        assert set(replies.values()) == {b"1"}
        assert (await cluster.leader()).node.driver.dispatcher.submissions - before < 50
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_many_commands_of_one_caller_keep_their_order(tmp_path: Path) -> None:
    """``submit_many`` returns receipts in order, with ascending log positions."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        receipts = await client.submit_many([b"a"] * 5_000)
        assert [receipt.reply for receipt in receipts] == [b"%d" % number for number in range(1, 5_001)]
        places = [(receipt.slot, receipt.offset) for receipt in receipts]
        assert places == sorted(places)
        assert await client.submit_many([]) == []


@pytest.mark.slow
async def test_large_commands_are_split_across_frames(tmp_path: Path) -> None:
    """The client splits large commands into frames that stay within the node's size limit."""
    async with (
        running_cluster(tmp_path, transport={"client_payload_bytes_max": 1_100_000}) as cluster,
        cluster.client() as client,
    ):
        await client.submit(b"first")
        replies = await submit_all(client, [b"%03d" % number * 200_000 for number in range(8)])
        assert set(replies.values()) == {b"1"}
        receipts = await client.submit_many([b"%03d" % (number + 500) * 100_000 for number in range(12)])
        assert {receipt.reply for receipt in receipts} == {b"1"}


@pytest.mark.slow
async def test_concurrent_reads_are_split_across_frames(tmp_path: Path) -> None:
    """The client splits concurrent reads into frames that stay within the node's size limit."""
    async with (
        running_cluster(tmp_path, transport={"client_payload_bytes_max": 1_100_000}) as cluster,
        cluster.client() as client,
    ):
        await client.submit(b"first")
        answers: list[bytes] = []

        async def ask(request: bytes) -> None:
            answers.append(await client.query(request, timeout=DEADLINE_S))

        async with trio.open_nursery() as nursery:
            for number in range(50):
                nursery.start_soon(ask, b"%05d" % number * 10_000)
        assert answers == [b"0"] * 50


@pytest.mark.slow
async def test_query_answers_arrive_even_if_together_they_exceed_the_write_buffer(tmp_path: Path) -> None:
    """Query answers arrive even if together they exceed a frame and the write buffer. One oversized answer fails."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        sizes: list[int] = []

        async def ask(consistency: Consistency) -> None:
            sizes.append(len(await client.query(b"?1000000", consistency=consistency, timeout=DEADLINE_S)))

        async with trio.open_nursery() as nursery:
            for _ in range(40):
                nursery.start_soon(ask, "linearizable")
                nursery.start_soon(ask, "stale")
        assert sizes == [1_000_000] * 80
        with pytest.raises(CommandFailed, match="a query's answer must be at most"):
            await client.query(b"?40000000")


@pytest.mark.slow
async def test_a_linearizable_read_sees_an_acknowledged_command(tmp_path: Path) -> None:
    """A linearizable read from another client, connected to a follower, sees the command."""
    async with running_cluster(tmp_path) as cluster:
        (follower, *_) = await cluster.followers()
        async with cluster.client() as writer, cluster.client(follower.number) as reader:
            for number in range(1, 20):
                await writer.submit(b"a")
                assert await reader.query(b"a") == b"%d" % number


@pytest.mark.slow
async def test_a_stale_read_needs_no_leader_or_quorum(tmp_path: Path) -> None:
    """A stale read needs no leader and no quorum."""
    async with running_cluster(tmp_path) as cluster:
        async with cluster.client() as client:
            await client.submit(b"a")
        await cluster.wait_until_converged()
        (stays, goes) = await cluster.followers()
        await (await cluster.leader()).crash()
        await goes.crash()
        async with cluster.client(stays.number) as client:
            assert await client.query(b"a", consistency="stale") == b"1"


@pytest.mark.slow
async def test_a_command_that_raises_is_rolled_back_and_returns_the_error(tmp_path: Path) -> None:
    """A command that raises is rolled back, the client gets the exception's text, and the cluster keeps serving."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        with pytest.raises(CommandFailed, match="ValueError: !no"):
            await client.submit(b"!no")
        assert await client.query(b"total") == b"0"
        await client.submit(b"a")
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_a_query_that_raises_returns_the_error(tmp_path: Path) -> None:
    """A query that raises fails with the exception's text, and later queries are answered."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        with pytest.raises(CommandFailed, match="ValueError: !no"):
            await client.query(b"!no")
        with pytest.raises(CommandFailed, match="ValueError: !no"):
            await client.query(b"!no", consistency="stale")
        assert await client.query(b"a") == b"0"


@pytest.mark.slow
async def test_an_unknown_consistency_level_raises_value_error(tmp_path: Path) -> None:
    """The client rejects an unknown consistency level with ``ValueError``."""
    async with running_cluster(tmp_path, count=1) as cluster, cluster.client() as client:
        with pytest.raises(ValueError, match="consistency"):
            await client.query(b"a", consistency="eventual")  # type: ignore[arg-type]


@pytest.mark.slow
async def test_a_command_above_the_limit_is_never_sent(tmp_path: Path) -> None:
    """A command of exactly the maximum size succeeds, and the client rejects one that is a byte larger."""
    async with running_cluster(tmp_path, node={"command_bytes_max": 10_000}) as cluster, cluster.client() as client:
        await client.submit(b"first")
        assert (await client.submit(b"x" * 10_000)).reply == b"1"
        with pytest.raises(CommandTooLarge, match="10,000"):
            await client.submit(b"x" * 10_001)
        with pytest.raises(CommandTooLarge):
            await client.submit_many([b"a", b"x" * 10_001])
        assert await client.query(b"a") == b"0"


@pytest.mark.slow
async def test_a_read_above_the_limit_is_never_sent(tmp_path: Path) -> None:
    """The client rejects an oversized query, because the node would close the connection on every retry."""
    async with running_cluster(tmp_path, node={"command_bytes_max": 10_000}) as cluster, cluster.client() as client:
        await client.submit(b"first")
        with pytest.raises(CommandTooLarge):
            await client.query(b"x" * 2_000_000)


@pytest.mark.slow
async def test_the_log_can_be_followed(tmp_path: Path) -> None:
    """``follow`` yields every slot from the first, in order and without gaps."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        receipts = [await client.submit(b"%d" % number) for number in range(300)]
        seen = []
        with trio.fail_after(DEADLINE_S):
            async with aclosing(client.follow(1)) as entries:
                async for entry in entries:
                    seen.append(entry)
                    if entry.slot == receipts[-1].slot:
                        break
        assert [entry.slot for entry in seen] == list(range(1, receipts[-1].slot + 1))
        assert any(decode_entry(entry).commands for entry in seen)


@pytest.mark.slow
async def test_follow_resumes_after_a_node_crashes(tmp_path: Path) -> None:
    """After a node crashes, ``follow`` resumes at the next slot without gaps or duplicates."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit_many([b"%d" % number for number in range(50)])
        slots: list[int] = []

        async def follow() -> None:
            async with aclosing(client.follow(1)) as entries:
                async for entry in entries:
                    slots.append(entry.slot)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(follow)
            await eventually(lambda: len(slots) > 2)
            for member in cluster.members:
                await member.crash()
                await member.start()
                receipt = await client.submit(b"more", timeout=DEADLINE_S)
                await eventually(lambda last=receipt.slot: slots[-1] >= last)
            nursery.cancel_scope.cancel()
        assert slots == list(range(1, slots[-1] + 1))


async def compact_all(cluster: InProcessCluster, client: Client) -> None:
    """Submit commands, and wait until every running node has compacted its log."""
    for number in range(30):
        await client.submit(b"%d" % number)
    await eventually(lambda: all(member.node.replica.compacted_through > 10 for member in cluster.running))


@pytest.mark.slow
@pytest.mark.parametrize("down", [0, 1])
async def test_following_a_compacted_slot_is_refused(tmp_path: Path, down: int) -> None:
    """The error names the first available slot. A node that is down does not make the client wait forever."""
    async with running_cluster(tmp_path, node={"log_tail_slots": 2}) as cluster, cluster.client() as client:
        await compact_all(cluster, client)
        for follower in (await cluster.followers())[:down]:
            await follower.crash()
        with trio.fail_after(DEADLINE_S), pytest.raises(Refused, match="the log begins at slot"):
            async for _ in client.follow(1):
                pass


@pytest.mark.slow
async def test_each_node_reports_its_own_status(tmp_path: Path) -> None:
    """Each connected node describes itself."""
    async with running_cluster(tmp_path) as cluster:
        async with cluster.client() as client:
            await client.submit(b"a")
        await cluster.wait_until_converged()
        leader = await cluster.leader()
        for member in cluster.members:
            async with cluster.client(member.number) as client:
                status = await client.status()
            assert status.node == f"n{member.number}"
            assert status.role == ("leader" if member is leader else "follower")
            assert status.leader_address == leader.address
            assert status.members == {f"n{other.number}": other.address for other in cluster.members}
            assert status.applied_through >= 2
            assert len(bytes.fromhex(status.digest)) == 16


@pytest.mark.slow
async def test_leadership_is_handed_over_on_demand(tmp_path: Path) -> None:
    """Leadership moves to the named node, even if the client is connected to a follower and must be redirected."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        (target, other) = await cluster.followers()
        async with cluster.client(other.number) as asker:
            await asker.transfer_leadership(f"n{target.number}")
        await eventually(lambda: target.node.replica.is_leading)
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"1"
        with pytest.raises(Refused, match="refused to transfer leadership: n9 is not a voter"):
            await client.transfer_leadership("n9")
        with pytest.raises(ValueError, match="'two' is not a node id"):
            await client.transfer_leadership("two")


@pytest.mark.slow
async def test_a_follower_asked_directly_refuses_a_transfer_and_names_the_leader(tmp_path: Path) -> None:
    """A transfer request to one specific follower is not redirected. The refusal names the leader."""
    async with running_cluster(tmp_path) as cluster:
        leader = await cluster.leader()
        (follower, _other) = await cluster.followers()
        await eventually(lambda: follower.node.status().leader == f"n{leader.number}")
        with pytest.raises(Refused, match=f"is not the leader; the leader is n{leader.number}"):
            await ask_transfer(follower.address)


@pytest.mark.slow
async def test_a_leadership_transfer_waits_for_a_leader_and_its_target(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A transfer requested before there is a quorum completes once a leader exists and the target has started."""
    shorten_founder_wait(monkeypatch)
    async with (
        running_cluster(tmp_path, starts=False) as cluster,
        cluster.client(1) as client,
        trio.open_nursery() as nursery,
    ):
        await cluster[1].start()
        nursery.start_soon(partial(client.transfer_leadership, "n3", timeout=DEADLINE_S))
        await client.status()
        await client.status()  # by now the node has also answered the earlier transfer request
        await cluster[2].start()
        await cluster.leader()
        await cluster[3].start()
        await eventually(lambda: cluster[3].node.replica.is_leading)


@pytest.mark.slow
async def test_a_leadership_transfer_to_a_node_that_is_down_fails(tmp_path: Path) -> None:
    """A transfer to a node that is down fails with the leader's reason, and the cluster keeps serving."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        (target, _other) = await cluster.followers()
        await target.crash()
        with pytest.raises(Refused, match=f"n{target.number} has not answered lately"):
            await client.transfer_leadership(f"n{target.number}", timeout=0.5)
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"1"


@pytest.mark.slow
async def test_commands_run_exactly_once_across_leader_failovers(tmp_path: Path) -> None:
    """Every command runs exactly once across leader failovers."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        done: list[bytes] = []

        async def submit_forever(name: str) -> None:
            number = 0
            while True:
                number += 1
                payload = f"{name}/{number}".encode()
                receipt = await client.submit(payload, timeout=DEADLINE_S)
                assert receipt.reply == b"1"
                done.append(payload)

        async with trio.open_nursery() as nursery:
            for number in range(8):
                nursery.start_soon(submit_forever, f"caller{number}")
            for _ in range(3):
                leader = await cluster.leader()
                await leader.crash()
                before = len(done)
                await eventually(lambda count=before: len(done) > count + 20, "commands go on")
                await leader.start()
                await eventually(lambda count=before: len(done) > count + 40, "commands go on")
            nursery.cancel_scope.cancel()
        for payload in done:
            assert await client.query(payload) == b"1"
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_without_a_quorum_the_outcome_is_unknown(tmp_path: Path) -> None:
    """A command sent without a quorum raises ``OutcomeUnknown``. It may be applied later, but at most once."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"first")
        leader = await cluster.leader()
        for member in await cluster.followers():
            await member.crash()
        with pytest.raises(OutcomeUnknown, match="may be applied"):
            await client.submit(b"a", timeout=0.2)
        for member in cluster.members:
            if member is not leader:
                await member.start()
        await client.submit(b"b", timeout=DEADLINE_S)
        assert await client.query(b"a") in (b"0", b"1")
        await cluster.wait_until_converged()


@pytest.mark.slow
async def test_unavailable_lists_each_unreachable_node(tmp_path: Path) -> None:
    """A command that was never sent raises ``Unavailable``, which lists each unreachable node and the reason."""
    async with running_cluster(tmp_path, starts=False) as cluster, cluster.client() as client:
        with pytest.raises(Unavailable, match="definitely not done") as caught:
            await client.submit(b"a", timeout=1.0)
        for address in cluster.endpoints:
            assert address in str(caught.value)
        assert "refused" in str(caught.value)
        with pytest.raises(Unavailable):
            await client.query(b"a", timeout=0.2)
        with pytest.raises(Unavailable):
            await client.status(timeout=0.2)


@pytest.mark.slow
async def test_a_submission_that_does_not_fit_the_leaders_queue_is_not_applied(tmp_path: Path) -> None:
    """A submission that does not fit the leader's queue raises ``Overloaded`` at the deadline and is not applied.

    If the deadline falls between a retry and its refusal, the client raises ``OutcomeUnknown`` instead.
    """
    async with running_cluster(tmp_path, paxos={"queue_bytes_max": 5_000}) as cluster, cluster.client() as client:
        await client.submit(b"first")
        errors: list[Exception] = []
        while not any(isinstance(error, Overloaded) for error in errors):
            with pytest.raises((Overloaded, OutcomeUnknown), match=r"queue is full|may be applied") as caught:
                await client.submit(b"x" * 6_000, timeout=0.2)
            errors.append(caught.value)
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"1"
        assert await client.query(b"x" * 64) == b"0"


@pytest.mark.slow
async def test_a_busy_leader_applies_backpressure_and_keeps_connections_alive(tmp_path: Path) -> None:
    """A leader whose queue is stuck applies backpressure but keeps its connections alive, so no client reconnects."""
    options = {"queue_submissions_max": 2, "window_slots": 1, "election_rounds": 40}
    async with running_cluster(tmp_path, paxos=options) as cluster:
        leader = await cluster.leader()
        followers = await cluster.followers()
        async with AsyncExitStack() as clients:
            connected = [await clients.enter_async_context(cluster.client(leader.number)) for _ in range(6)]
            async with trio.open_nursery() as nursery:
                for client in connected:
                    await client.submit(b"first")
                for member in followers:
                    await member.crash()
                replies: list[bytes] = []

                async def submit(client: Client, payload: bytes) -> None:
                    replies.append((await client.submit(payload, timeout=DEADLINE_S)).reply)

                for number, client in enumerate(connected):
                    nursery.start_soon(submit, client, b"%d" % number)
                reconnects = [client.reconnects for client in connected]
                await pass_time(0.8)  # longer than a client tolerates silence; the leader steps down after 2 s
                assert [client.reconnects for client in connected] == reconnects
                for member in followers:
                    await member.start()
                await eventually(lambda: len(replies) == len(connected))
                assert set(replies) == {b"1"}


@pytest.mark.slow
async def test_commands_are_refused_while_all_disks_are_full(tmp_path: Path) -> None:
    """With all disks full, the cluster refuses commands but serves reads. It recovers once there is free space."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        for member in cluster.members:
            member.log.is_full = True
        await eventually(lambda: all(member.node.status().is_storage_full for member in cluster.members))
        with pytest.raises((StorageFull, OutcomeUnknown), match=r"free some space|may be applied"):
            await _submit_until_refused(client)
        async with cluster.client() as other:
            with pytest.raises(StorageFull, match="free some space"):
                await other.submit(b"new client", timeout=DEADLINE_S)
        assert await client.query(b"a") == b"1"
        for member in cluster.members:
            member.log.is_full = False
        await eventually(lambda: not any(member.node.status().is_storage_full for member in cluster.members))
        assert (await client.submit(b"b", timeout=DEADLINE_S)).reply == b"1"


async def _submit_until_refused(client: Client) -> None:
    """Submit commands until one fails.

    If a reply is lost while a full leader transfers leadership, the command may have been applied. The client then
    retries it until the timeout.
    """
    with trio.fail_after(DEADLINE_S):
        while True:
            await client.submit(b"again", timeout=1.0)


@pytest.mark.slow
async def test_a_leader_with_a_full_disk_hands_over(tmp_path: Path) -> None:
    """A leader with a full disk gives up leadership, and the other nodes keep committing commands."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        await client.submit(b"a")
        leader = await cluster.leader()
        leader.log.is_full = True
        await eventually(lambda: not leader.node.replica.is_leading)
        assert (await client.submit(b"a", timeout=DEADLINE_S)).reply == b"2"


@pytest.mark.slow
async def test_a_full_disk_compacts_slots_kept_beyond_the_tail(tmp_path: Path) -> None:
    """A node with a full disk compacts the slots that it kept beyond the tail, even if no new command arrives."""
    async with running_cluster(tmp_path) as cluster, cluster.client() as client:
        (keeper, *_) = await cluster.followers()
        log = keeper.log
        keeper.log.compaction_target = lambda through, **_tail: through if log.is_full else log.compacted_through
        last = await client.submit(b"a")
        await cluster.wait_until_converged()
        await eventually(lambda: keeper.state.durable_through >= last.slot)
        assert log.compacted_through == 0
        log.is_full = True
        await eventually(lambda: log.compacted_through >= last.slot)
