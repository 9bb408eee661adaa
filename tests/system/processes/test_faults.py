"""No command is lost or applied twice when real replicas are killed, stopped and restarted under load."""

import shutil
import signal
from contextlib import suppress
from pathlib import Path

import pytest
import trio

from replog import LocalCluster, local_cluster
from replog.errors import ReplogError, Unavailable
from replog.net.dial import dial
from replog.net.link import Link, LinkClosed
from replog.paxos.ballot import NodeId
from replog.paxos.membership import Membership
from replog.storage.datadir.layout import format_directory
from replog.wire.client_messages import NodeMessage, Query, QueryAnswers
from replog.wire.codec import Kind, decode_payload, encode_frame

from .load import DEADLINE_S, MACHINE, Load, check, load, node_log_lines, settled, status_of, wait_for_log_event

pytestmark = pytest.mark.processes

STOP_LIMIT_S = 5.0
QUESTION_LINKS = 16
"""Enough connections that the resumed leader reads a query before it learns that it was replaced."""


async def follower_of(cluster: LocalCluster) -> str:
    leader = await cluster.leader()
    return next(name for name in cluster.nodes if name != leader)


@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.long)])
async def test_a_killed_node_restarts_and_catches_up(tmp_path: Path, role: str) -> None:
    """Commands commit while the node is down. It restarts from its data directory and reaches the same state."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            for _ in range(2):
                victim = await cluster.leader() if role == "leader" else await follower_of(cluster)
                cluster.kill(victim)
                await cluster.wait_ended(victim)
                await the_load.goes_on(200)
                await cluster.start(victim)
                await the_load.goes_on(100)
        await check(cluster, the_load)


@pytest.mark.slow
async def test_acknowledged_commands_survive_killing_all_nodes(tmp_path: Path) -> None:
    """Acknowledged commands survive, and pending calls complete once the nodes have restarted."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            for _ in range(2):
                for name in cluster.nodes:
                    cluster.kill(name)
                for name in cluster.nodes:
                    await cluster.wait_ended(name)
                async with trio.open_nursery() as nursery:
                    for name in cluster.nodes:
                        nursery.start_soon(cluster.start, name)
                await the_load.goes_on()
        await check(cluster, the_load)


class LinearizableReads:
    """Linearizable reads on one connection to one node, each with the lowest total that it may return."""

    def __init__(self, link: Link) -> None:
        self._link = link
        self._floors: dict[int, int] = {}
        self.answered = 0

    def ask(self, floor: int) -> None:
        number = len(self._floors) + 1
        self._floors[number] = floor
        self._link.write(encode_frame(Kind.CLIENT, [Query(number, False, [b"total"])]))

    async def listen(self) -> None:
        """Check until the connection closes that each reply includes all commands acknowledged before its query."""
        try:
            while True:
                for _, payload in await self._link.receive():
                    messages: list[NodeMessage] = decode_payload(Kind.NODE, payload, list)
                    for message in messages:
                        if isinstance(message, QueryAnswers):
                            self._check(message)
        except LinkClosed:
            pass

    def _check(self, message: QueryAnswers) -> None:
        for number, answer in enumerate(message.answers, message.first_id):
            assert int(answer) >= self._floors[number], "a stale read was answered as linearizable"
            self.answered += 1


@pytest.mark.slow
async def test_a_leader_resumed_after_sigstop_serves_no_stale_read(tmp_path: Path) -> None:
    """A leader that resumes after SIGSTOP still believes that it leads, but must not serve reads from its old state."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            leader = await cluster.leader()
            links = [(await dial(cluster.endpoint(leader), b"", "questions"))[0] for _ in range(QUESTION_LINKS)]
            asking = [LinearizableReads(link) for link in links]

            def ask() -> None:
                for questions in asking:
                    questions.ask(len(the_load.acknowledged))

            async with trio.open_nursery() as nursery:
                for link, questions in zip(links, asking, strict=True):
                    nursery.start_soon(link.drain_forever)
                    nursery.start_soon(questions.listen)
                with trio.fail_after(DEADLINE_S):
                    while not all(questions.answered for questions in asking):
                        with suppress(ReplogError):  # an election may have replaced the leader meanwhile
                            await the_load.client.transfer_leadership(leader)
                        ask()
                        await trio.sleep(0.05)
                ballot = (await status_of(cluster, leader)).ballot
                cluster.kill(leader, signal.SIGSTOP)
                for _ in range(20):
                    await the_load.goes_on(50)
                    ask()
                assert await cluster.leader(timeout_s=DEADLINE_S) != leader
                cluster.kill(leader, signal.SIGCONT)
                for _ in range(20):
                    await the_load.goes_on(20)
                    ask()
                nursery.cancel_scope.cancel()
            for link in links:
                link.close()
            with trio.fail_after(DEADLINE_S):  # it gives up its old ballot, though it may win a later election
                while (status := await status_of(cluster, leader)).role == "leader" and status.ballot == ballot:  # noqa: ASYNC110
                    await trio.sleep(0.01)
        await check(cluster, the_load)


@pytest.mark.long
async def test_a_rolling_restart_fails_no_client_call(tmp_path: Path) -> None:
    """On SIGTERM a node hands over leadership and exits with 0. No client call fails during a rolling restart."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            first = await cluster.leader()
            for name in (first, *(other for other in cluster.nodes if other != first)):
                assert await cluster.stop(name, timeout_s=STOP_LIMIT_S) == 0
                await the_load.goes_on()
                await cluster.start(name)
                await the_load.goes_on()
        events = [line["event"] for line in node_log_lines(cluster, first)]
        assert "stopped" in events
        await check(cluster, the_load)


@pytest.mark.long
@pytest.mark.parametrize("tail_slots", [100_000, 50])
async def test_a_lagging_node_catches_up_under_load(tmp_path: Path, tail_slots: int) -> None:
    """The node catches up from its peers' logs, or from a snapshot if they have compacted the slots that it needs."""
    settings = {"node": {"log_tail_slots": tail_slots, "flush_interval_s": 0.05}}
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path, settings=settings) as cluster:
        async with load(cluster) as the_load:
            away = await follower_of(cluster)
            cluster.kill(away)
            await cluster.wait_ended(away)
            await the_load.goes_on(5_000)
            await cluster.start(away)
            before = await status_of(cluster, await cluster.leader())
            with trio.fail_after(DEADLINE_S):
                while (await status_of(cluster, away)).applied_through < before.applied_through:  # noqa: ASYNC110
                    await trio.sleep(0.05)
            stored = (await status_of(cluster, away)).counters["chunks_stored"]
            assert (stored > 0) == (tail_slots == 50)
        await check(cluster, the_load)


@pytest.mark.slow
async def test_a_reformatted_node_is_rejected_by_its_peers(tmp_path: Path) -> None:
    """A reformatted node has lost its promises (P9). Its peers reject it and keep committing, and all nodes log why."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            victim = "n3"
            for other in ("n1", "n2"):  # each peer remembers the first incarnation that it sees
                await wait_for_log_event(cluster, other, "peer_connected", victim)
            await cluster.stop(victim)
            reformat(cluster, victim, bytes.fromhex((tmp_path / "cluster-id").read_text()))
            await cluster.start(victim)
            for name in cluster.nodes:
                await wait_for_log_event(cluster, name, "link_refused", "n3 has another incarnation")
            await the_load.goes_on()
        assert (await status_of(cluster, victim)).applied_through == 0
        cluster.kill(victim)
        await cluster.wait_ended(victim)
        await check(cluster, the_load)


@pytest.mark.long
async def test_a_node_of_another_cluster_is_refused(tmp_path: Path) -> None:
    """A node with another cluster id at a member's address is rejected. Both sides log why, and commands continue."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            victim = "n1"
            await cluster.stop(victim)
            reformat(cluster, victim, b"another cluster!")
            await cluster.start(victim)
            for name in cluster.nodes:
                await wait_for_log_event(cluster, name, "link_refused", "belongs to cluster")
            await the_load.goes_on()
        cluster.kill(victim)
        await cluster.wait_ended(victim)
        await check(cluster, the_load)


def reformat(cluster: LocalCluster, name: str, cluster_id: bytes) -> None:
    shutil.rmtree(cluster.data_dir(name))
    voters = tuple(NodeId(int(node[1:])) for node in cluster.nodes)
    membership = Membership(version=1, voters=voters)
    format_directory(cluster.data_dir(name), node=NodeId(int(name[1:])), cluster=cluster_id, membership=membership)


@pytest.mark.long
async def test_an_empty_directory_is_refused(tmp_path: Path) -> None:
    """A node whose data directory is missing does not start with an empty one. Code 3 allows for a late mount."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        async with load(cluster) as the_load:
            await cluster.stop("n2")
            shutil.rmtree(cluster.data_dir("n2"))
            with pytest.raises(Unavailable, match=r"(?s)exited with code 3.*is not formatted"):
                await cluster.start("n2")
            assert not cluster.data_dir("n2").exists()
            await the_load.goes_on()
        await check(cluster, the_load)


@pytest.mark.slow
async def test_leadership_moves_under_load_without_a_failed_call(tmp_path: Path) -> None:
    """Six leadership transfers under load fail no call, and the replicas' digests stay equal."""
    async with local_cluster(state_machine=MACHINE, data_dir=tmp_path) as cluster:
        loads: list[Load] = []
        async with load(cluster, name="first") as first, load(cluster, name="second") as second:
            loads += [first, second]
            for _ in range(6):
                target = await follower_of(cluster)
                await first.client.transfer_leadership(target, timeout=DEADLINE_S)
                await first.goes_on(50)
                await second.goes_on(50)
        await settled(cluster)
        await check(cluster, *loads)
